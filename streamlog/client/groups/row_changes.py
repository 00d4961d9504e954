"""Keep a `process` worker from overwriting changes that others make to the rows that its handler has read.

    handle a poll --> send and flush --no rival--> commit
          ^                  +--rival--> abort --> claim the rows --> poll only the same records --+
          +----------------------------------------------------------------------------------------+

`topics/overwrites.py` defines a rival. Plain writes ignore claims, so each further conflict makes the polls smaller.
If even a single record keeps losing, the worker backs off and keeps trying. It makes no claims on Apache
Kafka, where they would hide rows from lookups. Without a transaction it makes none either, and checks before it sends.

The handler's own records are not rivals (`own_writes.py`). Those of a thread that works for the handler are, and would
win for ever. Such a thread is in this process and is idle while the worker backs off, so after `LOCAL_LOSSES_MAX` losses
to writers like that, the worker ends the run.
"""

from __future__ import annotations

import sys
from collections import defaultdict
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from streamlog.client.groups.row_claims import RowClaims, wait_until
from streamlog.client.transactions.transaction import Transaction, state_of
from streamlog.errors import IllegalStateError
from streamlog.record import NO_TIMESTAMP, Record, RecordMetadata

if TYPE_CHECKING:
    from streamlog.client.consuming.consumer import Consumer
    from streamlog.client.groups.own_writes import OwnWrites
    from streamlog.client.groups.processing import Output
    from streamlog.client.producing.producer_batch import SentMany
    from streamlog.client.topics.overwrites import Overwrites, PartitionChanges, Progress, Rivals, RowRead
    from streamlog.client.topics.table_rows import TableRows
    from streamlog.runtime.limited_log import LimitedLog

LOSSES_PER_WARNING: Final = 40
"""The number of consecutive conflicts of a single record for each warning. They take about ten seconds."""
LOCAL_LOSSES_MAX: Final = 10
_STARVED: Final = (
    "the worker is starved: in each of %d attempts at one record, another writer changed a row of %s after the "
    "handler had read it. It keeps trying. Change such rows only with update() or process(), which take turns"
)


class RowConflict(Exception):
    """Aborts a transaction that would overwrite another writer's change, or that must yield to a claim."""


class RowChanges:
    """The rows that one worker's handler reads and then writes."""

    def __init__(
        self, consumer: Consumer, claims: RowClaims, writes: OwnWrites, log: LimitedLog, can_abort: bool
    ) -> None:
        self._consumer = consumer
        self._log = log
        self._can_abort = can_abort
        self._reads: dict[TableRows, dict[bytes, RowRead]] = defaultdict(dict)
        self._rivals: dict[Overwrites, Rivals] = {}
        """The result of the current poll's check."""
        self._changes: dict[Overwrites, list[PartitionChanges]] = {}
        """The changes of the current poll, unless they are known to have no rivals."""
        self._progress: Progress = {}
        self._repeated: dict[tuple[str, int], int] = {}
        """The last offset of each input partition that is to be handled again."""
        self._has_lost = False
        self._must_yield = False
        self._losses = 0
        self._local_losses = 0
        """The number of consecutive conflicts of a single record that a helper thread may have caused."""
        self.claims = claims
        self.writes = writes
        self.records_max: int | None = None
        """The limit for the next poll."""

    def close(self) -> None:
        self.writes.close()
        self.claims.close()

    # -- one poll --------------------------------------------------------------------------------------------

    def begin(self) -> None:
        self._reads.clear()
        self._rivals = {}
        self._changes = {}
        self.writes.clear()

    def note_read(self, table: TableRows, read: RowRead) -> None:
        """Note a lookup. An output may depend on the first one of its key."""
        reads = self._reads[table]
        if not reads:
            self.writes.watch(table.topic)
        reads.setdefault(read.key, read)

    @property
    def has_reads(self) -> bool:
        return bool(self._reads)

    def keep_later_fields(self, outputs: Mapping[str, list[Output]]) -> None:
        """Give each output the fields of the row that was read which only a later version of its class knows."""
        for table, reads in list(self._reads.items()):
            unaffected = set()
            for index, output in enumerate(own := outputs.get(table.topic, [])):
                if (key := output.key if isinstance(output, Record) else output[0]) in unaffected:
                    continue
                row = output if isinstance(output, Record) else Record(table.topic, key=key, value=output[1])
                read = reads.get(key) or (key is not None and reads.get(table.spelling.identify(row)))
                value = row.value
                if read and read.value is not None and value is not None:
                    value = table.versions.merged(read.value, value, only_later=True)
                if value is row.value:
                    unaffected.add(key)
                else:
                    own[index] = replace(row, value=value) if row is output else (key, value)

    def check_unsent(self, pending_rows: Callable[[TableRows], Mapping[bytes, Record]]) -> None:
        """Examine the outputs of a worker without a transaction, which cannot undo them. Raises RowConflict."""
        for table, reads in list(self._reads.items()):
            rows = {
                key: replace(row, offset=sys.maxsize)
                for key, row in pending_rows(table).items()
                if key in reads
            }
            if rows:
                part, rivals = table.overwrites.unsent_changes(reads, rows, table.latest_records(list(rows)))
                rivals.committed = [
                    (change, rival)
                    for change, rival in rivals.committed
                    if rival
                    not in self.writes.by_handler.stored_in(change.read.found.topic_id, rival.partition)
                ]
                self._changes[table.overwrites] = [part]
                self._rivals[table.overwrites] = rivals
        self._must_yield = False
        self._has_lost = any(rivals.committed for rivals in self._rivals.values())
        if self._has_lost:
            raise RowConflict

    def check(
        self, transaction: Transaction, outputs: Mapping[str, Sequence[Output]], sent: Mapping[str, SentMany]
    ) -> None:
        """Examine the outputs of a poll before its commit. Raises RowConflict."""
        tables = [table for table in list(self._reads) if table.topic in sent]
        if tables:
            backend, ongoing = state_of(transaction)
            backend.write_all(ongoing)
        for table in tables:
            written = map(_written, outputs[table.topic], sent[table.topic].result())
            if parts := table.overwrites.changes(self._reads[table], written):
                for part in parts:
                    self._add_handlers_records(part)
                self._changes[table.overwrites] = parts
        if self._changes and (
            not wait_until(self.claims.runtime, self._is_decided) or self._must_yield or self._has_lost
        ):
            raise RowConflict

    def _add_handlers_records(self, part: PartitionChanges) -> None:
        """Count what the handler has sent or written among the own records of some changes."""
        known = self.writes.by_handler.stored_in(part.changes[0].read.found.topic_id, part.number)
        if known.offsets:
            part.own_offsets = known.offsets.union(part.own_offsets)
        part.own_contents = known.contents

    @property
    def _makes_claims(self) -> bool:
        return self._can_abort and not any(table.is_remote for table in self._changes)

    def _is_decided(self) -> bool:
        """Look for rivals. Return False if the worker should wait for their transactions to end."""
        self._rivals = {table: table.rivals(parts, self._progress) for table, parts in self._changes.items()}
        found = self._rivals.values()
        is_undecided = any(rivals.undecided for rivals in found)
        self._has_lost = self._has_moved() or any(rivals.committed for rivals in found)
        self._must_yield = any(self.claims.yields_to(ticket) for rivals in found for ticket in rivals.tickets)
        if is_undecided and self.claims.ticket is None and self._makes_claims:
            self._must_yield = True  # the other transaction may be waiting for this one
        return self._has_lost or self._must_yield or not is_undecided

    def _has_moved(self) -> bool:
        return any(table.has_moved(parts) for table, parts in self._changes.items())

    def _is_loss_local(self) -> bool:
        """Return whether this poll has lost only to plain writes of this process."""
        if self._has_moved() or any(rivals.undecided for rivals in self._rivals.values()):
            return False
        return all(
            rival in self.writes.by_others.stored_in(change.read.found.topic_id, rival.partition)
            for rivals in self._rivals.values()
            for change, rival in rivals.committed
        )

    def on_commit(self, records: list[Record]) -> None:
        """Note the commit of some input records."""
        if not self._repeated or not records:
            return
        self._losses = self._local_losses = 0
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

    def on_conflict(self, records: list[Record]) -> IllegalStateError | None:
        """Prepare to handle the records of a poll again. Return the error that ends the run, if any."""
        is_local = False
        if self._repeated and self._has_lost and not self._must_yield:
            if len(records) == 1:
                self._note_loss()
                is_local = self._is_loss_local()
            self.records_max = max(1, len(records) // 4)
        if not self._repeated:
            self._repeated = {(record.topic, record.partition): record.offset for record in records}
        rows = {
            table: [change.written for part in parts for change in part.changes]
            for table, parts in self._changes.items()
        }
        if is_local and self._local_losses + 1 >= LOCAL_LOSSES_MAX:
            return self._helper_thread_error()
        if self._makes_claims:
            self.claims.claim(rows)
        self.writes.contested = {table.topic: {row.key for row in written} for table, written in rows.items()}
        self.writes.clear()
        if self._losses:
            self.claims.back_off(self._losses)
        is_writer_independent = bool(self.writes.by_others.pending)
        self._local_losses = self._local_losses + 1 if is_local and not is_writer_independent else 0
        return None

    def _helper_thread_error(self) -> IllegalStateError:
        topic, key = next(
            (table.topic, change.read.key)
            for table, rivals in self._rivals.items()
            for change, _ in rivals.committed
        )
        return IllegalStateError(
            f"in {LOCAL_LOSSES_MAX} attempts at one record, another thread of this process changed the row {key!r:.80} "
            f"of {topic!r} after the handler had read it. If that thread works for the handler, call its function "
            "through contextvars.copy_context().run. Otherwise change the row only with update() or process()",
            topic=topic,
            is_mistake=True,
        )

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
        if not wait_until(self.claims.runtime, lambda: self.claims.is_first(self._progress)):
            return [], records
        return repeated, later

    def end_repetition(self) -> None:
        """Return to ordinary polls, and let the other writers continue."""
        self._repeated = {}
        self._losses = self._local_losses = 0
        self.writes.contested = {}
        self.records_max = None
        self.claims.release()


def _written(output: Output, metadata: RecordMetadata) -> Record:
    if isinstance(output, Record):
        return replace(output, partition=metadata.partition, offset=metadata.offset)
    return Record(metadata.topic, metadata.partition, metadata.offset, NO_TIMESTAMP, output[0], output[1])
