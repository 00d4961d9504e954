"""The jobs that are stored outside their topic, the scheduled and the failed ones, as a program sees them."""

from __future__ import annotations

from datetime import timedelta
from itertools import islice
from typing import TYPE_CHECKING, Any, Final

from streamlog.client.queues.job import FailedJob, ScheduledJob
from streamlog.client.queues.operations import described_failure, failed_jobs
from streamlog.client.record_serdes import bound_deserializer, record_deserializer
from streamlog.client.scheduling.recurrence import Recurrence, datetime_of
from streamlog.client.scheduling.schedule import schedule_of
from streamlog.client.scheduling.stored import id_of
from streamlog.client.services.cluster_clients import admin_of
from streamlog.client.services.letters import own_headers
from streamlog.client.services.queue_names import queue_names
from streamlog.errors import DeserializationError
from streamlog.record import Record

if TYPE_CHECKING:
    from collections.abc import Iterator

    from streamlog.client.scheduling.index import Entry
    from streamlog.client.services.cluster_clients import ClusterClients
    from streamlog.config.share_config import ShareConsumerConfig

SAMPLE_JOBS: Final = 2_000
SAMPLE_BYTES: Final = 16 * 2**20
NAMES_TIMEOUT_MS: Final = 2_000


class JobDecoder:
    """Decodes jobs for a listing, which must include those that the program can no longer read."""

    def __init__(self, cluster: ClusterClients, config: ShareConsumerConfig) -> None:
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

    def failed(self, letter: Record) -> FailedJob[Any, Any]:
        facts = described_failure(letter)
        return FailedJob(
            id=facts["job"],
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


def sample_jobs(cluster: ClusterClients, topic: str) -> tuple[dict[str, Record], bool]:
    """Return a topic's scheduled and failed jobs by their description, and whether there are no others."""
    sample: dict[str, Record] = {}
    size_bytes = 0
    is_complete = True
    for queue in queue_names(cluster, NAMES_TIMEOUT_MS):
        topics = admin_of(cluster).share_groups().topics(queue)
        if topics and topic not in topics:  # Kafka knows none until the queue has run
            continue
        jobs = _stored_jobs(cluster, queue)
        for name, record in islice(jobs, SAMPLE_JOBS):
            if record.topic == topic:
                sample[f"{name} of queue {queue!r}"] = record
                size_bytes += len(record.value or b"")
            if size_bytes > SAMPLE_BYTES:
                return sample, False
        if next(jobs, None) is not None:
            is_complete = False
    return sample, is_complete


def _stored_jobs(cluster: ClusterClients, queue: str) -> Iterator[tuple[str, Record]]:
    for entry in schedule_of(cluster, queue).entries():
        yield f"the scheduled job {id_of(entry.key)!r}", _scheduled_record(entry)
    dead_letters = admin_of(cluster).share_groups().config(queue).dead_letters
    for letter in failed_jobs(cluster, queue, dead_letters) if dead_letters else ():
        facts = described_failure(letter)
        yield f"the failed job {facts['job']}", _failed_record(letter, facts["topic"])


def _scheduled_record(entry: Entry) -> Record:
    job = entry.job
    assert job is not None
    return Record(job.topic, job.partition, key=job.key, value=job.value, headers=job.headers)


def _failed_record(letter: Record, topic: str | None) -> Record:
    return Record(topic or "", key=letter.key, value=letter.value, headers=own_headers(letter))
