"""The reads and writes of one call of a `transact` function.

A call that writes needs its reads to be current at its commit. One that does not needs them to have been current
together, which they were if none had changed when the last one was made. Each read gets the newest rows, so that a
slow function has few conflicts. If that fails a call without writes, the next one reads all its tables at one `Moment`.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final

from msgspec import Struct
from msgspec.structs import replace

from streamlog.broker.requests.commits import COMMIT_BYTES_MAX, TableRead, table_read
from streamlog.client.cluster_core import runtime_of
from streamlog.client.producing.outgoing import headers_bytes
from streamlog.client.reading.committed_records import open_spans
from streamlog.client.reading.log_follower import LogFollower
from streamlog.client.reading.record_decoder import records_in
from streamlog.client.scheduling.schedule import Schedule
from streamlog.client.topics.row_commits import OPEN_TRANSACTION, Change, Work
from streamlog.errors import RecordTooLargeError
lazy from streamlog.client.reading.log_follower import Span
lazy from streamlog.client.scheduling.stored import Job
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.client.topics.field_search import FieldSearch
lazy from streamlog.client.topics.moments import Moment
lazy from streamlog.client.topics.stored_rows import EarlierRows
lazy from streamlog.client.topics.table_rows import CurrentRow, Listing, TableRows
lazy from streamlog.core.replica.replica import ReplicaState
lazy from streamlog.record import Record

RECORDS_MAX: Final = 10_000
"""The limit of one transaction, which holds up all other requests while it is appended."""
type Scheduling = tuple[Schedule, Callable[[], Mapping[str, Any]]]
"""A queue's schedule, and a function that declares the queue and returns the options of its serializers."""
type Views = Sequence[ReplicaState]


class _Search(Struct):
    """The result of a `find`."""

    rows: "TableRows"
    search: "FieldSearch"
    listing: "Listing"
    matches: "dict[bytes, Record]"

    def is_changed_by(self, key: bytes, record: Record) -> bool:
        """Return whether a record with a canonical key adds, changes or removes a match."""
        return key in self.matches or self.search.may_match(record)


class TransactionWork(Work):
    """The state of one call, which also has whole tables, searches and scheduled jobs."""

    def __init__(
        self,
        cluster: ClusterClients,
        pause: Callable[[str], None],
        schedule_of: Callable[[object], Scheduling],
        moment: Moment | None,
    ) -> None:
        super().__init__(pause)
        self.schedule_of = schedule_of
        self.cluster = cluster
        self._moment = moment
        self._wall_ms = None if moment is None else moment.wall_ms
        """The time for the expiry of rows, which is that of the first read."""
        self._is_torn = False
        """Whether the call has read at a moment that was then lost."""
        self._size_bytes = 0
        self.is_open = True
        self.guard = [True]
        """The value of `running_function`."""
        self.tables: dict[str, tuple[TableRows, Views]] = {}
        """The tables that have been read, with their offsets at the last read of any of them."""
        self._scans: dict[str, Listing] = {}
        self._searches: list[_Search] = []
        self.jobs: dict[tuple[Schedule, bytes], int | None] = {}
        """The offset of each job that `cancel` has looked up, or None if it was not waiting."""
        self.own_jobs: dict[tuple[Schedule, bytes], bool] = {}
        """Whether each job that the transaction has scheduled or cancelled will be waiting."""
        self.job_records: list[tuple[Schedule, Record]] = []

    # -- reading ---------------------------------------------------------------------------------------------

    def _first_read(self, rows: TableRows, key: bytes) -> CurrentRow:
        if (scan := self._scans.get(rows.topic)) is not None:
            return scan.current_row(key)
        earlier = self._begin_read(rows.topic)
        current = self.decided_row(rows, key, self._wall_ms, earlier)
        self._end_read(rows, current.found.views)
        return current

    def all_rows(self, rows: TableRows) -> dict[bytes, Record]:
        """Read all rows, once no open transaction has written to their table."""
        while rows.topic not in self._scans:
            earlier = self._begin_read(rows.topic)
            listing = rows.listing(None, self._wall_ms, earlier)
            if has_open_transaction(listing.views):
                self.pause(OPEN_TRANSACTION)
            else:
                self._scans[rows.topic] = listing
                self.whole_tables.append(rows.topic)
                self._end_read(rows, listing.views)
        return self._scans[rows.topic].rows()

    def matching_rows(self, rows: TableRows, search: FieldSearch) -> dict[bytes, Record]:
        """Read at least the rows that match a search, once no open transaction may change them."""
        if rows.topic in self._scans:
            return self.all_rows(rows)
        earlier = self._begin_read(rows.topic)
        found = self._decided_search(rows, search, self._wall_ms, earlier)
        self._searches.append(found)
        self._end_read(rows, found.listing.views)
        return found.matches

    def _decided_search(
        self,
        rows: TableRows,
        search: FieldSearch,
        wall_ms: int | None = None,
        earlier: EarlierRows | None = None,
    ) -> _Search:
        while True:
            listing = rows.listing(search, wall_ms, earlier)
            matches = {key: row for key, row in listing.rows().items() if search.may_match(row)}
            found = _Search(rows, search, listing, matches)
            if not has_open_transaction(listing.views):
                return found
            spans = open_spans(LogFollower(self.cluster, rows.topic), listing.views)
            if not self._has_record(rows, spans, found.is_changed_by):
                return found
            self.pause(OPEN_TRANSACTION)

    def _has_record(self, rows: TableRows, spans: list[Span], test: Callable[[bytes, Record], bool]) -> bool:
        """Return whether a test accepts a record of some spans, with its canonical key. Aborted ones are left out."""
        parts = LogFollower(self.cluster, rows.topic).read_spans(spans)
        records = (record for part in parts for record in records_in(part) if record.key is not None)
        return any(test(rows.spelling.identify(record), record) for record in records)

    def _begin_read(self, topic: str) -> EarlierRows | None:
        """Return the moment at which to read a table, or None to read its newest rows."""
        if self._wall_ms is None:
            self._wall_ms = runtime_of(self.cluster).clock.wall_ms()
        earlier = None if self._moment is None else self._moment.of(topic)
        if earlier is None and self._moment is not None:
            self._is_torn |= self._moment.is_lost()
            self._moment = None  # this read is later than the moment, and no other may be earlier than it
        return earlier

    def _end_read(self, rows: TableRows, views: Views) -> None:
        for topic, (other, _) in self.tables.items() if self._moment is None else ():
            if topic != rows.topic:
                self.tables[topic] = other, other.replica.views()[1]
        self.tables[rows.topic] = rows, views

    def has_returned(self, topic: str, key: bytes) -> bool:
        """Return whether `items` or `find` has returned a row, if it exists."""
        return topic in self._scans or any(
            found.rows.topic == topic and key in found.matches for found in self._searches
        )

    # -- checking the reads ----------------------------------------------------------------------------------

    def was_consistent(self) -> bool:
        """Return whether all reads were still current at the last one. False means that they may not have been."""
        if self.jobs or self._is_torn:
            return False
        if self._moment is not None:
            return not self._moment.is_lost()
        return all(self._was_unchanged(rows, views) for rows, views in self.tables.values())

    def _was_unchanged(self, rows: TableRows, last: Views) -> bool:
        """Return whether no record before some offsets has changed the result of an earlier read of a table."""
        topic = rows.topic
        if topic in self._scans and self._scans[topic].views != last:
            return False
        keys = {key: state.stored.found.views for (name, key), state in self.rows.items() if name == topic}
        searches = [found for found in self._searches if found.rows.topic == topic]
        older = [
            views for views in (*keys.values(), *[found.listing.views for found in searches]) if views != last
        ]
        if not older:
            return True
        if not all(_has_only_grown(views, last) for views in older):
            return False

        def is_change(key: bytes, record: Record) -> bool:
            if key in keys and _is_after(record, keys[key]):
                return True
            return any(
                _is_after(record, one.listing.views) and one.is_changed_by(key, record) for one in searches
            )

        spans = [
            (number, range(min(views[number].high_watermark for views in older), view.high_watermark))
            for number, view in enumerate(last)
        ]
        if self._has_record(rows, spans, is_change):
            return False
        # Compaction may have removed a change in favor of a later one.
        return not any(
            LogFollower(self.cluster, topic).replacements([span for span in spans if span[1]], last)
        )

    def read_again(self) -> list[TableRead]:
        reads = super().read_again()
        for topic, scan in self._scans.items():
            expired = self.tables[topic][0].replica.limits.expired_times()
            if expired != scan.expired and any(row.timestamp in expired for row in scan.rows().values()):
                self.changed[topic, None] = None
            reads.append(table_read(topic, scan.topic_id, scan.views, None))
        reads += map(self._search_again, self._searches)
        for (schedule, key), offset in self.jobs.items():
            current_offset, read = schedule.look_up(key)
            if current_offset != offset:
                self.changed[read.topic, key] = None
            reads.append(read)
        return reads

    def _search_again(self, found: _Search) -> TableRead:
        rows, listing = found.rows, found.listing
        if listing.expired or rows.replica.views() != (listing.topic_id, listing.views):
            again = self._decided_search(rows, found.search)
            if (again.matches, again.listing.topic_id) != (found.matches, listing.topic_id):
                self.changed[rows.topic, None] = None
            listing = found.listing = again.listing
        values = found.search.stored_values()
        # Without values, the broker refuses the commit after any other record, and the search is repeated.
        keys = [*{*found.matches, *[row.key for row in found.matches.values()]}] if values else None
        return replace(table_read(rows.topic, listing.topic_id, listing.views, keys), values=values)

    @property
    def may_conflict_in_vain(self) -> bool:
        return bool(self._searches) and not self._scans

    # -- writing ---------------------------------------------------------------------------------------------

    def add(self, change: Change) -> None:
        record = change.record
        size_bytes = self._size_bytes + len(record.key or b"") + len(record.value or b"")
        size_bytes += headers_bytes(record.headers)
        if len(self.changes) == RECORDS_MAX or size_bytes > COMMIT_BYTES_MAX:
            raise RecordTooLargeError(
                f"one transact() may write {RECORDS_MAX:,} records and {COMMIT_BYTES_MAX >> 20} MiB, so nothing was "
                "stored; divide the work, use update_all() to change each row of a table, or use a producer's transaction"
            )
        self._size_bytes = size_bytes
        self.changes.append(change)

    def add_job(self, schedule: Schedule, key: bytes, job: Job) -> None:
        record = schedule.record_of(key, job)
        self.add(Change(replace(record, partition=0)))
        self.job_records.append((schedule, record))
        self.own_jobs[schedule, key] = not job.is_cancelled


def has_open_transaction(views: Views) -> bool:
    """Return whether a producer's transaction is open in one of a topic's partitions."""
    return any(view.last_stable_offset < view.high_watermark for view in views)


def _has_only_grown(before: Views, after: Views) -> bool:
    """Return whether a topic has the same partitions, and has lost no records at their starts or ends."""
    return len(before) == len(after) and all(
        (old.log_start_offset, old.leader_epoch) == (new.log_start_offset, new.leader_epoch)
        and old.high_watermark <= new.high_watermark
        for old, new in zip(before, after, strict=True)
    )


def _is_after(record: Record, views: Views) -> bool:
    return record.offset >= views[record.partition].high_watermark
