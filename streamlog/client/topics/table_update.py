"""The rules of `Topic.update_all`, which changes many rows in each commit.

    list the keys --> read a chunk --> call the function --> read again --unchanged rows--> one Commit
                                                                 +--the others--> a `RowUpdate` for each

Invariants:
 1. Each key of the first listing is stored at most once: it moves to a `RowUpdate` only if no commit has stored it.
 2. A commit has the conditions and timestamps that `update(renew=False)` would give each of its rows.
 3. A `RowUpdate` takes every row that needs a wait: for a claim, an open transaction or a former partition.
"""

from collections.abc import Callable, Iterator
from contextlib import suppress
from inspect import iscoroutine
from itertools import batched, groupby
from operator import attrgetter
from typing import Any, Final, cast

from msgspec import Struct
from msgspec.structs import replace

from streamlog.broker.requests.commits import Commit, RowConditions, table_read
from streamlog.client.cluster_core import backend_of, component_of, runtime_of
from streamlog.client.handles import DELETE
from streamlog.client.producing.attempts import Attempts
from streamlog.client.producing.outgoing import RECORD_OVERHEAD_BYTES, headers_bytes
from streamlog.client.reading.committed_records import open_spans
from streamlog.client.reading.log_follower import LogFollower
from streamlog.client.services.conflict_lines import Place
from streamlog.client.topics.row_update import RowUpdate, check_timestamp_type, missing_result_error
from streamlog.client.topics.stale_reads import await_own_outputs
from streamlog.client.topics.topic_writer import WRITE_TIMEOUT_MS, TopicWriter
from streamlog.errors import VersionConflictError
from streamlog.errors.wording import invalid_argument
from streamlog.format.batch import seal_columnar
from streamlog.format.compression import Codec
lazy from streamlog.client.backend import WritableBackend
lazy from streamlog.client.topics.table_rows import Listing
lazy from streamlog.client.topics.topic_records import TopicRecords
lazy from streamlog.record import Record

CHUNK_ROWS = 1_000
"""The most rows in a commit. Tests lower it."""
BATCH_BYTES: Final = 1 << 19
"""The size of a commit, unless the topic's limit is less than twice as much."""


class _Change(Struct):
    """The record that replaces a row, with its partition and timestamp."""

    key: bytes
    """The canonical key."""
    old: "Record"
    new: "Record"


class TableUpdate:
    """The state of one call. Its driver passes each item of `next_rows` to the function, and the result to `propose`.

    Attributes:
        count: The number of rows that have been written or deleted.
    """

    def __init__(self, records: TopicRecords, function: Callable[[Any, Any], Any]) -> None:
        self._records = records
        self._rows = records.rows
        self._function = function
        self._cluster = records.cluster
        self._writer = component_of(records.cluster, TopicWriter)
        if self._rows.replica.limits.expired_times():
            check_timestamp_type(self._cluster, self._rows.topic, "update_all()")
        self._steps = self._all_steps()
        self._results: list[Any] = []
        self._place: Place | None = None
        self.count = 0

    def run(self) -> int:
        """Drive the update in this thread, and return its `count`."""
        try:
            while items := self.next_rows():
                for key, row in items:
                    try:
                        result = self._function(key, row)
                    except Exception as error:
                        self.name_row(error, key)
                        raise
                    if iscoroutine(result):
                        result.close()
                        raise invalid_argument(
                            "function", repr(self._function), "a function that is not async"
                        )
                    self.propose(key, result)
        finally:
            self.close()
        return self.count

    def next_rows(self) -> list[tuple[Any, Any]]:
        """Store the proposed rows, and return the next keys and rows. The list is empty at the end."""
        return next(self._steps, [])

    def name_row(self, error: Exception, key: Any) -> None:
        """Add the key of the row to an exception of the function."""
        error.add_note(f"update_all() was at the row {key!r:.80} of {self._rows.topic!r}")

    def propose(self, key: Any, result: Any) -> None:
        """Accept the function's result for the next row, without blocking. Raise ConfigError for None."""
        if result is None:
            raise missing_result_error("update_all()", self._function, key, self._rows.topic)
        self._results.append(result)

    def close(self) -> None:
        """Let other callers have the row that this one is waiting for."""
        if self._place is not None:
            self._place.leave()

    def _all_steps(self) -> Iterator[list[tuple[Any, Any]]]:
        await_own_outputs(self._cluster, self._rows.topic, is_lookup=True)
        for keys in batched(list(self._rows.listing().rows()), CHUNK_ROWS, strict=False):
            listing = self._rows.listing_of(keys)
            if old_rows := listing.rows():
                items = self._rows.decoded_items(old_rows.values())
                self._results = []
                yield items
                decoded_keys = dict(zip(old_rows, [key for key, _ in items], strict=True))
                changes = self._changes(old_rows, decoded_keys)
                for key in self._store(old_rows, changes, listing):
                    yield from self._single_steps(decoded_keys[key])

    def _changes(self, old_rows: dict[bytes, Record], decoded_keys: dict[bytes, Any]) -> list[_Change]:
        """Serialize and place the results whose stored form differs from their row's."""
        changes = []
        has_other_classes = self._rows.versions.has_others()
        for (key, old), result in zip(old_rows.items(), self._results, strict=True):
            own = self._records.serialized(None if result is DELETE else result, decoded_keys[key], None)
            new = self._rows.with_foreign_fields(old, own) if has_other_classes else own
            if new.value != old.value and not self._is_only_reordered(decoded_keys[key], old, own, new):
                _, number, now_ms = self._writer.place(new, None, None)
                # Between partitions, the later record wins.
                timestamp_ms = max(
                    old.timestamp + (old.partition != number), now_ms if new.value is None else -1
                )
                changes.append(_Change(key, old, replace(new, partition=number, timestamp=timestamp_ms)))
        return changes

    def _is_only_reordered(self, key: Any, old: Record, own: Record, new: Record) -> bool:
        """Return whether a row differs only in the order of its sets. `own` lacks the fields of other classes."""
        if new.value is None or len(new.value) != len(old.value) or sum(new.value) != sum(old.value):
            return False
        untouched = self._records.serialized(self._rows.value_of(old), key, None)
        return own.value == untouched.value and sorted(new.value) == sorted(old.value)

    def _store(self, old_rows: dict[bytes, Record], changes: list[_Change], listing: Listing) -> list[bytes]:
        """Store the changes whose rows are unchanged. Return the keys of the rows that need a `RowUpdate`."""
        unwritten = old_rows.keys() - {change.key for change in changes}
        current = self._rows.listing_of(unwritten, listing)
        left = sorted(self._changed_keys({key: old_rows[key] for key in unwritten}, current))
        changes.sort(key=attrgetter("new.partition"))
        for _, group in groupby(changes, attrgetter("new.partition")):
            for batch in self._batches(group):
                left += self._store_batch(batch, listing)
        return left

    def _batches(self, changes: Iterator[_Change]) -> Iterator[list[_Change]]:
        limit_bytes = min(
            BATCH_BYTES, backend_of(self._cluster).topic_config(self._rows.topic).max_message_bytes // 2
        )
        batch: list[_Change] = []
        size_bytes = 0
        for change in changes:
            new = change.new
            record_bytes = (
                RECORD_OVERHEAD_BYTES + len(new.key) + len(new.value or b"") + headers_bytes(new.headers)
            )
            if batch and size_bytes + record_bytes > limit_bytes:
                yield batch
                batch, size_bytes = [], 0
            batch.append(change)
            size_bytes += record_bytes
        yield batch

    def _changed_keys(self, old_rows: dict[bytes, Record], current: Listing) -> set[bytes]:
        """Return the keys of the rows that have changed or expired, or that an open transaction has written to."""
        rows = current.rows()
        changed = {key for key, old in old_rows.items() if rows.get(key) != old}
        follower = LogFollower(self._cluster, self._rows.topic)
        for part in follower.read_spans(open_spans(follower, current.views)):
            changed |= old_rows.keys() & self._rows.spelling.canonical_keys(part)
        return changed

    def _store_batch(self, changes: list[_Change], listing: Listing) -> list[bytes]:
        """Store changes of one partition. Return the keys of those that were not stored."""
        left: list[bytes] = []
        is_refused = False
        backend = cast("WritableBackend", backend_of(self._cluster))
        while changes:
            old_rows = {change.key: change.old for change in changes}
            current = self._rows.listing_of(old_rows, listing)
            dropped = self._changed_keys(old_rows, current)
            if backend.has_replicas:
                dropped |= {change.key for change in changes if change.old.partition != change.new.partition}
            if len(current.views) != len(listing.views) or (is_refused and not dropped):
                break
            left += sorted(dropped)
            changes = [change for change in changes if change.key not in dropped]
            with suppress(VersionConflictError):
                if changes:
                    self._writer.commit(self._commit_of(changes, current, backend.has_replicas))
                    self.count += len(changes)
                return left
            is_refused = True
        return left + [change.key for change in changes]

    def _commit_of(self, changes: list[_Change], current: Listing, has_replicas: bool) -> Commit:
        topic, records = self._rows.topic, [change.new for change in changes]
        number = records[0].partition
        keys = {key for change in changes for key in (change.key, change.old.key, change.new.key)}
        read = table_read(
            topic, current.topic_id, current.views, list(keys), number if has_replicas else None
        )
        ticket = Attempts(runtime_of(self._cluster), WRITE_TIMEOUT_MS).ticket
        headers = [record.headers for record in records]
        batch = seal_columnar(
            [record.key for record in records],
            [record.value for record in records],
            headers=headers if any(headers) else None,
            timestamps=[record.timestamp for record in records],
            codec=self._writer.place(records[0], number, None)[0].codec or Codec.NONE,
        )
        written: list[tuple[str, bytes | None]] = [(topic, record.key) for record in records]
        return Commit([(topic, number, batch)], rows=RowConditions([read], written, ticket))

    def _single_steps(self, key: Any) -> Iterator[list[tuple[Any, Any]]]:
        """Update one row, unless it is gone."""
        self._place = Place(runtime_of(self._cluster).waiter())
        update = RowUpdate(self._records, key, self._function, None, False, self._place)
        while not update.advance() and update.has_row:
            self._results = []
            yield [(key, update.value)]
            update.propose(self._results[0])
        self.count += update.has_changes
        self._place.leave()
