"""The copies that replace a job on Kafka, which can neither delay a release nor leave a delivery uncounted.

A copy is written to the job's partition. It has the headers of `resent_copies`, so that other groups skip it,
and before them `__streamlog.attempts`, the number of attempts so far. Delayed copies wait in a schedule of
their own, because `stop_at_end` waits for them but not for the group's scheduled jobs.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from streamlog.client.groups.resent_copies import copy_headers, record_for
from streamlog.client.queues.job import Job
from streamlog.client.scheduling.schedule import Schedule, schedule_of
from streamlog.client.scheduling.stored import REQUEST_BYTES_MAX

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.record import Headers, Record

ATTEMPTS: Final = "__streamlog.attempts"
_WRITING: Final = {"max_request_size": REQUEST_BYTES_MAX // 2}


def retries_of(cluster: Cluster, group_id: str) -> Schedule:
    """Return the schedule of a group's delayed copies."""
    return schedule_of(cluster, f"{group_id} (retries)")


def job_of(group_id: str, record: Record, deliveries: int) -> Job | None:
    """Return the job that a record represents, or None if it is a copy for another group."""
    own = record_for(group_id, record)
    if own is None:
        return None
    headers = own.headers
    if own is not record and headers and headers[-1][0] == ATTEMPTS:
        digits, headers = headers[-1][1] or b"", headers[:-1]
        deliveries += int(digits[:9]) if digits.isdigit() else 0
    return Job(own.topic, own.partition, own.offset, own.timestamp, own.key, own.value, headers, deliveries)


def _headers(group_id: str, job: Job, attempts: int) -> Headers:
    return *job.headers, (ATTEMPTS, b"%d" % attempts), *copy_headers(job.topic, group_id, job.timestamp)


def retry_later(cluster: Cluster, group_id: str, job: Job, delay_ms: int) -> None:
    """Schedule the next attempt of a job."""
    retries_of(cluster, group_id).add(
        job.topic,
        job.value,
        job.key,
        headers=_headers(group_id, job, job.delivery_count),
        partition=job.partition,
        delay=delay_ms / 1000,
        producer_options=_WRITING,
    )


def enqueue_again(cluster: Cluster, group_id: str, jobs: list[Job]) -> None:
    """Write copies of jobs that were not started, and wait until they are stored."""
    with cluster.producer(_WRITING) as producer:
        sends = []
        for job in jobs:
            headers = _headers(group_id, job, job.delivery_count - 1)
            sends.append(
                producer.send(job.topic, job.value, job.key, headers=headers, partition=job.partition)
            )
    for sent in sends:
        sent.result()
