"""Batches take about one commit interval, whatever the steps cost."""

import pytest

import streamlog
from streamlog import Streams
from streamlog.streams.running.batch_size import READ_BYTES, READ_RECORDS_FLOOR, BatchSize, ReadAhead
from streamlog.streams.running.main_loop import opened


def durations_ms(cost_ms):
    """Return the size and duration of 30 batches of a backlog."""
    size, found = BatchSize(100), []
    for _ in range(30):
        records = min(size.records, 100_000)
        found.append((records, cost_ms(records)))
        size.measure(records, int(cost_ms(records) * 1_000))
    return found


@pytest.mark.parametrize(
    ("cost_ms", "records", "duration_ms"),
    [
        (lambda records: records / 2_000, 100_000, 50),
        (lambda records: records / 200, 60_000, 300),
        (lambda records: records * 10, 10, 100),
        (lambda records: records * 1_000, 3, 3_000),
        (lambda records: 300 + records / 1_000, 100_000, 400),
        (lambda records: -(-records // 32) * 200, 81, 600),
    ],
    ids=["very fast", "fast", "slow", "very slow", "fixed overhead", "32 concurrent calls"],
)
def test_batches_settle_at_a_useful_size(cost_ms, records, duration_ms):
    assert durations_ms(cost_ms)[-1] == (records, duration_ms)


def test_slow_step_commits_its_backlog_in_small_batches():
    class Clock:
        now_us = 0

        def monotonic_us(self):
            return self.now_us

        def monotonic_ms(self):
            return self.now_us // 1_000

    def slow(value):
        clock.now_us += 10_000
        return value

    clock = Clock()
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("in")
        cluster.producer().send_many("in", [(None, b"")] * 1_000).result()
        app = Streams(cluster, "app")
        app.stream("in").map(slow).to("out")
        with opened(app.program) as engine:
            engine.clock, sizes = clock, []
            while len(sizes) < 4:
                if count := engine.step(0.05):
                    sizes.append(count)
        assert sizes == [32, 1, 10, 10]
        assert len(cluster.topic("out")[0].read()) == 53


def test_large_values_reduce_the_read_ahead():
    ahead = ReadAhead()
    ahead.measure([b"x" * 100, None] * 25_000)
    assert ahead.records > 100_000
    for _ in range(10):
        ahead.measure([b"x" * 10_000] * min(ahead.records, 100_000))
    assert ahead.records == pytest.approx(READ_BYTES / 10_000, rel=0.01)
    ahead.measure([b"x" * 1_000_000] * 2_000)
    assert ahead.records == READ_RECORDS_FLOOR
    for _ in range(30):
        ahead.measure([None] * min(ahead.records, 100_000))
    assert ahead.records > 100_000


def test_a_backlog_of_large_records_is_read_in_parts(monkeypatch):
    monkeypatch.setattr("streamlog.streams.running.batch_size.READ_BYTES", 300_000)
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("in")
        with cluster.producer() as producer:
            producer.send_columns("in", [b"x" * 1_000] * 1_000)
            producer.flush()
            app = Streams(cluster, "app", commit_interval_ms=60_000)
            app.stream("in").map(len).to("out")
            with opened(app.program) as engine:
                counts = []
                for _ in range(2):
                    counts.append([])
                    while not engine.is_caught_up(engine.ends()):
                        counts[-1].append(engine.step())
                    producer.send_columns("in", [b"x" * 1_000] * 1_000).result()
    assert (sum(counts[1]), max(counts[1])) == (1_000, 300)
