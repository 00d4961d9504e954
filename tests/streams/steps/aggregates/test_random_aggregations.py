"""Seeded random aggregations match plain Python, in every way that a program can run."""

import random
from collections import defaultdict
from contextlib import suppress
from dataclasses import asdict, make_dataclass
from decimal import Decimal

import pytest

import streamlog
from streamlog.errors import ConfigError
from streamlog.streams import (
    Streams,
    average,
    col,
    collect,
    count,
    count_distinct,
    hopping,
    max_,
    min_,
    session,
    sum_,
    tumbling,
)
from streamlog.streams.running.engine import Engine
from streamlog.streams.steps import local_aggregate
from streamlog.streams.tasks import task
from streamlog.streams.tasks.store import MEMBER_MARK
from streamlog.testing import TopologyDriver
from tests.laws.cells import cells
from tests.laws.samples import DECIMALS, ORDERED, only
from tests.streams.driving import drive, last_values

VALUES = [None, 0, 1, 1.0, 2, 2.5, -3, 2**70]
TAGS = [None, "a", "1", 1, 1.0, "x" * 99, "x" * 98 + "y"]
RUNS = [
    ("random steps", 4),
    ("all at once", 1),
    ("restarts", 1),
    ("restarts", 4),
    ("restarts from checkpoints", 1),
]


def aggregated(group, store="all"):
    return group.aggregate(
        store,
        n=count(),
        low=min_(col.v),
        high=max_(col.v),
        kinds=count_distinct(col.tag),
        total=sum_(col.small),
    )


def expected_of(rows):
    values = [row["v"] for row in rows if row["v"] is not None]
    return {
        "n": len(rows),
        "low": min(values, default=None),
        "high": max(values, default=None),
        "kinds": len({row["tag"] for row in rows} - {None}),
        "total": sum(row["small"] for row in rows),
    }


def comparable(written):
    """Return the groups that have rows."""
    return {key: row for key, row in last_values(written).items() if row["n"]}


def random_row(rng):
    return {
        "g": rng.choice("abc"),
        "v": rng.choice(VALUES),
        "tag": rng.choice(TAGS),
        "small": rng.randrange(5),
    }


def random_stream(seed, size=70, delays=(0, 0, 0, 7, 40)):
    rng, time, script = random.Random(seed), 100, []
    for number in range(size):
        time += rng.choice([0, 1, 2, 3, 15])
        script.append(("in", random_row(rng), f"k{number % 7}", time - rng.choice(delays)))
    return script


def random_changes(seed):
    rng = random.Random(seed)
    return [
        ("in", random_row(rng) if rng.random() < 0.7 else None, f"k{rng.randrange(12)}", at)
        for at in range(80)
    ]


def of_table(script):
    groups = defaultdict(list)
    for row in {key: row for _, row, key, _ in script}.values():
        if row is not None:
            groups[row["g"]].append(row)
    return {key: expected_of(rows) for key, rows in groups.items()}


def in_windows(script, size, advance, grace):
    now, groups = -1, defaultdict(list)
    for _, row, _, time in script:
        now = max(now, time)
        for start in range(0, time + 1, advance):
            if start + size > time and start + size + grace > now:
                groups[row["g"], start].append(row)
    return groups


@pytest.mark.parametrize(("way", "partitions"), RUNS)
@pytest.mark.parametrize("has_each_update", [False, True])
def test_changing_table(way, partitions, has_each_update):
    def build(app):
        table = aggregated(app.table("in", value="json").group_by(col.g))
        table.to("out")
        if has_each_update:
            table.group_by(col.n).count("sizes")
        return ("out",)

    script = random_changes(f"{way} {partitions}")
    found = drive(build, script, way, {"in": partitions}, seed=has_each_update)
    assert comparable(found["out"]) == of_table(script)


@cells(
    way={way: way for way, _ in RUNS},
    field=only(ORDERED, "decimal", "uuid", "enum", "aware"),
    is_table={"table": True, "windows": False},
)
def test_declared_topics(way, field, is_table):
    optional, rng = field.type | None, random.Random(way)
    row_class = make_dataclass("Row", [("g", str), ("v", optional), ("tag", optional), ("small", Decimal)])
    result_types = {"n": int, "low": optional, "high": optional, "kinds": int, "total": Decimal}
    result_class = make_dataclass("Result", result_types.items())

    def build(app):
        source = app.cluster.declare_topic("in", key=str, value=row_class, partitions=2, table=is_table)
        target = app.cluster.declare_topic("out", key=str, value=result_class, partitions=2)
        group = (app.table if is_table else app.stream)(source).group_by(col.g)
        aggregated(group if is_table else group.window(hopping("30ms", "10ms", grace="40ms"))).to(target)
        return (target,)

    def typed(row):
        v, tag = rng.choices([None, *field.values], k=2)
        return row and row | {"v": v, "tag": tag, "small": rng.choice(DECIMALS)}

    untyped = random_changes(way) if is_table else random_stream(way)
    script = [(topic, typed(row), key, time) for topic, row, key, time in untyped[:40]]
    instances = [(topic, row and row_class(**row), key, time) for topic, row, key, time in script]
    [written] = drive(build, instances, way, {"in": 2}).values()
    found = [(key, row and asdict(row)) for key, row in written]
    if is_table:
        assert comparable(found) == of_table(script)
    else:
        groups = in_windows(script, 30, 10, 40)
        assert comparable(found) == {
            f"{key}@{start}": expected_of(rows) for (key, start), rows in groups.items()
        }


def test_single_extreme_deletes_a_group_without_values():
    def build(app):
        app.table("in", value="json").group_by(col.g).aggregate("oldest", max_(col.v)).to("out")
        return ("out",)

    rows = [("ann", 30), ("bob", 50), ("bob", None), ("ann", None)]
    script = [("in", age and {"g": "FI", "v": age}, key, 0) for key, age in rows]
    assert drive(build, script)["out"] == [("FI", 30), ("FI", 50), ("FI", 30), ("FI", None)]


@pytest.mark.parametrize(("way", "partitions"), RUNS)
@pytest.mark.parametrize(("size", "advance"), [(30, 10), (25, 10), (20, 20)])
def test_time_windows_with_late_records(way, partitions, size, advance):
    def build(app):
        windows = hopping(size_ms=size, advance_ms=advance, grace_ms=grace, keep="1ms")
        aggregated(app.stream("in", value="json").group_by(col.g).window(windows)).emit("final").to("out")
        return ("out",)

    # With several partitions, lateness also depends on which of them are idle.
    grace = 5 if partitions == 1 else 40
    script = random_stream(f"{way} {size}")
    closing = [("in", {**script[0][1], "g": "end"}, f"k{number}", 10_000) for number in range(7)]
    found = drive(build, script + closing, way, {"in": partitions}, seed=size)["out"]
    groups = in_windows(script, size, advance, grace)
    assert comparable(found) == {f"{key}@{start}": expected_of(rows) for (key, start), rows in groups.items()}
    assert len(found) == len(groups)


@pytest.mark.parametrize(("way", "partitions"), RUNS)
@pytest.mark.parametrize("first_emits", ["updates", "final"])
def test_windowed_table_is_grouped_within_its_windows(way, partitions, first_emits):
    def build(app):
        windows = hopping(size_ms=30, advance_ms=10, grace_ms=40, keep="1ms")
        counts = app.stream("in", value="json").group_by(col.g).window(windows).count("n").emit(first_emits)
        best = counts.group_by(lambda n: "all").aggregate("best", high=max_(), total=sum_(), mean=average())
        best.emit("final").to("out")
        return ("out",)

    script = random_stream(f"{way} {partitions}", 50)
    closing = [("in", {"g": "end"}, f"k{number}", 10_000) for number in range(7)]
    counts = defaultdict(list)
    for (_, start), rows in in_windows(script, 30, 10, 40).items():
        counts[start].append(len(rows))
    assert sorted(drive(build, script + closing, way, {"in": partitions})["out"]) == sorted(
        (f"all@{start}", {"high": max(some), "total": sum(some), "mean": sum(some) / len(some)})
        for start, some in counts.items()
    )


def test_rows_that_are_reduced_within_a_batch_keep_their_order(monkeypatch):
    monkeypatch.setattr(task, "CHUNK_RECORDS", 10)
    monkeypatch.setattr(local_aggregate, "BUFFERED_ROWS_MAX", 25)

    def build(app):
        group = app.stream("in", value="json").group_by(col.g).window(hopping("300ms", "100ms", grace="40ms"))
        aggregated(group).to("out")
        group.aggregate("lists", collect(col.small)).to("lists")
        return "out", "lists"

    script = random_stream(1, 400)
    groups, found = in_windows(script, 300, 100, 40), drive(build, script, "all at once")
    groups = {f"{key}@{start}": rows for (key, start), rows in groups.items()}
    assert last_values(found["out"]) == {key: expected_of(rows) for key, rows in groups.items()}
    assert last_values(found["lists"]) == {
        key: [row["small"] for row in rows] for key, rows in groups.items()
    }


def test_table_of_sessions_cannot_be_grouped(cluster):
    sessions = Streams(cluster, "app").stream("in").group_by_key().window(session("1s")).count("n")
    with pytest.raises(ConfigError, match="each key has its own windows"):
        sessions.group_by(col)


@pytest.mark.parametrize(("way", "partitions"), RUNS)
def test_sessions_of_records_within_the_grace_period(way, partitions):
    def build(app):
        aggregated(app.stream("in", value="json").group_by(col.g).window(session("9ms", grace="40ms"))).to(
            "out"
        )
        return ("out",)

    script, sessions = random_stream(f"{way} {partitions}"), defaultdict(list)
    for _, row, _, time in sorted(script, key=lambda record: record[3]):
        own = sessions[row["g"]]
        if not own or time - own[-1][-1][0] > 9:
            own.append([])
        own[-1].append((time, row))
    assert comparable(drive(build, script, way, {"in": partitions})["out"]) == {
        f"{key}@{run[0][0]}-{run[-1][0]}": expected_of([row for _, row in run])
        for key, runs in sessions.items()
        for run in runs
    }


@pytest.mark.parametrize("seed", range(3))
def test_sessions_with_late_records_do_not_depend_on_batches(seed):
    def build(app):
        group = app.stream("in", value="json").group_by(col.g).window(session("9ms", grace_ms=seed % 3 * 8))
        aggregated(group).to("out")
        group.aggregate("lists", collect(col.small)).to("lists")
        return "out", "lists"

    script = random_stream(seed, 50, delays=(0, 0, 0, 2, 7, 12, 20, 30))
    expected = drive(build, script, store="memory")
    for way in ("random steps", "all at once"):
        found = drive(build, script, way, seed=seed)
        assert all(last_values(found[topic]) == last_values(expected[topic]) for topic in expected)


@pytest.mark.parametrize(("partitions", "store"), [(1, "memory"), (4, "disk")])
def test_aborted_transactions_leave_no_trace(cluster, monkeypatch, partitions, store):
    rng, send, aborts = random.Random(partitions), Engine._send, []

    def send_and_fail(engine, producer):
        send(engine, producer)
        if rng.random() < 0.3:
            producer.flush()
            aborts.append(True)
            raise InterruptedError

    def run():
        while True:
            with suppress(InterruptedError):
                return driver.run()

    app, script = Streams(cluster, "app", store=store), random_changes(partitions)
    aggregated(app.table("in", value="json").group_by(col.g)).to("out")
    with TopologyDriver(app, {"in": partitions}) as driver:
        monkeypatch.setattr(Engine, "_send", send_and_fail)
        for topic, value, key, timestamp in script:
            driver.send(topic, value, key=key, timestamp=timestamp, run=False)
            if timestamp % 8 == 7:
                run()
        assert aborts
        assert comparable(driver.read("out")) == of_table(script)


@pytest.mark.parametrize("store", ["memory", "disk"])  # the C extension handles only the first
def test_many_distinct_counts_of_the_same_values_are_independent(store):
    def below(limit):
        return count_distinct(lambda value: value if value < limit else None)

    def build(app):
        counts = {f"c{limit}": below(limit) for limit in range(70)}
        app.stream("in", value="json").group_by_key().aggregate("counts", **counts).to("out")
        return ("out",)

    values = [-(2**70), -1, *random.Random(1).choices(range(70), k=40)]
    found = drive(build, [("in", value, "k", 0) for value in values], "restarts", store=store)["out"]
    assert found[-1][1] == {f"c{limit}": len({one for one in values if one < limit}) for limit in range(70)}


def test_a_commit_writes_only_the_new_distinct_values(cluster):
    cluster.create_topic("in")
    app = Streams(cluster, "app", commit_records=50)
    app.stream("in", value="json").group_by_key().aggregate("users", count_distinct())
    with cluster.producer(key_serializer="str", value_serializer="json") as producer:
        producer.send_many("in", [("day", number // 2) for number in range(1_000)])
    app.run(stop_at_end=True)
    assert dict(app.store("users")) == {b"day": 500} and len(app.store("users")) == 1
    with cluster.consumer(stop_at_end=True, auto_offset_reset="earliest") as consumer:
        consumer.assign([("app-users-changelog", 0)])
        records = list(consumer)
    assert sum(record.key.startswith(MEMBER_MARK) for record in records) == 500
    assert max(len(record.value) for record in records) == len(b"500")


@pytest.mark.parametrize("store", ["memory", "disk"])
def test_distinct_values_expire_with_their_window(store):
    with streamlog.open(":memory:") as cluster:
        app = Streams(cluster, "app", store=store)
        group = app.stream("in", value="json").group_by_key().window(tumbling("10ms", keep="10ms"))
        group.aggregate("users", count_distinct())
        with TopologyDriver(app) as driver:
            for time in range(55):
                driver.send("in", time, key="k", timestamp=time, run=time % 3 == 0)
            for _ in range(2):
                (running,) = app.program.run.engine.tasks.values()
                assert len(running.stores["users"]) == (1 + 10) + (1 + 5)
                driver.restart()
                driver.run()
