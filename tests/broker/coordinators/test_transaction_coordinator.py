"""The transaction coordinator inside a broker: loading, deferred requests and a full disk.

The user-visible behavior is tested in tests/client/transactions/test_transactions.py.
"""

from collections.abc import Iterator
from pathlib import Path
from threading import Thread

import msgspec
import pytest

from streamlog.backends.local.transactional_identity import TransactionalIdentity
from streamlog.broker.broker import Broker
from streamlog.broker.coordinators import transaction_coordinator
from streamlog.broker.partitions.partition import Partition
from streamlog.broker.requests import api
from streamlog.broker.turns.turn import Tick, Turn
from streamlog.cluster.cluster import BrokerCluster
from streamlog.cluster.coordinator_client import call_transaction
from streamlog.core.coordinator_partition import coordinator_partition
from streamlog.core.group import group_events as events
from streamlog.core.transaction.transaction import State
from streamlog.errors import (
    CorruptRecordError,
    CorruptStoreError,
    InvalidProducerIdMappingError,
    InvalidTxnStateError,
    ProducerFencedError,
    StreamlogError,
    UnknownMemberIdError,
)
from streamlog.format.batch import seal_columnar
from streamlog.record import OffsetAndMetadata, TopicPartition
from streamlog.storage import log
from streamlog.storage.keys import pack_key
from tests.broker.builders import opened
from tests.broker.coordinators.transaction_requests import T, batch, init, produce, state

T0 = TopicPartition("t", 0)


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[BrokerCluster]:
    made = opened(tmp_path / "c")
    made.create_topic("t", 2, 1, {})
    made.ensure_offsets_topic()
    yield made
    made.close()


def records(cluster: BrokerCluster) -> int:
    """Return the number of records in `__transaction_state`."""
    count = len(cluster.topics["__transaction_state"].partitions)
    return sum(
        cluster.broker.partition("__transaction_state", number).state.log_end_offset
        for number in range(count)
    )


def test_each_partition_is_recorded_once_per_transaction(cluster: BrokerCluster) -> None:
    identity = init(cluster)
    assert records(cluster) == 1
    for sequence in range(3):
        assert produce(cluster, batch(identity, sequence)).error is None
    assert records(cluster) == 2
    assert produce(cluster, batch(identity), 1).error is None
    assert records(cluster) == 3 and state(cluster).partitions == (T0, TopicPartition("t", 1))


def test_record_queued_before_replication_starts_still_joins_its_transaction(
    cluster: BrokerCluster,
) -> None:
    """Otherwise it would get no marker, be reported as aborted, and be read with the next transaction."""
    identity = init(cluster)
    known = TransactionalIdentity("x", *identity)
    sent = cluster.broker.enqueue(
        api.Produce([("t", 0, batch(identity))], transactional_id="x", identity=known)
    )
    cluster.peers.open()  # as the first injected fault does
    cluster.broker.advance()
    assert sent.result()[0].error is None and state(cluster).partitions == (T0,)
    assert call_transaction(cluster, "x", api.EndTxn(*identity, True)) == (identity[0], identity[1] + 1)


def test_ending_a_transaction_takes_one_storage_commit(cluster: BrokerCluster) -> None:
    """The storage transaction IDs show that markers, offsets and completion share one commit."""
    identity = init(cluster)
    produce(cluster, batch(identity))
    produce(cluster, batch(identity), 1)
    before = cluster.broker.environment.last_transaction_id()
    offsets = [("g", events.OffsetCommit(token=0, offsets={T0: OffsetAndMetadata(1)}))]
    assert call_transaction(cluster, "x", api.EndTxn(*identity, True, offsets)) == (
        identity[0],
        identity[1] + 1,
    )
    assert cluster.broker.environment.last_transaction_id() == before + 1
    assert cluster.coordinator.committed("g", None) == {T0: OffsetAndMetadata(1)}
    assert state(cluster).state is State.COMPLETE_COMMIT and state(cluster).partitions == ()


def test_offset_commit_rejected_by_the_group_leaves_the_transaction_open(cluster: BrokerCluster) -> None:
    identity = init(cluster)
    produce(cluster, batch(identity))
    stale = events.OffsetCommit(token=0, offsets={T0: OffsetAndMetadata(1)}, member_id="gone", generation=3)
    cluster.coordinator.group("g")
    ends = cluster.broker.log_ends()
    with pytest.raises(StreamlogError):
        call_transaction(cluster, "x", api.EndTxn(*identity, True, [("g", stale)]))
    assert cluster.broker.log_ends() == ends and state(cluster).state is State.ONGOING
    call_transaction(cluster, "x", api.EndTxn(*identity, False))
    assert cluster.coordinator.committed("g", None) == {}


def test_two_transactions_queued_together_both_commit_offsets_for_one_group(cluster: BrokerCluster) -> None:
    """The second is deferred to the next turn: a group decides once a turn."""
    posted = []
    for number, name in enumerate(("a", "b")):
        identity = init(cluster, name)
        assert produce(cluster, batch(identity), number, name).error is None
        commit = events.OffsetCommit(token=0, offsets={TopicPartition("t", number): OffsetAndMetadata(7)})
        request = api.TransactionRequest(name, api.EndTxn(*identity, True, [("g", commit)]))
        posted.append(cluster.broker.enqueue(request))
    cluster.broker.advance()
    assert all(pending.result()[1] == 1 for pending in posted)
    assert len(cluster.coordinator.committed("g", None)) == 2


def test_unknown_or_fenced_producer_cannot_write(cluster: BrokerCluster) -> None:
    identity = init(cluster)
    for name, error in ((None, InvalidTxnStateError), ("nobody", InvalidProducerIdMappingError)):
        assert isinstance(produce(cluster, batch(identity), name=name).error, error)
    newer = init(cluster)
    assert isinstance(produce(cluster, batch(identity)).error, ProducerFencedError)
    assert produce(cluster, batch(newer)).error is None


def test_commit_skips_a_topic_deleted_during_the_transaction(cluster: BrokerCluster) -> None:
    identity = init(cluster)
    produce(cluster, batch(identity))
    cluster.delete_topic("t")
    assert call_transaction(cluster, "x", api.EndTxn(*identity, True)) == (identity[0], identity[1] + 1)


@pytest.mark.parametrize("is_compacted", [False, True])
def test_reopening_restores_transaction_states_and_aborts_open_transactions(
    tmp_path: Path, is_compacted: bool
) -> None:
    cluster = opened(tmp_path / "c", transaction_state_log_num_partitions=3)
    cluster.create_topic("t", 1, 1, {})
    identities = {}
    for number in range(8):
        name = f"x-{number}"
        for round_number in range(3):
            identities[name] = identity = init(cluster, name)
            assert produce(cluster, batch(identity), name=name).error is None
            if number % 2 == 0 or round_number < 2:
                call_transaction(cluster, name, api.EndTxn(*identity, True))
    if is_compacted:
        cluster.housekeeping.run_now()
    known = {name: state(cluster, name) for name in identities}
    cluster.close()
    cluster = opened(tmp_path / "c")
    coordinator = cluster.broker.coordinators.transactions
    coordinator.load_all()
    for name in identities:
        if int(name[2:]) % 2 == 0:
            assert coordinator.states()[name] == msgspec.structs.replace(known[name], previous_epoch=None)
    for number in range(1, 8, 2):
        name = f"x-{number}"
        producer_id, epoch = init(cluster, name)  # aborts the open transaction if that is still needed
        assert producer_id == identities[name][0] and epoch == identities[name][1] + 2
    partition = cluster.broker.partition("t", 0)
    assert partition.view is not None and partition.view.last_stable_offset == partition.view.log_end_offset
    cluster.close()


def test_clients_cannot_write_to_the_transaction_state_topic(cluster: BrokerCluster) -> None:
    init(cluster)
    request = api.Produce([("__transaction_state", 0, seal_columnar([b"k"], [b"v"], timestamps=T))])
    (refused,) = cluster.broker.call(request)
    assert refused.error is not None and "internal" in str(refused.error)


def test_commit_can_be_retried_after_a_full_disk(cluster: BrokerCluster) -> None:
    identity = init(cluster)
    produce(cluster, batch(identity))
    cluster.broker.disk_is_full = True
    with pytest.raises(StreamlogError, match="full"):
        call_transaction(cluster, "x", api.EndTxn(*identity, True))
    cluster.broker.disk_is_full = False
    assert call_transaction(cluster, "x", api.EndTxn(*identity, True))[1] == identity[1] + 1
    with cluster.broker.environment.snapshot() as snapshot:
        headers = [h.header for h in log.iterate_headers(snapshot, cluster.broker.partition("t", 0).log_id)]
    assert [header.is_control for header in headers] == [False, True]


def test_commit_with_an_unknown_member_raises_unknown_member_id(cluster: BrokerCluster) -> None:
    call_group = events.OffsetCommit(token=0, offsets={T0: OffsetAndMetadata(0)})
    cluster.call_group("g", call_group, 1_000)
    identity = init(cluster)
    stale = events.OffsetCommit(token=0, offsets={T0: OffsetAndMetadata(1)}, member_id="gone", generation=0)
    with pytest.raises(UnknownMemberIdError):
        call_transaction(cluster, "x", api.EndTxn(*identity, True, [("g", stale)]))


def test_decision_made_before_replication_starts_is_written_before_the_role_change(
    cluster: BrokerCluster,
) -> None:
    """Otherwise the batch would carry an epoch without a leader, and followers would truncate forever."""
    identity = init(cluster)
    transactions = cluster.broker.coordinators.transactions
    turn, partition = Turn(0, T), transactions.home_of("x")
    epoch, end = partition.state.leader_epoch, partition.state.log_end_offset
    event = api.AddPartitions(*identity, [("t", 0)])
    cluster.broker.coordinators.transactions.ask(turn, "x", event)
    assert partition.draft(turn).log_end_offset == end, "it is written with the end of the turn"
    cluster.peers.open()  # as the first injected fault does, in another thread
    cluster.broker.replication.take_role(turn, partition)  # type: ignore[union-attr]
    with cluster.broker.environment.snapshot() as snapshot:
        assert log.newest_batch_end(snapshot, partition.log_id) is not None
    state = partition.draft(turn).state
    assert (state.log_end_offset, state.leader_epoch) == (end + 1, epoch)
    turn.transaction.abort()  # type: ignore[union-attr]


def test_concurrent_first_accesses_get_the_same_coordinator(
    cluster: BrokerCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    found = []

    def create_after_another_thread(broker):
        if not found:
            found.append(None)
            other = Thread(target=lambda: found.append(cluster.broker.coordinators.transactions))
            other.start()
            other.join()
        return transaction_coordinator.TransactionCoordinator(broker)

    monkeypatch.setattr(
        "streamlog.broker.coordinators.host.TransactionCoordinator", create_after_another_thread
    )
    assert cluster.broker.coordinators.transactions is found[1]


def test_corrupt_partition_blocks_only_the_abort_of_its_own_transactions(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Other deadlines must still fire, and retries must not add markers to the healthy partitions."""
    cluster = opened(tmp_path / "c")
    cluster.create_topic("t", 2, 1, {})
    for name, numbers in (("x-1", (0, 1)), ("x-2", (0,))):
        identity = init(cluster, name)
        for sequence in range(3):
            for number in numbers:
                assert produce(cluster, batch(identity, sequence), number, name).error is None
    cluster.close()
    partition = Broker.partition

    def damaged(broker: Broker, topic: str, number: int) -> Partition:
        if (topic, number) == ("t", 1) and topic in broker.metadata.image.topics:
            raise CorruptStoreError("its checkpoint contradicts itself")
        return partition(broker, topic, number)

    monkeypatch.setattr(Broker, "partition", damaged)
    cluster = opened(tmp_path / "c")
    cluster.broker.coordinators.transactions.load_all()
    for _ in range(3):
        cluster.broker.call(Tick())
    assert [state(cluster, name).state for name in ("x-1", "x-2")] == [State.ONGOING, State.COMPLETE_ABORT]
    assert cluster.broker.partition("t", 0).state.log_end_offset == 6 + 1, "one marker"
    cluster.delete_topic("t")
    init(cluster, "x-1")
    cluster.close()


def test_unreadable_transactional_ids_do_not_prevent_loading_the_others(tmp_path: Path) -> None:
    """Transactions that the other IDs left open would block `read_committed` consumers."""
    cluster = opened(tmp_path / "c")
    cluster.create_topic("t", 2, 1, {})
    names = sorted((f"x-{number}" for number in range(5)), key=coordinator_partition)
    for name in names:
        assert produce(cluster, batch(init(cluster, name)), name=name).error is None
    home = cluster.broker.partition("__transaction_state", coordinator_partition(names[0]))
    transaction = cluster.broker.environment.write()
    transaction.put(pack_key(home.log_id, 0), b"damaged")
    transaction.commit()
    cluster.close()
    cluster = opened(tmp_path / "c")
    with pytest.raises(CorruptRecordError):
        cluster.broker.coordinators.transactions.load_all()
    assert sorted(cluster.broker.coordinators.transactions.states(), key=coordinator_partition) == names[1:]
    cluster.close()
