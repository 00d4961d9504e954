"""Generated edits of a running application, each resolved with every remedy offered, and compared with plain Python."""

import json
import random
import runpy
import sys
from collections import Counter, defaultdict
from concurrent.futures import ThreadPoolExecutor

import pytest

import streamlog
from streamlog import (
    Streams,
    average,
    col,
    collect,
    count,
    count_distinct,
    hopping,
    max_,
    session,
    sum_,
    tumbling,
)
from streamlog.errors import ConfigError
from streamlog.streams.deployment.code_digests import digest_of
from streamlog.streams.running.engine import Engine
from streamlog.streams.running.main_loop import opened
from streamlog.streams.running.planning import checked_deployment, plan_topology
from streamlog.testing import read_records

AGGREGATES = {
    "n": (count, len),
    "total": (lambda: sum_(col.x), lambda rows: sum(row["x"] for row in rows)),
    "mean": (lambda: average(col.x), lambda rows: sum(row["x"] for row in rows) / len(rows)),
    "high": (lambda: max_(col.x), lambda rows: max(row["x"] for row in rows)),
    "xs": (lambda: count_distinct(col.x), lambda rows: len({row["x"] for row in rows})),
    "ids": (lambda: count_distinct(col.id % 7), lambda rows: len({row["id"] % 7 for row in rows})),
    "some": (lambda: collect(col.x * 0, 50), lambda rows: [0] * min(50, len(rows))),
}
WINDOWS = {None: None, "tumbling": lambda: tumbling("1h"), "session": lambda: session("1h")}


@pytest.fixture
def cluster():
    with streamlog.open(":memory:", sync="off") as cluster:
        cluster.create_topic("orders", 2, retention_ms=-1)
        yield cluster


def send(cluster, rows, topic="orders", key="id"):
    with cluster.producer(key_serializer="str", value_serializer="json") as producer:
        for row in rows:
            producer.send(topic, row, key=str(row[key]))
    return rows


def orders(generator, first, size=24):
    return [
        {"id": first + n, "city": "abc"[n % 3], "x": generator.randrange(9), "at": 1_000 + first + n}
        for n in range(size)
    ]


def latest(cluster, topic):
    values = {record.key.decode(): record.value for record in read_records(cluster, topic)}
    return {key: json.loads(value) for key, value in values.items() if value is not None}


def sales(cluster, names, windows=None, store="sales", least=0):
    app = Streams(cluster, "shop")
    groups = app.stream("orders", value="json", timestamp=col.at).filter(col.x >= least).group_by(col.city)
    groups = groups if windows is None else groups.window(windows)
    groups.aggregate(store, **{name: AGGREGATES[name][0]() for name in names}).to("sales")
    return app


def warned(caplog):
    return [message.rsplit("[", 1)[1][:-1] for message in caplog.messages if message.endswith("]")]


@pytest.mark.parametrize("window", WINDOWS)
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.long) for seed in range(1, 8))])
def test_generated_edits_match_plain_python(cluster, window, seed):
    generator = random.Random(f"{window} {seed}")
    names, store, least, rows = ["xs", "n", "ids"], "sales", 0, []
    seen = {name: [] for name in names}
    for version in range(6):
        if version:
            names = [
                *generator.sample(names, generator.randint(1, len(names))),
                generator.choice([*AGGREGATES]),
            ]
            names = generator.sample(sorted(set(names)), len(set(names)))
            if generator.random() < 0.3:
                least = generator.randrange(4)
        app = sales(cluster, names, window and WINDOWS[window](), store, least)
        seen = {name: seen.get(name, []) for name in names}
        offered = [remedy for finding in app.plan().findings for remedy in finding.remedies]
        remedy = generator.choice([*offered, *[None] * app.plan().can_run])
        is_computed = any(finding.kind == "aggregate added" for finding in app.plan().findings)
        if remedy == "accept":
            app.accept(store)
        elif remedy is not None or is_computed:
            if remedy is not None:
                app.reset(store)
            seen = {name: [row for row in rows if row["x"] >= least] for name in names}
        new = send(cluster, orders(generator, len(rows)))
        rows += new
        seen = {name: old + [row for row in new if row["x"] >= least] for name, old in seen.items()}
        app.run(stop_at_end=True)
        expected = {
            city: {name: AGGREGATES[name][1]([r for r in seen[name] if r["city"] == city]) for name in names}
            for city in "abc"
        }
        results = latest(cluster, "sales")
        assert sorted(key[0] for key in results) == [*"abc"], results
        assert {key[0]: row for key, row in results.items()} == expected, (version, remedy, results)


def test_partials_that_wait_in_the_repartition_topic_are_converted(cluster):
    rows = []
    for names in (["n", "total"], ["total", "high", "n"]):
        rows += send(cluster, orders(random.Random(1), len(rows)))
        app = sales(cluster, names)
        if "high" in names:
            app.accept("sales")
        with opened(app.program) as engine:
            while not engine.step(0.01) or cluster.consumer_group("shop").offsets().keys().isdisjoint(
                part.topic_partition for part in cluster.topic("orders")
            ):
                pass
    committed = cluster.consumer_group("shop").offsets()
    move = cluster.topic("shop-sales-repartition")
    assert any(part.high_watermark > committed.get(part.topic_partition, 0) + 1 for part in move)
    app = sales(cluster, ["mean", "n", "total"])
    app.accept("sales"), app.run(stop_at_end=True)
    results = latest(cluster, "sales").values()
    assert sum(row["n"] for row in results) == len(rows)
    assert sum(row["total"] for row in results) == sum(row["x"] for row in rows)


def test_processes_that_start_together_upgrade_once(cluster):
    rows = send(cluster, orders(random.Random(2), 0))
    sales(cluster, ["n", "total"]).run(stop_at_end=True)
    programs = [sales(cluster, ["total", "n"]).program for _ in range(2)]
    started = [(checked_deployment(each, cluster), plan_topology(each, cluster)) for each in programs]
    with ThreadPoolExecutor(2) as pool:
        list(pool.map(lambda pair: pair[0].record(pair[1]), started))
    results = sales(cluster, ["total", "n"]).store("sales").values()
    assert [sum(row[name] for row in results) for name in ("n", "total")] == [24, sum(r["x"] for r in rows)]


def test_aggregates_of_a_table_can_be_reordered_and_added(cluster):
    def version(*names):
        app = Streams(cluster, "shop")
        groups = app.table("orders", value="json").group_by(col.city)
        groups.aggregate("sales", **{name: AGGREGATES[name][0]() for name in names})
        return app

    generator = random.Random(3)
    for names in (("n", "high", "xs"), ("xs", "high"), ("high", "total", "xs")):
        app = version(*names)
        rows = send(cluster, orders(generator, 0))
        app.run(stop_at_end=True)
        assert app.store("sales")["a"] == {name: AGGREGATES[name][1](rows[::3]) for name in names}


@pytest.mark.parametrize("store", ["better", None])
def test_a_renamed_store_keeps_its_state_also_in_a_rollback(cluster, store, caplog):
    for number, name in enumerate(["sales", store, "sales"]):
        send(cluster, orders(random.Random(4), 24 * number))
        sales(cluster, ["n"], store=name).run(stop_at_end=True)
        assert latest(cluster, "sales")["a"] == {"n": 8 * (number + 1)}
    assert not warned(caplog)


@pytest.mark.parametrize("windows", [tumbling("2h"), hopping("1h", advance="30m"), session("1h"), None])
def test_other_windows_cannot_be_accepted(cluster, windows):
    send(cluster, orders(random.Random(6), 0))
    sales(cluster, ["n"], tumbling("1h")).run(stop_at_end=True)
    app = sales(cluster, ["n"], windows)
    assert [finding.remedies for finding in app.plan().findings] == [("rebuild",)]
    with pytest.raises(ConfigError, match="cannot be accepted"):
        app.accept("sales")


def test_a_rebuild_that_would_be_refused_is_not_offered(cluster):
    send(cluster, orders(random.Random(7), 0))
    sales(cluster, ["n"]).run(stop_at_end=True)
    cluster.topic("orders")[0].delete_records(3)
    (finding,) = sales(cluster, ["n"], least=1).plan().findings
    assert finding.remedies == ("accept",) and "up to 3 of the records of 'orders'" in finding.problem


@pytest.mark.parametrize("rebuilds", [False, pytest.param(True, marks=pytest.mark.long)])
@pytest.mark.parametrize("is_moved", [False, True])
@pytest.mark.parametrize("kind", [tumbling, session])
def test_changed_grace_periods_emit_each_final_result_once(cluster, kind, is_moved, rebuilds):
    def version(grace):
        app = Streams(cluster, "calls")
        calls = app.stream("orders", key="str", value="json", timestamp=col.at)
        groups = calls.group_by(col.id) if is_moved else calls.group_by_key()
        groups.window(kind("4s", grace=grace, keep="0s")).count("calls").emit("final").to("results")
        return app

    second = 0
    for grace, seconds in (("0s", 40), ("30s", 10), ("30s", 40), ("5s", 0), ("5s", 30)):
        app = version(grace)
        if rebuilds and second:
            app.reset("calls")
        times = range(second, second + seconds, 5)
        send(cluster, [{"id": user, "at": 1_000 * time} for time in times for user in "abcdefgh"])
        second += seconds
        app.run(stop_at_end=True)
    written = Counter(record.key for record in read_records(cluster, "results"))
    assert set(written.values()) == {1} and len(written) == 8 * 22


PROGRAM = """
def cents(order):
    return order["x"] * 100
steps = [lambda order: cents(order), lambda other: other + 1]
"""


def digests(tmp_path, source):
    path = tmp_path / f"program{len(list(tmp_path.iterdir()))}.py"
    path.write_text(source)
    return [digest_of(step) for step in runpy.run_path(str(path))["steps"]]


def test_digests_ignore_everything_but_the_code(tmp_path):
    before = digests(tmp_path, PROGRAM)
    assert before == ["1a9139f2", "5ad5f595"], f"a digest must be the same on Python {sys.version}"
    moved = """# a comment\n\ndef cents(row: dict) -> int:\n    "Docstring."\n    return (\n row['x']\n * 100)  # cents
steps = [\n    lambda value: cents(value),\n    lambda value: value + 1,\n]"""
    assert digests(tmp_path, moved) == before
    edited = digests(tmp_path, PROGRAM.replace("* 100", "/ 100"))
    assert edited[0] != before[0] and edited[1] == before[1]
    assert digest_of(eval("lambda order: order")) == ""


def test_an_edited_function_is_in_the_plan_and_a_published_rebuild_corrects_the_output(cluster, caplog):
    def version(function):
        app = Streams(cluster, "shop")
        app.stream("orders", value="json").map(function).group_by(col.city).aggregate("x", sum_(col.x)).to(
            "sales"
        )
        return app

    rows = send(cluster, orders(random.Random(8), 0))
    cluster.create_topic("sales", 2)
    send(cluster, [{"city": "of another writer"}], "sales", "city")
    version(lambda order: order).run(stop_at_end=True)
    assert not version(lambda row: row).plan().findings
    app = version(lambda order: {**order, "city": order["city"].replace("c", "b")})
    assert [finding.kind.value for finding in app.plan().findings] == ["function edited"]
    app.run(stop_at_end=True)
    assert not warned(caplog)
    before = len(list(read_records(cluster, "sales")))
    for _ in range(2):
        app.reset("x", publish=True)
    totals = defaultdict(int, {"of another writer": {"city": "of another writer"}})
    for row in rows:
        totals[row["city"].replace("c", "b")] += row["x"]
    assert latest(cluster, "sales") == totals
    assert len(list(read_records(cluster, "sales"))) == before + 2


@pytest.mark.parametrize(
    ("emit", "expires"), [("updates", False), ("final", False), ("updates", True)], ids=str
)
def test_a_published_rebuild_deletes_windows_that_the_store_has_evicted(cluster, emit, expires):
    def version(least):
        app = Streams(cluster, "shop")
        rows = app.stream("orders", key="str", value="json", timestamp=col.at).filter(col.x >= least)
        counts = rows.group_by_key().window(tumbling("1s", keep="1s")).count("n")
        (counts.emit("final") if emit == "final" else counts).to("sales")
        return app

    ends = {}
    for at, x in ((1_000, 1), (5_000, 1), (7_000, 0), (20_000, 1), (30_000, 1)):
        send(cluster, [{"id": user, "x": x, "at": at} for user in "abcdefgh"])
        ends = ends or {part.number: part.high_watermark for part in cluster.topic("orders")}
    version(0).run(stop_at_end=True)
    expected = {key: n for key, n in latest(cluster, "sales").items() if not key.endswith("@7000")}
    assert "a@7000" in latest(cluster, "sales") and "a@1000" in expected
    if expires:
        for number, end in ends.items():
            cluster.topic("orders")[number].delete_records(end)
        version(0).accept("orders")
    version(1).reset("n", publish=True)
    assert latest(cluster, "sales") == expected


def test_a_lowered_retention_is_named(cluster):
    send(cluster, orders(random.Random(9), 0))
    sales(cluster, ["n"], tumbling("1h", keep="7d")).run(stop_at_end=True)
    assert "retention was lowered from 7d to 1d" in str(
        sales(cluster, ["n"], tumbling("1h", keep="1d")).plan()
    )


def test_stop_at_end_processes_partitions_that_arrive_in_its_last_step(cluster, monkeypatch):
    step, is_caught_up, empty_steps = Engine.step, Engine.is_caught_up, [0, 0]
    # The process has no partitions after one step, has given up on the others, and is assigned in the next step.
    monkeypatch.setattr(Engine, "step", lambda *args: empty_steps.pop() if empty_steps else step(*args))
    monkeypatch.setattr(Engine, "is_caught_up", lambda *args: bool(empty_steps) or is_caught_up(*args))
    monkeypatch.setattr(
        Engine, "are_others_caught_up", lambda engine, ends: bool(empty_steps or engine.assignment)
    )
    send(cluster, orders(random.Random(10), 0))
    sales(cluster, ["n"]).run(stop_at_end=True)
    assert latest(cluster, "sales") == {city: {"n": 8} for city in "abc"}
