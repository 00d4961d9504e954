"""An injected error about a member's identity reaches each client as a group error, and its group recovers."""

import threading
from contextlib import closing

import pytest

from streamlog.errors import CommitFailedError, IllegalGenerationError, UnknownMemberIdError
from streamlog.testing import settle, wait_until

pytestmark = pytest.mark.exclusive("faults need the brokers of this process")


def consume(servers, protocol, stopping, errors):
    import confluent_kafka

    options = {"bootstrap.servers": servers, "group.id": "billing", "group.protocol": protocol}
    options |= {"auto.offset.reset": "earliest", "enable.auto.commit": False}
    if protocol == "classic":
        options["heartbeat.interval.ms"] = 100
    with closing(confluent_kafka.Consumer(options)) as consumer:
        consumer.subscribe(["orders"])
        while not stopping.is_set():
            try:
                if consumer.poll(0.05) is not None:
                    consumer.commit(asynchronous=False)
            except confluent_kafka.KafkaException as error:
                errors.append(error.args[0].name())


@pytest.mark.parametrize(
    ("protocol", "api", "error", "seen"),
    [
        ("classic", "OffsetCommit", UnknownMemberIdError, ["UNKNOWN_MEMBER_ID"]),
        ("classic", "OffsetCommit", CommitFailedError, ["UNKNOWN_MEMBER_ID"]),
        ("classic", "OffsetCommit", IllegalGenerationError, ["ILLEGAL_GENERATION"]),
        ("classic", "Heartbeat", UnknownMemberIdError, []),
        ("classic", "SyncGroup", UnknownMemberIdError, []),
        ("consumer", "OffsetCommit", CommitFailedError, ["UNKNOWN_MEMBER_ID"]),
    ],
)
def test_kafka_client_recovers(
    streamlog_cluster, kafka_bootstrap, streamlog_faults, protocol, api, error, seen
):
    pytest.importorskip("confluent_kafka", minversion="2.12")
    streamlog_cluster.declare_topic("orders", value=str, partitions=2).write("tea")
    fault = streamlog_faults.fail_next(api, error)
    stopping = threading.Event()
    errors = []
    service = threading.Thread(target=consume, args=[kafka_bootstrap, protocol, stopping, errors])
    service.start()
    try:
        wait_until(lambda: fault.met)
        settle(streamlog_cluster, groups="billing")
    finally:
        stopping.set()
        service.join()
    assert errors[: len(seen)] == seen


@pytest.mark.parametrize(
    ("api", "error"),
    [
        ("OffsetCommit", UnknownMemberIdError),
        ("OffsetCommit", CommitFailedError),
        ("SyncGroup", UnknownMemberIdError),
    ],
)
def test_worker_in_this_process_recovers(streamlog_cluster, streamlog_faults, api, error):
    orders = streamlog_cluster.declare_topic("orders", value=str, partitions=2)
    orders.write("tea")
    streamlog_faults.fail_next(api, error)
    group = streamlog_cluster.consumer_group("billing", [orders])
    service = threading.Thread(target=group.run, args=[bool])
    service.start()
    try:
        settle(streamlog_cluster, groups="billing")
    finally:
        group.stop()
        service.join()
