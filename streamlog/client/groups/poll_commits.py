"""Store the outputs and offsets of a `process` worker's poll in one `Commit`, where there are no replicas.

A transaction would do the same with markers, an epoch and a transactional ID. Here the group's generation fences a
worker that has lost its partitions, and the sequence number recognizes a resent commit.
"""

from collections import defaultdict
from collections.abc import Mapping
from typing import Final, cast

from streamlog.broker.requests.commits import COMMIT_BYTES_MAX, Commit
from streamlog.client.cluster_core import backend_of, component_of, is_remote
from streamlog.client.consuming.consumer import engine_of
from streamlog.client.producing.checks import split_items
from streamlog.client.producing.committer import Committer
from streamlog.client.producing.outgoing import Outgoing
from streamlog.client.producing.producer import backend_of as producer_backend_of
from streamlog.client.producing.producer import tombstones_of
from streamlog.client.producing.topic_buffer import by_partition
from streamlog.errors import (
    CommitFailedError,
    NetworkError,
    StreamlogError,
    UnknownTopicOrPartitionError,
    UnsupportedOperationError,
    VersionConflictError,
)
from streamlog.errors.protocol import MEMBERSHIP_ERRORS
from streamlog.format.batch import seal_columnar
from streamlog.format.compression import CODECS, Codec
from streamlog.record import NO_TIMESTAMP, Record
lazy from streamlog.broker.requests.commits import Entry
lazy from streamlog.client.backend import WritableBackend
lazy from streamlog.client.cluster_core import ClusterCore
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.client.groups.processing import Output
lazy from streamlog.client.groups.row_changes import RowChanges
lazy from streamlog.client.producing.producer import Producer
lazy from streamlog.client.producing.topic_buffer import TopicBuffer
lazy from streamlog.core.group.group_events import OffsetCommit

_OUTDATED: Final = (*MEMBERSHIP_ERRORS, UnknownTopicOrPartitionError)
"""The errors after which a poll is handled again, because the group or an output topic has changed meanwhile."""
type Parts = list[tuple[int, Outgoing]]
"""The records for each partition of a topic."""


def can_commit(cluster: ClusterCore) -> bool:
    """Return whether a poll needs no transaction. Injected faults count as replicas."""
    return not (is_remote(cluster) or cast("WritableBackend", backend_of(cluster)).has_replicas)


class PollCommits:
    """The commits of one worker. Its producer sends nothing, but its options and partitioner apply."""

    def __init__(
        self, cluster: ClusterCore, consumer: Consumer, producer: Producer, row_changes: RowChanges
    ) -> None:
        self._committer = component_of(cluster, Committer)
        self._backend = cast("WritableBackend", backend_of(cluster))
        self._engine = engine_of(consumer)
        self._group_id = str(consumer.config.group_id)
        self._config = producer.config
        self._producer = producer_backend_of(producer)
        self._tombstones = tombstones_of(producer)
        self._row_changes = row_changes

    def abort_earlier_transaction(self) -> None:
        """Take over the transactional ID if an earlier worker has left a transaction open, which hides its offsets."""
        transactions = self._producer.transactions
        if transactions is not None and self._backend.has_open_transaction(
            str(self._config.transactional_id)
        ):
            transactions.take_over()

    def store(self, outputs: Mapping[str, list[Output]]) -> bool:
        """Commit a poll's outputs and the consumer's positions. Return False if they need a transaction instead.

        Raises:
            RowConflict: Another writer has changed or claimed a row that the handler has read and changed.
            CommitFailedError: The poll must be handled again.
            StreamlogError: An output was rejected. If the error is retriable, the outcome is unknown.
        """
        buffers = {topic: self._producer.buffer_of(topic) for topic in outputs}
        parts = {topic: self._partitioned(buffers[topic], own) for topic, own in outputs.items()}
        entries = self._entries(buffers, parts)
        if entries is None:
            return False
        positions = self._engine.commits.positions()
        if not (entries or positions):
            return True
        try:
            offsets = (self._group_id, self._engine.backend.offset_commit(positions)) if positions else None
            self._commit(entries, offsets, parts)
        except StreamlogError as error:
            if error.indefinite and not (error.retriable or error.fatal):
                raise NetworkError(f"the outcome of a commit is unknown: {error}") from error
            if isinstance(error, UnsupportedOperationError):  # replication has started during the poll
                return False
            if isinstance(error, _OUTDATED) and not error.indefinite:
                raise CommitFailedError(
                    f"the outputs and offsets of a poll were not stored: {error}"
                ) from error
            raise
        self._engine.commits.stored(positions)
        return True

    def _commit(
        self, entries: list[Entry], offsets: tuple[str, OffsetCommit] | None, parts: Mapping[str, Parts]
    ) -> None:
        """Send the commit until the broker agrees that no rival has written. It knows less than the worker."""
        conflicts = 0
        while True:
            rows = self._row_changes.conditions(parts, conflicts) if self._row_changes.has_reads else None
            commit = Commit(list(entries), rows=rows, offsets=offsets)
            try:
                self._committer.commit(commit, self._config.delivery_timeout_ms)
                return
            except VersionConflictError as conflict:
                if conflict.facts.get("must_wait"):
                    self._row_changes.yield_to_claim()
                conflicts += 1

    def _partitioned(self, buffer: TopicBuffer, outputs: list[Output]) -> Parts:
        """Check a topic's outputs and choose their partitions, as `send_many` does."""
        if (columns := split_items(outputs)) is not None:
            records = Outgoing(columns[0], columns[1], buffer.wall_ns() // 1_000_000)
            self._tombstones.check_all(buffer, records, None)
            return by_partition(buffer, records)[0]
        placed = defaultdict(list)
        for output in outputs:
            record = output if isinstance(output, Record) else Record("", key=output[0], value=output[1])
            partition = None if record.partition < 0 else record.partition
            timestamp = None if record.timestamp == NO_TIMESTAMP else record.timestamp
            number, timestamp, _ = buffer.checked(
                record.key, record.value, record.headers, partition, timestamp, self._tombstones
            )
            placed[number].append((record.key, record.value, timestamp, record.headers))
        return [(number, Outgoing(*map(list, zip(*own, strict=True)))) for number, own in placed.items()]

    def _entries(self, buffers: Mapping[str, TopicBuffer], parts: Mapping[str, Parts]) -> list[Entry] | None:
        """Seal the outputs in batches that their topics accept. Return None if they are too large for one commit."""
        sized = [
            (topic, number, records, records.size_bytes())
            for topic, own in parts.items()
            for number, records in own
        ]
        if sum([size_bytes for _, _, _, size_bytes in sized]) > COMMIT_BYTES_MAX:
            return None
        entries = []
        for topic, number, records, size_bytes in sized:
            buffer = buffers[topic]
            codec, level = buffer.codec, None
            if codec is None:
                codec, level = (
                    CODECS[self._config.compression] or Codec.NONE,
                    self._config.compression_level,
                )
            for (keys, values, times, headers), _ in records.pieces(size_bytes, buffer.batch_bytes):
                batch = seal_columnar(
                    keys, values, headers=headers, timestamps=times, codec=codec, level=level
                )
                entries.append((topic, number, batch))
            buffer.partitioner.on_batch_closed(number)
        return entries
