"""Transactions over the wire, for old clients, which keep their epoch, and for KIP-890 clients."""

from collections.abc import Callable
from pathlib import Path
from threading import Event
from typing import Any

import msgspec
import pytest

import streamlog
from streamlog.core.transaction.transaction import PRODUCER_EPOCH_MAX
from streamlog.wire.handlers import transactions as wire_transactions
from streamlog.wire.protocol.codec import encode_request
from tests.support.waiting import until
from tests.wire.wire_client import WireClient, batch, fetch, produce, produce_fields


class Transactions:
    """A producer for one transactional ID that uses either the old protocol (v0-3) or KIP-890."""

    def __init__(self, client: WireClient, name: str, is_new: bool) -> None:
        self.client, self.name, self.is_new = client, name, is_new
        self.sequences: dict[int, int] = {}
        client.call("FindCoordinator", 3, key=name, key_type=1)
        self.begin()

    def begin(self) -> None:
        response = {"error_code": 51}
        while response["error_code"] == 51:
            response = self.client.call(
                "InitProducerId", 4, transactional_id=self.name, transaction_timeout_ms=60_000
            )
        assert response["error_code"] == 0
        self.stamp = {"producer_id": response["producer_id"], "producer_epoch": response["producer_epoch"]}
        self.sequences.clear()

    def add(self, *partitions: int) -> int:
        if self.is_new:
            return 0
        fields = {f"v3_and_below_{name}": value for name, value in self.stamp.items()}
        topics = [{"name": "orders", "partitions": list(partitions)}]
        response = self.client.call(
            "AddPartitionsToTxn",
            3,
            v3_and_below_transactional_id=self.name,
            v3_and_below_topics=topics,
            **fields,
        )
        results = response["results_by_topic_v3_and_below"][0]["results_by_partition"]
        return max(result["partition_error_code"] for result in results)

    def send(self, value: bytes, partition: int = 0) -> int:
        sequence = self.sequences.get(partition, 0)
        records = batch(value, base_sequence=sequence, transactional=True, **self.stamp)
        fields = produce_fields("orders", records, partition, transactional_id=self.name)
        response = self.client.call("Produce", 12 if self.is_new else 9, **fields)
        code: int = response["responses"][0]["partition_responses"][0]["error_code"]
        if not code:
            self.sequences[partition] = sequence + 1
        return code

    def end(self, committed: bool) -> int:
        response = self.client.call(
            "EndTxn", 5 if self.is_new else 3, transactional_id=self.name, committed=committed, **self.stamp
        )
        if self.is_new and not response["error_code"]:
            self.stamp = {name: response[name] for name in self.stamp}
            self.sequences.clear()
        code: int = response["error_code"]
        return code


@pytest.fixture(params=[False, True], ids=["before_kip_890", "kip_890"])
def transactions(request: Any, client: WireClient) -> Transactions:
    return Transactions(client, "t", request.param)


def committed(cluster: streamlog.Cluster) -> list[bytes | None]:
    with cluster.consumer(isolation_level="read_committed", stop_at_end=True) as consumer:
        consumer.assign([("orders", 0), ("orders", 1)])
        return sorted((record.value for record in consumer), key=str)


@pytest.mark.parametrize("version", [0, 4])
def test_fenced_producer_cannot_commit_offsets(client: WireClient, version: int) -> None:
    client.call("FindCoordinator", 3, key="group")
    former = Transactions(client, "t", is_new=False)
    Transactions(client, "t", is_new=False)
    partition = {"partition_index": 0, "committed_offset": 1, "committed_metadata": None}
    topics = [{"name": "orders", "partitions": [partition]}]
    fields = {"transactional_id": "t", "group_id": "group", "topics": topics, **former.stamp}
    response = client.call("TxnOffsetCommit", version, **fields)
    assert response["topics"][0]["partitions"][0]["error_code"] == 47


def test_adding_many_unknown_partitions_fails_quickly(client: WireClient) -> None:
    transactions = Transactions(client, "t", is_new=False)
    client.socket.settimeout(60)  # comparing them pairwise would take minutes
    assert transactions.add(*range(60_000)) == 55


def test_committed_transactions_are_visible_and_aborted_ones_are_not(
    cluster: streamlog.Cluster, transactions: Transactions
) -> None:
    for number in range(6):
        assert transactions.add(0, 1) == 0
        assert [transactions.send(b"%d" % number, partition) for partition in (0, 1)] == [0, 0]
        assert transactions.end(number % 2 == 0) == 0
    assert committed(cluster) == [b"0", b"0", b"2", b"2", b"4", b"4"]


def test_retried_end_txn_succeeds_and_the_opposite_result_is_rejected(transactions: Transactions) -> None:
    transactions.add(0)
    transactions.send(b"x")
    stamp = dict(transactions.stamp)
    assert transactions.end(True) == 0
    transactions.stamp = stamp
    assert transactions.end(True) == 0
    transactions.stamp = stamp
    assert transactions.end(False) == 48


def test_new_producer_fences_the_previous_one(
    cluster: streamlog.Cluster, client: WireClient, transactions: Transactions
) -> None:
    transactions.add(0)
    assert transactions.send(b"lost") == 0
    successor = Transactions(client, "t", transactions.is_new)
    assert transactions.send(b"zombie") == 47  # the code that producers expect in a Produce response
    assert transactions.end(True) == 90
    successor.add(0)
    assert successor.send(b"kept") == 0
    assert successor.end(True) == 0
    assert committed(cluster) == [b"kept"]


def test_produce_does_not_overtake_one_that_is_adding_a_partition(
    client: WireClient, transactions: Transactions
) -> None:
    def sent(*records: tuple[int, int]) -> bytes:
        parts = [
            {
                "index": index,
                "records": batch(b"x", base_sequence=number, transactional=True, **transactions.stamp),
            }
            for index, number in records
        ]
        fields = {"acks": -1, "timeout_ms": 1_000, "transactional_id": "t"}
        client._requested.append((0, 12 if transactions.is_new else 9))
        return encode_request(
            *client._requested[-1],
            len(client._requested) - 1,
            "x",
            {**fields, "topic_data": [{"name": "orders", "partition_data": parts}]},
        )

    transactions.add(0, 1)
    assert transactions.send(b"x", 0) == 0
    client.socket.sendall(sent((0, 1), (1, 0)) + sent((0, 2)) + sent((1, 1), (0, 3)))
    responses = [client.receive()["responses"][0]["partition_responses"] for _ in range(3)]
    assert [part["error_code"] for parts in responses for part in parts] == [0] * 5


def test_broker_crash_while_adding_partitions_closes_the_connection() -> None:
    with streamlog.open(":memory:", brokers=2, sync="off") as cluster, cluster.listen() as listener:
        addresses = listener.bootstrap_servers.split(",")
        with WireClient(addresses[0]) as client:
            coordinator = client.call("FindCoordinator", 3, key="t", key_type=1)["node_id"]
        topic = cluster.create_topic("orders", partitions=2, replication_factor=1)
        leader = 1 - coordinator
        number = next(number for number in (0, 1) if topic[number].leader == leader)
        with WireClient(addresses[coordinator]) as client:
            stamp = Transactions(client, "t", True).stamp
        with WireClient(addresses[leader]) as client:
            cluster.brokers[coordinator].pause()
            records = batch(b"x", transactional=True, base_sequence=0, **stamp)
            client.send("Produce", 12, **produce_fields("orders", records, number, transactional_id="t"))
            connections = listener.endpoints[leader].connections
            until(lambda: [connection.blocks_later_requests for connection in list(connections)] == [True])
            cluster.brokers[leader].crash()
            cluster.brokers[coordinator].resume()
            assert client.is_closed()


def test_late_record_from_an_old_client_does_not_open_a_transaction(
    cluster: streamlog.Cluster, client: WireClient
) -> None:
    old = Transactions(client, "t", False)
    assert old.send(b"early") == 48  # its partition was never added
    old.add(0)
    assert old.send(b"one") == 0
    assert old.end(True) == 0
    assert old.send(b"late") == 48
    assert fetch(client, "orders", 0, isolation_level=1)["last_stable_offset"] == 2
    assert committed(cluster) == [b"one"]


@pytest.mark.parametrize("brokers", [1, 2])
@pytest.mark.parametrize("has_written", [False, True])
def test_record_is_rejected_if_its_transaction_ends_before_the_append(
    monkeypatch: pytest.MonkeyPatch, brokers: int, has_written: bool
) -> None:
    appends: list[Callable[[], None]] = []

    def hold(exchange: Any, name: str, event: Any, then: Callable[[], None], rejected: Any) -> None:
        join(exchange, name, event, lambda: appends.append(then), rejected)

    join = wire_transactions.join
    with streamlog.open(":memory:", brokers=brokers, sync="off") as cluster, cluster.listen() as listener:
        topic = cluster.create_topic("orders", partitions=1, replication_factor=brokers)
        addresses = listener.bootstrap_servers.split(",")
        with WireClient(addresses[0]) as client:
            home = client.call("FindCoordinator", 3, key="t", key_type=1)["node_id"]
        with (
            WireClient(addresses[home]) as coordinator,
            WireClient(addresses[topic[0].leader or 0]) as leader,
        ):
            old = Transactions(coordinator, "t", is_new=False)
            if has_written:
                old.add(0)
                old.client = leader
                assert old.send(b"one") == 0
                old.client = coordinator
                assert old.end(True) == 0
            assert old.add(0) == 0
            monkeypatch.setattr("streamlog.wire.handlers.producing.join", hold)
            late = batch(b"late", base_sequence=int(has_written), transactional=True, **old.stamp)
            leader.send("Produce", 9, **produce_fields("orders", late, transactional_id="t"))
            until(lambda: appends)
            assert old.end(True) == 0
            appends.pop()()
            (response,) = leader.receive()["responses"]
            assert response["partition_responses"][0]["error_code"] == 48
            found = fetch(leader, "orders", 0, isolation_level=1)
            assert found["last_stable_offset"] == found["high_watermark"]


@pytest.mark.parametrize("is_new", [False, True])
def test_old_client_continues_after_its_producer_state_expires(
    cluster: streamlog.Cluster, client: WireClient, is_new: bool
) -> None:
    """After `producer.id.expiration.ms`, any first sequence is valid, but KIP-890 clients start at 0."""
    transactions = Transactions(client, "t", is_new)
    transactions.add(0)
    assert [transactions.send(b"one"), transactions.end(True)] == [0, 0]
    producers = cluster._backend.broker.partition("orders", 0).producers
    assert producers is not None and producers.states.pop(transactions.stamp["producer_id"])
    transactions.add(0)
    transactions.sequences[0] = 1
    assert transactions.send(b"two") == (45 if is_new else 0)


def test_late_offset_commit_from_an_old_client_does_not_stay_pending(client: WireClient) -> None:
    mine = Transactions(client, "mine", is_new=False)
    client.call("FindCoordinator", 3, key="billing", key_type=0)

    def commit() -> int:
        part = {"partition_index": 0, "committed_offset": 3, "committed_metadata": ""}
        response = client.call(
            "TxnOffsetCommit",
            3,
            transactional_id="mine",
            group_id="billing",
            generation_id=-1,
            topics=[{"name": "orders", "partitions": [part]}],
            **mine.stamp,
        )
        code: int = response["topics"][0]["partitions"][0]["error_code"]
        return code

    assert commit() == 48
    assert (
        client.call("AddOffsetsToTxn", 3, transactional_id="mine", group_id="billing", **mine.stamp)[
            "error_code"
        ]
        == 0
    )
    assert commit() == 0
    assert mine.end(committed=False) == 0
    assert commit() == 48
    wanted = [{"name": "orders", "partition_indexes": [0]}]
    found = client.call("OffsetFetch", 7, group_id="billing", topics=wanted, require_stable=True)
    assert found["topics"][0]["partitions"][0]["error_code"] == 0


@pytest.mark.parametrize("has_committed", [False, True])
def test_offset_commit_is_rejected_if_its_transaction_ends_before_the_append(
    client: WireClient, monkeypatch: pytest.MonkeyPatch, has_committed: bool
) -> None:
    appends: list[Callable[[], None]] = []

    def hold(exchange: Any, name: str, event: Any, then: Callable[[], None], rejected: Any) -> None:
        join(exchange, name, event, lambda: appends.append(then), rejected)

    join = wire_transactions.join
    client.call("FindCoordinator", 3, key="billing", key_type=0)
    old = Transactions(client, "t", is_new=False)
    part = {"partition_index": 0, "committed_offset": 3, "committed_metadata": ""}
    fields = {"transactional_id": "t", "group_id": "billing", **old.stamp}
    commit = {**fields, "generation_id": -1, "topics": [{"name": "orders", "partitions": [part]}]}
    if has_committed:
        assert client.call("AddOffsetsToTxn", 3, **fields)["error_code"] == 0
        assert client.call("TxnOffsetCommit", 3, **commit)["topics"][0]["partitions"][0]["error_code"] == 0
        assert old.end(True) == 0
    assert client.call("AddOffsetsToTxn", 3, **fields)["error_code"] == 0
    monkeypatch.setattr(wire_transactions, "join", hold)
    with WireClient(f"{client.socket.getpeername()[0]}:{client.socket.getpeername()[1]}") as late:
        late.send("TxnOffsetCommit", 3, **commit)
        until(lambda: appends)
        assert old.end(True) == 0
        appends.pop()()
        assert late.receive()["topics"][0]["partitions"][0]["error_code"] == 48
    wanted = [{"name": "orders", "partition_indexes": [0]}]
    found = client.call("OffsetFetch", 7, group_id="billing", topics=wanted, require_stable=True)
    assert found["topics"][0]["partitions"][0]["error_code"] == 0


def test_partitions_are_added_atomically(client: WireClient) -> None:
    old = Transactions(client, "t", False)
    assert old.add(0, 9) == 55
    assert old.send(b"x") == 48


@pytest.mark.parametrize("version", [3, 5])
def test_offsets_take_effect_when_the_transaction_commits(
    cluster: streamlog.Cluster, client: WireClient, version: int
) -> None:
    transactions = Transactions(client, "t", version == 5)
    client.call("FindCoordinator", 3, key="billing")
    produce(client, "orders", batch(*[b"x"] * 9))
    wanted = [{"name": "orders", "partition_indexes": [0]}]

    def offset() -> tuple[int, int]:
        response = client.call("OffsetFetch", 7, group_id="billing", topics=wanted, require_stable=True)
        found = response["topics"][0]["partitions"][0]
        return found["error_code"], found["committed_offset"]

    for number, is_commit in enumerate((False, True, False), 1):
        if version < 5:
            added = client.call(
                "AddOffsetsToTxn", 3, transactional_id="t", group_id="billing", **transactions.stamp
            )
            assert added["error_code"] == 0
        part = {"partition_index": 0, "committed_offset": number, "committed_metadata": ""}
        response = client.call(
            "TxnOffsetCommit",
            version,
            transactional_id="t",
            group_id="billing",
            topics=[{"name": "orders", "partitions": [part]}],
            **transactions.stamp,
        )
        assert response["topics"][0]["partitions"][0]["error_code"] == 0
        assert offset()[0] == 88  # the offset is pending in an open transaction
        assert transactions.end(is_commit) == 0
        assert offset() == (0, -1 if number == 1 else 2)


def test_producer_can_bump_its_epoch_until_it_is_fenced(client: WireClient) -> None:
    transactions = Transactions(client, "t", True)
    fields = {"transactional_id": "t", "transaction_timeout_ms": 60_000}
    again = client.call("InitProducerId", 4, **fields, **transactions.stamp)
    assert again["producer_epoch"] == transactions.stamp["producer_epoch"] + 1
    client.call("InitProducerId", 4, **fields)
    assert client.call("InitProducerId", 4, **fields, **transactions.stamp)["error_code"] == 90


def use_up_epochs(cluster: streamlog.Cluster, home: int, producer_epoch: int) -> None:
    """Set the epoch of `t` as if it had completed that many transactions."""
    machine = cluster._backend.brokers[home].coordinators.transactions.find("t").machine
    machine.state = msgspec.structs.replace(machine.state, producer_epoch=producer_epoch)


@pytest.mark.parametrize("brokers", [1, 3])
def test_producer_gets_a_new_id_when_its_epochs_are_exhausted(brokers: int) -> None:
    with streamlog.open(":memory:", brokers=brokers, sync="off") as cluster, cluster.listen() as listener:
        cluster.create_topic("orders", partitions=2, replication_factor=brokers)
        addresses = listener.bootstrap_servers.split(",")
        with WireClient(addresses[0]) as client:
            home = client.call("FindCoordinator", 3, key="t", key_type=1)["node_id"]
        leader = cluster.topic("orders")[0].leader or 0
        with WireClient(addresses[home]) as coordinator, WireClient(addresses[leader]) as client:
            transactions = Transactions(coordinator, "t", True)
            first = transactions.stamp["producer_id"]
            use_up_epochs(cluster, home, PRODUCER_EPOCH_MAX - 1)
            transactions.stamp["producer_epoch"] = PRODUCER_EPOCH_MAX - 1
            epochs = []
            for number in range(4):
                transactions.client = client
                assert transactions.send(b"%d" % number) == 0
                transactions.client = coordinator
                assert transactions.end(True) == 0
                epochs.append(transactions.stamp["producer_epoch"])
            assert epochs == [PRODUCER_EPOCH_MAX, 0, 1, 2] and transactions.stamp["producer_id"] != first
        assert committed(cluster) == [b"0", b"1", b"2", b"3"]


@pytest.mark.parametrize("has_successor", [False, True])
def test_retried_end_txn_succeeds_when_epochs_are_exhausted(
    cluster: streamlog.Cluster, client: WireClient, has_successor: bool
) -> None:
    transactions = Transactions(client, "t", True)
    use_up_epochs(cluster, 0, PRODUCER_EPOCH_MAX)
    last = transactions.stamp = {**transactions.stamp, "producer_epoch": PRODUCER_EPOCH_MAX}
    assert [transactions.send(b"one"), transactions.end(True)] == [0, 0]
    renewed, transactions.stamp = transactions.stamp, last
    assert transactions.end(False) != 0
    if has_successor:
        Transactions(client, "t", True)
        assert transactions.end(True) != 0
        return
    assert transactions.end(True) == 0
    assert transactions.stamp == renewed
    assert [transactions.send(b"two"), transactions.end(True)] == [0, 0]
    assert committed(cluster) == [b"one", b"two"]


def test_retried_init_producer_id_succeeds_when_epochs_are_exhausted(
    cluster: streamlog.Cluster, client: WireClient
) -> None:
    transactions = Transactions(client, "t", True)
    use_up_epochs(cluster, 0, PRODUCER_EPOCH_MAX)
    last = {**transactions.stamp, "producer_epoch": PRODUCER_EPOCH_MAX}
    fields = {"transactional_id": "t", "transaction_timeout_ms": 60_000}
    first, again = [client.call("InitProducerId", 4, **fields, **last) for _ in range(2)]
    assert first["error_code"] == 0 and again == first
    transactions.stamp = last
    assert transactions.end(True) == transactions.end(False) == 49  # no transaction was open
    Transactions(client, "t", True)
    assert client.call("InitProducerId", 4, **fields, **last)["error_code"] == 90


def test_fenced_producer_cannot_fence_its_successor(transactions: Transactions) -> None:
    successor = Transactions(transactions.client, "t", transactions.is_new)
    fields = {"transactional_id": "t", "transaction_timeout_ms": 60_000, **transactions.stamp}
    assert transactions.client.call("InitProducerId", 4, **fields)["error_code"] == 90
    assert [successor.add(0), successor.send(b"kept"), successor.end(True)] == [0, 0, 0]


@pytest.mark.parametrize("timeout_ms", [0, -1, 2**31 - 1])
def test_invalid_transaction_timeout_is_rejected(client: WireClient, timeout_ms: int) -> None:
    client.call("FindCoordinator", 3, key="t", key_type=1)
    response = client.call("InitProducerId", 4, transactional_id="t", transaction_timeout_ms=timeout_ms)
    assert response["error_code"] == 50


def test_transactions_are_listed_and_described(client: WireClient, transactions: Transactions) -> None:
    def listed(**filters: Any) -> list[tuple[str, str]]:
        found = client.call("ListTransactions", 1, **filters)["transaction_states"]
        return [(one["transactional_id"], one["transaction_state"]) for one in found]

    Transactions(client, "idle", is_new=True)
    transactions.add(0, 1)
    assert [transactions.send(b"x", partition) for partition in (0, 1)] == [0, 0]
    mine, unknown, unnamed = client.call("DescribeTransactions", 0, transactional_ids=["t", "no", ""])[
        "transaction_states"
    ]
    assert (unknown["error_code"], unnamed["error_code"]) == (105, 42)
    assert mine.pop("transaction_start_time_ms") > 0
    assert mine == {
        "error_code": 0,
        "transactional_id": "t",
        "transaction_state": "Ongoing",
        "transaction_timeout_ms": 60_000,
        "topics": [{"topic": "orders", "partitions": [0, 1]}],
        **transactions.stamp,
    }
    assert listed() == [("idle", "Empty"), ("t", "Ongoing")]
    assert listed(state_filters=["Ongoing"]) == listed(producer_id_filters=[mine["producer_id"]])
    # As in Kafka, an ID that never began a transaction matches.
    assert listed(duration_filter=60_000) == [("idle", "Empty")]
    named = client.call("ListTransactions", 2, transactional_id_pattern="i.*")["transaction_states"]
    assert [one["transactional_id"] for one in named] == ["idle"]
    assert client.call("ListTransactions", 2, transactional_id_pattern="(")["error_code"] == 128
    response = client.call("ListTransactions", 0, state_filters=["Open", "Dead"])
    assert (response["unknown_state_filters"], response["transaction_states"]) == (["Dead", "Open"], [])
    transactions.end(committed=True)
    assert listed() == [("idle", "Empty"), ("t", "CompleteCommit")]


def test_transaction_marker_updates_the_producers_last_timestamp(
    client: WireClient, transactions: Transactions
) -> None:
    def last_written() -> int:
        topics = [{"name": "orders", "partition_indexes": [0]}]
        (partition,) = client.call("DescribeProducers", 0, topics=topics)["topics"][0]["partitions"]
        (producer,) = partition["active_producers"]
        timestamp: int = producer["last_timestamp"]
        return timestamp

    transactions.add(0)
    transactions.send(b"x")
    of_record = last_written()
    transactions.end(committed=True)
    assert last_written() > of_record > 0  # `batch` uses a timestamp from years ago
    transactions.add(0)
    transactions.send(b"x")
    assert last_written() == of_record


def test_creating_the_offsets_topic_does_not_block_other_clients(
    cluster: streamlog.Cluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    answered, ensure = Event(), cluster._backend.ensure_offsets_topic

    def ensure_late() -> None:
        assert answered.wait(60)
        ensure()

    with cluster.listen() as listener, WireClient(listener.bootstrap_servers) as client:
        stamp = Transactions(client, "t", False).stamp
        monkeypatch.setattr(cluster._backend, "ensure_offsets_topic", ensure_late)
        client.send("AddOffsetsToTxn", 3, transactional_id="t", group_id="g", **stamp)
        with WireClient(listener.bootstrap_servers, timeout=5) as other:
            assert other.call("ApiVersions", 3)["error_code"] == 0
        answered.set()
        assert client.receive()["error_code"] == 0


@pytest.mark.parametrize("brokers", [1, 2])
def test_transactional_batch_without_a_matching_transaction_is_rejected(brokers: int) -> None:
    """The transaction would never end, and `read_committed` consumers would block forever."""
    with streamlog.open(":memory:", brokers=brokers, sync="off") as cluster, cluster.listen() as listener:
        topic = cluster.create_topic("orders", partitions=2 * brokers, replication_factor=1)
        addresses = listener.bootstrap_servers.split(",")
        with WireClient(addresses[0]) as client:
            home = client.call("FindCoordinator", 3, key="t", key_type=1)["node_id"]
        mine = [number for number in range(2 * brokers) if topic[number].leader == home]
        with WireClient(addresses[home]) as client:
            stamp = Transactions(client, "t", True).stamp
            unknown = client.call("InitProducerId", 4, transactional_id=None, transaction_timeout_ms=60_000)
            other = {name: unknown[name] for name in stamp}
            records = batch(b"x", base_sequence=0, transactional=True, **other)
            assert produce(client, "orders", records, mine[0])["error_code"] == 53
            fields = produce_fields("orders", records, mine[0], transactional_id="t")
            fields["topic_data"][0]["partition_data"].append(
                {"index": mine[1], "records": batch(b"x", base_sequence=0, transactional=True, **stamp)}
            )
            (response,) = client.call("Produce", 12, **fields)["responses"]
            assert [part["error_code"] for part in response["partition_responses"]] == [49, 49]


def test_old_client_transactions_span_several_brokers() -> None:
    with streamlog.open(":memory:", brokers=3, sync="off") as cluster, cluster.listen() as listener:
        cluster.create_topic("orders", partitions=2, replication_factor=3)
        addresses = listener.bootstrap_servers.split(",")
        with WireClient(addresses[0]) as first:
            home = first.call("FindCoordinator", 3, key="t", key_type=1)["node_id"]
        leaders = [cluster.topic("orders")[number].leader or 0 for number in (0, 1)]
        with WireClient(addresses[home]) as coordinator:
            old = Transactions(coordinator, "t", False)
            for number in range(3):
                assert old.add(0, 1) == 0
                for partition in (0, 1):
                    with WireClient(addresses[leaders[partition]]) as leader:
                        old.client = leader
                        assert old.send(b"%d" % number, partition) == 0
                old.client = coordinator
                assert old.end(number != 1) == 0
        assert committed(cluster) == [b"0", b"0", b"2", b"2"]


def test_old_client_continues_after_a_restart(tmp_path: Path) -> None:
    with streamlog.open(tmp_path, sync="off") as cluster, cluster.listen() as listener:
        cluster.create_topic("orders")
        with WireClient(listener.bootstrap_servers) as client:
            old = Transactions(client, "t", is_new=False)
            assert [old.add(0), old.send(b"one"), old.end(True)] == [0, 0, 0]
    with (
        streamlog.open(tmp_path, sync="off") as cluster,
        cluster.listen() as listener,
        WireClient(listener.bootstrap_servers) as client,
    ):
        old.client = client
        assert [old.add(0), old.send(b"two"), old.end(True)] == [0, 0, 0]
