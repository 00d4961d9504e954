"""With `require_stable`, OffsetFetch never returns an offset that a committing transaction replaces."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import pytest

import streamlog
from streamlog.backends.local.admin import brokers_of
from streamlog.broker.coordinators.group_coordinator import GroupCoordinator
from streamlog.errors import UnstableOffsetCommitError
from tests.support.waiting import until
from tests.wire.wire_client import WireClient

UNSTABLE = (UnstableOffsetCommitError.code, -1)


@pytest.fixture
def cluster():
    with streamlog.open(":memory:", brokers=3, sync="off") as cluster:
        cluster.declare_topic("orders", value=int, partitions=2)
        yield cluster


@contextmanager
def coordinator_client(listener, key, key_type):
    with WireClient(listener.bootstrap_servers) as client:
        found = client.call("FindCoordinator", 3, key=key, key_type=key_type)
    with WireClient(f"{found['host']}:{found['port']}") as client:
        yield client


def successful(client, api, version, **fields):
    """Repeat a request until its coordinator has loaded, and return the response."""
    response = {}

    def has_succeeded():
        response.update(client.call(api, version, **fields))
        return response["error_code"] == 0

    until(has_succeeded)
    return response


@pytest.fixture
def client(cluster):
    with cluster.listen() as listener, coordinator_client(listener, "billing", 0) as client:
        successful(client, "OffsetFetch", 7, group_id="billing", topics=None)
        yield client


@pytest.fixture
def commit(cluster, client):
    """Yield a function that commits an open transaction with offset 3, through a listener of its own."""
    with cluster.listen() as listener, coordinator_client(listener, "t", 1) as producer:
        fields = {"transactional_id": "t"}
        begun = successful(producer, "InitProducerId", 4, transaction_timeout_ms=60_000, **fields)
        fields |= {name: begun[name] for name in ("producer_id", "producer_epoch")}
        successful(producer, "AddOffsetsToTxn", 3, group_id="billing", **fields)
        partition = {"partition_index": 0, "committed_offset": 3, "committed_metadata": ""}
        topics = [{"name": "orders", "partitions": [partition]}]
        client.call("TxnOffsetCommit", 3, group_id="billing", topics=topics, **fields)
        assert stable_offset(client) == UNSTABLE
        yield lambda: successful(producer, "EndTxn", 3, committed=True, **fields)


def stable_offset(client):
    topics = [{"name": "orders", "partition_indexes": [0]}]
    response = client.call("OffsetFetch", 7, group_id="billing", topics=topics, require_stable=True)
    if response["error_code"]:
        return response["error_code"], None
    found = response["topics"][0]["partitions"][0]
    return found["error_code"], found["committed_offset"]


def test_offset_is_unstable_if_its_transaction_commits_during_the_request(client, commit, monkeypatch):
    committed = GroupCoordinator.committed

    def commit_after_reading(*arguments):
        monkeypatch.setattr(GroupCoordinator, "committed", committed)
        found = committed(*arguments)
        commit()
        return found

    monkeypatch.setattr(GroupCoordinator, "committed", commit_after_reading)
    assert stable_offset(client) == UNSTABLE
    until(lambda: stable_offset(client) == (0, 3))


def test_offset_is_withheld_until_its_marker_is_replicated(cluster, client, commit, monkeypatch):
    group = brokers_of(cluster).coordinator.group("billing")
    leader = group.partition.home.id
    end_transaction = GroupCoordinator.end_transaction

    def end_without_followers(*arguments):
        monkeypatch.setattr(GroupCoordinator, "end_transaction", end_transaction)
        cluster.network.partition({leader}, {0, 1, 2} - {leader})
        end_transaction(*arguments)

    monkeypatch.setattr(GroupCoordinator, "end_transaction", end_without_followers)
    with ThreadPoolExecutor(1) as pool:
        committing = pool.submit(commit)
        until(lambda: group.machine.is_stable("orders", 0))
        found = stable_offset(client)
        cluster.network.heal()
        committing.result()
    assert found == (
        16,
        None,
    )  # It waits for the replication, and then responds with NOT_COORDINATOR like Kafka.
    until(lambda: stable_offset(client) == (0, 3))
