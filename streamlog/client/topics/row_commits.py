"""The loop of `update` and `transact`: call a function, and store its writes if the rows that it read are unchanged.

    call the function --> read its rows again --the same--> send one Commit --accepted--> done
            ^--------------------------changed--+ ^------conflict------+

The second read keeps the range that the broker checks short, however slow the function is. It also notices expired
rows, and other spellings of their keys.

Invariants:
 1. Nothing is sent while the function runs, and a refused commit leaves nothing in any log.
 2. A row that is written counts as read, and no read passes an open transaction on its row.
 3. A call without writes counts only if all its rows were current at one moment. If each row is the same at its second
    read, they all were when the function ended.
 4. Only a conflict leads to another commit. After any other error, the `Committer` resends the same one or raises.
 5. If the waiter raises, as asyncio's does in place of blocking, `advance` can be called again.
"""

from collections.abc import Callable
from typing import Final

from msgspec import Struct
from msgspec.structs import replace

from streamlog.broker.requests.commits import Commit, RowConditions, TableRead, table_read
from streamlog.client.cluster_core import component_of, runtime_of
from streamlog.client.producing.attempts import Attempts
from streamlog.client.producing.watched_topics import Write, report, watchers
from streamlog.client.services.conflict_lines import Lines, Place, Row
from streamlog.client.topics.topic_writer import WRITE_TIMEOUT_MS, TopicWriter, sealed
from streamlog.errors import StreamlogTimeoutError, VersionConflictError
from streamlog.record import NO_OFFSET, NO_TIMESTAMP, Record, RecordMetadata
lazy from streamlog.broker.requests.api import Produced
lazy from streamlog.broker.requests.commits import Entry
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.client.topics.stored_rows import EarlierRows, Found
lazy from streamlog.client.topics.table_rows import CurrentRow, TableRows

OPEN_TRANSACTION: Final = "a transaction that is still open has written to the same rows"
type RowId = tuple[str, bytes]
"""A topic and a canonical key."""


class RowState(Struct):
    """A row that a call has read or written."""

    rows: "TableRows"
    stored: "CurrentRow"
    was_returned: bool = False
    written: Record | None = None


class Change(Struct):
    """A serialized record, and the row that it replaces if its topic is a table."""

    record: Record
    """Its partition and timestamp are chosen when it is sent, unless it has them."""
    row: RowState | None = None


class Work:
    """The reads and writes of one call of the function."""

    def __init__(self, pause: Callable[[str], None]) -> None:
        self.pause = pause
        self.rows: dict[RowId, RowState] = {}
        self.changes: list[Change] = []
        self.changed: dict[Row, None] = {}
        """The rows that another writer has changed since they were first read."""
        self.last_found: dict[str, Found] = {}
        """The latest lookup in each table."""
        self.whole_tables: list[str] = []
        """The tables of which all rows were read. Only the broker can tell whether they have changed."""

    def row(self, rows: TableRows, key: bytes) -> RowState:
        """Return the state of a row, which is read at the first call."""
        state = self.rows.get((rows.topic, key))
        if state is None:
            state = self.rows[rows.topic, key] = RowState(rows, self._first_read(rows, key))
        return state

    def _first_read(self, rows: TableRows, key: bytes) -> CurrentRow:
        return self.decided_row(rows, key)

    def decided_row(
        self, rows: TableRows, key: bytes, wall_ms: int | None = None, earlier: EarlierRows | None = None
    ) -> CurrentRow:
        """Read a row, once no open transaction has written to it."""
        while (current := rows.for_update(key, wall_ms, earlier)).found.is_undecided:
            self.pause(OPEN_TRANSACTION)
        return current

    def read_again(self) -> list[TableRead]:
        """Return the conditions for the broker, and note the rows that have changed already."""
        reads: dict[str, TableRead] = {}
        checks: dict[str, Callable[[CurrentRow], bool]] = {}
        for (topic, key), state in self.rows.items():
            is_current = checks.get(topic) or checks.setdefault(topic, state.rows.currency_check())
            if not is_current(before := state.stored):
                # The next row must be current at the offsets of this read, which may be later.
                del checks[topic]
                state.stored = self.decided_row(state.rows, key)
                if not state.stored.has_records_of(before):
                    self.changed[topic, key] = None
            found = self.last_found[topic] = state.stored.found
            if topic not in reads:  # the table's first read has the lowest offsets
                reads[topic] = table_read(topic, found.topic_id, found.views, [])
            keys = reads[topic].keys
            assert keys is not None
            keys += {key, *[record.key for record in (*found.records, state.written) if record]}
        return list(reads.values())

    @property
    def may_conflict_in_vain(self) -> bool:
        """Whether the broker can refuse a commit whose reads are unchanged, and `read_again` finds every change."""
        return False


class RowCommits:
    """The state of one `update` or `transact`.

    The driver calls the function whenever `advance` returns False, and puts its writes into `work`.
    """

    def __init__(self, cluster: ClusterClients, place: Place) -> None:
        self.cluster = cluster
        self.place = place
        self.writer = component_of(cluster, TopicWriter)
        self.attempts = Attempts(runtime_of(cluster), WRITE_TIMEOUT_MS)
        self.work: Work | None = None

    # -- the rules of `update` and `transact` ----------------------------------------------------------------

    def _begin(self) -> Work:
        """Prepare a call of the function."""
        raise NotImplementedError

    def _limit_error(self, reason: str) -> StreamlogTimeoutError | None:
        """Return the error with which to give up instead of waiting or calling again, if it is time to."""
        raise NotImplementedError

    def _address(self, commit: Commit) -> bool:
        """Prepare a commit for its leader. Return False if its rows must be read again first."""
        return True

    def _sleep(self, ms: int) -> None:
        self.place.waiter.wait(ms)

    # -- the loop --------------------------------------------------------------------------------------------

    def advance(self) -> bool:
        """Store the last call's writes and return True, or prepare another call and return False."""
        attempts, work = self.attempts, self.work
        if work is not None:
            if self._commit(work):
                return True
            self.work = None
            attempts.conflicts += 1
            if not work.changed:  # only the broker has noticed the conflict
                work.read_again()
            if changed := [*work.changed] or [(topic, None) for topic in work.whole_tables]:
                self.place.join(component_of(self.cluster, Lines), attempts.ticket, changed)
        if attempts.conflicts:
            self._await_turn()
        self.work = self._begin()
        attempts.begin()
        return False

    def _await_turn(self) -> None:
        attempts = self.attempts
        self._check_limits("other writers kept changing the same rows")
        while self.place.wait(attempts.claim_ms, attempts.left_ms):
            self._check_limits("earlier calls were still changing the same rows")

    def _commit(self, work: Work) -> bool:
        """Store a call's changes if its reads are still current. Return False after a conflict."""
        attempts = self.attempts
        claim_ms = attempts.claim_ms
        while True:
            reads = work.read_again()
            is_outdated = bool(work.changed)
            if is_outdated and not claim_ms:
                return False
            if not work.changes and not (reads and (claim_ms or work.whole_tables)):
                return True  # invariant 3
            written = [(change.record.topic, change.record.key) for change in work.changes if change.row]
            rows = RowConditions(reads, written, attempts.ticket, claim_ms, attempts.waited_ms, is_outdated)
            entries = [] if is_outdated else self._entries(work.changes)
            if entries is None:
                self.pause("the number of partitions is changing")
                continue
            commit = Commit(entries, rows=rows)
            if not self._address(commit):
                continue
            try:
                results = self.writer.commit(commit)
            except VersionConflictError as conflict:
                if conflict.facts.get("must_wait"):
                    self.pause("earlier calls were still changing the same rows")
                elif is_outdated or not work.may_conflict_in_vain:
                    return False
                else:
                    self._check_limits("other writers kept changing the same table")
            else:
                self._note_stored(work, entries, results)
                return True

    def _entries(self, changes: list[Change]) -> list[Entry] | None:
        """Return a batch for each change, or None if a table has other partitions than it was read with.

        Records do not share a batch, because together they may exceed `max.message.bytes`.
        """
        entries = []
        for change in changes:
            record = change.record
            partition = None if record.partition < 0 else record.partition
            plan, number, timestamp_ms = self.writer.place(record, partition, None)
            if record.timestamp != NO_TIMESTAMP:
                timestamp_ms = record.timestamp
            if change.row is not None:
                current = change.row.stored
                if plan.count != len(current.found.views):
                    return None
                if (latest := current.latest) is not None:  # between partitions, the later record wins
                    timestamp_ms = max(timestamp_ms, latest.timestamp + (latest.partition != number))
            entries.append((record.topic, number, sealed(plan, record, timestamp_ms)))
        return entries

    def _note_stored(self, work: Work, entries: list[Entry], results: list[Produced]) -> None:
        """Report the new rows to this process's readers. The reply to a resent commit has only the first offset."""
        for index, (change, (topic, number, batch)) in enumerate(zip(work.changes, entries, strict=True)):
            if change.row is None:
                continue
            found = work.last_found[topic]
            offset, timestamp_ms = NO_OFFSET, batch.max_timestamp
            if index < len(results):
                offset = results[index].base_offset
                if results[index].log_append_time >= 0:
                    timestamp_ms = results[index].log_append_time
                stored = replace(change.record, partition=number, offset=offset, timestamp=timestamp_ms)
                change.row.rows.replica.add_update(stored, found)
            if watchers.get(topic):  # a `process` worker reads the table
                written = RecordMetadata(topic, number, offset, timestamp_ms)
                record = change.record
                report(Write(topic, found.topic_id, [record.key], [record.value], [written], is_plain=False))

    def pause(self, reason: str) -> None:
        self._check_limits(reason)
        self._sleep(self.attempts.next_pause_ms())

    def _check_limits(self, reason: str) -> None:
        if (error := self._limit_error(reason)) is not None:
            raise error
