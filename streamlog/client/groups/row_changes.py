"""Keep a `process` worker from overwriting changes that others make to the rows that its handler has read.

    handle a poll --> send and flush --no rival--> commit
          ^                  +--rival--> abort --> claim the rows --> poll only the same records --+
          +----------------------------------------------------------------------------------------+

`topics/overwrites.py` defines a rival. Plain writes ignore claims, so each further conflict makes the polls smaller.
If even a single record keeps losing, the worker backs off and keeps trying. It overwrites a rival, with a warning, only
if it has no transaction, and on Apache Kafka, whose clients cannot see past an open transaction.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from streamlog.client.transactions.transaction import Transaction, state_of
from streamlog.record import NO_TIMESTAMP, Record, RecordMetadata

if TYPE_CHECKING:
    from streamlog.client.consuming.consumer import Consumer
    from streamlog.client.groups.processing import Output
    from streamlog.client.groups.row_claims import RowClaims
    from streamlog.client.producing.producer_batch import SentMany
    from streamlog.client.row_reads import RowRead
    from streamlog.client.topics.overwrites import Overwrites, PartitionChanges, Progress
    from streamlog.client.topics.table_rows import TableRows
    from streamlog.runtime.limited_log import LimitedLog

LOSSES_PER_WARNING: Final = 40
"""The number of consecutive conflicts of a single record for each warning. They take about ten seconds."""
_STARVED: Final = (
    "the worker is starved: in each of %d attempts at one record, another writer changed a row of %s after the "
    "handler had read it. It keeps trying. Change such rows only with update() or process(), which take turns"
)
_REMEDY: Final = "Keep exactly_once=True, and change the row elsewhere only with update() or process()"


class RowConflict(Exception):
    """Aborts a transaction that would overwrite another writer's change, or that must yield to a claim."""


class RowChanges:
    """The rows that one worker's handler reads and then writes."""

    def __init__(self, consumer: Consumer, claims: RowClaims, log: LimitedLog, can_abort: bool) -> None:
        self._consumer = consumer
        self._log = log
        self._can_abort = can_abort
        self._reads: dict[TableRows, dict[bytes, RowRead]] = defaultdict(dict)
        self._changes: dict[Overwrites, list[PartitionChanges]] = {}
        """The changes of the current poll, unless they are known to have no rivals."""
        self._progress: Progress = {}
        self._repeated: dict[tuple[str, int], int] = {}
        """The last offset of each input partition that is to be handled again."""
        self._has_lost = False
        self._must_yield = False
        self._losses = 0
        self.claims = claims
        self.records_max: int | None = None
        """The limit for the next poll."""

    # -- one poll --------------------------------------------------------------------------------------------

    def begin(self) -> None:
        self._reads.clear()
        self._changes = {}

    def note_read(self, table: TableRows, read: RowRead) -> None:
        """Note a lookup. An output may depend on the first one of its key, but a warning must assume the last."""
        reads = self._reads[table]
        if read.key not in reads or not self._can_abort or table.overwrites.is_remote:
            reads[read.key] = read

    def take_read(self, table: TableRows, key: bytes) -> RowRead | None:
        """Remove the read of a row that the handler changes itself, which would conflict in every attempt."""
        return self._reads[table].pop(key, None)

    def check(
        self,
        transaction: Transaction | None,
        outputs: Mapping[str, Sequence[Output]],
        sent: Mapping[str, SentMany],
    ) -> None:
        """Examine the outputs of a poll before its commit. Raises RowConflict."""
        tables = [table for table in list(self._reads) if table.topic in sent]
        if tables and transaction is not None:
            backend, ongoing = state_of(transaction)
            backend.write_all(ongoing)
        for table in tables:
            written = map(_written, outputs[table.topic], sent[table.topic].result())
            if parts := table.overwrites.changes(self._reads[table], written):
                table.check_fields(parts)
                self._changes[table.overwrites] = parts
        if not self._changes or not self._can_abort:
            return
        if any(table.is_remote for table in self._changes):
            return
        if not self.claims.wait_until(self._is_decided) or self._has_lost or self._must_yield:
            raise RowConflict
        self._changes = {}

    def _is_decided(self) -> bool:
        """Look for rivals. Return False if the worker should wait for their transactions to end."""
        found = [table.rivals(parts, self._progress) for table, parts in self._changes.items()]
        has_moved = any(table.has_moved(parts) for table, parts in self._changes.items())
        is_undecided = any(rivals.undecided for rivals in found)
        self._has_lost = has_moved or any(rivals.committed for rivals in found)
        self._must_yield = any(self.claims.yields_to(ticket) for rivals in found for ticket in rivals.tickets)
        if is_undecided and self.claims.ticket is None:
            self._must_yield = True  # the other transaction may be waiting for this one
        return self._has_lost or self._must_yield or not is_undecided

    def on_commit(self, records: list[Record]) -> None:
        """Note the commit of some input records, and warn of the changes that it has overwritten."""
        for table, parts in self._changes.items():
            table.warn(parts, f"group {self._consumer.config.group_id!r}", _REMEDY, may_be_cache=True)
        if not self._repeated or not records:
            return
        self._losses = 0
        if self.records_max is not None:  # many small commits would keep the others waiting
            self.records_max = min(4 * self.records_max, self._consumer.config.max_poll_records)
        for record in records:
            if self._repeated.get((record.topic, record.partition)) == record.offset:
                del self._repeated[record.topic, record.partition]
        if not self._repeated:
            self.end_repetition()

    # -- handling records again ------------------------------------------------------------------------------

    @property
    def is_repeating(self) -> bool:
        return bool(self._repeated)

    def on_conflict(self, records: list[Record]) -> None:
        """Prepare to handle the records of an aborted transaction again."""
        if self._repeated and self._has_lost and not self._must_yield:
            if len(records) == 1:
                self._note_loss()
            self.records_max = max(1, len(records) // 4)
        if not self._repeated:
            self._repeated = {(record.topic, record.partition): record.offset for record in records}
        rows = {
            table: [change.written for part in parts for change in part.changes]
            for table, parts in self._changes.items()
        }
        self.claims.claim(rows)
        if self._losses:
            self.claims.back_off(self._losses)

    def _note_loss(self) -> None:
        self._losses += 1
        if self._losses % LOSSES_PER_WARNING == 0:
            topics = " or ".join(repr(table.topic) for table in self._changes)
            self._log.warn("starved workers", _STARVED, self._losses, topics)

    @contextmanager
    def other_partitions_paused(self) -> Iterator[None]:
        """Restrict a poll to the partitions whose records are to be handled again."""
        consumer = self._consumer
        others = [tp for tp in consumer.assignment if tp not in self._repeated]
        for tp in others:
            consumer.pause(tp)
        try:
            yield
        finally:
            for tp in set(others).intersection(consumer.assignment):
                consumer.resume(tp)

    def divide(self, records: list[Record]) -> tuple[list[Record], list[Record]]:
        """Return the polled records to handle now, and those to rewind. This waits for earlier writers."""
        repeated: list[Record] = []
        later: list[Record] = []
        for record in records:
            is_repeated = record.offset <= self._repeated.get((record.topic, record.partition), -1)
            (repeated if is_repeated else later).append(record)
        if not repeated:  # they were deleted, or another member has them
            self.end_repetition()
            return records, []
        if not self.claims.wait_until(lambda: self.claims.is_first(self._progress)):
            return [], records
        return repeated, later

    def end_repetition(self) -> None:
        """Return to ordinary polls, and let the other writers continue."""
        self._repeated = {}
        self._losses = 0
        self.records_max = None
        self.claims.release()


def _written(output: Output, metadata: RecordMetadata) -> Record:
    if isinstance(output, Record):
        return replace(output, partition=metadata.partition, offset=metadata.offset)
    return Record(metadata.topic, metadata.partition, metadata.offset, NO_TIMESTAMP, output[0], output[1])
