"""The group scenarios, with the clients that support `group.protocol=consumer` (KIP-848)."""

import shutil
from collections.abc import Iterator
from contextlib import closing, contextmanager
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest

import streamlog
from streamlog.backends.local.admin import brokers_of
from tests.integration.clients.features import SCENARIOS
from tests.integration.clients.matrix import CLIENTS, FEATURES
from tests.integration.clients.scenarios import SHORT_SESSIONS, WAIT_S, World, shared, values, values_of
from tests.support.waiting import until

pytestmark = [
    pytest.mark.integration,
    pytest.mark.long,
    pytest.mark.parametrize("name", ["confluent", "java"]),
]


@contextmanager
def started(name: str, path: Path, brokers: int) -> Iterator[tuple[World, Any]]:
    if name == "confluent":
        pytest.importorskip("confluent_kafka", minversion="2.12")
    elif shutil.which("mvn") is None:
        pytest.skip("mvn is not installed")
    driver = import_module(f"tests.integration.clients.{CLIENTS[name].module}")
    with (
        streamlog.open(path, sync="off", brokers=brokers, **SHORT_SESSIONS) as cluster,
        cluster.listen() as listener,
        closing(driver.client(listener.bootstrap_servers)) as client,
    ):
        client.consumer = partial(client.consumer, protocol="consumer")
        yield World(cluster, listener), client


@pytest.mark.parametrize(
    "feature",
    [
        "group",
        "rebalance",
        "rebalance_at_work",
        "static_member",
        "offsets_in_transaction",
        "restart",
        "admin_groups",
    ],
)
def test_scenario(name: str, feature: str, tmp_path: Path) -> None:
    with started(name, tmp_path, FEATURES[feature].brokers) as (world, client):
        SCENARIOS[feature](world, client)


def test_members_keep_their_partitions_when_the_coordinator_crashes(name: str, tmp_path: Path) -> None:
    with started(name, tmp_path, 3) as (world, client):
        cluster, seen = world.cluster, []
        cluster.create_topic("orders", partitions=4, replication_factor=3)
        members = [client.consumer("orders", group="billing") for _ in range(2)]

        def has_read(count: int) -> bool:
            for member in members:
                seen.extend(values(member.poll()))
            return len(seen) >= count

        def consume(start: int) -> None:
            with cluster.producer() as producer:
                for number in range(start, start + 20):
                    producer.send("orders", b"%d" % number, partition=number % 4)
            until(partial(has_read, start + 20), lambda: f"only {seen} were read", WAIT_S)
            for member in members:
                member.commit()

        until(shared(*members), "the partitions were not divided", WAIT_S)
        consume(0)
        coordinator = brokers_of(cluster).coordinator
        before = coordinator.group("billing").view
        cluster.brokers[coordinator.broker("billing").id].crash()
        consume(20)
        assert coordinator.group("billing").view == before and before.group_type == "consumer"
        members.pop().close()
        consume(40)
        assert sorted(seen, key=int) == values_of(0, 60)
        assert list(cluster.consumer_group("billing").offsets().values()) == [15] * 4
