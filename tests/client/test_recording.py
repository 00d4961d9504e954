"""Tests for collecting, combining and formatting the figures of a report."""

import json
import math
import random

import msgspec
import pytest

import streamlog
from streamlog.client.recording import Distribution, Measurements, Recorder, combine
from streamlog.client.report import Latency, StepReport, StoreReport
from streamlog.runtime.clock import ManualClock


def test_percentiles_match_the_sorted_values_and_memory_is_bounded():
    rng = random.Random(1)
    values = sorted(int(rng.lognormvariate(10, 3)) for _ in range(20_000))
    distribution = Distribution()
    for value in values:
        distribution.add(value, 1)
    latency = distribution.latency()
    for found, share in (latency.p50_ms, 0.5), (latency.p95_ms, 0.95), (latency.p99_ms, 0.99):
        assert found == pytest.approx(values[math.ceil(share * len(values)) - 1] / 1000, rel=0.011)
    assert (latency.count, latency.max_ms) == (20_000, values[-1] / 1000)
    assert len(distribution.weights) < 1_600


def test_end_to_end_latency_ignores_timestamps_outside_the_run():
    recorder = Recorder("app", ManualClock(10_000))
    recorder.add_timestamps([-1, 9_999, 10_101], 3, 10_100_000)
    assert recorder.snapshot().report().end_to_end_latency is None
    recorder.add_timestamps([9_999, 10_000, 10_090, 10_090], 400, 10_100_000)
    latency = recorder.snapshot().report().end_to_end_latency
    assert (latency.count, latency.p50_ms, latency.max_ms) == (300, pytest.approx(10, rel=0.011), 100)


def test_processing_latency_is_weighted_by_records_and_commit_latency_by_commits():
    recorder = Recorder("app", ManualClock())
    for size, commit_us in (1, 1_000), (1, 1_000), (98, 50_000):
        recorder.add_batch(size, 0, commit_us)
    report = recorder.snapshot().report()
    assert report.processing_latency.p50_ms == pytest.approx(50, rel=0.011)
    assert report.commit_latency.p50_ms == pytest.approx(1, rel=0.011)


def test_unknown_figures_are_none():
    report = Recorder("app", ManualClock()).snapshot().report()
    assert isinstance(report, streamlog.Report)
    assert {name for name, value in json.loads(report.to_json()).items() if value is None} == {
        "handler_latency",
        *("records_per_second", "end_to_end_latency", "processing_latency", "commit_latency"),
        *("late", "dropped", "reached_end"),
    }
    assert str(report).startswith("app: 0 records in 0.000 s\n")
    with pytest.raises(AttributeError):
        report.records = 1


def worker(started_us, elapsed_us, records, entries):
    measured = Measurements(
        name="app",
        started_us=started_us,
        elapsed_us=elapsed_us,
        records=records,
        batches=1,
        processing_us=250_000,
        commit_us=1_000,
        skipped=1,
        late=2,
        dropped=3,
        steps=[StepReport("map(f)", records, records, 0.25)],
        stores={"n": {number: StoreReport("n", count, 10 * count) for number, count in entries.items()}},
    )
    measured.commits.add(records, records)
    return msgspec.json.decode(msgspec.json.encode(measured), type=Measurements)


def test_combined_report_sums_the_work_and_counts_each_partition_once():
    finished_last, finished_first = (
        worker(1_000_000, 2_000_000, 1_000, {0: 5, 1: 7}),
        worker(1_500_000, 500_000, 3_000, {1: 6, 2: 1}),
    )
    report = combine([finished_last, finished_first]).report()
    assert (report.records, report.seconds, report.records_per_second) == (4_000, 2, 2_000)
    assert report.commit_latency == Latency(4_000, *[pytest.approx(3, rel=0.011)] * 4)
    assert str(msgspec.structs.replace(report, commit_latency=Latency(2, 1.0, 2.5, 2.5, 2.5))) == (
        "app: 4,000 records in 2.000 s (2,000 records/s)\n"
        "2 batches: 0.500 s processing, 0.002 s committing\n"
        "2 skipped, 4 late, 6 dropped\n"
        "\n"
        "latency     count  p50 ms  p95 ms  p99 ms  max ms\n"
        "end to end      -       -       -       -       -\n"
        "processing      -       -       -       -       -\n"
        "commit          2   1.000   2.500   2.500   2.500\n"
        "\n"
        "step    records in  records out       ms\n"
        "map(f)       4,000        4,000  500.000\n"
        "\n"
        "store  entries  estimated bytes\n"
        "n           13              130"
    )
