"""Tests for the reports that `group.run` and `cluster.process` return."""

import signal
import threading

import pytest

import streamlog
from streamlog.client.report import StepReport
from streamlog.errors import CommitFailedError, IllegalStateError
from streamlog.runtime import ThreadedRuntime
from streamlog.runtime.clock import ManualClock


def fill(cluster, values, partitions=1, **options):
    cluster.create_topic("in", partitions=partitions)
    cluster.create_topic("out")
    with cluster.producer() as producer:
        for number, value in enumerate(values):
            producer.send("in", value, partition=number % partitions, **options)
    return cluster.consumer_group("g", ["in"])


@pytest.fixture(params=["run", "process", "process at least once"])
def run(request):
    def call(cluster, group, handler, **options):
        if request.param == "run":
            return group.run(handler, stop_at_end=True, **options)
        exactly_once = request.param == "process"
        return cluster.process(group, handler, "out", exactly_once=exactly_once, stop_at_end=True, **options)

    call.has_output = request.param != "run"
    return call


def test_times_and_latencies_follow_the_clock(run):
    clock = ManualClock(1_000_000)
    with streamlog.open(":memory:", runtime=ThreadedRuntime(clock)) as cluster:
        group = fill(cluster, [b"1"] * 4)
        report = run(cluster, group, lambda record: clock.advance(10), max_poll_records=2)
    assert (report.name, report.records, report.batches, report.seconds) == ("g", 4, 2, 0.04)
    assert report.records_per_second == 100
    assert report.steps == (StepReport("handler", 4, 0 if run.has_output else None, 0.04),)
    assert (report.processing_latency.max_ms, report.commit_seconds) == (20, 0)
    assert (report.end_to_end_latency.count, report.end_to_end_latency.max_ms) == (4, 40)
    assert (report.late, report.dropped, report.stores) == (None, None, ())


def test_backlog_has_no_end_to_end_latency_and_skipped_records_are_counted(cluster, run):
    group = fill(cluster, [b"1", b"0", b"{", b"2"], timestamp=5)
    report = run(
        cluster,
        group,
        lambda record: [b"x"] * (2 // record.value),
        on_error="skip",
        value_deserializer="json",
    )
    assert (report.records, report.skipped, report.end_to_end_latency) == (4, 2, None)
    assert report.steps[0].records_out == (3 if run.has_output else None)


def test_stopped_run_counts_only_the_handled_records(cluster, run):
    group = fill(cluster, [b"1"] * 10)
    assert run(cluster, group, lambda record: group.stop() if record.offset == 2 else None).records == 3


def test_workers_are_summed(cluster):
    group = fill(cluster, [b"1"] * 300, partitions=3)
    report = cluster.process(group, lambda record: record.value, "out", workers=3, stop_at_end=True)
    assert report.records == report.steps[0].records_out == report.processing_latency.count == 300


def test_rejected_output_counts_as_skipped_and_retried_records_count_once(cluster):
    group = fill(cluster, [b"1", b"2", b"3"])
    cluster.create_topic("compacted", config={"cleanup.policy": "compact"})
    report = cluster.process(
        group,
        lambda record: (None if record.offset == 1 else b"key", record.value),
        "compacted",
        on_error="skip",
        stop_at_end=True,
    )
    assert (report.records, report.skipped, report.steps[0].records_out) == (3, 1, 2)


def test_records_whose_commit_failed_are_not_counted(cluster, monkeypatch):
    def fail(consumer, offsets=None):
        group.stop()
        raise CommitFailedError("the partitions were reassigned")

    group = fill(cluster, [b"1"] * 3)
    monkeypatch.setattr(streamlog.Consumer, "commit", fail)
    handled = []
    assert group.run(handled.append).records == 0 and len(handled) == 3


def test_handler_latency_is_per_record_and_misses_no_slow_call(run):
    clock = ManualClock(1_000_000)
    with streamlog.open(":memory:", runtime=ThreadedRuntime(clock)) as cluster:
        group = fill(cluster, [b"1"] * 193 + [b"40"] * 6 + [b"90"], partitions=2)
        report = run(cluster, group, lambda record: clock.advance(int(record.value)))
    own = report.handler_latency
    assert (own.count, own.max_ms) == (200, 90)
    assert (own.p50_ms, own.p95_ms, own.p99_ms) == pytest.approx((1, 1, 40), rel=0.02)
    assert report.processing_latency.p50_ms > 100
    assert "handler, per record" in str(report)


def test_report_is_kept_after_ctrl_c(cluster):
    group, handled = fill(cluster, [b"1"] * 6, partitions=2), []
    with pytest.raises(IllegalStateError, match="has not been run"):
        group.report()

    def handle(record):
        handled.append(record)
        if len(handled) == 6:
            signal.pthread_kill(threading.main_thread().ident, signal.SIGINT)

    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        with pytest.raises(KeyboardInterrupt):
            group.run(handle)
    finally:
        signal.signal(signal.SIGINT, before)
    assert group.report().records == 6
    assert group.report() == group.report()
