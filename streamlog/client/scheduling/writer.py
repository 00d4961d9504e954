"""Validate and serialize new jobs, and write them to a schedule's topic."""

from __future__ import annotations

from collections import deque
from datetime import datetime, timedelta, timezone
from typing import TYPE_CHECKING, Any, Final

import msgspec

from streamlog.client.cluster.derived_topics import COMPACTED, MESSAGE_BYTES, DerivedTopics
from streamlog.client.cluster.internals import backend_of
from streamlog.client.producing.checks import check_headers, check_size
from streamlog.client.producing.outgoing import RECORD_OVERHEAD_BYTES
from streamlog.client.producing.producer import Producer, serialized
from streamlog.client.producing.producer import backend_of as producer_backend_of
from streamlog.client.scheduling.index import find_topic
from streamlog.client.scheduling.stored import DUE_US_MAX, REQUEST_BYTES_MAX, Job, new_key
from streamlog.client.serde import to_bytes
from streamlog.config.durations import duration_ms
from streamlog.errors import ConfigError, InvalidTopicError

if TYPE_CHECKING:
    from collections.abc import Mapping

    from streamlog.client.cluster.cluster import Cluster

PRODUCERS_MAX: Final = 8
ENVELOPE_BYTES: Final = 1_024
"""An allowance for a stored job's key and batch."""
_WRITING: Final = {"linger_ms": 0, "max_request_size": REQUEST_BYTES_MAX}


def checked_due_us(now_us: int, delay: object, at: object) -> int:
    """Return the due time in microseconds since the epoch, or raise ConfigError. A naive `at` is local time."""
    if (delay is None) == (at is None):
        allowed = "exactly one of delay and at"
    elif at is not None:
        if isinstance(at, datetime):
            aware = at.astimezone() if at.utcoffset() is None else at
            return (aware - datetime.fromtimestamp(0, timezone.utc)) // timedelta(microseconds=1)
        allowed = "a datetime"
    else:
        seconds = duration_ms(delay, "delay") / 1000 if isinstance(delay, (str, timedelta)) else delay
        if (
            isinstance(seconds, (int, float))
            and not isinstance(seconds, bool)
            and 0 <= seconds * 1_000_000 < DUE_US_MAX
        ):
            return now_us + round(seconds * 1_000_000)
        allowed = 'a finite number of seconds >= 0, a timedelta or a string such as "1h"'
    option, value = ("delay", delay) if at is None else ("at", at)
    raise ConfigError(
        f"invalid {option}={value!r:.80} for schedule(): expected {allowed}",
        option=option,
        value=repr(value),
        allowed=allowed,
    )


class Writer:
    """Adds jobs to one schedule. It is thread-safe, and the cluster closes its producers."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        self._cluster, self._name, self._backend = cluster, name, backend_of(cluster)
        self._producers: deque[tuple[dict[str, Any], Producer]] = deque(maxlen=PRODUCERS_MAX)
        self._checked_topic_id = ""

    def job(
        self,
        topic: str,
        value: Any,
        key: Any,
        headers: Any,
        partition: int | None,
        options: Mapping[str, Any],
    ) -> Job:
        """Serialize, partition and validate a record as a producer with these options would."""
        if self._backend.topic(topic).is_hidden:
            raise InvalidTopicError(f"cannot schedule a job for the internal topic {topic!r}", topic=topic)
        producer = self._producer(dict(options))
        buffer = producer_backend_of(producer).buffer_of(topic)
        key, value, headers = serialized(producer, topic, key, value, headers)
        key, value = to_bytes(key, "key_serializer"), to_bytes(value, "value_serializer")
        partition = buffer.place(key, value) if partition is None else buffer.checked_partition(partition)
        buffer.partitioner.on_batch_closed(partition)  # spreads the jobs that have no key
        job = Job(topic, partition, key, value, () if headers is None else check_headers(headers))
        check_size(job.size_bytes + RECORD_OVERHEAD_BYTES, producer.config.max_request_size, topic)
        job.check(buffer.topic_config)
        return job

    def write(self, job: Job, due_us: int) -> None:
        """Store a job, and wait until all in-sync replicas have it."""
        image = find_topic(self._cluster, self._name)
        if image is None or image.topic_id != self._checked_topic_id:
            topics = DerivedTopics(self._cluster, [job.topic])
            if image is None:
                topics.create(self._name, 1, COMPACTED)
            topics.check(self._name, COMPACTED)
            self._checked_topic_id = self._backend.topic(self._name).topic_id
        producer, value = self._producer(_WRITING), msgspec.msgpack.encode(job)
        size_bytes = len(value) + ENVELOPE_BYTES
        if size_bytes > producer_backend_of(producer).buffer_of(self._name).message_bytes_max:
            topic = self._cluster.topic(self._name)
            topic.alter_config({MESSAGE_BYTES: max(2 * size_bytes, int(topic.config[MESSAGE_BYTES]))})
        producer.send(self._name, value, new_key(self._backend.runtime, due_us), partition=0).result()

    def _producer(self, options: dict[str, Any]) -> Producer:
        for known, producer in self._producers.copy():
            if known == options:
                return producer
        producer = self._cluster.producer(**options)
        self._producers.append((options, producer))
        return producer
