"""Fault injection uses the same rules for in-process clients and for Kafka clients of the listener."""

import asyncio
import time
from collections.abc import Iterator

import pytest

from streamlog import Cluster, aio
from streamlog.errors import (
    ConfigError,
    CoordinatorNotAvailableError,
    LeaderNotAvailableError,
    NotEnoughReplicasError,
    NotLeaderOrFollowerError,
    PolicyViolationError,
    StorageError,
)
from streamlog.testing.assertions import assert_records
from streamlog.testing.request_faults import Faults
from tests.wire.wire_client import WireClient, batch


@pytest.fixture
def faults(cluster: Cluster) -> Faults:
    return Faults(cluster)


@pytest.fixture
def client(cluster: Cluster) -> Iterator[WireClient]:
    with cluster.listen() as listener, WireClient(listener.bootstrap_servers) as client:
        yield client


def produce(client: WireClient, *topics: str, acks: int = -1) -> dict[str, int]:
    """Send a record to each topic and return the error code for each."""
    data = [{"name": name, "partition_data": [{"index": 0, "records": batch(b"x")}]} for name in topics]
    response = client.call("Produce", 9, acks=acks, timeout_ms=1000, topic_data=data)
    return {topic["name"]: topic["partition_responses"][0]["error_code"] for topic in response["responses"]}


# -- in-process clients --------------------------------------------------------------------------------------


def test_retriable_errors_are_retried(cluster: Cluster, faults: Faults) -> None:
    fault = faults.fail_next("Produce", NotEnoughReplicasError, times=2)
    with cluster.producer(retry_backoff_ms=1) as producer:
        assert producer.send("orders", b"one", partition=0).result(10).offset == 0
    assert fault.met == 2
    assert faults.rules == []


def test_non_retriable_errors_reach_the_caller(cluster: Cluster, faults: Faults) -> None:
    """Only one topic fails, although both are written in the same request."""
    cluster.create_topic("bills")
    faults.fail_next("Produce", PolicyViolationError("no bills today"), topic="bills")
    with cluster.producer(linger_ms=10_000) as producer:
        order, bill = producer.send("orders", b"one"), producer.send("bills", b"one")
        with pytest.raises(PolicyViolationError, match="no bills today"):
            bill.result(10)
        order.result(10)
    assert_records(cluster, "bills", [])
    assert_records(cluster, "orders", [b"one"])


@pytest.mark.parametrize("after", [False, True])
def test_lost_response_writes_no_duplicate(cluster: Cluster, faults: Faults, after: bool) -> None:
    fault = faults.drop_next("produce", after=after)
    with cluster.producer(retry_backoff_ms=1) as producer:
        producer.send("orders", b"one").result(10)
    assert fault.met == 1
    assert_records(cluster, "orders", [b"one"])


def test_requests_can_be_delayed(cluster: Cluster, faults: Faults) -> None:
    faults.delay("Produce", 30)
    with cluster.producer() as producer:
        started = time.monotonic()
        producer.send("orders", b"one").result(10)
        assert time.monotonic() - started >= 0.03
        faults.clear()
        assert faults.rules == []


def test_consumer_recovers_from_retriable_errors(cluster: Cluster, faults: Faults) -> None:
    with cluster.producer() as producer:
        producer.send("orders", b"one")
    rules = [
        faults.fail_next("Fetch", NotLeaderOrFollowerError),
        faults.fail_next("JoinGroup", CoordinatorNotAvailableError),
    ]
    with cluster.consumer_group("billing", ["orders"]).consumer() as consumer:
        assert [record.value for record in consumer.poll(10)] == [b"one"]
    assert [fault.met for fault in rules] == [1, 1]


def test_non_retriable_fetch_error_reaches_the_caller(cluster: Cluster, faults: Faults) -> None:
    with cluster.producer() as producer:
        producer.send("orders", b"one", partition=0)
    faults.fail_next("Fetch", PolicyViolationError)
    with cluster.consumer() as consumer:
        consumer.assign(("orders", 0))
        assert_records(cluster, "orders", [b"one"])  # test helpers bypass faults
        with pytest.raises(PolicyViolationError, match="Fetch request failed"):
            consumer.poll(1)
        assert len(consumer.poll(1)) == 1


def test_admin_requests_can_fail(cluster: Cluster, faults: Faults) -> None:
    faults.fail_next("CreateTopics", 44, topic="bills")
    cluster.create_topic("other")
    with pytest.raises(PolicyViolationError):
        cluster.create_topic("bills")
    assert cluster.topics == ["orders", "other"]


def test_faults_apply_to_restarted_brokers(cluster: Cluster, faults: Faults) -> None:
    cluster.brokers[0].stop()
    cluster.brokers[0].start()
    fault = faults.fail_next("Produce", PolicyViolationError)
    with cluster.producer() as producer, pytest.raises(PolicyViolationError):
        producer.send("orders", b"one").result(10)
    assert fault.met == 1


# -- Kafka clients -------------------------------------------------------------------------------------------


def test_kafka_client_request_fails_once(cluster: Cluster, faults: Faults, client: WireClient) -> None:
    cluster.create_topic("bills")
    fault = faults.fail_next("Produce", NotEnoughReplicasError, topic="bills")
    assert produce(client, "orders") == {"orders": 0}
    assert produce(client, "orders", "bills") == {"orders": 0, "bills": NotEnoughReplicasError.code}
    assert produce(client, "orders", "bills") == {"orders": 0, "bills": 0}
    assert fault.met == 1
    assert_records(cluster, "bills", [b"x"])
    assert_records(cluster, "orders", [b"x"] * 3)


def test_faults_match_topics_by_id(cluster: Cluster, faults: Faults, client: WireClient) -> None:
    """Newer clients identify topics by ID."""
    bills, orders = (
        bytes.fromhex(topic.topic_id) for topic in (cluster.create_topic("bills"), cluster.topic("orders"))
    )
    faults.fail_next("Produce", NotEnoughReplicasError, topic="bills")
    data = [
        {"topic_id": one, "partition_data": [{"index": 0, "records": batch(b"x")}]} for one in (bills, orders)
    ]
    response = client.call("Produce", 13, acks=-1, timeout_ms=1000, topic_data=data)
    codes = {
        topic["topic_id"]: topic["partition_responses"][0]["error_code"] for topic in response["responses"]
    }
    assert codes == {bills: NotEnoughReplicasError.code, orders: 0}


def test_faults_apply_to_an_existing_listener(cluster: Cluster, client: WireClient) -> None:
    assert produce(client, "orders") == {"orders": 0}
    Faults(cluster).fail_next("Produce", PolicyViolationError)
    assert produce(client, "orders") == {"orders": PolicyViolationError.code}


@pytest.mark.parametrize("after", [False, True])
def test_dropped_request_closes_the_kafka_client_connection(
    cluster: Cluster, faults: Faults, client: WireClient, after: bool
) -> None:
    faults.drop_next("Produce", after=after)
    with pytest.raises(ConnectionError):
        produce(client, "orders")
    assert_records(cluster, "orders", [b"x"] * after)


def test_all_connections_can_be_dropped(faults: Faults, client: WireClient) -> None:
    client.call("ApiVersions", 0)
    assert faults.drop_connections() == 1
    assert client.is_closed()


def test_kafka_client_request_is_delayed_once(faults: Faults, client: WireClient) -> None:
    """Faults apply at the listener and not again at the broker."""
    fault = faults.delay("Produce", 30)
    started = time.monotonic()
    assert produce(client, "orders") == {"orders": 0}
    assert time.monotonic() - started >= 0.03
    assert fault.met == 1


def test_failed_metadata_response_still_lists_the_brokers(faults: Faults, client: WireClient) -> None:
    faults.fail_next("Metadata", LeaderNotAvailableError, topic="orders")
    response = client.call("Metadata", 9, topics=[{"name": "orders"}], allow_auto_topic_creation=False)
    assert [topic["error_code"] for topic in response["topics"]] == [LeaderNotAvailableError.code]
    assert len(response["brokers"]) == 1


# -- invalid arguments ---------------------------------------------------------------------------------------


def test_invalid_fault_arguments_are_rejected(faults: Faults) -> None:
    with pytest.raises(ConfigError, match="did you mean 'OffsetCommit'"):
        faults.fail_next("OffsetComit", StorageError)
    with pytest.raises(ConfigError, match="expected a class from"):
        faults.fail_next("Produce", ValueError)  # type: ignore[arg-type]
    with pytest.raises(ConfigError, match="times=0"):
        faults.drop_next("Produce", times=0)


def test_cluster_without_faults_has_no_wrapped_methods(cluster: Cluster, client: WireClient) -> None:
    """Fault injection has no overhead until it is used."""
    backend = cluster._backend
    assert not {"set_running_brokers", "leader_of"} & set(vars(backend))
    assert "put" not in vars(backend.broker)
    assert not {"handle", "_run"} & set(vars(backend.listeners[0].requests))


def test_faults_apply_to_an_asyncio_cluster() -> None:
    async def main() -> int:
        async with aio.open(":memory:") as cluster, cluster.producer() as producer:
            await cluster.create_topic("orders", partitions=2)
            fault = Faults(cluster).fail_next("Produce", NotLeaderOrFollowerError)
            await producer.send("orders", b"order-1")
            await producer.flush()
            return fault.met

    assert asyncio.run(main()) == 1
