"""Tests for the report of a streams application, using known input and a manual clock."""

import pytest

import streamlog
from streamlog import Streams, col, sum_, tumbling
from streamlog.client.report import StoreReport
from streamlog.errors import IllegalStateError, StreamProcessingError
from streamlog.runtime import ThreadedRuntime
from streamlog.runtime.clock import ManualClock
from streamlog.streams.running import profiler
from streamlog.streams.steps.aggregates import Aggregates
from streamlog.testing import TopologyDriver
from tests.support.waiting import until

NOW_MS = 1_000_000


@pytest.fixture
def clock():
    return ManualClock(NOW_MS)


@pytest.fixture
def stopped(clock):
    """A cluster in which time passes only when the test advances the clock."""
    with streamlog.open(":memory:", runtime=ThreadedRuntime(clock)) as cluster:
        yield cluster


def fill(cluster, records, partitions=1, topic="in"):
    cluster.create_topic(topic, partitions=partitions, retention_ms=-1, exist_ok=True)
    with cluster.producer() as producer:
        for key, value, timestamp in records:
            producer.send(topic, value, key=key, timestamp=timestamp)


def counts(report):
    return [(step.name.partition("(")[0], step.records_in, step.records_out) for step in report.steps]


@pytest.mark.parametrize("size", [10, 5_000])  # large batches are processed in chunks
def test_each_step_reports_its_records(cluster, size):
    fill(cluster, [(None, b"a b" if number % 2 else b"c", 5) for number in range(size)])
    app = Streams(cluster, "app", commit_interval_ms=60_000)
    words = app.stream("in", value="str").flat_map(str.split).filter(lambda word: word != "c")
    words.to("words")
    words.group_by(str).count("n").to("out")
    report = app.run(stop_at_end=True)
    updates = len(cluster.topic("out")[0].read())
    assert counts(report) == [
        ("stream", size, size),
        ("flat_map", size, size * 3 // 2),
        ("filter", size * 3 // 2, size),
        ("to", size, size),
        ("group_by", size, updates),
        ("aggregate", updates, updates),
        ("to", updates, updates),
    ]
    assert (report.name, report.records, report.processing_latency.count) == ("app", size, size)
    assert report.stores == (StoreReport("n", 2, 2 * len(f"a{size // 2}")),)
    assert report.end_to_end_latency is None
    assert report == app.report()


def test_split_reports_each_branch(cluster):
    fill(cluster, [(None, b"%d" % number, 5) for number in range(10)])
    app = Streams(cluster, "app")
    app.stream("in", value="json").split({"low": lambda n: n < 2, "high": lambda n: n > 6})
    assert counts(app.run(stop_at_end=True))[1:] == [
        *[("split", 10, 5), ("branch", 2, 2), ("to", 2, 2), ("branch", 3, 3), ("to", 3, 3)]
    ]


def test_repartitioned_records_are_not_input(cluster):
    fill(cluster, [(b"%d" % number, b"%d" % (number % 5), 5) for number in range(30)], partitions=3)
    app = Streams(cluster, "app")
    app.stream("in", value="str").rekey(str).to_table(store="latest")
    report = app.run(stop_at_end=True)
    assert report.records == 30
    assert ("repartition", 30, 30) in counts(report)
    assert report.stores == (StoreReport("latest", 5, 10),)


def test_time_is_attributed_to_the_step_that_spends_it(stopped, clock):
    def slow(value):
        clock.advance(5)
        return value

    fill(stopped, [(None, b"x", NOW_MS - 1)] * 4)
    app = Streams(stopped, "app")
    app.stream("in").map(bytes.upper).map(slow).to("out")
    report = app.run(stop_at_end=True)
    assert [step.seconds for step in report.steps] == [0, 0, 0.02, 0]
    assert (report.seconds, report.processing_seconds, report.commit_seconds) == (0.02, 0.02, 0)
    assert (report.records_per_second, report.end_to_end_latency) == (200, None)


def test_extracting_event_time_counts_as_time_in_the_source(stopped, clock):
    fill(stopped, [(None, b"x", 5)] * 4)
    app = Streams(stopped, "app")
    app.stream("in", timestamp=lambda value: clock.advance(5) or 7).to("out")
    assert [step.seconds for step in app.run(stop_at_end=True).steps] == [0.02, 0]


@pytest.mark.parametrize(
    ("partitions", "event_time", "expected_ms"),
    [(1, None, 12), (1, col.at, 12), (2, None, 12), (2, col.at, None)],
)
def test_end_to_end_latency_spans_repartitioning_and_ignores_event_time(
    stopped, clock, partitions, event_time, expected_ms
):
    fill(stopped, [(None, b'{"at": %d}' % (NOW_MS + 1), NOW_MS)], partitions)
    app = Streams(stopped, "app")
    before = app.stream("in", value="json", timestamp=event_time).peek(lambda value: clock.advance(5))
    before.rekey(col.at).repartition(partitions).peek(lambda value: clock.advance(7)).to("out")
    latency = app.run(stop_at_end=True).end_to_end_latency
    assert (latency and (latency.count, latency.max_ms)) == (expected_ms and (1, expected_ms))


def test_small_batches_are_summarized_with_their_own_commit_times(stopped, clock, monkeypatch):
    monkeypatch.setattr(profiler, "PENDING_BATCHES_MAX", 4)
    fill(stopped, [(None, b"x", NOW_MS)] * 10)
    app, pending = Streams(stopped, "app", commit_records=1), []

    def slow(value):
        pending.append(len(app.program.run.profile._pending))
        clock.advance(10)

    app.stream("in").peek(slow)
    report = app.run(stop_at_end=True)
    assert (report.records, report.batches, max(pending)) == (10, 10, 3)
    assert report.end_to_end_latency.p50_ms == pytest.approx(50, rel=0.011)
    assert counts(report) == [("stream", 10, 10), ("peek", 10, 10)]


def test_retried_batches_count_once(cluster):
    """`batches` cannot identify the record that failed, so the engine retries smaller batches."""
    values = [b"{", b"1", b"2", b"0", b"5", b"1"]
    fill(cluster, [(None, value, 5) for value in values])
    app = Streams(cluster, "app", on_error="skip")
    app.stream("in", value="json").batches(lambda batch: [10 // n for n in batch.records]).to("out")
    report = app.run(stop_at_end=True)
    assert (report.records, report.skipped) == (6, 2)
    assert counts(report)[-1] == ("to", 4, 4)


def test_late_and_skipped_records_are_counted(cluster):
    app = Streams(cluster, "app", on_error="skip")
    app.stream("in").group_by_key().window(tumbling("1s"), late="late").count("n")
    with TopologyDriver(app) as driver:
        for key, timestamp in ("a", 5_000), ("a", 1), ("b", 2), (None, 5_000):
            driver.send("in", b"x", key=key, timestamp=timestamp)
    report = app.report()
    assert (report.records, report.skipped, report.late, report.dropped) == (4, 1, 2, 0)


@pytest.mark.parametrize("store", ["memory", "disk"])
def test_size_of_a_large_store_is_extrapolated(tmp_path, store):
    with streamlog.open(tmp_path, sync="off") as cluster:
        fill(cluster, [(b"%04d" % number, b"value!", 5) for number in range(1_000)], partitions=2)
        fill(cluster, [(b"a", b"1", 5), (b"b", b"2", 5)], topic="shared")
        app = Streams(cluster, "app", store=store)
        app.table("in", value="str")
        app.global_table("shared", value="str")
        app.run(stop_at_end=True)
    assert app.report().stores == (StoreReport("in", 1_000, 10_000), StoreReport("shared", 2, 4))


def test_measuring_does_not_compute_unused_results(cluster, monkeypatch):
    computed = []
    monkeypatch.setattr(Aggregates, "results", lambda self, states: computed.append(states) or states)
    fill(cluster, [(b"a", b"1", 5)])
    app = Streams(cluster, "app")
    app.stream("in", value="json").group_by_key().aggregate("mean", streamlog.average(float))
    assert counts(app.run(stop_at_end=True))[-1] == ("aggregate", 1, 1)
    assert not computed


def test_report_is_available_during_and_after_a_background_run(cluster):
    fill(cluster, [(None, b"x", 5)] * 3)
    app = Streams(cluster, "app")
    app.stream("in").to("out")
    with pytest.raises(IllegalStateError, match="has not been started"):
        app.report()
    with app:
        until(lambda: app.report().records == 3)
    assert app.report().records == 3
    again = app.run(stop_at_end=True)
    assert (again.records, again.records_per_second, again.processing_latency) == (0, 0, None)


def test_failed_run_reports_its_committed_work(cluster):
    fill(cluster, [(None, b"1", 5), (None, b"2", 5), (None, b"0", 5)])
    app = Streams(cluster, "app", commit_records=1)
    app.stream("in", value="json").map(lambda n: 2 // n).to("out")
    with pytest.raises(StreamProcessingError):
        app.run(stop_at_end=True)
    assert counts(app.report()) == [("stream", 2, 2), ("map", 2, 2), ("to", 2, 2)]


def test_event_time_function_counts_as_processing_of_the_batch_of_each_record(stopped, clock):
    fill(stopped, [(b"%d" % number, b"1", 5) for number in range(40)], partitions=2)
    app = Streams(stopped, "app")
    app.stream("in", value="json", timestamp=lambda value: clock.advance(5) or 1_000).to("out")
    report = app.run(stop_at_end=True)
    assert report.processing_seconds == pytest.approx(0.2)
    assert report.batches > 1
    assert 40 <= report.processing_latency.p50_ms <= report.processing_latency.max_ms < 200


def test_lambdas_are_named_by_file_and_line_only_in_the_report(cluster):
    one, two = (
        lambda value: 1,
        lambda left, right: 2,
    )
    first, second = (f"lambda at test_profiler.py:{made.__code__.co_firstlineno}" for made in (one, two))
    for topic in ("function", "users"):
        fill(cluster, [], partitions=2, topic=topic)
    app = Streams(cluster, "app")
    stream = app.stream("function", value="json", timestamp=one).map(one).filter(two, with_key=True)
    stream.join(app.table("users"), two).group_by(one).aggregate("n", a=sum_(col.function), b=sum_(one))
    assert {step.name for step in app.run(stop_at_end=True).steps} >= {
        f"stream('function', value=json, timestamp={first})",
        f"map({first})",
        f"filter({second})",
        f"join({second})",
        f"group_by({first})",
        f"aggregate('n', a=sum_(col.function), b=sum_({first}))",
    }
    assert ".py" not in app.describe() + app.program.topology.nodes[-1].meaning
