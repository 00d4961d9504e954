"""Scenarios in which clients must survive broker crashes and a cluster restart."""

import threading

import streamlog
from streamlog.broker.requests.coordinator_api import coordinator_partition
from tests.integration.clients.client import Client, ClientError
from tests.integration.clients.scenarios import WAIT_S, World, numbered, read, reader, values, values_of
from tests.support.waiting import until


def failover(world: World, client: Client) -> None:
    config = {"min.insync.replicas": "2"}
    world.cluster.create_topic("orders", replication_factor=3, config=config)
    producer = client.producer(idempotent=True)
    acknowledged: list[int] = []
    failures: list[BaseException] = []

    def send() -> None:
        try:
            for begin in range(0, 1000, 25):
                producer.send("orders", numbered(25, begin))
                acknowledged.append(begin)
        except BaseException as error:
            failures.append(error)

    thread = threading.Thread(target=send)
    thread.start()
    until(lambda: failures or len(acknowledged) >= 5, "nothing was acknowledged", WAIT_S)
    leader = world.cluster.topic("orders")[0].leader
    world.cluster.brokers[leader].crash()
    thread.join(WAIT_S)
    assert not thread.is_alive()
    assert failures == []
    assert world.cluster.topic("orders")[0].leader != leader
    consumer = reader(world, client, "orders")
    assert values(read(consumer, 1000)) == [message.value for message in numbered(1000)]


def group_failover(world: World, client: Client) -> None:
    world.cluster.create_topic("orders", replication_factor=3)
    producer = client.producer(idempotent=True)
    producer.send("orders", numbered(10))
    consumer = client.consumer("orders", group="billing")
    assert values(read(consumer, 10)) == values_of(0, 10)
    consumer.commit()
    offsets = world.cluster._backend.topic("__consumer_offsets").partitions
    coordinator = offsets[coordinator_partition("billing", len(offsets))].leader
    world.cluster.brokers[coordinator].crash()
    producer.send("orders", numbered(10, 10))
    found: set[bytes | None] = set()

    def is_read() -> bool:  # resuming from the committed offset can repeat records
        found.update(values(consumer.poll()))
        return found == set(values_of(10, 20))

    until(is_read, lambda: f"it does not read on: {found}", WAIT_S)

    def is_committed() -> bool:
        """Try to commit. During a coordinator move, clients raise errors and kafkajs silently skips it."""
        try:
            consumer.commit()
        except ClientError:
            return False
        return world.cluster.consumer_group("billing").offsets() == {("orders", 0): 20}

    until(is_committed, "the group's new coordinator takes no commit", WAIT_S)


def transaction_failover(world: World, client: Client) -> None:
    world.cluster.create_topic("orders", replication_factor=3, config={"min.insync.replicas": "2"})
    producer = client.producer(transactional_id="billing-1")
    for number in range(20):
        producer.begin()
        producer.send("orders", numbered(5, 5 * number))
        if number == 7:  # in the middle of a transaction
            leader = world.cluster.topic("orders")[0].leader
            world.cluster.brokers[leader].crash()
        if number == 14:
            world.cluster.brokers[leader].start()
        if number % 5 == 3:
            producer.abort()
        else:
            producer.commit()
    kept = [
        value for number in range(20) if number % 5 != 3 for value in values_of(5 * number, 5 * number + 5)
    ]
    assert values(read(reader(world, client, "orders", read_committed=True), len(kept))) == kept


def restart(world: World, client: Client) -> None:
    world.cluster.create_topic("orders")
    producer = client.producer(idempotent=True)
    producer.send("orders", numbered(10))
    consumer = client.consumer("orders", group="billing")
    assert values(read(consumer, 10)) == values_of(0, 10)
    consumer.commit()
    world.cluster.close()
    with (
        streamlog.open(world.cluster.path, sync="off") as cluster,
        cluster.listen(port=world.listener.port),
    ):
        producer.send("orders", numbered(10, 10))
        found: list[bytes | None] = []

        def is_read() -> bool:
            found.extend(values(consumer.poll()))
            return len(found) >= 10

        until(is_read, lambda: f"it does not read on: {found}", WAIT_S)
        assert found == values_of(10, 20)
        assert [record.value for record in cluster.topic("orders")[0].read()] == values_of(0, 20)
        consumer.close()
        producer.close()
