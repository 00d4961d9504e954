"""The test helpers and the test clock with several brokers."""

import pytest

import streamlog
from streamlog.errors import LeaderNotAvailableError, OffsetNotAvailableError
from streamlog.testing import MovingClock, NotSettledError, Simulation, assert_records, read_records, settle
from streamlog.testing.replication import unreplicated

HOLDS = {
    "paused": lambda cluster, leader, follower: cluster.brokers[follower].pause(),
    "full disk": lambda cluster, leader, follower: cluster.brokers[follower].fill_disk(),
    "cut": lambda cluster, leader, follower: cluster.network.drop(leader, follower),
    "long delay": lambda cluster, leader, follower: cluster.network.delay(leader, follower, ms=500),
    "below the minimum": lambda cluster, leader, follower: cluster.brokers[follower].stop(),
}


def declare(cluster, **options):
    return cluster.declare_topic("orders", value=str, partitions=3, replication_factor=3, **options)


@pytest.mark.parametrize("shared", [False, True])
def test_helpers_wait_for_healthy_followers(tmp_path, shared):
    with streamlog.open(tmp_path, brokers=3, sync="off", shared=shared) as cluster:
        orders, producer = declare(cluster), cluster.producer(acks=1)
        cluster.network.delay(*orders[1].replicas[:2], ms=50)
        producer.send(orders, "a", partition=1).result()
        assert_records(cluster, orders, ["a"])
        cluster.consumer_group("billing", [orders]).run(bool, stop_at_end=True)
        settle(cluster)
        producer.send(orders, "b", partition=1).result()
        with pytest.raises(NotSettledError, match="orders-1"):
            settle(cluster, timeout=0.3)


@pytest.mark.parametrize("hold", HOLDS)
def test_helpers_do_not_wait_for_replication_that_is_held_back(hold):
    with streamlog.open(":memory:", brokers=3) as cluster:
        orders = declare(cluster, min_insync_replicas=3)
        for number in range(3):
            orders.write("copied", partition=number)
        HOLDS[hold](cluster, *orders[1].replicas[:2])
        cluster.producer(acks=1).send(orders, "a", partition=1).result()
        assert not unreplicated(cluster, ["orders"])
        if hold in ("paused", "full disk", "cut"):
            assert_records(cluster, orders, ["copied"] * 3)


@pytest.mark.parametrize("steps", [[600], [1] * 100])
@pytest.mark.parametrize("number", [0, 1])
def test_clock_expires_only_a_paused_broker(steps, number):
    clock = MovingClock()
    with streamlog.open(
        ":memory:", brokers=3, broker_session_timeout_ms=90_000, runtime=clock.runtime()
    ) as cluster:
        orders = declare(cluster)
        leader = orders[number].leader
        clock.advance("1d")
        cluster.brokers[leader].pause()
        clock.advance(1)
        assert orders[number].leader == leader
        for seconds in steps:
            clock.advance(seconds)
        assert orders[number].leader not in (leader, None)
        assert [event.broker for event in cluster.events() if "was fenced" in event.message] == [leader]
        orders.write("a", partition=number)
        assert_records(cluster, orders, ["a"])


def test_lone_broker_stays_the_controller(streamlog_cluster, streamlog_clock):
    streamlog_clock.advance("1d")
    assert len(streamlog_cluster.declare_topic("orders", value=str, partitions=2)) == 2


def leader_below_the_minimum(cluster, table):
    """Acknowledge a write, and elect a leader that has it but cannot know that it was acknowledged."""
    leader, first, _ = table[0].replicas
    cluster.brokers[first].crash()
    table.write(1, key="a", partition=0)
    cluster.brokers[leader].crash()
    return leader


def only_a_stale_replica(cluster, table):
    _, first, second = table[0].replicas
    leader_below_the_minimum(cluster, table)
    cluster.brokers[second].stop()
    cluster.brokers[first].start()
    return second


@pytest.mark.parametrize(
    "read",
    [
        lambda cluster, table: [record.value for record in read_records(cluster, table)],
        lambda cluster, table: [record.value for record in table.read()],
        lambda cluster, table: [table.get("a")],
    ],
    ids=["read_records", "read", "get"],
)
@pytest.mark.parametrize(
    ("break_partition", "error", "cause"),
    [
        (
            leader_below_the_minimum,
            OffsetNotAvailableError,
            "below min.insync.replicas=2; start broker 0 or 1",
        ),
        (only_a_stale_replica, LeaderNotAvailableError, "leader"),
    ],
)
def test_read_of_an_unavailable_partition_names_the_cause(read, break_partition, error, cause):
    with streamlog.open(":memory:", brokers=3, runtime=Simulation(seed=1)) as cluster:
        table = cluster.declare_topic(
            "t", key=str, value=int, table=True, partitions=2, replication_factor=3, min_insync_replicas=2
        )
        missing = break_partition(cluster, table)
        with pytest.raises(error, match=cause):
            read(cluster, table)
        cluster.brokers[missing].start()
        assert read(cluster, table) == [1]
