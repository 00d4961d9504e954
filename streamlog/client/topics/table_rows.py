"""The implementation of `Topic.get` and `Topic.items`, and the reads of `update`. They decode a `TableReplica`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import groupby
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final
from weakref import ref

from msgspec import Struct
from msgspec.structs import replace

from streamlog import pitfalls
from streamlog.client.cluster_core import backend_of, check_open
from streamlog.client.groups.processing import ProcessWorker
from streamlog.client.groups.worker import current_worker
from streamlog.client.reading.latest import LatestRecords
from streamlog.client.reading.log_follower import ALL_FIELDS
from streamlog.client.reading.record_decoder import AS_STORED, RecordDecoder, records_in
from streamlog.client.record_serdes import needs_record
from streamlog.client.row_reads import (
    RowRead,
    forget_reads,
    recent_reads,
    remember_read,
    take_read,
)
from streamlog.client.topics.class_versions import ClassVersions
from streamlog.client.topics.overwrites import Change, Overwrites, PartitionChanges
from streamlog.client.topics.stale_reads import QueryCheck
from streamlog.client.topics.stored_rows import Found
from streamlog.client.topics.table_replica import replica_of
from streamlog.client.topics.topic_reading import Batch, decoded_singly
from streamlog.client.transactions.queue import context_transactions
from streamlog.columns import columns_of
from streamlog.errors import IllegalStateError
from streamlog.record import Record, RecordMetadata
from streamlog.runtime.nonblocking import check_may_block

if TYPE_CHECKING:
    from streamlog.client.services.cluster_clients import ClusterClients
    from streamlog.core.replica.key_claims import Ticket
    from streamlog.core.replica.replica import ReplicaState

_REMEDY: Final = "write a new value for its key, {key!r:.80}, or None to delete the row"
_ADD_FIELD: Final = "Add the field to this class, and deploy this program before those that set a new field"
_USE_UPDATE: Final = "Change the row with update(), which keeps such fields, or add the field to this class"
BRACE: Final = ord("{")
"""A value without this byte has no fields. Searching bytes for an integer is faster than for bytes."""
READ_ROWS_MAX: Final = 1_000
READ_BYTES_MAX: Final = 1 << 22
"""The limits of the results of `get` that are remembered, to compare them with a later `write`."""


class CurrentRow(Struct, frozen=True):
    """The stored state of one key."""

    row: Record | None
    latest: Record | None
    """The key's latest record, even if it is a tombstone or has expired."""
    found: Found


class TableRows:
    """The current rows of a declared table. Thread-safe."""

    def __init__(self, cluster: ClusterClients, decoder: RecordDecoder) -> None:
        self._cluster = cluster
        self._decoder = decoder
        self.topic = decoder.topic
        self.canonical_key = decoder.canonical_key
        self.queries = QueryCheck(cluster, self.topic)
        self.spelling = decoder.spelling
        self.overwrites = Overwrites(cluster, self.topic, self.spelling)
        self._reference = ref(self.overwrites)
        self._versions = ClassVersions(cluster, self.topic, decoder.formats)
        self._read_values: dict[bytes, bytes] = {}
        self._read_bytes = 0
        self.updated_partitions = 0
        """The topic's number of partitions at the last update."""

    def get(self, key: Any, default: Any) -> Any:
        """Implement `Topic.get`."""
        canonical, record = self._look_up(key)
        if record is None:
            return default
        if BRACE in record.value:  # only a JSON object has fields that a write could drop
            self._remember(canonical, record)
        elif self._read_values:
            self._read_values.pop(canonical, None)
        return self._decoder.value_of(record, _REMEDY)

    def _remember(self, canonical: bytes, record: Record) -> None:
        if len(self._read_values) >= READ_ROWS_MAX or self._read_bytes >= READ_BYTES_MAX:
            self._read_values = {}
            self._read_bytes = 0
        self._read_values[canonical] = record.value
        self._read_bytes += len(record.value)

    def contains(self, key: Any) -> bool:
        """Return whether a key has a row, which need not be readable."""
        return self._look_up(key, reads_value=False)[1] is not None

    def items(self) -> Iterator[Batch]:
        """Return the decoded rows, and the errors of those that cannot be decoded."""
        check_open(self._cluster)
        self.queries.run_if_due()
        forget_reads(self.topic)
        replica = replica_of(self._cluster, self.topic)
        parts, views = replica.snapshot()
        rows = self._latest((record for part in parts for record in records_in(part)), len(views))
        if isinstance(worker := current_worker.get(), ProcessWorker):
            self._check_outputs(worker, views, None)
            rows.update(self._pending(worker))
        expired = replica.limits.expired_times()
        live = (row for row in rows.values() if row.value is not None and row.timestamp not in expired)
        return decoded_singly(self._decoder, live, _REMEDY + ', or pass on_error="skip"')

    def check_write(self, record: Record) -> RowRead | None:
        """Warn if a `write` drops a field that `get` has read. Return the read that it may be based on."""
        worker = current_worker.get()
        if self._read_values:
            old = self._read_values.pop(self.spelling.identify(record), None)
            if old is not None and record.value is not None:
                cannot_update = self.overwrites.is_remote or context_transactions()
                self._versions.check_replacement(
                    old, record.value, _ADD_FIELD if cannot_update else _USE_UPDATE
                )
        if isinstance(worker, ProcessWorker):
            return worker.row_changes.take_read(self, self.spelling.identify(record))
        return self._take_recent_read(record)

    def _take_recent_read(self, record: Record) -> RowRead | None:
        canonical = None
        for read in recent_reads.get():
            if read.topic != self.topic:
                continue
            if canonical is None:  # identifying a key may mean decoding it
                canonical = record.key if record.key == read.key else self.spelling.identify(record)
            if read.key == canonical:
                return read if take_read(read) else None
        return None

    def check_written(self, read: RowRead, record: Record, metadata: RecordMetadata) -> None:
        """Warn if a `write` has overwritten a change that followed its read."""
        number = metadata.partition
        views = read.found.views
        if number < len(views) and metadata.offset > views[number].last_stable_offset:
            change = Change(read, replace(record, partition=number, offset=metadata.offset))
            part = PartitionChanges(number, [metadata.offset], [change])
            if isinstance(worker := current_worker.get(), ProcessWorker):
                worker.row_changes.add_handlers_records(part)
            remedy = "Change the row with update(), or return it from a process() handler"
            self.overwrites.warn([part], "write()", remedy, may_be_cache=True)

    def check_fields(self, parts: list[PartitionChanges]) -> None:
        """Warn if the outputs of a `process` handler drop a later declaration's field from the rows that it has read."""
        for part in parts:
            for change in part.changes:
                was_returned = self._read_values.pop(change.read.key, None)
                if was_returned and change.read.value and change.written.value:
                    self._versions.check_replacement(change.read.value, change.written.value, _ADD_FIELD)

    def for_update(self, canonical: bytes, ticket: Ticket) -> CurrentRow:
        """Read a row. Raise IllegalStateError if the update would have to wait for its own caller."""
        check_open(self._cluster)
        current = CurrentRow(*self._stored(canonical, (canonical, ticket)))
        worker = current_worker.get()
        is_pending = isinstance(worker, ProcessWorker) and canonical in self._pending(worker)
        for transaction in context_transactions():
            is_pending |= transaction.sent_keys.has(current.found.topic_id, canonical, self.spelling)
        if is_pending:
            raise IllegalStateError(
                f"cannot update the row {canonical!r:.80} of {self.topic!r}, because the caller's open transaction "
                "or process() handler has written to it, and update() is not part of that; call it after the commit",
                topic=self.topic,
            )
        forget_reads(self.topic)
        if isinstance(worker, ProcessWorker):
            worker.row_changes.take_read(self, canonical)
            if current.found.is_undecided:
                worker.row_changes.claims.release()  # the update may be waiting for them
        return current

    def value_of(self, row: Record) -> Any:
        """Decode a row's value. Raises DeserializationError."""
        return self._decoder.value_of(row, _REMEDY)

    def with_foreign_fields(self, old: Record | None, new: Record) -> Record:
        """Return a new record with the fields of the old one that only other declarations know."""
        if old is None or new.value is None:
            return new
        value = self._versions.merged(old.value, new.value)
        return new if value is new.value else replace(new, value=value)

    def _look_up(self, key: Any, reads_value: bool = True) -> tuple[bytes, Record | None]:
        """Return the canonical key and the row, as the caller sees it."""
        if self._decoder.may_block:
            check_may_block()
        check_open(self._cluster)
        self.queries.run_if_due()
        if key is None:
            return b"", None
        canonical = self.canonical_key(key)
        if isinstance(worker := current_worker.get(), ProcessWorker):
            return canonical, self._row_in_handler(worker, canonical)
        row, _, found = self._stored(canonical)
        value = None if row is None else row.value
        read = RowRead(self._reference, self.topic, canonical, value, found, self.overwrites.now_ms())
        if not reads_value and row is not None:
            read.is_taken = True  # a new value cannot depend on this one
        for transaction in context_transactions():
            transaction.sent_keys.has(found.topic_id, canonical, self.spelling, is_lookup=True)
            if reads_value or row is None:
                transaction.sent_keys.note_read(read)
        remember_read(read)
        return canonical, row

    def _row_in_handler(self, worker: ProcessWorker, canonical: bytes) -> Record | None:
        row = self._pending(worker).get(canonical)
        if row is None:
            row, _, found = self._stored(canonical)
            self._check_outputs(worker, found.views, canonical)
            if worker.runs_on(backend_of(self._cluster)):
                value = None if row is None else row.value
                read = RowRead(self._reference, self.topic, canonical, value, found)
                worker.row_changes.note_read(self, read)
        return None if row is None or row.value is None else row

    def _stored(
        self, canonical: bytes, update: tuple[bytes, Ticket] | None = None
    ) -> tuple[Record | None, Record | None, Found]:
        """Return the fields of a `CurrentRow`."""
        replica = replica_of(self._cluster, self.topic)
        found = replica.find([canonical], self.spelling, None, update)
        records = found.records
        if not records:
            return None, None, found
        latest = records[0] if len(records) == 1 else self._latest(records, len(found.views)).get(canonical)
        if (
            latest is None
            or latest.value is None
            or latest.timestamp in replica.limits.expired_times(found.views)
        ):
            return None, latest, found
        return latest, latest, found

    def _latest(self, records: Iterable[Record], partitions: int) -> dict[bytes, Record]:
        """Return the latest record of each canonical key."""
        latest = LatestRecords(partitions)
        ordered = sorted(records, key=attrgetter("partition", "offset"))
        for _, group in groupby(ordered, attrgetter("partition")):
            own = list(group)
            keys = list(map(self._decoder.identify, own))
            latest.add(columns_of(own, ALL_FIELDS), keys, own, identities=keys)
        rows = {entry[-2]: entry[-1] for _, entries in latest.by_partition() for entry in entries}
        if (
            self.spelling is not AS_STORED
            and len(rows) < len(ordered)
            and not needs_record(self._decoder.formats.key)
        ):
            self._check_spellings(ordered, rows)
        return rows

    def _check_spellings(self, records: list[Record], rows: dict[bytes, Record]) -> None:
        for record in records:
            if (
                record.value is not None
                and (latest := rows[self._decoder.identify(record)]).key != record.key
            ):
                message = (
                    f"one key is stored as both {record.key!r:.80} and {latest.key!r:.80}. get() and items() use "
                    "the latest record, but SQL and compaction see two rows"
                )
                pitfalls.warn("table-key-stored-twice", f"topic {self.topic!r}", message, count=0)
                return

    def _pending(self, worker: ProcessWorker) -> Mapping[bytes, Record]:
        return worker.pending_rows(backend_of(self._cluster), self.topic, self.spelling)

    def _check_outputs(self, worker: ProcessWorker, views: Sequence[ReplicaState], key: bytes | None) -> None:
        hidden_writes = replica_of(self._cluster, self.topic).hidden_writes
        if hidden_writes is not None and self.topic in worker.written_topics:
            hidden_writes.check_output(views, key, self.spelling)
