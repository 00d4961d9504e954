"""The lists of a queue's jobs, for programs, the commands and the console."""

from datetime import timedelta
from itertools import dropwhile, takewhile
from typing import Any, Final, Literal
lazy from collections.abc import Iterator

from streamlog.client.cluster_core import runtime_of
from streamlog.client.queues.failed_jobs import described_failure, failed_jobs
from streamlog.client.queues.job import (
    FailedJob,
    Job,
    QueuedJob,
    ScheduledJob,
    register_with_fastapi,
    with_occurrence,
    without_copy_headers,
)
from streamlog.client.record_serdes import bound_deserializer, record_deserializer
from streamlog.client.scheduling.recurrence import Recurrence, datetime_of, microseconds_of
from streamlog.client.scheduling.schedule import schedule_of
from streamlog.client.scheduling.stored import id_of, wall_us
from streamlog.client.services.cluster_clients import admin_of
from streamlog.client.services.letters import own_headers
from streamlog.client.services.queue_names import queue_names
from streamlog.config.durations import duration_ms, format_duration
from streamlog.core.share.share_state import job_name
from streamlog.dates import datetime
from streamlog.errors import DeserializationError
from streamlog.record import Record
lazy from streamlog.client.queues.backend import EnqueuedJob
lazy from streamlog.client.scheduling.index import Entry
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.config.share_config import ShareConsumerConfig

type JobState = Literal["running", "waiting", "delayed"]
STATES: Final[tuple[JobState, ...]] = ("running", "waiting", "delayed")
NAMES_TIMEOUT_MS: Final = 2_000


class JobDecoder:
    """Decodes jobs for a listing, which must include those that the program can no longer read."""

    def __init__(self, cluster: ClusterClients, config: ShareConsumerConfig) -> None:
        register_with_fastapi()
        self._deserializers = {
            side: record_deserializer(bound_deserializer(getattr(config, option), option, cluster), option)
            for side, option in (("key", "key_deserializer"), ("value", "value_deserializer"))
        }

    def scheduled(self, entry: Entry) -> ScheduledJob[Any, Any]:
        assert entry.job is not None
        recurrence = entry.job.recurrence or Recurrence()
        return ScheduledJob(
            id=id_of(entry.key),
            due=datetime_of(entry.due_us),
            cron=recurrence.cron or None,
            timezone=recurrence.timezone or None,
            every=timedelta(milliseconds=recurrence.every_ms) or None,
            **self._fields(_scheduled_record(entry)),
        )

    def enqueued(self, job: EnqueuedJob, state: str) -> QueuedJob[Any, Any]:
        record, span = job.record, job.span
        stored = Job(
            record.topic,
            record.partition,
            record.offset,
            record.timestamp,
            record.key,
            record.value,
            record.headers,
        )
        return QueuedJob(
            name=job_name(record.topic, record.partition, record.offset),
            attempts=span.deliveries,
            uncounted_retries=span.uncounted_retries if span.released_ms else 0,
            due=datetime_of(1000 * span.due_ms) if state == "delayed" else None,
            started=datetime_of(1000 * span.acquired_ms) if state == "running" and span.acquired_ms else None,
            pid=job.pid,
            client=job.client,
            **self._fields(with_occurrence(without_copy_headers(stored))),
        )

    def not_enqueued(self, entry: Entry) -> QueuedJob[Any, Any]:
        return QueuedJob(
            name=id_of(entry.key),
            is_scheduled=True,
            due=datetime_of(entry.due_us),
            **self._fields(_scheduled_record(entry)),
        )

    def failed(self, letter: Record) -> FailedJob[Any, Any]:
        facts = described_failure(letter)
        return FailedJob(
            id=facts["job"],
            name=facts["name"],
            failed=None if facts["failed_ms"] is None else datetime_of(1000 * facts["failed_ms"]),
            attempts=facts["attempts"],
            error=facts["error"],
            traceback=facts["traceback"],
            **self._fields(_failed_record(letter, facts["topic"])),
        )

    def _fields(self, record: Record) -> dict[str, Any]:
        fields: dict[str, Any] = {"topic": record.topic, "headers": record.headers}
        for side, deserialize in self._deserializers.items():
            try:
                fields[side] = deserialize(record) if deserialize else getattr(record, side)
            except DeserializationError as error:
                fields[side] = getattr(record, side)
                fields["decode_error"] = str(error)
        return fields


def queued_jobs(
    cluster: ClusterClients, group_id: str, topics: tuple[str, ...] | None, state: str, decoder: JobDecoder
) -> Iterator[QueuedJob[Any, Any]]:
    """Iterate over the jobs in one of the `STATES`: first those in the topics, and then the scheduled ones."""
    for job in admin_of(cluster).share_groups().jobs(group_id, topics, state):
        yield decoder.enqueued(job, state)
    if state != "running":
        now_us = wall_us(runtime_of(cluster))
        choose = takewhile if state == "waiting" else dropwhile
        entries = choose(lambda entry: entry.due_us <= now_us, schedule_of(cluster, group_id).entries())
        yield from map(decoder.not_enqueued, entries)


def described_job(job: QueuedJob[Any, Any]) -> dict[str, Any]:
    """Return the facts about a running, waiting or delayed job, without its key and value."""
    return {
        "name": job.name,
        "topic": job.topic,
        "attempts": job.attempts,
        "uncounted_retries": job.uncounted_retries,
        "is_scheduled": job.is_scheduled,
        "due_ms": _milliseconds_of(job.due),
        "started_ms": _milliseconds_of(job.started),
        "pid": job.pid,
        "client": job.client,
    }


def _milliseconds_of(time: datetime | None) -> int | None:
    return None if time is None else microseconds_of(time) // 1000


def described_schedule(cluster: ClusterClients, job: ScheduledJob[Any, Any]) -> dict[str, Any]:
    """Return the facts about a scheduled job, without its key and value. `overdue` is in seconds."""
    due_ms = microseconds_of(job.due) // 1000
    repeats = None
    if job.cron is not None:
        repeats = f"{job.cron} ({job.timezone})"
    elif job.every is not None:
        repeats = f"every {format_duration(duration_ms(job.every, 'every'))}"
    overdue_ms = runtime_of(cluster).clock.wall_ms() - due_ms
    overdue = overdue_ms / 1000 if overdue_ms >= 0 else None
    return {"id": job.id, "topic": job.topic, "due_ms": due_ms, "overdue": overdue, "repeats": repeats}


def returning_jobs(cluster: ClusterClients, topic: str) -> Iterator[tuple[str, Record]]:
    """Yield the scheduled and failed jobs that will or may return to a topic, with a description of each."""
    for queue in queue_names(cluster, NAMES_TIMEOUT_MS):
        topics = admin_of(cluster).share_groups().topics(queue)
        if not topics or topic in topics:  # Kafka knows none until the queue has run
            for name, record in _stored_jobs(cluster, queue):
                if record.topic == topic:
                    yield f"{name} of queue {queue!r}", record


def _stored_jobs(cluster: ClusterClients, queue: str) -> Iterator[tuple[str, Record]]:
    for entry in schedule_of(cluster, queue).entries():
        yield f"the scheduled job {id_of(entry.key)!r}", _scheduled_record(entry)
    dead_letters = admin_of(cluster).share_groups().config(queue).dead_letters
    for letter in failed_jobs(cluster, queue, dead_letters) if dead_letters else ():
        facts = described_failure(letter)
        yield f"the failed job {facts['name']}", _failed_record(letter, facts["topic"])


def _scheduled_record(entry: Entry) -> Record:
    job = entry.job
    assert job is not None
    return Record(job.topic, job.partition, key=job.key, value=job.value, headers=job.headers)


def _failed_record(letter: Record, topic: str | None) -> Record:
    return Record(topic or "", key=letter.key, value=letter.value, headers=own_headers(letter))
