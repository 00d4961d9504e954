"""Tests for `MovingClock`, which runs in real time and can also jump."""

import time

import pytest

import streamlog
from streamlog.errors import ConfigError
from streamlog.testing import MovingClock, assert_records, settle
from tests.support.waiting import until
from tests.wire.wire_client import WireClient


def test_clock_can_be_advanced_and_set() -> None:
    clock = MovingClock()
    before = clock.monotonic_ms(), clock.wall_ms()
    assert abs(before[1] - time.time() * 1000) < 60_000
    clock.advance(1000)
    assert 1_000_000 <= clock.monotonic_ms() - before[0] < 1_060_000
    assert 1_000_000 <= clock.wall_ms() - before[1] < 1_060_000
    clock.set_wall_ms(5)
    assert 5 <= clock.wall_ms() < 60_005
    assert clock.monotonic_us() // 1_000_000 == clock.monotonic_ns() // 1_000_000_000
    with pytest.raises(ConfigError, match="a number >= 0"):
        clock.advance(-1)


def test_advancing_the_clock_wakes_threads_waiting_for_a_deadline() -> None:
    """Otherwise a test would wait minutes for the cleaner or for a transaction timeout."""
    clock = MovingClock()
    with streamlog.open(":memory:", sync="off", runtime=clock.runtime()) as cluster:
        topic = cluster.create_topic("orders", config={"retention.ms": 60_000})
        with cluster.producer() as producer:
            producer.send("orders", b"one")
        clock.advance(3600)
        until(lambda: topic[0].log_start_offset == 1)
    assert clock.clusters == []


def test_settle_waits_for_timers_that_a_jump_has_made_due(streamlog_cluster, streamlog_clock) -> None:
    visits = streamlog_cluster.declare_topic("visits", key=str, value=int, partitions=2)
    app = streamlog.Streams(streamlog_cluster, "reports")
    app.stream(visits).process(lambda record, store: store.put(record.key, record.value), store="latest")
    app.every("1h", store="latest")(lambda now, store: (yield from store.items())).to("hourly")
    streamlog_clock.set_wall_ms(streamlog_clock.wall_ms() // 3_600_000 * 3_600_000 + 1)
    with app:
        visits.write(7, key="ann")
        settle(streamlog_cluster)
        for hours in 1, 2, 3:
            streamlog_clock.advance("1h")
            settle(streamlog_cluster)
            assert_records(streamlog_cluster, "hourly", [("ann", 7)] * hours)


def test_settle_waits_for_windows_that_close_when_idle(streamlog_cluster, streamlog_clock) -> None:
    visits = streamlog_cluster.declare_topic("visits", key=str, value=int, partitions=2)
    app = streamlog.Streams(streamlog_cluster, "reports")
    counts = app.stream(visits).group_by_key().window(streamlog.tumbling("1m")).count("counts")
    counts.emit("final", idle="1h").to("totals")
    with app:
        visits.write(7, key="ann")
        settle(streamlog_cluster)
        streamlog_clock.advance("2h")
        settle(streamlog_cluster)
        assert_records(streamlog_cluster, "totals", [1])


@pytest.mark.exclusive("the listener needs the brokers of this process")
@pytest.mark.streamlog(leaks=False)
@pytest.mark.parametrize("seconds", [46, 3_600])
def test_connections_and_sessions_stay_in_real_time(
    streamlog_cluster, streamlog_clock, kafka_bootstrap, seconds
) -> None:
    streamlog_cluster.create_topic("orders", 2)
    member = {"group_id": "billing", "member_id": "one"}
    worker = {"group_id": "mailers", "member_id": "one"}
    topics = {"subscribed_topic_names": ["orders"], "member_epoch": 0}
    with WireClient(kafka_bootstrap) as client:

        def heartbeat(api, version, **fields):
            client.send(api, version, **fields)
            response = client.receive()
            assert response["error_code"] == 0
            return response["member_epoch"]

        client.send("FindCoordinator", 3, key="billing", key_type=0)  # this creates the offsets topic
        client.receive()
        joining = {"rebalance_timeout_ms": 300_000, "topic_partitions": []}
        member["member_epoch"] = heartbeat("ConsumerGroupHeartbeat", 1, **member, **topics, **joining)
        worker["member_epoch"] = heartbeat("ShareGroupHeartbeat", 1, **worker, **topics)
        for _ in range(2):  # the first heartbeats make sure that the timers have run
            streamlog_clock.advance(seconds)
            heartbeat("ShareGroupHeartbeat", 1, **worker)
            heartbeat("ConsumerGroupHeartbeat", 1, **member)
