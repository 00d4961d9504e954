"""Rates, lag and history, with a manual clock and without threads."""

import pytest

import streamlog
from streamlog.runtime import ThreadedRuntime
from streamlog.runtime.clock import ManualClock
from streamlog.ui.sampling.groups import GroupsProbe, assess
from streamlog.ui.sampling.history import HOUR_MS, History
from streamlog.ui.sampling.partitions import PartitionsProbe
from streamlog.ui.sampling.probe import CPU_SHARE, Budget, Probe


def tick(clock: ManualClock, probe: Probe, ms: int = 1_000) -> None:
    clock.advance(ms)
    probe.step(clock.monotonic_ms())


def test_rate_comes_from_offsets_and_starts_unknown(cluster: streamlog.Cluster) -> None:
    clock = ManualClock(1_000_000)
    probe = PartitionsProbe(cluster, ThreadedRuntime(clock), Budget(), False)
    cluster.create_topic("t", partitions=3)
    with cluster.producer() as producer:
        producer.send_many("t", [(None, b"old")] * 500)
        producer.flush()
        tick(clock, probe)
        assert probe.history.rate(("in", "t")) is None
        producer.send_many("t", [(None, b"new")] * 80)
    tick(clock, probe, 4_000)
    assert probe.history.rate(("in", "t")) == probe.history.rate("in") == 20
    cluster.delete_topic("t")
    cluster.create_topic("t")
    tick(clock, probe, 4_000)
    assert probe.history.rate("in") == 0


def test_offline_partition_is_unknown_and_does_not_block() -> None:
    clock = ManualClock(1_000_000)
    with streamlog.open(":memory:", brokers=2) as cluster:
        leader = cluster.create_topic("t", partitions=2, replication_factor=1)[0].leader
        probe = PartitionsProbe(cluster, ThreadedRuntime(clock), Budget(), False)
        cluster.brokers[leader].crash()
        tick(clock, probe)
        topic = probe.result.topics["t"]
        assert (topic.records, topic.size_bytes) == (None, None)
        assert [one.high_watermark for one in topic.partitions] == [None, 0]
        assert probe.result.brokers[leader].state == "down"


def test_time_lag_is_the_age_of_the_oldest_uncommitted_record(cluster: streamlog.Cluster) -> None:
    clock = ManualClock(99_000)
    cluster.create_topic("t", partitions=2, retention_ms=-1)
    with cluster.producer() as producer:
        for second in range(10):
            producer.send("t", b"v", partition=second % 2, timestamp=second * 1000)
    group = cluster.consumer_group("g", ["t"])
    group.reset_offsets({streamlog.TopicPartition("t", 0): 5, streamlog.TopicPartition("t", 1): 2})
    probe = GroupsProbe(cluster, ThreadedRuntime(clock), Budget())
    tick(clock, probe)
    progress = probe.result["g"].progress
    assert (progress.lag, progress.age_ms) == (sum(group.lag().values()), 95_000)
    group.reset_offsets("latest")
    tick(clock, probe)
    progress = probe.result["g"].progress
    assert (progress.lag, progress.age_ms, progress.rate) == (0, 0, 3)


def test_time_lag_of_records_from_the_future_is_unknown(cluster: streamlog.Cluster) -> None:
    clock = ManualClock(1_000_000)
    cluster.create_topic("t", retention_ms=-1)
    with cluster.producer() as producer:
        producer.send("t", b"v", timestamp=HOUR_MS)
    cluster.consumer_group("g", ["t"]).reset_offsets("earliest")
    probe = GroupsProbe(cluster, ThreadedRuntime(clock), Budget())
    tick(clock, probe)
    assert (probe.result["g"].progress.lag, probe.result["g"].progress.age_ms) == (1, None)


@pytest.mark.parametrize(
    ("lag", "age_ms", "rate", "slope", "has_members", "trend", "caught_up_in_ms"),
    [
        (None, None, None, None, True, "Unknown", None),
        (5_000, 60_000, 0, 0, False, "Inactive", None),
        (5_000, 2_000, 0, 10, True, "Keeping up", None),
        (50, 10**12, 100, 1, True, "Keeping up", None),
        (5_000, 60_000, None, None, True, "Behind", None),
        (5_000, 60_000, 0, 10, True, "Stalled", None),
        (5_000, 60_000, 200, -100, True, "Catching up", 50_000),
        (5_000, 60_000, 200, 100, True, "Falling behind", None),
    ],
)
def test_progress_is_classified(lag, age_ms, rate, slope, has_members, trend, caught_up_in_ms) -> None:
    progress = assess(lag, age_ms, rate, slope, has_members)
    assert (progress.trend, progress.caught_up_in_ms) == (trend, caught_up_in_ms)


def test_history_keeps_an_hour_in_bounded_memory() -> None:
    history, sizes = History(), []
    for second in range(7_300):
        history.add(second * 1000, {"total": 5 * second, "lag": 10_000 - second})
        sizes.append(len(history.frames))
    end_ms = history.frames[-1].time_ms
    assert max(sizes) < 640 and HOUR_MS - 10_000 <= end_ms - history.frames[0].time_ms <= HOUR_MS
    rates = history.window(end_ms - HOUR_MS + 60_000, end_ms, 100).rates("total")
    assert 90 <= len(rates) <= 110 and {rate for _, rate in rates[1:]} == {5}
    assert history.slope("lag", 20_000) == pytest.approx(-1)
    assert history.rate("missing") is None


def test_probes_slow_down_to_stay_within_the_budget() -> None:
    budget, costs = Budget(), {"partitions": (27, 0.5), "metrics": (110, 0.4), "events": (0.01, 0.1)}
    for _ in range(3):
        intervals = {
            name: budget.interval_ms(name, cost, share, 1_000) for name, (cost, share) in costs.items()
        }
    assert sum(costs[name][0] / interval for name, interval in intervals.items()) <= CPU_SHARE * 1.001
    assert intervals["events"] == 1_000


def test_failed_sample_is_unknown_with_its_reason(cluster: streamlog.Cluster) -> None:
    clock = ManualClock(1_000_000)
    probe = PartitionsProbe(cluster, ThreadedRuntime(clock), Budget(), False)
    tick(clock, probe)
    assert (probe.problem, probe.result.offline) == (None, 0)
    cluster.close()
    tick(clock, probe)
    assert "closed" in probe.problem and probe.result.offline is None and probe.history.rate("in") is None


def test_page_shows_the_age_of_an_overdue_sample(client) -> None:
    sampler = client.site.sampler
    client.sample()
    sampler.stop()
    for probe in sampler.probes:
        probe.sampled_ms += HOUR_MS  # however slow this test is
    assert "not current" not in client.page("/topics")
    sampler.partitions.sampled_ms -= 3 * HOUR_MS
    assert "Last read: partitions 2" in client.page("/topics")
    assert client.json("/topics")["sample_ages_ms"].keys() == {"partitions"}
