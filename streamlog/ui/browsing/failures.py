"""Recognize a record as a dead letter, or as a failed job of a queue."""

import msgspec

from streamlog import Record
from streamlog.client.queues import failed_jobs
from streamlog.client.services.letters import PREFIX, STREAMS_PREFIX, own_headers
lazy from streamlog.ui.sampling.queues import QueuesProbe


class Failure(msgspec.Struct, frozen=True):
    """The origin of a dead letter.

    Attributes:
        topic: The topic of the record that failed.
        queue: The queue that lists the letter among its failed jobs, if any.
        name: The name of that job.
        is_pending: False if the job is known to have been retried or discarded.
    """

    topic: str
    queue: str | None = None
    name: str | None = None
    is_pending: bool = True

    def original(self, letter: Record) -> Record:
        """Return the record that failed, which has the formats of its own topic."""
        return msgspec.structs.replace(letter, topic=self.topic, headers=own_headers(letter))


def failure_of(queues: QueuesProbe, record: Record) -> Failure | None:
    """Describe a dead letter. Return None for another record, and if there is no topic to resend it to."""
    cluster, headers = queues.cluster, dict(record.headers)
    origin = headers.get(PREFIX + "topic") or headers.get(STREAMS_PREFIX + "topic")
    if not origin or (topic := origin.decode(errors="replace")) not in cluster.topics:
        return None
    group = (headers.get(PREFIX + "group") or b"").decode(errors="replace")
    if not any((report.queue, report.dead_letters) == (group, record.topic) for report in queues.result):
        return Failure(topic)
    is_unknown = failed_jobs.count_failed(cluster, group) is None  # reading the names would wait for a broker
    position = record.partition, record.offset
    is_pending = is_unknown or position in failed_jobs.failed_names(cluster, group, record.topic)
    return Failure(topic, group, failed_jobs.described_failure(record)["name"], is_pending)
