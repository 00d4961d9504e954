"""Complete prepared transactions across brokers: write a marker to every partition, then the final record.

    Prepare appended --replicated--> WriteMarkers to the leaders --all written--> MarkersWritten --> Complete
                                        ^ retried until each leader confirms

Once Prepare is replicated, the outcome survives any failure: the next leader of the `__transaction_state`
partition finds the record and resumes. Writing a marker twice is harmless (see `transaction_markers`).

Invariants:
 1. No marker is sent until the Prepare record is below its partition's high watermark.
 2. A transaction is complete once each of its partitions that still exists has a replicated marker.
 3. An EndTxn request is answered once: when the transaction is complete, when its wait expires (the outcome
    is still final), or when another broker becomes the coordinator. A Kafka client's wait also ends if one of
    the partitions is unavailable, because Kafka does not wait for markers at all.

Source: Kafka TransactionMarkerChannelManager.
"""

from typing import Final

from streamlog.broker.requests.api import MarkersWritten, TransactionRequest, WriteMarkers
from streamlog.broker.turns.pending import Pending, Turn
from streamlog.core.transaction.transaction import State, TransactionState
from streamlog.errors import (
    InvalidProducerEpochError,
    StreamlogError,
    UnknownTopicOrPartitionError,
)
from streamlog.record import TopicPartition
lazy from streamlog.broker.broker import Broker
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.broker.replication.transport import Transport
lazy from streamlog.broker.requests.api import Produced
lazy from streamlog.core.replica.leadership import effective_min_isr

MARKERS_RESEND_MS: Final = 500
"""The interval at which unconfirmed markers are resent, to the partition's current leader."""
REPLICATED_POLL_MS: Final = 20
NEVER_MS: Final = 2**60


class DecidedTransaction:
    """A prepared transaction whose markers are being written."""

    __slots__ = (
        "check_at_ms",
        "requester",
        "end_offset",
        "left",
        "partition",
        "reply_by_ms",
        "send_at_ms",
        "state",
        "transactional_id",
    )

    def __init__(
        self,
        transactional_id: str,
        state: TransactionState,
        partition: Partition,
        end_offset: int,
        now_ms: int,
    ) -> None:
        self.transactional_id = transactional_id
        self.state = state
        self.partition = partition
        self.end_offset = end_offset
        """The offset after the Prepare record, which the high watermark must reach."""
        self.left = dict.fromkeys(state.partitions)
        """The partitions that have not confirmed their marker."""
        self.send_at_ms = now_ms
        self.requester: Pending | None = None
        """The EndTxn request, if any. It is parked in `coordinator_shard.CoordinatorShard.waiting`."""
        self.reply_by_ms = NEVER_MS
        self.check_at_ms = NEVER_MS
        """The time of the next check of whether `requester` can be answered before the transaction is complete."""

    def __repr__(self) -> str:
        return (
            f"DecidedTransaction({self.transactional_id!r}, {self.state.state.name}, {len(self.left)} left)"
        )

    def hold(self, requester: Pending, wait_ms: int, now_ms: int) -> None:
        """Keep an EndTxn request waiting for the markers."""
        self.requester = requester
        self.reply_by_ms = now_ms + wait_ms
        self.check_at_ms = now_ms + REPLICATED_POLL_MS if self.state.is_remote else self.reply_by_ms

    @property
    def is_replicated(self) -> bool:
        return self.partition.state.high_watermark >= self.end_offset

    @property
    def answer(self) -> tuple[int, int]:
        return self.state.producer_id, self.state.producer_epoch


class MarkerSender:
    """The prepared transactions of one broker. They change only in turns; markers are sent outside turns."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._open: dict[str, DecidedTransaction] = {}

    def __repr__(self) -> str:
        return f"MarkerSender({len(self._open)} transactions)"

    def pending_markers(self) -> list[tuple[str, int]]:
        """Return the partitions whose markers are still unconfirmed. Safe to call from any thread."""
        return [partition for completing in list(self._open.values()) for partition in list(completing.left)]

    @property
    def _peers(self) -> Transport:
        assert self._broker.replication is not None
        return self._broker.replication.peers

    def begin(self, turn: Turn, completing: DecidedTransaction) -> None:
        """Start completing a transaction whose Prepare record was staged in this turn."""
        turn.effects.append(lambda: self.resume(completing))
        if completing.partition.draft(turn).has_one_replica:
            self._broker.after_turn(turn, lambda: self.send(completing))
            return
        assert self._broker.replication is not None
        watch = Pending(None, on_done=lambda _: self.send(completing))
        waiting = [(completing.partition, completing.end_offset, -1)]
        self._broker.replication.acknowledgements.park(turn, watch, None, waiting, NEVER_MS - turn.now_ms)

    def resume(self, completing: DecidedTransaction) -> None:
        """Track a transaction and retry its markers until it is complete. This method is idempotent."""
        self._open[completing.transactional_id] = completing

    def written(self, turn: Turn, transactional_id: str, event: MarkersWritten) -> DecidedTransaction | None:
        """Record confirmed markers, and return the transaction if it can now be completed."""
        completing = self._open.get(transactional_id)
        if completing is None or completing.answer != (event.producer_id, event.producer_epoch):
            return None  # the transaction is already complete
        for partition in event.partitions:
            completing.left.pop(TopicPartition(*partition), None)  # kept even if the turn is discarded
        return None if completing.left else completing

    def forget(self, completing: DecidedTransaction) -> None:
        """Stop tracking a transaction that completed or moved to another broker. Idempotent."""
        if self._open.get(completing.transactional_id) is completing:
            del self._open[completing.transactional_id]

    # -- time ------------------------------------------------------------------------------------------------

    def next_deadline_ms(self) -> int | None:
        return min(
            [min(completion.send_at_ms, completion.check_at_ms) for completion in list(self._open.values())],
            default=None,
        )

    def on_tick(self, turn: Turn) -> list[DecidedTransaction]:
        """Resend unconfirmed markers, and return the transactions whose EndTxn request has waited too long.

        Only transactions whose Prepare record is replicated are returned.
        """
        overdue: list[DecidedTransaction] = []
        for completing in list(self._open.values()):
            if completing.check_at_ms <= turn.now_ms:
                completing.check_at_ms = (
                    turn.now_ms + REPLICATED_POLL_MS if completing.requester else NEVER_MS
                )
                has_waited = completing.reply_by_ms <= turn.now_ms
                if completing.is_replicated and (
                    has_waited or any(map(self._is_unavailable, completing.left))
                ):
                    overdue.append(completing)
            if completing.send_at_ms <= turn.now_ms:
                pause_ms = MARKERS_RESEND_MS if completing.is_replicated else REPLICATED_POLL_MS
                completing.send_at_ms = turn.now_ms + pause_ms  # kept even if this turn is discarded
                self._broker.after_turn(turn, lambda completion=completing: self.send(completion))  # type: ignore[misc]
        return overdue

    def _is_unavailable(self, key: tuple[str, int]) -> bool:
        """Return whether a fault keeps a partition from committing a marker promptly."""
        peers, config = self._peers, self._broker.config
        try:
            topic = peers.image.topic(key[0])
            partition = topic.partition(key[1])
        except UnknownTopicOrPartitionError:
            return False
        minimum = int(topic.overrides(config).get("min.insync.replicas", config.min_insync_replicas))
        return (
            len(partition.isr) < effective_min_isr(minimum, len(partition.replicas))
            or not peers.is_prompt(self._broker.id, partition.leader)
            or not all(peers.is_healthy(replica, partition.leader) for replica in partition.isr)
        )

    # -- markers, outside of turns ---------------------------------------------------------------------------

    def send(self, completing: DecidedTransaction) -> None:
        """Ask the leaders of all remaining partitions to write their markers."""
        if not completing.is_replicated or self._open.get(completing.transactional_id) is not completing:
            return
        completing.send_at_ms = self._broker.runtime.clock.monotonic_ms() + MARKERS_RESEND_MS
        by_leader: dict[int, list[tuple[str, int]]] = {}
        gone: list[tuple[str, int]] = []
        for topic, number in list(completing.left):
            try:
                by_leader.setdefault(self._peers.leader(topic, number), []).append((topic, number))
            except UnknownTopicOrPartitionError:
                gone.append((topic, number))  # deleted, so it needs no marker
            except StreamlogError:
                continue  # no leader at the moment; retry later
        if gone or not completing.left:
            self.report(completing, gone)
        for leader_id, partitions in by_leader.items():
            self.ask(completing, leader_id, partitions)

    def ask(self, completing: DecidedTransaction, leader_id: int, partitions: list[tuple[str, int]]) -> None:
        state = completing.state
        peers = self._peers
        request = WriteMarkers(
            *completing.answer,
            completing.partition.state.leader_epoch,
            state.state is State.PREPARE_COMMIT,
            partitions,
            keeps_epoch=state.keeps_epoch,
        )

        def answered(pending: Pending) -> None:
            results: list[Produced] = [] if pending.error is not None else pending.reply
            written = [
                partition
                for partition, produced in zip(partitions, results, strict=False)
                if produced.error is None
                # InvalidProducerEpochError counts as success: a later transaction has already begun in that
                # partition. If the leader does not know a partition, its metadata may be stale, so the marker
                # is retried. `send` detects partitions that were really deleted.
                or isinstance(produced.error, InvalidProducerEpochError)
            ]
            if written:
                peers.send(leader_id, self._broker.id, lambda: self.report(completing, written))

        def arrive() -> None:
            if self._open.get(completing.transactional_id) is not completing:
                return  # a late resend could end the next transaction, which may have the same epoch
            leader = peers.running(leader_id)
            if leader is not None:
                try:
                    leader.post(request, on_done=answered)
                except StreamlogError:
                    pass  # the leader has just stopped; the markers will be resent

        peers.send(self._broker.id, leader_id, arrive)

    def report(self, completing: DecidedTransaction, partitions: list[tuple[str, int]]) -> None:
        if self._open.get(completing.transactional_id) is not completing:
            return  # a duplicate response; the next transaction may have the same epoch
        event = MarkersWritten(*completing.answer, partitions)
        self._broker.offer(TransactionRequest(completing.transactional_id, event))

    # -- losing leadership -----------------------------------------------------------------------------------

    def unload(self, partition: Partition) -> None:
        """Drop the transactions of a partition that another broker now leads. Called under the turn lock."""
        for completing in [
            completion for completion in self._open.values() if completion.partition is partition
        ]:
            self.forget(completing)
