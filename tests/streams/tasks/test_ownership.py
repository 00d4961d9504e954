"""A function that changes a value in place affects no other branch, store or result."""

import copy
from dataclasses import dataclass

import pytest

import streamlog
from streamlog.streams import Streams, aggregate_with, col, collect, hopping, last, reduce, session, sum_
from streamlog.streams.tasks import ownership, task
from streamlog.testing.topology import TopologyDriver
from tests.streams.driving import drive, last_values

PARTITIONS = {"orders": 2, "others": 2, "users": 2}
SCRIPT = [
    *[("users", {"n": 0, "user": key, "tags": ["user"]}, key, 0) for key in "ad"],
    *[
        (topic, {"n": at, "user": "ad"[at // 3 % 2], "tags": [topic]}, "ad"[at % 2], at)
        for at, topic in enumerate(["orders", "orders", "others"] * 4, 1)
    ],
]


def spoil(*values):
    """Change values in place, and return the number of tags that they had."""
    lists = [value["tags"] for value in values if value is not None]
    count = sum(map(len, lists))
    for tags in lists:
        tags.append("spoiled")
    return count


def spoil_copies(*values):
    return spoil(*map(copy.deepcopy, values))


def awaiting(function):
    async def call(*values):
        return function(*values)

    return call


def orders(app):
    return app.stream("orders", value="json")


def others(app):
    return app.stream("others", value="json")


def twice(stream):
    return stream.flat_map(lambda value: [value, value])


def summed(f):
    return aggregate_with(int, lambda n, value: n + f(value), lambda n, value: n - f(value), int.__add__)


# Each program gets the application, a stream, a table and the function that changes its arguments.
STREAM_STEPS = {
    "map": lambda app, s, t, f: s.map(f),
    "map with key": lambda app, s, t, f: s.map(lambda key, value: f(value), with_key=True),
    "async map": lambda app, s, t, f: s.map(awaiting(f)),
    "concurrent map": lambda app, s, t, f: s.map(f, concurrency=3),
    "concurrent async peek": lambda app, s, t, f: s.peek(awaiting(f), concurrency=3).map(col.n),
    "filter": lambda app, s, t, f: s.filter(f).map(col.n),
    "peek": lambda app, s, t, f: s.peek(f).map(col.n),
    "flat_map": lambda app, s, t, f: s.flat_map(lambda value: [f(value)]),
    "rekey": lambda app, s, t, f: s.rekey(f).map(col.n),
    "process": lambda app, s, t, f: s.process(lambda record: f(record.value)),
    "batches": lambda app, s, t, f: s.batches(lambda batch: list(map(f, batch.records))),
    "to": lambda app, s, t, f: s.to(lambda value: f(value) and "out"),
    "split": lambda app, s, t, f: s.split({"none": lambda value: not f(value)}, "rest")["rest"].map(col.tags),
    "after a filter": lambda app, s, t, f: s.filter(col.n > 0).map(f),
    "after a field": lambda app, s, t, f: s.map(col.tags).map(lambda tags: f({"tags": tags})),
    "after a merge": lambda app, s, t, f: s.merge(s).map(f),
    "after flat_map": lambda app, s, t, f: twice(s).map(f),
    "after process": lambda app, s, t, f: s.process(lambda record: [record, record]).map(f),
    "after to_table": lambda app, s, t, f: s.to_table("kept").to_stream().map(f),
    "before a repartition": lambda app, s, t, f: s.rekey(f).repartition(name="r").map(col.n),
    "distinct": lambda app, s, t, f: s.distinct(lambda v: f(v) and v["n"], within="1h").map(col.tags),
    "top": lambda app, s, t, f: s.group_by_key().top(2, by=lambda value: f(value) + value["n"]),
    "top of groups": lambda app, s, t, f: s.group_by(f).top(1, by=col.n).map(len),
    "top of windows": lambda app, s, t, f: s.group_by_key().window(session("1h")).top(2, by=f),
    "group_by": lambda app, s, t, f: s.group_by(f).count(),
    "argument": lambda app, s, t, f: s.group_by_key().aggregate(sum_(f)),
    "several aggregates": lambda app, s, t, f: s.group_by_key().aggregate(
        all=collect(), a=sum_(f), b=summed(f), c=reduce(lambda a, b: f(b) and a), last=last(col.tags)
    ),
    "aggregate_with": lambda app, s, t, f: s.group_by_key().aggregate(summed(f)),
    "hopping": lambda app, s, t, f: s.group_by_key().window(hopping("8ms", "2ms")).aggregate(summed(f)),
    "cogroup": lambda app, s, t, f: s.group_by_key().cogroup(
        lambda n, value: n + f(value), (s.group_by_key(), lambda n, value: n + f(value)), initial=int
    ),
    "after collect": lambda app, s, t, f: s.group_by_key().aggregate(collect()).map(lambda all: f(*all)),
}
JOINS = {
    "table": lambda app, s, t, f: s.join(t, f),
    "table, async": lambda app, s, t, f: s.left_join(t, awaiting(f)),
    "table, where": lambda app, s, t, f: s.join(t, where=f),
    "table, pairs": lambda app, s, t, f: s.join(t).map(lambda pair: f(*pair)),
    "global table": lambda app, s, t, f: s.join(app.global_table("users", value="json", store="all"), f),
    "global table, key": lambda app, s, t, f: s.join(
        app.global_table("users", value="json", store="all"), lambda _, user: user, key=lambda v: f(v) and "a"
    ),
    "stream": lambda app, s, t, f: s.join(others(app), f, within="1h"),
    "stream, outer": lambda app, s, t, f: s.outer_join(others(app), f, within="2ms"),
    "stream, where": lambda app, s, t, f: s.join(others(app), within="1h", where=f),
    "stream, pairs": lambda app, s, t, f: s.join(others(app), within="1h").map(lambda pair: f(*pair)),
    "stream, itself": lambda app, s, t, f: s.join(s, f, within="1h"),
    "tables": lambda app, s, t, f: s.to_table("kept").outer_join(t, f),
    "foreign key": lambda app, s, t, f: s.to_table("kept").join(t, f, on=col.user),
    "foreign key, on": lambda app, s, t, f: s.to_table("kept").join(t, on=lambda v: f(v) and v["user"]),
}
TABLE_STEPS = {
    "table.map": lambda app, s, t, f: s.to_table("kept").map(f).group_by(col).count(),
    "table.filter": lambda app, s, t, f: s.to_table("kept").filter(f).map(col.n),
    "table.top": lambda app, s, t, f: s.to_table("kept").top(1, by=lambda value: f(value) + value["n"]),
    "table.group_by": lambda app, s, t, f: s.to_table("kept").group_by(f).count(),
    "table.group_by.top": lambda app, s, t, f: s.to_table("kept").group_by(f).top(2, by=col.n).map(len),
    "subtract": lambda app, s, t, f: s.to_table("kept").group_by(col.user).aggregate(summed(f)),
}
PROGRAMS = STREAM_STEPS | JOINS | TABLE_STEPS


def results(program, function, has_branch, partitions=PARTITIONS):
    """Return the outputs and stores of a program. Its input is processed in two batches."""
    app = Streams(":memory:", "app")
    stream, table = orders(app), app.table("users", value="json")
    others(app)
    if (result := program(app, stream, table, function)) is not None:
        result.to("out")
    if has_branch:
        stream.group_by_key().aggregate("seen", collect()).to("branch")
    with TopologyDriver(app, partitions) as driver:
        for topic, value, key, timestamp in SCRIPT:
            driver.send(topic, value, key=key, timestamp=timestamp, run=timestamp == 6)
        driver.run()
        names = {"users", "kept", "seen"}.intersection(app.program.topology.stores)
        stores = {name: dict(driver.store(name).items()) for name in names}
        return (
            driver.read("out") if result is not None or program is STREAM_STEPS["to"] else [],
            driver.read("branch") if has_branch else [],
            stores,
        )


@pytest.mark.parametrize("has_branch", [False, True])
@pytest.mark.parametrize("name", PROGRAMS)
def test_results_are_those_of_a_function_that_changes_nothing(name, has_branch):
    found = results(PROGRAMS[name], spoil, has_branch)
    assert found[0] and found == results(PROGRAMS[name], spoil_copies, has_branch)


@pytest.mark.parametrize("name", ["before a repartition", "foreign key", "distinct", "group_by"])
def test_results_are_the_same_without_repartition_topics(name):
    assert results(PROGRAMS[name], spoil, False, {}) == results(PROGRAMS[name], spoil_copies, False, {})


@pytest.mark.parametrize("has_branch", [False, True])
@pytest.mark.parametrize("step", [lambda stream: stream, lambda stream: stream.repartition(name="r")])
def test_later_functions_of_the_same_branch_see_a_change(has_branch, step):
    written, _, _ = results(lambda app, s, t, f: step(s.peek(f)).map(col.tags), spoil, has_branch)
    assert [tags for _, tags in written] == [["orders", "spoiled"]] * 8


@dataclass
class User:
    name: str

    def clean(self):
        self.name = self.name.strip()
        return self.name

    strip = get = items = max = clean


@pytest.mark.parametrize("step", ["peek", "filter", "rekey"])
@pytest.mark.parametrize(
    "function",
    [
        lambda user: user.clean(),
        lambda user: user.strip(),
        lambda user: user.get(),
        lambda user: len(user.items()) and "key",
        lambda user: user.max(),
        lambda user: max(user.max(), ""),
    ],
)
def test_change_by_a_method_is_written_whatever_its_name(step, function):
    app = Streams(":memory:", "app")
    getattr(app.stream("users", value=User), step)(function).to("out")
    with TopologyDriver(app, {"users": 2}) as driver:
        driver.send("users", User(" ann "), key="a")
        assert [user for _, user in driver.read("out")] == [{"name": "ann"}]


@pytest.mark.parametrize("chunk_records", [2, 1_000])
@pytest.mark.parametrize(
    "first",
    [
        lambda stream: stream.map(spoil),
        lambda stream: stream.process(lambda record: spoil(record.value)),
        lambda stream: stream.group_by_key().aggregate(last(spoil)),
    ],
)
@pytest.mark.parametrize("feeds_join", [False, True])
def test_branches_are_independent_in_any_order_of_execution(monkeypatch, chunk_records, first, feeds_join):
    def build(app):
        first(orders(app)).to("first")
        second = orders(app).map(spoil)
        second.to("second")
        if feeds_join:
            others(app).join(second.to_table("kept")).to("joined")
        return ["first", "second"]

    monkeypatch.setattr(task, "CHUNK_RECORDS", chunk_records)
    script = [record for record in SCRIPT if record[0] == "orders"]
    for written in drive(build, script, "all at once", PARTITIONS).values():
        assert {count for _, count in written} == {1}


def numbered(value):
    for number in range(2):
        value["n"] = number
        yield value


async def numbered_async(value):
    for same in numbered(value):
        yield same


async def numbered_with_key(key, value):
    for same in numbered(value):
        yield same


@pytest.mark.parametrize(
    "step",
    [
        lambda stream: stream.flat_map(numbered),
        lambda stream: stream.flat_map(numbered, concurrency=2),
        lambda stream: stream.flat_map(numbered_async),
        lambda stream: stream.flat_map(numbered_with_key, with_key=True),
        lambda stream: stream.process(lambda record: numbered(record.value)),
        lambda stream: stream.process(lambda record: (record for _ in numbered(record.value))),
    ],
)
def test_generator_may_change_a_value_that_it_has_yielded(step):
    written, _, _ = results(lambda app, s, t, f: step(s).map(col.n), None, False)
    assert [number for _, number in written] == [0, 1] * 8


def test_function_may_change_the_columns_of_a_batch():
    def clear(batch):
        count = len(batch)
        for column in (batch.records, batch.timestamps, batch.stored_keys):
            column.clear()
        return [0] * count

    def build(app):
        app.stream("lines").batches(clear).to("zeros")
        app.stream("lines").group_by_key().aggregate(collect(bytes.decode)).to("out")
        return ["zeros", "out"]

    found = drive(build, [("lines", b"x", "a", 1), ("lines", b"y", "d", 2)], "all at once", {"lines": 2})
    assert last_values(found["zeros"]) == {"a": 0, "d": 0}
    assert last_values(found["out"]) == {"a": ["x"], "d": ["y"]}


@pytest.mark.parametrize(
    ("name", "read"),
    [
        ("plain", lambda store: store["a"]),
        ("plain", lambda store: store.get("a")),
        ("plain", lambda store: next(store.items())[1]),
        ("plain", lambda store: next(iter(store.values()))),
        ("plain", lambda store: store.written()[1][0]),
        ("windows", lambda store: store.windows("a")[0].value),
        ("windows", lambda store: next(store.items())[1].value),
    ],
)
def test_store_cannot_be_changed_through_its_values(name, read):
    app = Streams(":memory:", "app")
    orders(app).to_table("plain")
    orders(app).group_by_key().window(hopping("1h", "1h")).aggregate("windows", last())
    with TopologyDriver(app, PARTITIONS) as driver:
        driver.send("orders", {"tags": []}, key="a")
        spoil(read(driver.store(name)))
        assert read(driver.store(name)) == {"tags": []}


@pytest.mark.parametrize(
    ("program", "copying"),
    [
        (lambda s, t: s.filter(spoil).map(col.tags).map(len).to("a"), []),
        (lambda s, t: s.join(t, spoil).map(str).group_by(len).reduce(max), []),
        (lambda s, t: (s.map(col.n).to("a"), s.filter(col.n > 1).to("b")), []),
        (lambda s, t: (s.to("a"), s.group_by_key().count(), s.map(spoil).to("b")), []),
        (lambda s, t: s.split({"a": col.n > 1}, "b")["a"].map(spoil).to("c"), []),
        (lambda s, t: (s.filter(spoil).map(len).to("a"), s.map(spoil).to("b")), ["filter(spoil)"]),
        (lambda s, t: t.map(spoil).map(str).to("a"), ["map(spoil)"]),
    ],
)
def test_only_shared_values_are_copied(program, copying):
    app = Streams(":memory:", "app")
    program(orders(app), app.table("users", value="json"))
    with TopologyDriver(app, PARTITIONS):
        tasks = app.program.run.engine.tasks.values()
        assert list({repr(node) for one in tasks for node in one.ownership.copying}) == copying


def test_sql_functions_need_no_copies(monkeypatch):
    nodes, analyze = [], ownership.Ownership.__init__

    def record(self, plan, runs_before):
        nodes.extend(plan.nodes)
        analyze(self, plan, runs_before)

    monkeypatch.setattr(ownership.Ownership, "__init__", record)
    with streamlog.open(":memory:") as cluster:
        cluster.sql("""
            CREATE STREAM s (id STRING KEY, n INT) WITH (partitions=2);
            CREATE TABLE t (id STRING PRIMARY KEY, name STRING) WITH (partitions=2);
            CREATE TABLE a AS SELECT name, SUM(n) AS n FROM s JOIN t ON s.id = t.id WHERE n > 0 GROUP BY name;
            INSERT INTO t VALUES ('a', 'Ann');
            INSERT INTO s VALUES ('a', 1);
        """)
        assert list(map(tuple, cluster.sql("SELECT name, n FROM a"))) == [("Ann", 1)]
    assert nodes and not [node for node in nodes if node.modifies]
