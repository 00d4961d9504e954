"""Session and sliding windows give the batch answer, at a cost that does not depend on a key's history."""

from functools import reduce
from operator import sub
from random import Random

import pytest

import streamlog
from streamlog.runtime import ThreadedRuntime
from streamlog.runtime.clock import ManualClock
from streamlog.streams import Streams, aggregate_with, col, collect, count, last, session, sliding, sum_
from streamlog.streams.steps.key_window_operators import ClosingByKey
from streamlog.testing import TopologyDriver
from tests.streams.driving import WAYS, drive, last_values

SIZE_MS, GRACE_MS = 10, 25
END = ("in", 0, "end", 10_000)


def shuffled(seed, disorder_ms, records=40):
    """Return records with distinct timestamps that are at most `disorder_ms` out of order."""
    rng = Random(seed)
    times = sorted(rng.sample(range(200), records), key=lambda time: time + rng.randint(0, disorder_ms))
    return [("in", rng.randrange(100), rng.choice("ab"), time) for time in times]


def batch_windows(kind, script):
    """Return the values in each window, in time order, computed from all records together."""
    windows = {}
    for key in {record[2] for record in script}:
        values = dict(sorted((time, value) for _, value, own, time in script if own == key))
        if kind is sliding:
            starts = {start for time in values for start in (max(0, time - SIZE_MS), time + 1)}
            spans = [(start, start + SIZE_MS) for start in starts]
        else:
            starts = [t for t in values if not any(t - SIZE_MS <= other < t for other in values)]
            ends = [t for t in values if not any(t < other <= t + SIZE_MS for other in values)]
            spans = zip(starts, ends, strict=True)
        for start, end in spans:
            if inside := [value for time, value in values.items() if start <= time <= end]:
                windows[f"{key}@{start}-{end}"] = inside
    return windows


def program(windows, aggregate):
    def build(app):
        table = app.stream("in", value="json").group_by_key().window(windows, late="late")
        table = table.aggregate("state", aggregate)
        table.to("updates")
        table.emit("final").to("final")
        return "updates", "final", "late"

    return build


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize("kind", [session, sliding])
def test_records_within_the_grace_period_give_the_batch_answer(kind, way):
    script = shuffled(way, GRACE_MS)
    build = program(kind(f"{SIZE_MS}ms", grace=f"{GRACE_MS}ms"), sum_(col))
    found = drive(build, [*script, END], way)
    expected = {key: sum(values) for key, values in batch_windows(kind, script).items()}
    assert sorted(found["final"]) == sorted(expected.items())
    assert {key: sum for key, sum in last_values(found["updates"]).items() if "end" not in key} == expected
    assert not found["late"]


@pytest.mark.parametrize("way", ["all at once", "restarts"])
def test_sessions_collect_each_record_once(way):
    script = shuffled(way, GRACE_MS)
    found = drive(program(session("10ms", grace="25ms"), collect()), [*script, END], way)
    expected = {key: sorted(values) for key, values in batch_windows(session, script).items()}
    assert {key: sorted(values) for key, values in found["final"]} == expected


@pytest.mark.parametrize("way", ["one by one", "all at once"])
def test_sliding_windows_apply_functions_in_time_order(way):
    def build(app):
        group = app.stream("in", value="json").group_by_key().window(sliding("10ms", grace="25ms"))
        group.aggregate("lists", collect()).emit("final").to("lists")
        group.reduce(sub, "differences").emit("final").to("differences")  # not associative
        return "lists", "differences"

    script = shuffled(way, GRACE_MS, records=80)
    found, expected = drive(build, [*script, END], way), batch_windows(sliding, script)
    assert dict(found["lists"]) == expected
    assert dict(found["differences"]) == {key: reduce(sub, values) for key, values in expected.items()}


@pytest.mark.parametrize("kind", [session, sliding])
def test_late_records_give_the_same_results_in_batches_of_any_size(kind):
    script = [*shuffled(1, 40, records=60), END]
    expected, *others = (drive(program(kind("10ms", grace="3ms"), sum_(col)), script, way) for way in WAYS)
    assert expected["late"]
    for found in others:
        assert (found["final"], found["late"]) == (expected["final"], expected["late"])
        assert last_values(found["updates"]) == last_values(expected["updates"])


def test_a_record_next_to_a_closed_session_starts_a_new_one():
    script = [("in", 1, "k", 0), ("in", 1, "other", 15), ("in", 1, "k", 8), END]
    found = drive(program(session("10ms"), count()), script)
    assert [row for row in found["final"] if row[0].startswith("k")] == [("k@0-0", 1), ("k@8-8", 1)]


@pytest.mark.parametrize("way", ["one by one", "all at once", "restarts"])
@pytest.mark.parametrize(
    ("kind", "expected"),
    [(session, {"k@20-36": 5}), (sliding, {"k@18-28": 5, "k@21-31": 5, "k@26-36": 5})],
)
def test_a_null_field_adds_nothing_but_its_timestamp_counts(kind, expected, way):
    script = [("in", {"n": n}, "k", time) for n, time in ((None, 20), (5, 28), (None, 36))]
    assert last_values(drive(program(kind("10ms"), sum_(col.n)), script, way)["updates"]) == expected


@pytest.mark.parametrize("kind", [session, sliding])
def test_an_update_has_the_highest_timestamp_in_its_window(kind):
    app = Streams(":memory:", "app")
    app.stream("in").group_by_key().window(kind("10ms", grace="1s")).count("n").to("out")
    with TopologyDriver(app) as driver:
        for time in (105, 100):
            driver.send("in", b"", key="k", timestamp=time)
        assert [record.timestamp for record in driver.records("out") if record.value == b"2"] == [105]


def test_sessions_of_a_declared_type_survive_a_restart():
    app = Streams(":memory:", "app")
    app.stream("in", value=list[int]).group_by_key().window(session("10ms")).aggregate("latest", last())
    with TopologyDriver(app) as driver:
        driver.send("in", [1, 2], key="k", timestamp=5)
        driver.restart()
        assert driver.store("latest").windows("k") == [(5, 5, [1, 2])]


def test_a_store_shows_no_sliding_window_that_has_lost_records():
    app = Streams(":memory:", "app")
    app.stream("in").group_by_key().window(sliding("10s", keep="30s")).count("n")
    with TopologyDriver(app) as driver:
        for second in range(100, 200, 2):
            driver.send("in", b"", key="k", timestamp=second * 1000, run=second % 10 == 8)
        windows = [window for window in driver.store("n").windows("k") if window.end_ms % 1000 == 0]
        assert windows == [(start, start + 10_000, 6) for start in range(160_000, 190_000, 2000)]


@pytest.mark.parametrize(("kind", "close_ms"), [(session, 118), (sliding, 114)])
def test_last_close_time_is_known_after_a_restart(kind, close_ms):
    app, windows = Streams(":memory:", "app"), kind("10ms", grace="2ms")
    app.stream("in").group_by_key().window(windows).count("n")
    with TopologyDriver(app) as driver:

        def last_close_ms():
            [store] = [task.stores["n"] for task in app.program.run.engine.tasks.values()]
            return ClosingByKey(store, windows, app.program.aggregates["n"]).last_close_ms()

        assert last_close_ms() == -1
        for time in (100, 105):
            driver.send("in", b"", key="k", timestamp=time)
        driver.restart()
        assert last_close_ms() == close_ms


def work(cluster, name, windows, times, commit_records):
    """Aggregate one key. Return the number of calls to the user's functions, and the changelog's bytes."""
    calls = []

    def add(state, other):
        calls.append(None)
        return state + other

    cluster.create_topic(name, retention_ms=-1)
    with cluster.producer() as producer:
        producer.send_columns(name, [b"1"] * len(times), [b"k"] * len(times), timestamps=list(times))
    app = Streams(cluster, name, commit_records=commit_records)
    group = app.stream(name, value="json").group_by_key().window(windows)
    group.aggregate("n", aggregate_with(int, add, merge=add)).emit("final").to("out")
    app.run(stop_at_end=True)
    changelog = cluster.topic(f"{name}-n-changelog")[0].read(0, max_records=100_000)
    return len(calls), sum(len(record.key) + len(record.value or b"") for record in changelog)


@pytest.mark.parametrize(
    ("windows", "commit_records"),
    [(session("1ms"), 1), (sliding("10ms"), 1), (sliding("10ms", grace="1h"), 1), (sliding("1h"), 1000)],
)
def test_cost_of_a_hot_key_is_linear(windows, commit_records):
    """The clock is stopped, because slow batches are split, and each extra batch adds calls."""
    with streamlog.open(":memory:", runtime=ThreadedRuntime(ManualClock(2 * 10**7))) as cluster:
        few, many = (
            work(cluster, f"in{records}", windows, range(10**7, 10**7 + 5 * records, 5), commit_records)
            for records in (40, 160)
        )
    assert many[0] < 5 * few[0] and many[1] < 5 * few[1]
