"""The values of a share group's public API."""

import sys
from datetime import timedelta
from typing import Generic, cast

import msgspec

from streamlog.client.groups.resent_copies import original_of
from streamlog.client.scheduling.stored import DUE_HEADER, ID_HEADER
from streamlog.dates import datetime
from streamlog.record import Headers, K_co, Record, V_co

ATTEMPTS = "__streamlog.attempts"
"""The header with the earlier attempts of a job that was copied on Kafka."""


class Job(Record[K_co, V_co], frozen=True):
    """A `Record` that a share group has delivered.

    Attributes:
        delivery_count: The number of this attempt, starting at 1.
        schedule_id: The ID of a periodic job, and otherwise `None`.
        due: The time at which this occurrence of a periodic job was due, in UTC. Retries keep it.
    """

    delivery_count: int = 1
    schedule_id: str | None = None
    due: datetime | None = None


def without_copy_headers(job: Job) -> Job:
    """Give the copy of a job, which is written for a retry, the timestamp and headers of its original."""
    own = cast(Job, original_of(job))
    if own is not job and own.headers and own.headers[-1][0] == ATTEMPTS:  # mirrored from Kafka
        return msgspec.structs.replace(own, headers=own.headers[:-1])
    return own


def with_occurrence(job: Job) -> Job:
    """Move the ID and the due time of a periodic job from its headers to its attributes."""
    own = dict(job.headers[:2])
    if not ((name := own.get(ID_HEADER)) and (due := own.get(DUE_HEADER))):
        return job
    try:
        schedule_id, time = name.decode(), datetime.fromisoformat(due.decode())
    except ValueError:  # another producer has written them
        return job
    return msgspec.structs.replace(job, headers=job.headers[2:], schedule_id=schedule_id, due=time)


def register_with_fastapi() -> None:
    """Let FastAPI encode a queue's status and listed jobs, if the application has imported it."""
    if (encoders := sys.modules.get("fastapi.encoders")) is None or QueueStatus in encoders.ENCODERS_BY_TYPE:
        return
    # The stored bytes of a job that cannot be decoded need not be text.
    parts = {msgspec.Struct: msgspec.to_builtins, bytes: lambda data: data.decode(errors="backslashreplace")}
    for cls in (ScheduledJob, QueuedJob, FailedJob, QueueStatus):
        encoders.ENCODERS_BY_TYPE[cls] = lambda item: encoders.jsonable_encoder(
            msgspec.structs.asdict(item), custom_encoder=parts
        )


class ScheduledJob(msgspec.Struct, Generic[K_co, V_co], frozen=True):
    """A job that `ShareGroup.schedule` has stored, and that is not enqueued yet.

    Attributes:
        id: The ID, for `ShareGroup.cancel`.
        due: The time at which it is next due, in UTC.
        topic: The topic that it will be written to.
        value: Its value, after the group's `value_deserializer`.
        key: Its key, after the group's `key_deserializer`.
        headers: Its headers.
        cron: The expression of a periodic job.
        timezone: The name of the time zone of `cron`.
        every: The interval of a periodic job.
        decode_error: Why the key or the value cannot be decoded, in which case it is the stored bytes.
    """

    id: str
    due: datetime
    topic: str
    value: V_co
    key: K_co
    headers: Headers = ()
    cron: str | None = None
    timezone: str | None = None
    every: timedelta | None = None
    decode_error: str | None = None


class QueuedJob(msgspec.Struct, Generic[K_co, V_co], frozen=True):
    """A running, waiting or delayed job, as `ShareGroup.jobs` lists it.

    Attributes:
        name: `TOPIC-PARTITION@OFFSET` of its record, or the ID of a scheduled job that is not enqueued yet.
        topic: Its topic.
        value: Its value, after the group's `value_deserializer`.
        key: Its key, after the group's `key_deserializer`.
        headers: Its headers.
        attempts: The number of attempts that it has used, including a running one.
        uncounted_retries: The number of times that its handler has raised `Retry(counts=False)`, or `None` if
            the job was stored without that count.
        is_scheduled: Whether it is a scheduled job, and `name` is its ID.
        due: The time at which a delayed job is due, or at which a waiting scheduled job was, in UTC.
        started: The time at which a running job was delivered to its consumer, in UTC.
        pid: The ID of the process that is running it.
        client: The client ID and the host of a Kafka client that is running it, in place of `pid`.
        decode_error: Why the key or the value cannot be decoded, in which case it is the stored bytes.
    """

    name: str
    topic: str
    value: V_co
    key: K_co
    headers: Headers = ()
    attempts: int = 0
    uncounted_retries: int | None = 0
    is_scheduled: bool = False
    due: datetime | None = None
    started: datetime | None = None
    pid: int | None = None
    client: str | None = None
    decode_error: str | None = None


class FailedJob(msgspec.Struct, Generic[K_co, V_co], frozen=True):
    """A job in a queue's dead-letter topic that has been neither retried nor purged.

    Attributes:
        id: `PARTITION@OFFSET` of its dead letter. It is accepted wherever its `name` is.
        topic: The topic that it was read from.
        value: Its value, after the group's `value_deserializer`.
        key: Its key, after the group's `key_deserializer`.
        headers: Its headers.
        error: The class and the message of its last exception.
        traceback: The traceback. This and the next two are `None` if the dead letter had no space for them.
        attempts: The number of attempts.
        failed: The time at which it was given up, in UTC.
        decode_error: Why the key or the value cannot be decoded, in which case it is the stored bytes.
        name: `TOPIC-PARTITION@OFFSET` of the record that failed, as in the log messages.
    """

    id: str
    topic: str
    value: V_co
    key: K_co
    headers: Headers
    error: str
    traceback: str | None
    attempts: int | None
    failed: datetime | None
    decode_error: str | None = None
    name: str = ""


class QueueStatus(msgspec.Struct, frozen=True):
    """The jobs of a share group, by state. A figure that the cluster does not report is `None`.

    Attributes:
        waiting: The jobs that a consumer could start now. The count includes those that an open transaction
            holds back.
        running: The jobs that consumers hold.
        delayed: The jobs that are scheduled for later or wait for the end of their backoff.
        dead: All jobs that have ever failed, by being rejected or reaching the delivery limit.
        oldest_age: The age in seconds of the oldest unfinished job, or `None` if there is none. That of a
            scheduled job starts when it is due.
        members: The number of consumers.
        oldest_wait: The longest time in seconds for which a waiting job has been due, or `None` if none waits.
            A retry is due at the end of its backoff, and a failed job when it is enqueued again.
        failed: The failed jobs that have been neither retried nor purged. It is `None` if the group drops its
            failed jobs, or the letters cannot be read.
    """

    waiting: int
    running: int | None
    delayed: int
    dead: int | None
    oldest_age: float | None
    members: int
    oldest_wait: float | None = None
    failed: int | None = None

    def __eq__(self, other: object) -> bool:
        """Compare `failed` only if both have it, so that a status still equals one that was built without it."""
        if not isinstance(other, QueueStatus):
            return NotImplemented
        is_failed_equal = self.failed == other.failed or None in (self.failed, other.failed)
        return is_failed_equal and self._other_figures() == other._other_figures()

    def __ne__(self, other: object) -> bool:
        return not self == other

    def __hash__(self) -> int:
        return self.waiting + self.delayed + self.members

    def _other_figures(self) -> tuple[object, ...]:
        return tuple(getattr(self, name) for name in self.__struct_fields__ if name != "failed")
