"""The copies that replace a job on Kafka, which can neither delay a release nor leave a delivery uncounted.

A copy is written to the job's partition. It has the headers of `resent_copies`, so that other groups skip it,
and before them `__streamlog.attempts`: the number of attempts so far, followed by "?" if the job may have
killed a worker. If the job has had uncounted retries, the attempts are padded to nine digits, and the number of
those retries follows them.

Delayed copies wait in a schedule of their own, because `stop_at_end` waits for them but not for the group's
scheduled jobs.
"""

from contextlib import suppress
from typing import Final
lazy from collections.abc import Iterable

from streamlog.client.groups.resent_copies import copy_headers, record_for
from streamlog.client.queues.job import ATTEMPTS, Job
from streamlog.client.scheduling.schedule import Schedule, schedule_of
from streamlog.client.scheduling.stored import REQUEST_BYTES_MAX, RETRIES_SUFFIX
from streamlog.client.services.internals import internal_producer
from streamlog.errors import StreamlogError, TopicAuthorizationError, UnknownTopicOrPartitionError
lazy from streamlog.backends.kafka.connection import Connection
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.record import Headers, Record

BATCH_BYTES_MAX: Final = 4_096
"""Kafka delivers whole batches, so the jobs of a large one would be copied again and again."""
_SUSPECT: Final = b"?"
_ATTEMPT_DIGITS: Final = 9
_WRITING: Final = {"max_request_size": REQUEST_BYTES_MAX // 2}


def retries_of(cluster: Cluster, group_id: str) -> Schedule:
    """Return the schedule of a group's delayed copies."""
    return schedule_of(cluster, group_id + RETRIES_SUFFIX)


def check_permissions(connection: Connection, group_id: str, topics: Iterable[str]) -> None:
    """Raise TopicAuthorizationError unless this user may write copies. Without them, jobs can fail unrun."""
    context = f"the permissions of share group {group_id!r} could not be looked up"
    for topic, request in connection.describe_topics(topics, context, with_operations=True).items():
        with suppress(UnknownTopicOrPartitionError):  # the run waits for it
            allowed = connection.result(request, context, topic=topic).authorized_operations
            if allowed and not {operation.name for operation in allowed} >= {"WRITE", "DESCRIBE_CONFIGS"}:
                raise TopicAuthorizationError(
                    f"share group {group_id!r} cannot run on Kafka, because this user may not copy jobs for a later "
                    f"attempt; allow Write and DescribeConfigs on topic {topic!r}",
                    topic=topic,
                )


def job_of(group_id: str, record: Record, deliveries: int) -> Job | None:
    """Return the job that a record represents, or None if it is a copy for another group."""
    own = record_for(group_id, record)
    if own is None:
        return None
    headers = own.headers
    if own is not record and headers and headers[-1][0] == ATTEMPTS:
        digits, headers = (headers[-1][1] or b"").removesuffix(_SUSPECT), headers[:-1]
        deliveries += int(digits[:_ATTEMPT_DIGITS]) if digits.isdigit() else 0
    return Job(own.topic, own.partition, own.offset, own.timestamp, own.key, own.value, headers, deliveries)


def is_suspect_copy(record: Record) -> bool:
    return any(name == ATTEMPTS and (value or b"").endswith(_SUSPECT) for name, value in record.headers)


def uncounted_retries_of(record: Record) -> int:
    """Return the number of uncounted retries that a copy's job has had."""
    if not record.headers:
        return 0
    value = (dict(record.headers).get(ATTEMPTS) or b"").removesuffix(_SUSPECT)
    digits = value[_ATTEMPT_DIGITS : 2 * _ATTEMPT_DIGITS]
    return int(digits) if digits.isdigit() else 0


def _headers(group_id: str, job: Job, attempts: int, uncounted_retries: int, is_suspect: bool) -> Headers:
    value = b"%d" % attempts
    if uncounted_retries:
        value = value.zfill(_ATTEMPT_DIGITS) + b"%d" % uncounted_retries
    if is_suspect:
        value += _SUSPECT
    return *job.headers, (ATTEMPTS, value), *copy_headers(job.topic, group_id, job.timestamp)


def retry_later(cluster: Cluster, group_id: str, job: Job, uncounted_retries: int, delay_ms: int) -> str:
    """Schedule the next attempt of a job, and return the ID of its copy."""
    return retries_of(cluster, group_id).add(
        job.topic,
        job.value,
        job.key,
        headers=_headers(group_id, job, job.delivery_count, uncounted_retries, False),
        partition=job.partition,
        delay=delay_ms / 1000,
        producer_options=_WRITING,
        ends_with_topic=True,
    )


def enqueue_again(
    cluster: Cluster, group_id: str, jobs: list[tuple[Job, int, bool]], message_bytes_max: int
) -> dict[int, StreamlogError]:
    """Store copies of unstarted jobs, and return the errors by index.

    Each job is given with the number of its uncounted retries, and with whether it is a suspect.
    """
    sends, errors = {}, {}
    # librdkafka does not split a batch that is too large for its topic.
    producer = internal_producer(cluster, _WRITING, batch_size=min(message_bytes_max // 2, BATCH_BYTES_MAX))
    try:
        for index, (job, uncounted_retries, is_suspect) in enumerate(jobs):
            headers = _headers(group_id, job, job.delivery_count - 1, uncounted_retries, is_suspect)
            try:
                sends[index] = producer.send(job.topic, job.value, job.key, headers, job.partition)
            except StreamlogError as error:
                errors[index] = error
    finally:
        with suppress(StreamlogError):  # each send reports its own error
            producer.close()
    for index, sent in sends.items():
        try:
            sent.result()
        except StreamlogError as error:
            errors[index] = error
    return errors
