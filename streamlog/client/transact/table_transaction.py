"""The argument of a `transact` function. It remembers what it reads, and keeps what it is given to write."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import wraps
from typing import TYPE_CHECKING, Any, Final, NamedTuple, cast, overload

from msgspec import Struct

from streamlog.broker.requests.atomic_batches import TableRead
from streamlog.client.cluster_core import backend_of
from streamlog.client.handles import Handle, K, RowT, T, V
from streamlog.client.producing.outgoing import headers_bytes
from streamlog.client.scheduling.schedule import Schedule
from streamlog.client.scheduling.stored import Job, key_of
from streamlog.client.topics.topic import Topic, records_of
from streamlog.errors import IllegalStateError, RecordTooLargeError
from streamlog.errors.schemas import as_mistake
from streamlog.errors.wording import invalid_argument

if TYPE_CHECKING:
    from collections.abc import Sequence
    from datetime import datetime

    from streamlog.client.services.cluster_clients import ClusterClients
    from streamlog.client.topic_metadata import TopicInfo
    from streamlog.client.topics.table_rows import CurrentRow, TableRows
    from streamlog.client.topics.topic_records import TopicRecords
    from streamlog.config.durations import Seconds
    from streamlog.core.replica.key_claims import Ticket
    from streamlog.core.replica.replica import ReplicaState
    from streamlog.record import HeadersLike, Record

RECORDS_MAX: Final = 10_000
BYTES_MAX: Final = 8 << 20
"""The limits of one transaction, which holds up all other requests while it is appended."""
RowId = tuple[str, bytes]
"""A topic and a canonical key."""
Scheduling = tuple[Schedule, Callable[[], Mapping[str, Any]]]
"""A queue's schedule, and a function that declares the queue and returns the options of its serializers."""


class RowState(Struct):
    """A row that the transaction has read or written."""

    rows: TableRows
    stored: CurrentRow
    was_returned: bool = False
    written: Record | None = None


class Change(NamedTuple):
    """A serialized record, and the row or schedule that it changes."""

    record: Record
    row: RowState | None = None
    schedule: Schedule | None = None


class Work:
    """The reads and writes of one call of the function."""

    def __init__(
        self,
        cluster: ClusterClients,
        ticket: Ticket,
        pause: Callable[[str], None],
        schedule_of: Callable[[object], Scheduling],
    ) -> None:
        self.schedule_of = schedule_of
        self.cluster = cluster
        self._ticket = ticket
        self._pause = pause
        self._size_bytes = 0
        self.is_open = True
        self.guard = [True]
        """The value of `running_function`."""
        self.rows: dict[RowId, RowState] = {}
        self.scans: dict[str, tuple[TableRead, dict[bytes, Record]]] = {}
        self.jobs: dict[tuple[Schedule, bytes], int | None] = {}
        """The offset of each job that `cancel` has looked up, or None if it was not waiting."""
        self.own_jobs: dict[tuple[Schedule, bytes], bool] = {}
        """Whether each job that the transaction has scheduled or cancelled will be waiting."""
        self.changes: list[Change] = []
        self.changed: dict[RowId, None] = {}
        """The rows and jobs that another writer has changed since they were first read."""

    def row(self, rows: TableRows, key: bytes) -> RowState:
        state = self.rows.get((rows.topic, key))
        if state is None:
            state = self.rows[rows.topic, key] = RowState(rows, self.decided_row(rows, key))
        return state

    def decided_row(self, rows: TableRows, key: bytes) -> CurrentRow:
        """Read a row, once no open transaction has written to it."""
        while (current := rows.for_update(key, self._ticket)).found.is_undecided:
            self._pause("a transaction that is still open has written to one of its rows")
        return current

    def scan(self, rows: TableRows) -> dict[bytes, Record]:
        """Read all rows, once no open transaction has written to their table."""
        while rows.topic not in self.scans:
            topic_id = backend_of(self.cluster).topic(rows.topic).topic_id
            found, views = rows.stored_items()
            if all(view.last_stable_offset == view.high_watermark for view in views):
                self.scans[rows.topic] = TableRead(rows.topic, topic_id, ends_of(views), None), found
            else:
                self._pause("a transaction that is still open has written to one of its tables")
        return self.scans[rows.topic][1]

    def add(self, change: Change) -> None:
        record = change.record
        size_bytes = self._size_bytes + len(record.key or b"") + len(record.value or b"")
        size_bytes += headers_bytes(record.headers)
        if len(self.changes) == RECORDS_MAX or size_bytes > BYTES_MAX:
            raise RecordTooLargeError(
                f"one transact() may write {RECORDS_MAX:,} records and {BYTES_MAX >> 20} MiB, so nothing was stored; "
                "divide the work, or use a producer's transaction"
            )
        self._size_bytes = size_bytes
        self.changes.append(change)

    def add_job(self, schedule: Schedule, key: bytes, job: Job) -> None:
        self.add(Change(schedule.record_of(key, job), None, schedule))
        self.own_jobs[schedule, key] = not job.is_cancelled


def ends_of(views: Sequence[ReplicaState]) -> list[tuple[int, int]]:
    return [(view.leader_epoch, view.high_watermark) for view in views]


def _own[MethodT: Callable[..., Any]](method: MethodT) -> MethodT:
    """Let a method make the plain calls that its caller may not, as to register a schema."""

    @wraps(method)
    def unguarded(self: TableTransaction, *arguments: Any, **options: Any) -> Any:
        work = self._work
        if not work.is_open:
            raise IllegalStateError(
                "this transaction has ended; use it only inside the function that transact() has passed it to",
                is_mistake=True,
            )
        work.guard.clear()
        try:
            return method(self, *arguments, **options)
        finally:
            work.guard.append(True)

    return cast("MethodT", unguarded)


class TableTransaction:
    """The reads and writes of one call of a `Cluster.transact` function. Use it only in that call and thread.

    Reads repeat, and include the transaction's own writes. They wait for a producer's open transaction on their rows.
    The methods take the topics and queues of the asyncio API too, and are not awaited.
    """

    __slots__ = ("_work",)

    def __init__(self, work: Work) -> None:
        self._work = work

    @overload
    def get(self, table: TopicInfo[K, V], key: K) -> V | None: ...
    @overload
    def get(self, table: TopicInfo[K, RowT | None], key: K, default: T) -> RowT | T: ...
    @_own
    def get(self, table: TopicInfo[Any, Any], key: Any, default: Any = None) -> Any:
        """Return the value of a key as a new object, or `default` if it has no row. See `Topic.get`."""
        rows = self._records(table).rows
        if key is None:
            return default
        state = self._work.row(rows, rows.canonical_key(key))
        state.was_returned = True
        row = state.written or state.stored.row
        return default if row is None or row.value is None else rows.value_of(row)

    @_own
    def items(self, table: TopicInfo[K, RowT | None]) -> list[tuple[K, RowT]]:
        """Return the key and value of each row. Any other writer's change of the table is then a conflict."""
        rows = self._records(table).rows
        found = self._work.scan(rows)
        states = self._work.rows.items()
        own = {key: state.written for (topic, key), state in states if state.written and topic == rows.topic}
        return rows.decoded_items({**found, **own}.values())

    @_own
    def write(
        self, topic: TopicInfo[K, V] | str, value: V, key: K | None = None, headers: HeadersLike | None = None
    ) -> None:
        """Serialize a record now, and store it when the transaction commits. See `Topic.write`.

        In a table, None deletes the row. A row that was read keeps the fields that only other declarations know.
        """
        work = self._work
        records = self._records(topic)
        record = records.serialized(value, key, headers)
        if not records.is_table:
            return work.add(Change(record))
        rows = records.rows
        state = work.row(rows, rows.canonical_key(key))
        if state.was_returned or rows.topic in work.scans:
            record = rows.with_foreign_fields(state.written or state.stored.row, record)
        work.add(Change(record, state))
        state.written = record

    @_own
    def schedule(
        self,
        queue: Any,
        topic: TopicInfo[K, V] | str,
        value: V,
        key: K | None = None,
        *,
        id: str | None = None,
        delay: Seconds | None = None,
        at: datetime | None = None,
        headers: HeadersLike | None = None,
        partition: int | None = None,
    ) -> str:
        """Schedule a job of a share group to run once, and return its ID. See `ShareGroup.schedule`."""
        schedule, producer_options = self._work.schedule_of(queue)
        self._records(topic)
        job_id, job = schedule.new_job(
            topic,
            value,
            key,
            headers=headers,
            partition=partition,
            delay=delay,
            at=at,
            job_id=id,
            producer_options=producer_options(),
        )
        self._work.add_job(schedule, key_of(job_id), job)
        return job_id

    @_own
    def cancel(self, queue: Any, id: str) -> bool:
        """Cancel a share group's scheduled job, and return whether it was still waiting. See `ShareGroup.cancel`."""
        work = self._work
        schedule = work.schedule_of(queue)[0]
        job = schedule, key_of(id)
        if job not in work.own_jobs and job not in work.jobs:
            work.jobs[job] = schedule.look_up(job[1])[0]
        is_waiting = work.own_jobs[job] if job in work.own_jobs else work.jobs[job] is not None
        if is_waiting:
            work.add_job(*job, schedule.cancellation())
        return is_waiting

    def _records(self, topic: Handle[Any, Any] | str) -> TopicRecords:
        cluster = self._work.cluster
        blocking = cluster.topic(topic) if isinstance(topic, str) else getattr(topic, "_blocking", topic)
        if not isinstance(blocking, Topic) or backend_of(records_of(blocking).cluster) is not backend_of(
            cluster
        ):
            raise as_mistake(invalid_argument("topic", topic, "a topic of the cluster that runs transact()"))
        return records_of(blocking)
