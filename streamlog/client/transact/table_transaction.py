"""The argument of a `transact` function. It remembers what it reads, and keeps what it is given to write."""

from collections.abc import Callable
from functools import wraps
from typing import Any, cast, overload

from streamlog.client.cluster_core import backend_of
from streamlog.client.handles import Handle
from streamlog.client.scheduling.stored import key_of
from streamlog.client.topics.row_commits import Change
from streamlog.client.topics.topic import Topic, records_of
from streamlog.dates import datetime
from streamlog.errors import IllegalStateError
from streamlog.errors.schemas import as_mistake
from streamlog.errors.wording import invalid_argument
lazy from streamlog.client.topic_metadata import TopicInfo
lazy from streamlog.client.topics.table_rows import TableRows
lazy from streamlog.client.topics.topic_records import TopicRecords
lazy from streamlog.client.transact.work import TransactionWork
lazy from streamlog.config.durations import Seconds
lazy from streamlog.record import HeadersLike, Record


def _own[MethodT: Callable[..., Any]](method: MethodT) -> MethodT:
    """Let a method make the plain calls that its caller may not, as to register a schema."""

    @wraps(method)
    def unguarded(self: TableTransaction, /, *arguments: Any, **options: Any) -> Any:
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

    def __init__(self, work: TransactionWork) -> None:
        self._work = work

    @overload
    def get[K, V](self, table: TopicInfo[K, V], key: K) -> V | None: ...
    @overload
    def get[K, RowT, T](self, table: TopicInfo[K, RowT | None], key: K, default: T) -> RowT | T: ...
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
    def items[K, RowT](self, table: TopicInfo[K, RowT | None]) -> list[tuple[K, RowT]]:
        """Return the key and value of each row. Any other writer's change of the table is then a conflict."""
        rows = self._records(table).rows
        return self._with_own_writes(rows, self._work.all_rows(rows))

    @_own
    def find[K, RowT](self, table: TopicInfo[K, RowT | None], /, **fields: Any) -> list[tuple[K, RowT]]:
        """Return the key and value of each row whose fields equal the given values. See `Topic.find`.

        It is a conflict if another writer then adds, changes or removes a row that matches. Other rows may change.
        """
        rows = self._records(table).rows
        search = rows.search(fields)
        found = self._with_own_writes(rows, self._work.matching_rows(rows, search))
        return [item for item in found if search.matches(item[1])]

    def _with_own_writes(self, rows: TableRows, stored: dict[bytes, Record]) -> list[tuple[Any, Any]]:
        states = self._work.rows.items()
        own = {key: state.written for (topic, key), state in states if state.written and topic == rows.topic}
        return rows.decoded_items({**stored, **own}.values())

    @_own
    def write[K, V](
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
        state = work.row(rows, canonical := rows.canonical_key(key))
        if state.was_returned or work.has_returned(rows.topic, canonical):
            record = rows.with_foreign_fields(state.written or state.stored.row, record)
        work.add(Change(record, state))
        state.written = record

    @_own
    def schedule[K, V](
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
        if isinstance(blocking, Topic):
            records = records_of(blocking)
            if records.cluster is cluster or backend_of(records.cluster) is backend_of(cluster):
                return records
        raise as_mistake(invalid_argument("topic", topic, "a topic of the cluster that runs transact()"))
