"""Dead letters: copies of records that could not be processed, with headers that describe the error.

The headers are those of Kafka Connect's DeadLetterQueueReporter (KIP-298). Streams applications write similar
ones with the prefix `__streams.errors.`. `connectors.resend` reads both.

The details, which are the number of attempts, the time and the traceback, get only the space that is left below
the size limit. They never make a letter too large.

Letters are kept until the user deletes them, unless the user has set a retention limit on their topic.
"""

import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from itertools import chain
from types import NoneType
from typing import Any, Final

from msgspec.structs import replace

from streamlog.client.cluster_core import backend_of, runtime_of
from streamlog.client.groups.resent_copies import original_of
from streamlog.client.groups.worker import RecordSource, current_worker, describe_record
from streamlog.client.services.cluster_clients import fetched_records, internal_producer
from streamlog.client.services.derived_topics import (
    EVENT_TIME,
    MESSAGE_BYTES,
    MESSAGE_BYTES_DEFAULT,
    DerivedTopics,
    readable_config,
)
from streamlog.client.services.flow_registry import Component, note_handler, publish
from streamlog.client.services.record_sizes import RECORD_BYTES_MAX, any_size, explaining_sizes
from streamlog.errors import OffsetOutOfRangeError
from streamlog.errors.redacting import without_passwords
from streamlog.errors.tracebacks import shortened, stored_traceback
from streamlog.record import NO_TIMESTAMP, Headers, Record
from streamlog.runtime import new_lock
lazy from streamlog.client.producing.producer import Producer
lazy from streamlog.client.services.cluster_clients import ClusterClients

PREFIX: Final = "__connect.errors."
STREAMS_PREFIX: Final = "__streams.errors."
_TRACEBACK_NAMES: Final = {PREFIX: "exception.stacktrace", STREAMS_PREFIX: "stacktrace"}
"""As in Kafka Connect and Kafka Streams (KIP-1034)."""
VALUE_LEFT_OUT: Final = (PREFIX + "value.left.out", b"true")
"""The header of a stored letter that lacks its value, and so cannot be resent."""
MESSAGE_CHARS_MAX: Final = 10_000
KEPT: Final = {
    "retention.ms": "-1",
    "retention.bytes": "-1",
    "cleanup.policy": "delete",
    MESSAGE_BYTES: str(RECORD_BYTES_MAX),
}
"""The options with which a topic accepts and keeps every letter."""
CHECK_INTERVAL_MS: Final = 1_000
ERROR_HEADER: Final = re.compile(r"__(?:connect|streams)\.errors\.(.+)")
EARLIER: Final = "__streamlog.earlier."
"""The prefix for the error headers of a record that was a dead letter itself when it failed."""
_DETAIL: Final = re.compile(
    r"((?:__streamlog\.earlier\.)*)__(?:connect|streams)\.errors\.(?:attempts|time|(?:exception\.)?(stacktrace))"
)
FRAMING_BYTES: Final = 256
"""An upper bound for the framing of a batch with one record, apart from its headers."""
HEADER_FRAMING_BYTES: Final = 8


def headers_about(facts: Mapping[str, Any], error: Exception) -> Headers:
    """Return the error headers for a dead letter, without the record's original headers."""
    kind = f"{type(error).__module__}.{type(error).__qualname__}"
    message = without_passwords(str(error)[: 2 * MESSAGE_CHARS_MAX])[:MESSAGE_CHARS_MAX]
    fields = {**facts, "exception.class.name": kind, "exception.message": message}
    return tuple(
        (PREFIX + name, str(value).encode(errors="backslashreplace")) for name, value in fields.items()
    )


def is_letter(record: Record) -> bool:
    """Return whether a record has error headers."""
    return any(ERROR_HEADER.fullmatch(name) for name, _ in record.headers)


def own_headers(letter: Record) -> Headers:
    """Return the headers that a letter's original had."""
    return tuple(
        (name.removeprefix(EARLIER), value)
        for name, value in letter.headers
        if not ERROR_HEADER.fullmatch(name)
    )


def _carried_headers(original: Record) -> Headers:
    """Return a record's headers for its letter, where they must not be mistaken for the new error's.

    Only the details of the latest earlier failure are kept.
    """
    return tuple(
        (EARLIER + name if ERROR_HEADER.fullmatch(name) or name.startswith(EARLIER) else name, value)
        for name, value in original.headers
        if not (name.startswith(EARLIER) and _DETAIL.fullmatch(name))
    )


def _header_size(name: str, value: bytes | None) -> int:
    return len(name.encode()) + len(value or b"") + HEADER_FRAMING_BYTES


def _size_of(letter: Record) -> int:
    """Return an upper bound for the size of a batch with only this letter."""
    headers = sum(_header_size(*header) for header in letter.headers)
    return FRAMING_BYTES + len(letter.key or b"") + len(letter.value or b"") + headers


def fitted(letter: Record, bytes_max: int) -> Record:
    """Shorten or remove a letter's details, as far as it exceeds a size limit.

    Those of an earlier failure are removed first, then the traceback, and then the others.
    """
    excess = _size_of(letter) - bytes_max
    if excess <= 0:
        return letter
    headers = dict(enumerate(letter.headers))
    details = [(match, index) for index, (name, _) in headers.items() if (match := _DETAIL.fullmatch(name))]
    for match, index in sorted(details, key=lambda detail: (not detail[0][1], not detail[0][2])):
        name, text = headers[index][0], headers[index][1] or b""
        if match[2] and (shorter := shortened(text, len(text) - excess)):
            headers[index] = name, shorter
            break
        del headers[index]
        if (excess := excess - _header_size(name, text)) <= 0:
            break
    return replace(letter, headers=tuple(headers.values()))


def make_topic(cluster: ClusterClients, topic: str, inputs: Iterable[str] = ()) -> None:
    """Create a dead-letter topic, replicated like the topics that the records come from, or check its options."""
    if topic in cluster.topics:
        _keep_letters(cluster, topic)
    else:
        DerivedTopics(cluster, inputs).create(topic, None, {**EVENT_TIME, **KEPT})


def _keep_letters(cluster: ClusterClients, topic: str) -> None:
    """Remove the limits that a topic has inherited from the brokers."""
    effective = readable_config(cluster, topic)
    limited = [option for option, value in KEPT.items() if effective.get(option, value) != value]
    if limited and (inherited := set(limited).difference(cluster.topic(topic).config_overrides)):
        DerivedTopics(cluster).check(
            topic, {option: KEPT[option] for option in sorted(inherited)}, is_internal=False
        )


def expires_by_time(cluster: ClusterClients, topic: str) -> bool:
    """Return whether retention may delete a topic's records because of their timestamps."""
    config = readable_config(cluster, topic)
    return config.get("retention.ms") != "-1" and "delete" in config.get("cleanup.policy", "delete")


class LetterTopic:
    """An existing dead-letter topic, which decides the size of its letters."""

    def __init__(self, cluster: ClusterClients, topic: str, prefix: str = PREFIX) -> None:
        self.topic = topic
        self._prefix = prefix
        self._bytes_max = MESSAGE_BYTES_DEFAULT
        self._cluster = cluster
        self._topic_id = ""
        self._next_check_ms: int | None = None

    def _check_topic(self) -> None:
        """Notice if the topic was deleted, recreated or given other limits."""
        cluster, now_ms = self._cluster, runtime_of(self._cluster).clock.monotonic_ms()
        is_due = self._next_check_ms is None or now_ms >= self._next_check_ms
        # On Kafka these lookups are requests, but without them a letter to a deleted topic would end the run.
        if (
            self.topic not in backend_of(cluster).topics
            or cluster.topic(self.topic).topic_id != self._topic_id
        ):
            make_topic(cluster, self.topic)
            self._topic_id = cluster.topic(self.topic).topic_id
        elif not is_due:
            return
        config = readable_config(cluster, self.topic)
        self._bytes_max = min(int(config.get(MESSAGE_BYTES, MESSAGE_BYTES_DEFAULT)), RECORD_BYTES_MAX)
        self._next_check_ms = now_ms + CHECK_INTERVAL_MS

    def may_reject(self, letter: Record) -> bool:
        """Return whether a letter may be too large for the topic."""
        self._check_topic()
        return _size_of(letter) > self._bytes_max

    def dated(self, original: Record, about: Headers, error: Exception, attempts: int) -> Record:
        """Return the letter for a stored record, with the error headers `about` and the details.

        It has the current time, because a retention would delete the letter of an old record immediately. The
        record's timestamp goes into a header.
        """
        self._check_topic()
        original = original_of(original)
        timestamp, now_ms = original.timestamp, runtime_of(self._cluster).clock.wall_ms()
        headers: Headers = (
            *_carried_headers(original),
            *about,
            (self._prefix + "attempts", b"%d" % attempts),
            (self._prefix + "time", b"%d" % now_ms),
            (self._prefix + _TRACEBACK_NAMES[self._prefix], stored_traceback(error)),
        )
        if timestamp != NO_TIMESTAMP:
            headers += ((PREFIX + "timestamp", b"%d" % timestamp),)
        letter = Record(self.topic, timestamp=now_ms, key=original.key, value=original.value, headers=headers)
        return fitted(letter, self._bytes_max)


class DeadLetters(LetterTopic):
    """Builds and writes the dead letters of records that a handler has failed on. Any thread may use it."""

    def __init__(self, cluster: ClusterClients, topic: str) -> None:
        super().__init__(cluster, topic)
        self._lock = new_lock()
        self._producer: Producer | None = None

    def letter(self, record: Record, error: Exception, worker: RecordSource | None) -> Record:
        """Return the dead letter for a record, with the key and value as they are stored.

        `worker` has polled the record. It is None in a poll loop of the application's own.
        """
        facts = {"topic": record.topic, "partition": record.partition, "offset": record.offset}
        about = headers_about(facts if worker is None else {**facts, "group": worker.group_id}, error)
        stored = record if worker is None else worker.stored(record)
        original = stored if worker is not None and _is_raw(stored) else self._stored_form(record)
        attempts = getattr(record, "delivery_count", 1) if worker is None else worker.attempts(record)
        return self.dated(original, about, error, attempts)

    def _stored_form(self, record: Record) -> Record:
        """Return a record that may have been deserialized as it is stored, from its log or from its consumer."""
        place = record.topic, record.partition, record.offset
        found: list[Record] = []
        with suppress(OffsetOutOfRangeError):
            partition = self._cluster.topic(record.topic)[record.partition]
            found = partition.read(record.offset, 1, isolation_level="read_uncommitted")
        for stored in chain(found, fetched_records(self._cluster)):
            if (stored.topic, stored.partition, stored.offset) == place:
                return stored
        if _is_raw(record):
            return record
        raise OffsetOutOfRangeError(
            f"the dead letter of {describe_record(record)} cannot be written, because the record has been deleted "
            "and its consumer no longer has its bytes; write the letter before the next poll",
            topic=record.topic,
            partition=record.partition,
            offset=record.offset,
        )

    def write(self, record: Record, error: Exception, worker: RecordSource | None = None) -> None:
        """Write the dead letter for a record, and wait until it is acknowledged."""
        self.write_all([(record, error)], worker or current_worker.get())

    def write_all(self, failed: Iterable[tuple[Record, Exception]], worker: RecordSource | None) -> None:
        """Write the dead letters for several records, and wait until they are acknowledged."""
        letters = [self.letter(record, error, worker) for record, error in failed]
        with self._lock:
            if self._producer is None:
                self._producer = internal_producer(self._cluster, **any_size(self._cluster))
            producer = self._producer
        with explaining_sizes(self._cluster):
            sends = [
                producer.send(
                    self.topic, letter.value, letter.key, headers=letter.headers, timestamp=letter.timestamp
                )
                for letter in letters
            ]
            for sent in sends:
                sent.result()

    def close(self) -> None:
        """Close the producer, if one was needed."""
        if self._producer is not None:
            self._producer.close()


def _is_raw(record: Record) -> bool:
    return type(record.key) in (bytes, NoneType) and type(record.value) in (bytes, NoneType)


def open_outputs(
    cluster: ClusterClients, group_id: str, inputs: Iterable[str], to: str | None, dead_letters: str | None
) -> DeadLetters | None:
    """Record the outputs of a group's handler for `Cluster.flow`, and prepare its dead letters, if any."""
    if to is None and dead_letters is None:
        note_handler(cluster, group_id)
        return None
    outputs = () if to is None else (to,)
    publish(
        cluster,
        Component(kind="group", name=group_id, group=group_id, outputs=outputs, dead_letters=dead_letters),
    )
    if dead_letters is None:
        return None
    make_topic(cluster, dead_letters, sorted(set(inputs).intersection(cluster.topics)))
    return DeadLetters(cluster, dead_letters)
