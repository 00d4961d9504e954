"""The implementation of `Topic.get` and `Topic.items`, which decode the rows of a `TableReplica`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from itertools import groupby
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final

from streamlog import pitfalls
from streamlog.client.groups.processing import ProcessWorker
from streamlog.client.groups.worker import current_worker
from streamlog.client.reading.latest import LatestRecords
from streamlog.client.reading.log_follower import ALL_FIELDS
from streamlog.client.reading.record_decoder import AS_STORED, RecordDecoder, records_in
from streamlog.client.record_serdes import needs_record
from streamlog.client.services.internals import backend_of, check_open
from streamlog.client.topics.stale_reads import QueryCheck
from streamlog.client.topics.table_replica import replica_of, warn_of_hidden_write
from streamlog.columns import columns_of
from streamlog.record import Record

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.core.replica.replica import ReplicaState

_REMEDY: Final = "write a new value for its key, {key!r:.80}, or None to delete the row"


class TableRows:
    """The current rows of a declared table. Thread-safe."""

    def __init__(self, cluster: Cluster, decoder: RecordDecoder) -> None:
        self._cluster, self._decoder, self._topic = cluster, decoder, decoder.topic
        self.queries = QueryCheck(cluster, self._topic)
        self._spelling = decoder.spelling
        self._unstable: tuple[object, set[bytes | None]] = None, set()
        """The offsets of the partitions, and the keys that then followed an open transaction."""

    def get(self, key: Any, default: Any) -> Any:
        """Implement `Topic.get`."""
        record = self._row(key)
        return default if record is None else self._decoder.decoded(record, _REMEDY).value

    def contains(self, key: Any) -> bool:
        """Return whether a key has a row, which need not be readable."""
        return self._row(key) is not None

    def items(self) -> list[tuple[Any, Any]]:
        """Implement `Topic.items`."""
        check_open(self._cluster)
        self.queries.run_if_due()
        parts, views = replica_of(self._cluster, self._topic).snapshot()
        rows = self._latest((record for part in parts for record in records_in(part)), len(views))
        if isinstance(worker := current_worker.get(), ProcessWorker):
            self._check_outputs(worker, views, None)
            rows.update(self._pending(worker))
        decoded = (self._decoder.decoded(row, _REMEDY) for row in rows.values() if row.value is not None)
        return [(row.key, row.value) for row in decoded]

    def _row(self, key: Any) -> Record | None:
        check_open(self._cluster)
        self.queries.run_if_due()
        if key is None:
            return None
        canonical, worker = self._decoder.canonical_key(key), current_worker.get()
        record = self._pending(worker).get(canonical) if isinstance(worker, ProcessWorker) else None
        if record is None:
            records, views, _ = replica_of(self._cluster, self._topic).find([canonical], self._spelling)
            if isinstance(worker, ProcessWorker):
                self._check_outputs(worker, views, canonical)
            if not records:
                return None
            record = records[0] if len(records) == 1 else self._latest(records, len(views)).get(canonical)
        return None if record is None or record.value is None else record

    def _latest(self, records: Iterable[Record], partitions: int) -> dict[bytes, Record]:
        """Return the latest record of each canonical key."""
        latest, ordered = LatestRecords(partitions), sorted(records, key=attrgetter("partition", "offset"))
        for _, group in groupby(ordered, attrgetter("partition")):
            own = list(group)
            keys = list(map(self._decoder.identify, own))
            latest.add(columns_of(own, ALL_FIELDS), keys, own, identities=keys)
        rows = {entry[-2]: entry[-1] for _, entries in latest.by_partition() for entry in entries}
        if (
            self._spelling is not AS_STORED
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
                pitfalls.warn("table-key-stored-twice", f"topic {self._topic!r}", message, count=0)
                return

    def _pending(self, worker: ProcessWorker) -> Mapping[bytes, Record]:
        return worker.pending_rows(backend_of(self._cluster), self._topic, self._spelling)

    def _check_outputs(self, worker: ProcessWorker, views: Sequence[ReplicaState], key: bytes | None) -> None:
        """Warn if an open transaction hides a change of a key, or of any key, in a table that the worker writes."""
        if self._topic not in worker.written_topics:
            return
        known_views, keys = self._unstable
        if views != known_views:
            keys = {
                self._decoder.identify(record)
                for number, view in enumerate(views)
                if (count := view.high_watermark - view.last_stable_offset)
                for record in self._cluster.topic(self._topic)[number].read(view.last_stable_offset, count)
            }
            self._unstable = views, keys
        if key in keys or (key is None and keys):
            warn_of_hidden_write(self._topic, "a key in the output of this process() handler")
