"""Batches take about one commit interval, whatever the steps cost."""

import pytest

import streamlog
from streamlog import Streams
from streamlog.streams.running.batch_size import BatchSize
from streamlog.streams.running.running import opened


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
