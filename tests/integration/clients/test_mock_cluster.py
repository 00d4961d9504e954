"""Cases in which librdkafka's mock cluster (`test.mock.num.brokers`) is wrong and the listener is right.

Both receive the same confluent-kafka calls. If the mock is fixed, its test fails, and the corresponding row
must be removed from the listener's documentation.
"""

import time
from collections.abc import Callable, Iterator

import pytest

import streamlog

confluent_kafka = pytest.importorskip("confluent_kafka")
from confluent_kafka import Consumer, KafkaException, Producer, TopicPartition  # noqa: E402
from confluent_kafka.admin import AdminClient, ConfigResource, NewTopic  # noqa: E402

pytestmark = [pytest.mark.integration, pytest.mark.long]

QUIET = {"log_level": 0}
LONG_S = 30


@pytest.fixture
def ours() -> Iterator[str]:
    with streamlog.open(":memory:", sync="off", num_partitions=4) as cluster, cluster.listen() as listener:
        yield listener.bootstrap_servers


@pytest.fixture
def mock() -> Iterator[str]:
    owner = Producer({"bootstrap.servers": "mock", "test.mock.num.brokers": 1, **QUIET})
    brokers = owner.list_topics(timeout=LONG_S).brokers.values()
    yield ",".join(f"{broker.host}:{broker.port}" for broker in brokers)
    owner.close()


def produce(servers: str, *values: bytes) -> None:
    producer = Producer({"bootstrap.servers": servers, **QUIET})
    for value in values:
        producer.produce("orders", value, partition=0, timestamp=1_700_000_000_000)
    assert producer.flush(LONG_S) == 0
    producer.close()


def member(servers: str, **options: object) -> Consumer:
    config = {"bootstrap.servers": servers, "group.id": "billing", "auto.offset.reset": "earliest", **QUIET}
    return Consumer(config | {"heartbeat.interval.ms": 100, "session.timeout.ms": 6_000} | options)


def committed_records(servers: str) -> object:
    """Return what a read_committed consumer receives from committed and aborted transactions."""
    producer = Producer({"bootstrap.servers": servers, "transactional.id": "t", **QUIET})
    producer.init_transactions(LONG_S)
    for end in (producer.commit_transaction, producer.abort_transaction, producer.commit_transaction):
        producer.begin_transaction()
        producer.produce("orders", end.__name__, partition=0)
        producer.flush(LONG_S)
        end(LONG_S)
    producer.close()
    consumer = member(servers, **{"isolation.level": "read_committed"})
    consumer.assign([TopicPartition("orders", 0, 0)])
    found: list[bytes] = []
    while found.count(b"commit_transaction") < 2:
        message = consumer.poll(LONG_S)
        assert message is not None and not message.error()
        found.append(message.value())
    consumer.close()
    return found


def offset_for_time(servers: str) -> object:
    """Return the offset that a lookup by timestamp finds."""
    produce(servers, b"one", b"two")
    consumer = member(servers)
    (found,) = consumer.offsets_for_times([TopicPartition("orders", 0, 1_600_000_000_000)], LONG_S)
    consumer.close()
    return found.offset


def created_topic(servers: str) -> object:
    """Create, describe and delete a topic. Return "done" or the name of the error."""
    admin = AdminClient({"bootstrap.servers": servers, **QUIET})
    resource = ConfigResource("topic", "bills")
    try:
        admin.create_topics([NewTopic("bills", 1)], request_timeout=2)["bills"].result()
        admin.describe_configs([resource], request_timeout=2)[resource].result()
        admin.delete_topics(["bills"], request_timeout=2)["bills"].result()
    except KafkaException as error:
        return error.args[0].name()
    return "done"


@pytest.mark.parametrize(
    ("ask", "right"),
    [
        (committed_records, [b"commit_transaction"] * 2),
        (offset_for_time, 0),
        (created_topic, "done"),
    ],
)
def test_listener_is_correct_where_the_mock_cluster_is_not(
    ours: str, mock: str, ask: Callable[[str], object], right: object
) -> None:
    assert ask(ours) == right
    assert ask(mock) != right, "librdkafka's mock cluster has learned it"


def seconds_to_share(servers: str) -> tuple[float, float]:
    """Return how long the first member waits for a record and the second for its partitions."""
    produce(servers, b"one")
    one, two = member(servers), member(servers)
    one.subscribe(["orders"])
    began = time.monotonic()
    assert one.poll(LONG_S) is not None
    first_s = time.monotonic() - began
    two.subscribe(["orders"])
    began = time.monotonic()
    while not two.assignment() and time.monotonic() - began < LONG_S:
        one.poll(0.02)
        two.poll(0.02)
    second_s = time.monotonic() - began
    two.close()
    one.close()
    return first_s, second_s


def test_groups_form_faster_than_in_the_mock_cluster(ours: str, mock: str) -> None:
    here, there = seconds_to_share(ours), seconds_to_share(mock)
    assert here[0] < there[0] / 3 and here[1] < there[1] / 3, (here, there)
    print(f"first record, second member: here {here}, mock {there}")
