"""Call a `transact` function, and store its writes in one commit if the rows that it has read are unchanged.

    call the function --> read its rows again --the same--> send one batch --accepted--> its result or exception
            ^--------------------------changed--+ ^-----conflict-----+

As in `row_update`, the second read keeps the range that the broker checks short, and notices expired rows.

Invariants:
 1. Nothing is sent while the function runs, and a rejected batch leaves nothing in any log.
 2. A row that is written counts as read, and no read passes an open transaction on its row.
 3. A result or an exception is passed on only if all the rows behind it were current at one moment. If each row is
    the same at its second read, they all were when the function ended.
 4. Only a conflict leads to another batch. After any other error, the `Appender` resends the same one or raises.
"""

from __future__ import annotations

from functools import partial
from inspect import isasyncgen, iscoroutine, isgenerator
from typing import TYPE_CHECKING, Any, Final, cast

from msgspec.structs import replace

from streamlog.broker.partitions.atomic_writes import several_brokers_error
from streamlog.broker.requests.atomic_batches import AtomicWrite, PlacedRecord, TableRead, atomic_batch
from streamlog.client.cluster_core import backend_of, component_of, is_remote, runtime_of
from streamlog.client.producing import write_hooks
from streamlog.client.producing.producer import backend_of as producer_backend_of
from streamlog.client.producing.producer import known_topics, place_alone
from streamlog.client.producing.watched_topics import Write, watchers
from streamlog.client.running_function import check_outside_function, running_function
from streamlog.client.scheduling.schedule import schedule_of
from streamlog.client.services.appender import Appender
from streamlog.client.services.conflict_lines import Lines, Place, Row
from streamlog.client.services.record_sizes import explained
from streamlog.client.topics.attempts import Attempts
from streamlog.client.topics.row_update import later_timestamp, report_stored
from streamlog.client.topics.table_replica import replica_of
from streamlog.client.topics.topic_records import placing_producer
from streamlog.client.transact.table_transaction import Change, Scheduling, TableTransaction, Work, ends_of
from streamlog.client.transactions.queue import check_outside_transaction
from streamlog.errors import (
    RecordTooLargeError,
    StreamlogTimeoutError,
    UnsupportedOperationError,
    VersionConflictError,
)
from streamlog.errors.schemas import as_mistake
from streamlog.errors.wording import invalid_argument, plural
from streamlog.record import NO_OFFSET

if TYPE_CHECKING:
    from collections.abc import Callable

    from streamlog.broker.requests.api import Produced
    from streamlog.client.backend import WritableBackend
    from streamlog.client.producing.producer import Producer
    from streamlog.client.services.cluster_clients import ClusterClients
    from streamlog.client.topics.stored_rows import Found

CALLS_MAX: Final = 200
CLAIM_CONFLICTS: Final = 1
"""The number of conflicts after which a caller claims its rows."""


def transacting(
    cluster: ClusterClients,
    function: Callable[[TableTransaction], Any],
    producers: list[Producer],
    place: Place,
) -> Callable[[], Any]:
    """Return the loop of `Cluster.transact`. The function must not use the `producers`, which are all that are open."""
    if is_remote(cluster):
        raise UnsupportedOperationError(
            "transact() is not available on kafka://, because Apache Kafka cannot write conditionally; send each "
            "request to a topic, and apply it with cluster.process()"
        )
    backend = cast("WritableBackend", backend_of(cluster))
    if backend.has_replicas and len(cluster.brokers) > 1:  # an injected fault makes a sole broker replicate
        raise several_brokers_error()
    if not callable(function):
        raise as_mistake(invalid_argument("function", function, "a function that takes the transaction"))
    check_outside_function("transact()", "pass the transaction to the inner function instead")
    check_outside_transaction("transact()", None)
    return _Calls(cluster, function, producers, place).run


class _Calls:
    """The state of one `transact`."""

    def __init__(
        self,
        cluster: ClusterClients,
        function: Callable[[TableTransaction], Any],
        producers: list[Producer],
        place: Place,
    ) -> None:
        self._place = place
        self._producers = producers
        self._cluster = cluster
        self._function = function
        self._producer = placing_producer(cluster)
        self._attempts = Attempts(runtime_of(cluster), self._producer.config.delivery_timeout_ms)
        self._last_found: dict[str, Found] = {}
        """The latest lookup in each table."""

    def run(self) -> Any:
        attempts, place = self._attempts, self._place
        while not place.has_left:  # the task of an asyncio call may be cancelled
            if attempts.conflicts:
                self._check_limits("other writers kept changing its rows")
                if place.wait(attempts.claim_ms(0)):
                    continue
            work = Work(self._cluster, attempts.ticket, self._pause, self._schedule_of)
            try:
                result = self._call(work)
            except Exception:
                if self._commit(work, []):
                    raise
            else:
                if self._commit(work, work.changes):
                    return result
            attempts.conflicts += 1
            if not work.changed:  # only the broker has noticed the conflict
                self._read_again(work)
            changed: list[Row] = [*work.changed] or [(topic, None) for topic in work.scans]
            if changed:
                place.join(component_of(self._cluster, Lines), attempts.ticket, changed)

    def _call(self, work: Work) -> Any:
        # A producer's fast path checks nothing, and a watcher keeps a topic's records off it.
        watched = [
            watchers.setdefault(topic, {}) for producer in self._producers for topic in known_topics(producer)
        ]
        watcher = self._ignore
        self._attempts.begin()
        token = running_function.set(work.guard)
        try:
            for callbacks in watched:
                callbacks[watcher] = None
            result = self._function(TableTransaction(work))
        finally:
            work.is_open = False
            work.guard.clear()
            running_function.reset(token)
            for callbacks in watched:
                callbacks.pop(watcher, None)
            self._attempts.end()
        if iscoroutine(result) or isgenerator(result):
            result.close()
        elif not isasyncgen(result):
            return result
        expected = "a plain function, which neither is async nor returns a generator"
        raise as_mistake(invalid_argument("function", repr(self._function), expected))

    def _schedule_of(self, queue: object) -> Scheduling:
        from streamlog.client.queues.share_group import ShareGroup, prepare_scheduling  # slow to import

        group = getattr(queue, "_blocking", queue)
        if not isinstance(group, ShareGroup) or backend_of(group._cluster) is not backend_of(self._cluster):
            expected = "a result of share_group() on the cluster that runs transact()"
            raise as_mistake(invalid_argument("queue", queue, expected))
        return schedule_of(group._cluster, group.group_id), partial(prepare_scheduling, group)

    def _ignore(self, write: Write) -> None:
        """Watch a topic, without any interest in its records."""

    def _commit(self, work: Work, changes: list[Change]) -> bool:
        """Store some changes if the reads are still current. Return False after a conflict."""
        attempts = self._attempts
        claim_ms = attempts.claim_ms(CLAIM_CONFLICTS)
        while True:
            reads = self._read_again(work)
            is_outdated = bool(work.changed)
            if is_outdated and not (claim_ms and reads):
                return False
            if not changes and not (reads and (claim_ms or work.scans)):
                return True  # invariant 3
            records = [] if is_outdated else self._placed(changes)
            if records is None:
                self._pause("the number of partitions is changing")
                continue
            write = AtomicWrite(reads, records, is_outdated, attempts.ticket, claim_ms, attempts.waited_ms)
            try:
                produced = self._append(write)
            except VersionConflictError as conflict:
                if not conflict.facts.get("must_wait"):
                    return bool(conflict.facts.get("is_unchanged"))
                self._pause("earlier calls were still changing its rows")
            else:
                self._note_stored(changes, records, produced)
                return True

    def _read_again(self, work: Work) -> list[TableRead]:
        """Return the conditions for the broker, and note the rows and jobs that have changed already."""
        reads: dict[str, TableRead] = {}
        for (topic, key), state in work.rows.items():
            before = state.stored
            current = state.stored = work.decided_row(state.rows, key)
            found = self._last_found[topic] = current.found
            if (current.row, current.latest, found.topic_id) != (
                before.row,
                before.latest,
                before.found.topic_id,
            ):
                work.changed[topic, key] = None
            # The table's first read has the lowest offsets.
            read = reads.get(topic) or reads.setdefault(
                topic, TableRead(topic, found.topic_id, ends_of(found.views), [])
            )
            assert read.keys is not None
            read.keys += {key, *[record.key for record in (*found.records, state.written) if record]}
        conditions = [*reads.values(), *[read for read, _ in work.scans.values()]]
        for (schedule, key), offset in work.jobs.items():
            current_offset, job_read = schedule.look_up(key)
            if current_offset != offset:
                work.changed[job_read.topic, key] = None
            conditions.append(job_read)
        return conditions

    def _placed(self, changes: list[Change]) -> list[PlacedRecord] | None:
        """Choose partitions and timestamps. Return None if a table has other partitions than it was read with."""
        placed = []
        for record, row, schedule in changes:
            buffer, number, time_ms = place_alone(
                self._producer, record, None if schedule is None else 0, None
            )
            if row is not None:
                if buffer.count != len(row.stored.found.views):
                    return None
                time_ms = later_timestamp(row.stored, number, time_ms)
            placed.append(
                PlacedRecord(record.topic, number, time_ms, record.key, record.value, record.headers)
            )
        return placed

    def _append(self, write: AtomicWrite) -> Produced:
        if write_hooks.guard is not None:
            for topic in {record.topic for record in write.records}:
                write_hooks.guard(backend_of(self._cluster).directory, topic)
        first = write.records[0] if write.records else None
        topic, number = (write.reads[0].topic, 0) if first is None else (first.topic, first.partition)
        appender = component_of(self._cluster, Appender)
        try:
            return appender.append(topic, number, atomic_batch(write), self._attempts.timeout_ms)
        except RecordTooLargeError as error:
            raise error if error.indefinite else explained(self._cluster, error) from None

    def _note_stored(self, changes: list[Change], records: list[PlacedRecord], produced: Produced) -> None:
        """Tell this process's readers. The reply to a resent batch has only the first offset."""
        offsets = [produced.base_offset, *(produced.later_offsets or [NO_OFFSET] * (len(records) - 1))]
        observer = write_hooks.observer
        for (record, row, schedule), placed, offset in zip(changes, records, offsets, strict=True):
            topic = record.topic
            if row is not None:
                stored = replace(
                    record, partition=placed.partition, offset=offset, timestamp=placed.timestamp
                )
                found = self._last_found[topic]
                if offset != NO_OFFSET and self._keeps_timestamps(topic):
                    replica_of(self._cluster, topic).add_update(stored, found)
                report_stored(stored, found.topic_id)
            elif schedule is not None:
                schedule.note_stored(record)
            if observer is not None and (image := backend_of(self._cluster).topics.get(topic)):
                observer.on_written(image.topic_id, placed.partition, offset)

    def _keeps_timestamps(self, topic: str) -> bool:
        buffer = producer_backend_of(self._producer).topics.get(topic)
        return buffer is not None and buffer.topic_config.message_timestamp_type == "CreateTime"

    def _pause(self, reason: str) -> None:
        self._check_limits(reason)
        runtime_of(self._cluster).waiter().wait(self._attempts.next_pause_ms())

    def _check_limits(self, reason: str) -> None:
        attempts = self._attempts
        if attempts.conflicts >= CALLS_MAX or attempts.is_overdue:
            raise StreamlogTimeoutError(
                f"transact() gave up and stored nothing after {plural(attempts.conflicts, 'conflict')}, "
                f"because {reason}",
                timeout_ms=attempts.timeout_ms,
                indefinite=False,
            )
