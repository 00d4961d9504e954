"""Scenarios for admin clients."""

import pytest

from tests.integration.clients.client import Client, ClientError
from tests.integration.clients.scenarios import World, numbered, read


def admin_topics(world: World, client: Client) -> None:
    client.admin.create_topic("orders", 3, {"retention.ms": "12345"})
    assert len(world.cluster.topic("orders")) == 3
    assert world.cluster.topic("orders").config["retention.ms"] == "12345"
    with pytest.raises(ClientError) as refused:
        client.admin.create_topic("orders", 3)
    assert refused.value.code == 36
    with pytest.raises(ClientError) as refused:
        client.admin.create_topic("no/slash", 3)
    assert refused.value.code == 17
    assert "orders" in client.admin.topics()
    assert client.admin.leaders("orders") == {0: 0, 1: 0, 2: 0}
    assert client.admin.brokers() == {0}
    client.admin.delete_topic("orders")
    assert "orders" not in client.admin.topics()
    with pytest.raises(ClientError) as refused:
        client.admin.delete_topic("orders")
    assert refused.value.code == 3


def admin_partitions(world: World, client: Client) -> None:
    world.cluster.create_topic("orders")
    client.admin.add_partitions("orders", 3)
    assert len(world.cluster.topic("orders")) == 3
    with pytest.raises(ClientError) as refused:
        client.admin.add_partitions("orders", 2)
    assert refused.value.code == 37


def admin_configs(world: World, client: Client) -> None:
    world.cluster.create_topic("orders")
    assert client.admin.config("orders")["cleanup.policy"] == "delete"
    client.admin.set_config("orders", "cleanup.policy", "compact")
    assert client.admin.config("orders")["cleanup.policy"] == "compact"
    assert world.cluster.topic("orders").config["cleanup.policy"] == "compact"
    with pytest.raises(ClientError) as refused:
        client.admin.set_config("orders", "cleanup.policy", "burn")
    assert refused.value.code == 40


def admin_delete_records(world: World, client: Client) -> None:
    world.cluster.create_topic("orders")
    client.producer().send("orders", numbered(10))
    assert client.admin.delete_records(("orders", 0), 4) == 4
    assert world.cluster.topic("orders")[0].read()[0].offset == 4


def admin_groups(world: World, client: Client) -> None:
    world.cluster.create_topic("orders")
    client.producer().send("orders", numbered(3))
    consumer = client.consumer("orders", group="billing")
    read(consumer, 3)
    consumer.commit()
    assert "billing" in client.admin.groups()
    assert client.admin.group("billing") == ("Stable", 1)
    assert client.admin.group_offset("billing", ("orders", 0)) == 3
    consumer.close()
    assert client.admin.group("billing") == ("Empty", 0)


def admin_delete_group(world: World, client: Client) -> None:
    world.cluster.create_topic("orders")
    client.producer().send("orders", numbered(3))
    consumer = client.consumer("orders", group="billing")
    read(consumer, 3)
    consumer.commit()
    with pytest.raises(ClientError) as refused:
        client.admin.delete_group("billing")
    assert refused.value.code == 68
    consumer.close()
    client.admin.delete_group("billing")
    assert "billing" not in client.admin.groups()


def admin_offsets(world: World, client: Client) -> None:
    world.cluster.create_topic("orders")
    client.producer().send("orders", numbered(3))
    assert client.admin.end_offset(("orders", 0)) == 3
