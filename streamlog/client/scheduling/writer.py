"""Validate and serialize new jobs, and write them to a schedule's topic."""

from collections import deque
from typing import Any, Final
lazy from collections.abc import Mapping

import msgspec

from streamlog.client.cluster_core import backend_of
from streamlog.client.groups.error_policy import delay_seconds_of, reject_argument
from streamlog.client.handles import Handle
from streamlog.client.producing.checks import check_headers, check_size
from streamlog.client.producing.outgoing import RECORD_OVERHEAD_BYTES
from streamlog.client.producing.producer import Producer, record_serializer_of
from streamlog.client.producing.producer import backend_of as producer_backend_of
from streamlog.client.scheduling.index import find_topic
from streamlog.client.scheduling.recurrence import Recurrence, microseconds_of
from streamlog.client.scheduling.stored import REQUEST_BYTES_MAX, Job
from streamlog.client.serde import to_bytes
from streamlog.client.services.cluster_clients import internal_producer
from streamlog.client.services.derived_topics import COMPACTED, MESSAGE_BYTES, DerivedTopics
from streamlog.dates import datetime
from streamlog.errors import InvalidTopicError
from streamlog.record import Record
lazy from streamlog.client.services.cluster_clients import ClusterClients

PRODUCERS_MAX: Final = 8
ENVELOPE_BYTES: Final = 1_024
"""An allowance for a stored job's key and batch."""
_WRITING: Final = {"linger_ms": 0, "max_request_size": REQUEST_BYTES_MAX}


def checked_due_us(now_us: int, delay: object, at: object, recurrence: Recurrence | None) -> int:
    """Return the first due time in microseconds since the epoch, or raise ConfigError."""
    if recurrence is not None:
        return recurrence.next_us(now_us, now_us)
    if at is None:
        return now_us + max(0, round(1_000_000 * delay_seconds_of(delay, "delay")))
    if not isinstance(at, datetime):
        reject_argument("at", at, "a datetime")
    return microseconds_of(at)


class Writer:
    """Adds jobs to one schedule. It is thread-safe, and the cluster closes its producers."""

    def __init__(self, cluster: ClusterClients, name: str) -> None:
        self._cluster, self._name, self._backend = cluster, name, backend_of(cluster)
        self._producers: deque[tuple[dict[str, Any], Producer]] = deque(maxlen=PRODUCERS_MAX)
        self._checked_topic_id = ""

    def job(
        self,
        topic: str | Handle,
        value: Any,
        key: Any,
        headers: Any,
        partition: int | None,
        options: Mapping[str, Any],
    ) -> Job:
        """Serialize, partition and validate a record as a producer with these options would."""
        producer = self._producer(dict(options))
        topic, serializer = record_serializer_of(producer).for_topic(topic)
        if self._backend.topic(topic).is_hidden:
            raise InvalidTopicError(f"cannot schedule a job for the internal topic {topic!r}", topic=topic)
        buffer = producer_backend_of(producer).buffer_of(topic)
        key, value, headers = serializer.serialize(topic, key, value, headers)
        key, value = to_bytes(key, "key_serializer"), to_bytes(value, "value_serializer")
        partition = buffer.place(key, value) if partition is None else buffer.checked_partition(partition)
        buffer.partitioner.on_batch_closed(partition)  # spreads the jobs that have no key
        job = Job(topic, partition, key, value, () if headers is None else check_headers(headers))
        check_size(job.size_bytes + RECORD_OVERHEAD_BYTES, producer.config.max_request_size, topic)
        job.check(buffer.topic_config)
        return job

    def write(self, record: Record) -> int:
        """Store a job's record, wait until all in-sync replicas have it, and return its offset."""
        return (
            self._producer(_WRITING).send(self._name, record.value, record.key, partition=0).result().offset
        )

    def record_of(self, key: bytes, job: Job) -> Record:
        """Return a job's record, and prepare the schedule's topic for it."""
        image = find_topic(self._cluster, self._name)
        if image is None or image.topic_id != self._checked_topic_id:
            topics = DerivedTopics(self._cluster, [] if job.is_cancelled else [job.topic])
            if image is None:
                topics.create(self._name, 1, COMPACTED)
            topics.check(self._name, COMPACTED)
            self._checked_topic_id = self._backend.topic(self._name).topic_id
        producer, value = self._producer(_WRITING), msgspec.msgpack.encode(job)
        size_bytes = len(value) + ENVELOPE_BYTES
        if size_bytes > producer_backend_of(producer).buffer_of(self._name).message_bytes_max:
            topic = self._cluster.topic(self._name)
            topic.alter_config({MESSAGE_BYTES: max(2 * size_bytes, int(topic.config[MESSAGE_BYTES]))})
        return Record(self._name, key=key, value=value)

    def _producer(self, options: dict[str, Any]) -> Producer:
        for known, producer in self._producers.copy():
            if known == options:
                return producer
        producer = internal_producer(self._cluster, **options)
        self._producers.append((options, producer))
        return producer
