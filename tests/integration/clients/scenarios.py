"""Scenarios that every client must pass, written against the interface in `client.py`.

Each function is one feature of `matrix.py`. It receives a cluster with a listener, and one client. Broker
failures are in `failovers.py` and admin operations in `administration.py`.
"""

import threading
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from typing import Any, NamedTuple

import pytest

import streamlog
from streamlog.wire.server.connection import PRODUCE, Connection
from streamlog.wire.server.listener import Listener
from tests.integration.clients.client import (
    Client,
    ClientError,
    Consumer,
    Message,
    NotInClientError,
    Received,
)
from tests.support.waiting import until

BEGAN_MS = 1_700_000_000_000
WAIT_S = 30
SHORT_SESSIONS = {"broker_session_timeout_ms": 2000, "broker_heartbeat_interval_ms": 200}
"""The clients wait for a session after each crash."""
UNKNOWN = -1
INVALID_RECORD = 87
PRODUCER_FENCED = 90
INVALID_PRODUCER_EPOCH = 47


class World(NamedTuple):
    """The cluster and the listener that clients connect to."""

    cluster: streamlog.Cluster
    listener: Listener


def read(consumer: Consumer, count: int) -> list[Received]:
    """Poll until at least `count` records have arrived, and return all that did."""
    found: list[Received] = []

    def is_read() -> bool:
        found.extend(consumer.poll())
        return len(found) >= count

    until(is_read, lambda: f"{len(found)} of {count} records were read: {found[-3:]}", WAIT_S)
    return found + consumer.poll(0)


def reader(world: World, client: Client, topic: str, *, read_committed: bool = False) -> Consumer:
    """Return a consumer of the whole topic: by assignment if supported, or else as a single-member group."""
    consumer = client.consumer(read_committed=read_committed)
    try:
        consumer.assign({(topic, number): 0 for number in range(len(world.cluster.topic(topic)))})
    except NotInClientError:
        name = f"readers-{read_committed}"
        consumer = client.consumer(topic, group=name, read_committed=read_committed)
    return consumer


def values(records: list[Received]) -> list[bytes | None]:
    return [record.value for record in records]


def numbered(count: int, begin: int = 0) -> list[Message]:
    return [Message(b"%d" % number) for number in range(begin, begin + count)]


def values_of(begin: int, end: int) -> list[bytes | None]:
    return [b"%d" % number for number in range(begin, end)]


# -- records -----------------------------------------------------------------------------------------------------------


def records(world: World, client: Client) -> None:
    world.cluster.create_topic("orders", partitions=2)
    sent = [
        Message(b"one", b"k", [("trace", b"\x00\xff"), ("trace", b"2"), ("empty", b"")], 0, BEGAN_MS),
        Message(None, b"k", [], 0, BEGAN_MS + 1),
        Message(b"", None, [], 1, BEGAN_MS + 2),
    ]
    assert client.producer().send("orders", sent) == [(0, 0), (0, 1), (1, 0)]
    consumer = reader(world, client, "orders")
    found = sorted(read(consumer, 3))
    assert [
        Message(r.value, r.key, [tuple(header) for header in r.headers], r.partition, r.timestamp)
        for r in found
    ] == sent
    # Read the same records in process.
    here = [record for partition in world.cluster.topic("orders") for record in partition.read()]
    assert [(r.value, r.key, [tuple(header) for header in r.headers], r.timestamp) for r in here] == [
        (message.value, message.key, list(message.headers), message.timestamp) for message in sent
    ]


def null_header(world: World, client: Client) -> None:
    world.cluster.create_topic("orders")
    client.producer().send("orders", [Message(b"one", headers=[("h", None)])])
    consumer = reader(world, client, "orders")
    assert [tuple(header) for header in read(consumer, 1)[0].headers] == [("h", None)]


def auto_create(world: World, client: Client) -> None:
    client.producer().send("orders", numbered(3))
    assert values(read(reader(world, client, "orders"), 3)) == values_of(0, 3)


def large(world: World, client: Client) -> None:
    """Send records that each fill a batch and together exceed one fetch."""
    world.cluster.create_topic("orders")
    producer = client.producer()
    for number in range(5):
        producer.send("orders", [Message(bytes([number]) * 900_000)])
    found = read(reader(world, client, "orders"), 5)
    assert [(len(r.value or b""), (r.value or b"?")[0]) for r in found] == [(900_000, n) for n in range(5)]


def _codec(name: str) -> Callable[[World, Client], None]:
    def scenario(world: World, client: Client) -> None:
        world.cluster.create_topic("orders")
        sent = [Message(b"a value that repeats itself " * 20 + b"%d" % number) for number in range(200)]
        client.producer(compression=name).send("orders", sent)
        consumer = reader(world, client, "orders")
        assert values(read(consumer, 200)) == [message.value for message in sent]
        partition = world.cluster.topic("orders")[0]
        assert [record.value for record in partition.read(max_records=1000)] == [
            message.value for message in sent
        ]

    return scenario


codec_none, codec_gzip, codec_snappy, codec_lz4, codec_zstd = (
    _codec(name) for name in ("none", "gzip", "snappy", "lz4", "zstd")
)


def records_of_this_process(world: World, client: Client) -> None:
    world.cluster.create_topic("orders")
    for compression in ("none", "zstd"):
        with world.cluster.producer(compression=compression) as producer:
            for number in range(100):
                producer.send("orders", b"%d" % number, key=b"k", headers=[("h", b"%d" % number)])
    consumer = reader(world, client, "orders")
    found = read(consumer, 200)
    assert [(r.offset, r.key, r.value, [tuple(header) for header in r.headers]) for r in found] == [
        (number, b"k", b"%d" % (number % 100), [("h", b"%d" % (number % 100))]) for number in range(200)
    ]


@contextmanager
def lost_answers(count: int) -> Iterator[list[int]]:
    """Close `count` connections after a Produce request is written but before its response is sent."""
    lost: list[int] = []
    send_responses = Connection.send_responses

    def losing(self: Connection) -> None:
        first = next(iter(self._exchanges), None)
        if len(lost) < count and first is not None and first.is_answered and first.api_key == PRODUCE:
            lost.append(first.correlation_id)
            return self.close("a test loses the answer")
        return send_responses(self)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Connection, "send_responses", losing)
        yield lost


def idempotence(world: World, client: Client) -> None:
    world.cluster.create_topic("orders")
    producer = client.producer(idempotent=True)
    producer.send("orders", numbered(10))
    with lost_answers(3) as lost:
        producer.send("orders", numbered(50, 10))
        producer.send("orders", numbered(40, 60))
    assert len(lost) == 3
    found = world.cluster.topic("orders")[0].read(max_records=1000)
    assert [record.value for record in found] == [message.value for message in numbered(100)]


# -- reading -----------------------------------------------------------------------------------------------------------


def assign(world: World, client: Client) -> None:
    world.cluster.create_topic("orders", partitions=2)
    producer = client.producer()
    producer.send("orders", [message._replace(partition=1) for message in numbered(10)])
    consumer = client.consumer()
    consumer.assign({("orders", 1): 7})
    assert [(r.partition, r.offset, r.value) for r in read(consumer, 3)] == [
        (1, 7, b"7"),
        (1, 8, b"8"),
        (1, 9, b"9"),
    ]
    assert consumer.assignment() == {("orders", 1)}


def offsets_for_times(world: World, client: Client) -> None:
    world.cluster.create_topic("orders")
    # Use one batch, so that the lookup must find a record in the middle of it.
    sent = [message._replace(timestamp=BEGAN_MS + 10 * number) for number, message in enumerate(numbered(10))]
    client.producer(compression="gzip").send("orders", sent)
    consumer = client.consumer(group="readers")
    place = ("orders", 0)
    assert [consumer.offset_at(place, BEGAN_MS + late_ms) for late_ms in (-5, 0, 31, 90, 91)] == [
        0,
        0,
        4,
        9,
        None,
    ]


def compaction(world: World, client: Client) -> None:
    world.cluster.create_topic("profiles", config={"cleanup.policy": "compact"})
    producer = client.producer()
    sent = [Message(b"%d" % number, b"k%d" % (number % 3), timestamp=BEGAN_MS) for number in range(30)]
    producer.send("profiles", sent)
    producer.send("profiles", [Message(b"30", b"last")])  # the newest batch is never cleaned
    world.cluster.clean()
    consumer = reader(world, client, "profiles")
    assert [(r.offset, r.key, r.value) for r in read(consumer, 4)] == [
        (27, b"k0", b"27"),
        (28, b"k1", b"28"),
        (29, b"k2", b"29"),
        (30, b"last", b"30"),
    ]
    with pytest.raises(ClientError) as refused:
        producer.send("profiles", [Message(b"without a key")])
    assert refused.value.code in (INVALID_RECORD, UNKNOWN)  # aiokafka does not know this code


# -- groups ------------------------------------------------------------------------------------------------------------


def group(world: World, client: Client) -> None:
    world.cluster.create_topic("orders")
    producer = client.producer()
    producer.send("orders", numbered(3))
    first = client.consumer("orders", group="billing")
    assert values(read(first, 3)) == [b"0", b"1", b"2"]
    first.commit()
    assert first.committed(("orders", 0)) == 3
    first.close()
    producer.send("orders", numbered(2, 3))
    second = client.consumer("orders", group="billing")
    assert values(read(second, 2)) == [b"3", b"4"]


def shared(*consumers: Consumer) -> Callable[[], bool]:
    """Return a condition that polls all members concurrently and checks that they share four partitions."""

    def is_shared() -> bool:
        with ThreadPoolExecutor(len(consumers)) as threads:
            list(threads.map(lambda consumer: consumer.poll(), consumers))
        parts = [consumer.assignment() for consumer in consumers]
        return all(parts) and sum(map(len, parts)) == 4 and len(set().union(*parts)) == 4

    return is_shared


def rebalance(world: World, client: Client) -> None:
    world.cluster.create_topic("orders", partitions=4)
    one = client.consumer("orders", group="billing")
    until(shared(one), "the first member did not get all partitions", WAIT_S)
    two = client.consumer("orders", group="billing")
    until(shared(one, two), "the second member got no partitions", WAIT_S)
    assert len(one.assignment()) == len(two.assignment()) == 2
    sent = [Message(b"%d" % number, partition=number) for number in range(4)]
    client.producer().send("orders", sent)
    for consumer in (one, two):
        assert {(r.topic, r.partition) for r in read(consumer, 2)} == consumer.assignment()
    two.close()
    until(shared(one), "what a member leaves is not taken over", WAIT_S)


def rebalance_at_work(world: World, client: Client) -> None:
    """Keep one member consuming while others join and leave. Each member commits what it has read."""
    world.cluster.create_topic("orders", partitions=4)
    seen: set[bytes | None] = set()
    is_over = threading.Event()

    def work(consumer: Consumer) -> None:
        seen.update(values(consumer.poll()))
        with suppress(ClientError):  # the group has rebalanced, so the records are redelivered
            consumer.commit()

    def work_on(consumer: Consumer) -> None:
        while not is_over.is_set():
            work(consumer)

    with ThreadPoolExecutor(1) as thread, world.cluster.producer() as producer:
        lasting = thread.submit(work_on, client.consumer("orders", group="billing"))
        try:
            for begin in range(0, 3_000, 1_000):
                passing = client.consumer("orders", group="billing")
                for number in range(begin, begin + 1_000):
                    producer.send("orders", b"%d" % number, partition=number % 4)
                    if number % 250 == 0:
                        work(passing)
                passing.close()
            until(lambda: len(seen) == 3_000, lambda: f"{len(seen)} of 3000 were read", WAIT_S)
        finally:
            is_over.set()
        lasting.result()
    assert seen == set(values_of(0, 3_000))


def mixed_group(world: World, client: Client) -> None:
    world.cluster.create_topic("orders", partitions=4)
    outside = client.consumer("orders", group="billing")
    until(shared(outside), "the member on the wire got no partitions", WAIT_S)
    options: Mapping[str, Any] = {
        "heartbeat_interval_ms": 100,
        "partition_assignment_strategy": ["range", "roundrobin"],
    }
    with world.cluster.consumer(group_id="billing", **options) as inside, ThreadPoolExecutor(1) as thread:
        inside.subscribe("orders")

        def is_shared() -> bool:
            polled = thread.submit(outside.poll)
            while not polled.done():
                inside.poll(timeout=0.02)
            polled.result()
            return len(outside.assignment()) == len(inside.assignment) == 2

        until(is_shared, "the member in process got no partitions", WAIT_S)
        here = {(place.topic, place.partition) for place in inside.assignment}
        assert here | outside.assignment() == {("orders", number) for number in range(4)}
    until(shared(outside), "what the member in process leaves is not taken over", WAIT_S)


def generation(world: World, name: str) -> int:
    """Return the group's generation, which counts its rebalances."""
    hosted = world.cluster._backend.coordinator.group(name)
    assert hosted is not None
    return hosted.view.generation


def static_member(world: World, client: Client) -> None:
    world.cluster.create_topic("orders", partitions=4)
    one = client.consumer("orders", group="billing", instance_id="one")
    two = client.consumer("orders", group="billing", instance_id="two")
    until(shared(one, two), "two members do not share", WAIT_S)
    before, had = generation(world, "billing"), two.assignment()
    two.close()
    again = client.consumer("orders", group="billing", instance_id="two")
    until(shared(one, again), "a static member does not come back", WAIT_S)
    assert again.assignment() == had
    assert generation(world, "billing") == before


# -- transactions ------------------------------------------------------------------------------------------------------


def transactions(world: World, client: Client) -> None:
    world.cluster.create_topic("orders")
    producer = client.producer(transactional_id="billing-1")
    producer.begin()
    producer.send("orders", numbered(2))
    producer.commit()
    producer.begin()
    producer.send("orders", numbered(2, 10))
    producer.abort()
    producer.begin()
    producer.send("orders", numbered(1, 2))
    committed = reader(world, client, "orders", read_committed=True)
    assert values(read(committed, 2)) == [b"0", b"1"]
    producer.commit()
    assert values(read(committed, 1)) == [b"2"]
    assert values(read(reader(world, client, "orders"), 5)) == [b"0", b"1", b"10", b"11", b"2"]
    with world.cluster.consumer(isolation_level="read_committed", stop_at_end=True) as inside:
        inside.assign([("orders", 0)])
        assert [record.value for record in inside] == [b"0", b"1", b"2"]


def offsets_in_transaction(world: World, client: Client) -> None:
    world.cluster.create_topic("orders")
    world.cluster.create_topic("bills")
    client.producer().send("orders", numbered(5))
    consumer = client.consumer("orders", group="billing")
    read(consumer, 5)
    producer = client.producer(transactional_id="billing-1")
    for is_kept in (False, True):
        producer.begin()
        producer.send("bills", numbered(5))
        producer.send_offsets(consumer)
        if is_kept:
            producer.commit()
        else:
            producer.abort()
        assert consumer.committed(("orders", 0)) == (5 if is_kept else None)


def fencing(world: World, client: Client) -> None:
    world.cluster.create_topic("orders")
    old = client.producer(transactional_id="billing-1")
    old.begin()
    old.send("orders", [Message(b"from the old one")])
    new = client.producer(transactional_id="billing-1")
    with pytest.raises(ClientError) as refused:
        old.send("orders", [Message(b"too late")])
        old.commit()
    assert refused.value.code in (PRODUCER_FENCED, INVALID_PRODUCER_EPOCH)
    new.begin()
    new.send("orders", [Message(b"from the new one")])
    new.commit()
    consumer = reader(world, client, "orders", read_committed=True)
    assert values(read(consumer, 1)) == [b"from the new one"]
