"""The implementation of `Topic.get` and `Topic.items`, and the reads of `update`. They decode a `TableReplica`."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping, Sequence
from itertools import groupby
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final

from msgspec import Struct
from msgspec.structs import replace

from streamlog.client.cluster_core import backend_of, check_open
from streamlog.client.groups.processing import ProcessWorker
from streamlog.client.groups.worker import current_worker
from streamlog.client.reading.latest import LatestRecords
from streamlog.client.reading.log_follower import ALL_FIELDS
from streamlog.client.reading.record_decoder import RecordDecoder, records_in
from streamlog.client.running_function import check_outside_function
from streamlog.client.topics.class_versions import ClassVersions
from streamlog.client.topics.overwrites import Overwrites, RowRead
from streamlog.client.topics.stale_reads import QueryCheck, await_own_outputs
from streamlog.client.topics.stored_rows import Found
from streamlog.client.topics.table_replica import replica_of
from streamlog.client.topics.topic_reading import Batch, DecodingPolicy, decoded_singly
from streamlog.client.transactions.queue import context_transactions
from streamlog.columns import columns_of
from streamlog.record import Record
from streamlog.runtime.nonblocking import check_may_block

if TYPE_CHECKING:
    from streamlog.client.services.cluster_clients import ClusterClients
    from streamlog.core.replica.key_claims import Ticket
    from streamlog.core.replica.replica import ReplicaState

_REMEDY: Final = "write a new value for its key, {key!r:.80}, or None to delete the row"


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
        self.versions = ClassVersions(cluster, self.topic, decoder.formats)
        self.updated_partitions = 0
        """The topic's number of partitions at the last update."""

    def get(self, key: Any, default: Any) -> Any:
        """Implement `Topic.get`."""
        record = self._look_up(key)
        return default if record is None else self._decoder.value_of(record, _REMEDY)

    def contains(self, key: Any) -> bool:
        """Return whether a key has a row, which need not be readable."""
        return self._look_up(key, reads_value=False) is not None

    def items(self) -> Iterator[Batch]:
        """Return the decoded rows, and the errors of those that cannot be decoded."""
        check_outside_function("items()")
        rows = self.stored_items()[0]
        if isinstance(worker := current_worker.get(), ProcessWorker):
            rows.update(self._pending(worker))
        return self._decoded(rows.values())

    def stored_items(self) -> tuple[dict[bytes, Record], Sequence[ReplicaState]]:
        """Return the latest record of each canonical key unless it has expired, and the partitions' offsets."""
        check_open(self._cluster)
        self.queries.run_if_due()
        replica = replica_of(self._cluster, self.topic)
        parts, views = replica.snapshot()
        rows = self._latest((record for part in parts for record in records_in(part)), len(views))
        if expired := replica.limits.expired_times():
            rows = {key: row for key, row in rows.items() if row.timestamp not in expired}
        return rows, views

    def decoded_items(self, rows: Iterable[Record]) -> list[tuple[Any, Any]]:
        """Return the keys and values of some records, without the tombstones. Raises DeserializationError."""
        return [
            (row.key, row.value)
            for row in DecodingPolicy("items", "raise").records(self._decoded(rows, _REMEDY))
        ]

    def _decoded(
        self, rows: Iterable[Record], remedy: str = _REMEDY + ', or pass on_error="skip"'
    ) -> Iterator[Batch]:
        return decoded_singly(self._decoder, (row for row in rows if row.value is not None), remedy)

    def latest_records(self, keys: list[bytes]) -> dict[bytes, Record]:
        """Return the latest stored record of some canonical keys, including tombstones and expired rows."""
        found = replica_of(self._cluster, self.topic).find(keys, self.spelling)
        return self._latest(found.records, len(found.views))

    def for_update(self, canonical: bytes, ticket: Ticket) -> CurrentRow:
        """Read a row for `update` or `transact`."""
        check_open(self._cluster)
        await_own_outputs(self._cluster, self.topic, [canonical], self.spelling, is_lookup=True)
        current = CurrentRow(*self._stored(canonical, (canonical, ticket)))
        if current.found.is_undecided and isinstance(worker := current_worker.get(), ProcessWorker):
            worker.row_changes.claims.release()  # an update in `on_error` may be waiting for them
        return current

    def value_of(self, row: Record) -> Any:
        """Decode a row's value. Raises DeserializationError."""
        return self._decoder.value_of(row, _REMEDY)

    def with_foreign_fields(self, old: Record | None, new: Record) -> Record:
        """Return a new record with the fields of the old one that only other declarations know."""
        if old is None or new.value is None:
            return new
        value = self.versions.merged(old.value, new.value)
        return new if value is new.value else replace(new, value=value)

    def _look_up(self, key: Any, reads_value: bool = True) -> Record | None:
        """Return a row as the caller sees it, and note the read for the caller's commit."""
        check_outside_function("get()" if reads_value else "`in`")
        if self._decoder.may_block:
            check_may_block()
        check_open(self._cluster)
        self.queries.run_if_due()
        if key is None:
            return None
        canonical = self.canonical_key(key)
        worker = current_worker.get()
        if isinstance(worker, ProcessWorker) and (row := self._pending(worker).get(canonical)) is not None:
            return None if row.value is None else row
        row, _, found = self._stored(canonical)
        value = None if row is None else row.value
        if isinstance(worker, ProcessWorker) and worker.runs_on(backend_of(self._cluster)):
            worker.row_changes.note_read(self, RowRead(canonical, value, found))
        if reads_value or row is None:  # otherwise a new value cannot depend on this one
            for transaction in context_transactions():
                if transaction.allowed_writes == "none":  # a worker checks its own transactions
                    transaction.sent_keys.note_read(
                        self.overwrites, RowRead(canonical, value, found), self.spelling
                    )
        return row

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
        return {entry[-2]: entry[-1] for _, entries in latest.by_partition() for entry in entries}

    def _pending(self, worker: ProcessWorker) -> Mapping[bytes, Record]:
        return worker.pending_rows(backend_of(self._cluster), self.topic, self.spelling)
