"""Errors, offsets and metrics that are the same in a guest as in the owner. `make guests` checks many more."""

import pytest

from streamlog.errors import (
    NotControllerError,
    OffsetNotAvailableError,
    TopicDeletionDisabledError,
    UnknownTopicOrPartitionError,
)
from streamlog.testing import Simulation
from tests.support.waiting import until


@pytest.fixture
def simulation():
    return Simulation(seed=1)


def test_records_for_a_deleted_topic_fail_without_retries(directory, simulation):
    owner, guest = directory.owner(runtime=simulation), directory.guest(runtime=simulation)
    owner.create_topic("t")
    with guest.producer(linger_ms=10_000) as producer:
        future = producer.send("t", b"x")
        owner.delete_topic("t")
        assert isinstance(future.exception(1), UnknownTopicOrPartitionError)


def test_acknowledged_records_are_counted_after_a_failover(directory, simulation):
    owner, guest = directory.owner(runtime=simulation, brokers=3), directory.guest(runtime=simulation)
    partition = guest.create_topic("t", replication_factor=3)[0]
    leader, *followers = partition.replicas
    for follower in followers:
        owner.network.delay(leader, follower, 50)
    with guest.producer() as producer:
        producer.send("t", b"x").result()
    owner.network.drop(*followers)  # the next leader cannot learn that the record is replicated
    owner.brokers[leader].crash()
    with guest.consumer(default_api_timeout_ms=500) as consumer, pytest.raises(OffsetNotAvailableError):
        consumer.end_offsets([("t", 0)])
    owner.network.heal()
    assert partition.high_watermark == 1


def test_missing_controller_is_reported_instead_of_a_stopped_owner(directory, simulation):
    owner, guest = directory.owner(runtime=simulation, brokers=2), directory.guest(runtime=simulation)
    owner.network.partition({0, 1}, {"metadata"})
    simulation.sleep(30)
    with pytest.raises(NotControllerError):
        guest.create_topic("t")
    owner.network.heal()


def test_disabled_deletion_is_reported_for_any_name(directory):
    directory.owner(delete_topic_enable=False)
    with pytest.raises(TopicDeletionDisabledError):
        directory.guest().delete_topic("unknown")


def test_client_latencies_are_measured(directory):
    directory.owner().create_topic("t")
    guest = directory.guest()
    with guest.producer() as producer, guest.consumer(stop_at_end=True) as consumer:
        producer.send("t", b"x").result()
        consumer.assign([("t", 0)])
        assert len(list(consumer)) == 1
        producer.flush()
        values = {name: value for one in guest.metrics().values() for name, value in one.items()}
    assert values["request-latency-max"] > 0 and values["fetch-latency-max"] > 0


def test_topic_metrics_count_only_reads_and_end_with_the_topic(directory):
    directory.owner().create_topic("t")
    guest = directory.guest()
    with guest.producer() as producer:
        producer.send("t", b"x")
    assert directory.values(guest) == [b"x"]
    metrics = guest.metrics()
    assert metrics.value("kafka.server:type=BrokerTopicMetrics,name=MessagesOutPerSec", topic="t") == 1
    assert not [name for name in metrics if "MessagesInPerSec" in name]
    guest.delete_topic("t")
    assert not [name for name in guest.metrics() if "topic=t" in name]


def test_flow_counts_a_guest_in_the_owners_process_once(directory):
    owner, guest = directory.owner(), directory.guest()
    owner.create_topic("t")
    for cluster in (owner, guest):
        with cluster.producer() as producer:
            producer.send("t", b"x")
    until(lambda: [edge.records for edge in guest.flow().edges] == [2])


def test_buffered_records_that_an_unclean_election_removed_are_not_delivered(directory, simulation):
    owner, guest = directory.owner(runtime=simulation, brokers=2), directory.guest(runtime=simulation)
    topic = guest.create_topic("t", replication_factor=2, unclean_leader_election_enable=True)
    leader, follower = (owner.brokers[number] for number in topic[0].replicas)
    with guest.producer() as producer, guest.consumer() as consumer:
        producer.send("t", b"a").result()
        follower.crash()
        producer.send("t", b"lost").result()
        consumer.assign([("t", 0)])
        assert [record.value for record in consumer.poll(1, max_records=1)] == [b"a"]
        consumer.pause(("t", 0))
        leader.crash()
        follower.start()
        producer.send("t", b"b").result()
        assert consumer.poll(1) == []
        consumer.resume(("t", 0))
        assert [record.value for record in consumer.poll(1)] == [b"b"]


def test_consumers_wait_for_a_broker_that_is_down_in_their_process(directory, simulation):
    owner, guest = directory.owner(runtime=simulation, brokers=2), directory.guest(runtime=simulation)
    partition = guest.create_topic("t", replication_factor=1)[0]
    with guest.producer() as producer, guest.consumer() as early, guest.consumer() as late:
        producer.send("t", b"x").result()
        early.assign([partition])
        leader = owner.brokers[partition.leader]
        leader.crash()
        late.assign([partition])
        assert early.poll(1) == late.poll(1) == []
        leader.start()
        assert [record.value for one in (early, late) for record in one.poll(10)] == [b"x", b"x"]
