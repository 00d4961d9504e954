"""Keep a `process` worker from overwriting changes that others make to the rows that its handler has read.

    handle a poll --> check its rows --no rival--> commit
          ^                  +--rival--> abort --> poll only the same records --> claim the rows --+
          +----------------------------------------------------------------------------------------+

`topics/overwrites.py` defines a rival. Plain writes ignore claims, so each further conflict makes the polls smaller.
If even a single record keeps losing, the worker backs off and keeps trying. Apache Kafka has no claims. With
`exactly_once=False` the worker makes none either, and checks before it sends.

The handler's own records are not rivals (`own_writes.py`). Those of a thread that works for the handler are, and would
win for ever. Such a thread is in this process and is idle while the worker backs off, so after `LOCAL_LOSSES_MAX` losses
to writers like that, the worker ends the run.
"""

import sys
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from typing import Final, NoReturn

from msgspec.structs import replace

from streamlog.client.groups.row_claims import RowClaims, wait_until
from streamlog.client.transactions.transaction import Transaction, state_of
from streamlog.errors import IllegalStateError
from streamlog.record import NO_TIMESTAMP, Record, RecordMetadata
lazy from streamlog.broker.requests.commits import RowConditions
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.client.groups.own_writes import OwnWrites
lazy from streamlog.client.groups.poll_commits import Parts
lazy from streamlog.client.groups.processing import Output
lazy from streamlog.client.producing.producer_batch import SentMany
lazy from streamlog.client.topics.overwrites import Overwrites, PartitionChanges, Progress, Rivals, RowRead
lazy from streamlog.client.topics.table_rows import TableRows
lazy from streamlog.runtime.limited_log import LimitedLog

LOSSES_PER_WARNING: Final = 40
"""The number of consecutive conflicts of a single record for each warning. They take about ten seconds."""
LOCAL_LOSSES_MAX: Final = 10
BROKER_CONFLICTS_MAX: Final = 8
"""The number of times that a `Commit` is sent again if only the broker suspects a rival."""
_STARVED: Final = (
    "the worker is starved: in each of %d attempts at one record, another writer changed a row of %s after the "
    "handler had read it. It keeps trying. Change such rows only with update() or process(), which take turns"
)


class RowConflict(Exception):
    """Aborts a poll that would overwrite another writer's change, or that must yield to a claim."""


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
        self.claims.release()

    # -- one poll --------------------------------------------------------------------------------------------

    def begin(self) -> None:
        self._reads.clear()
        self._rivals = {}
        self._changes = {}
        self._has_lost = self._must_yield = False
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
            self._add_changes(table, map(_written, outputs[table.topic], sent[table.topic].result()))
        self._check_rivals(in_transaction=True)

    def conditions(self, parts: Mapping[str, Parts], broker_conflicts: int) -> RowConditions | None:
        """Examine the outputs of a poll that are about to go into a `Commit`, and return its conditions.

        Raises RowConflict.
        """
        self._changes = {}
        views = {table: table.replica.views()[1] for table in list(self._reads) if table.topic in parts}
        for table, own_views in views.items():
            written = [
                Record(table.topic, number, own_views[number].high_watermark, NO_TIMESTAMP, key, value)
                for number, records in parts[table.topic]
                if number < len(own_views)  # otherwise the topic was recreated, which the broker reports
                for key, value in zip(records.keys, records.values, strict=True)
            ]
            self._add_changes(table, written)
        self._check_rivals(in_transaction=False)
        if broker_conflicts >= BROKER_CONFLICTS_MAX:
            raise RowConflict
        reads = [
            part.table_read(table.topic, own_views[part.number])
            for table, own_views in views.items()
            for part in self._changes.get(table.overwrites, ())
        ]
        return self.claims.conditions(reads) if reads else None

    def yield_to_claim(self) -> NoReturn:
        """Give up a poll because an earlier writer has claimed one of its rows."""
        self._must_yield = True
        raise RowConflict

    def _add_changes(self, table: TableRows, written: Iterable[Record]) -> None:
        if parts := table.overwrites.changes(self._reads[table], written):
            for part in parts:
                self._add_handlers_records(part)
            self._changes[table.overwrites] = parts

    def _check_rivals(self, *, in_transaction: bool) -> None:
        if self._changes and (
            not wait_until(self.claims.runtime, partial(self._is_decided, in_transaction))
            or self._must_yield
            or self._has_lost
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

    def _is_decided(self, in_transaction: bool) -> bool:
        """Look for rivals. Return False if the worker should wait for their transactions to end."""
        self._rivals = {table: table.rivals(parts, self._progress) for table, parts in self._changes.items()}
        found = self._rivals.values()
        is_undecided = any(rivals.undecided for rivals in found)
        self._has_lost = self._has_moved() or any(rivals.committed for rivals in found)
        if in_transaction and self._makes_claims:  # otherwise the broker checks the claims with the commit
            # An undecided transaction may be waiting for this one. Of two workers with tickets, the later yields.
            may_deadlock = is_undecided and not self.claims.has_ticket
            self._must_yield = may_deadlock or self.claims.must_yield(self._changes)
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

    def on_conflict(self, records: list[Record], attempt_ms: int) -> IllegalStateError | None:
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
            self.claims.on_conflict(self._changes, attempt_ms)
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
        if not self.claims.take_turn(self._progress):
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
