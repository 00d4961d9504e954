"""Dead letters: copies of records that could not be processed, with headers that describe the error.

The headers are those of Kafka Connect's DeadLetterQueueReporter (KIP-298). Streams applications write similar
ones with the prefix `__streams.errors.`. `connectors.resend` reads both.

The details, which are the number of attempts, the time and the traceback, get only the space that is left below
the size limit. They never make a letter too large.

Letters are kept until the user deletes them, unless the user has set a retention limit on their topic.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from types import NoneType
from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace

from streamlog import pitfalls
from streamlog.client.cluster_core import backend_of, runtime_of
from streamlog.client.groups.error_policy import LETTER_BYTES_MAX
from streamlog.client.groups.resent_copies import original_of
from streamlog.client.groups.worker import RecordSource, current_worker, describe_record
from streamlog.client.services.cluster_clients import internal_producer
from streamlog.client.services.derived_topics import (
    EVENT_TIME,
    MESSAGE_BYTES,
    MESSAGE_BYTES_DEFAULT,
    DerivedTopics,
    readable_config,
)
from streamlog.client.services.flow_registry import Component, note_handler, publish
from streamlog.errors import OffsetOutOfRangeError
from streamlog.errors.redacting import without_passwords
from streamlog.errors.tracebacks import shortened, stored_traceback
from streamlog.record import NO_TIMESTAMP, Headers, Record
from streamlog.runtime import new_lock

if TYPE_CHECKING:
    from streamlog.client.producing.producer import Producer
    from streamlog.client.services.cluster_clients import ClusterClients

PREFIX: Final = "__connect.errors."
STREAMS_PREFIX: Final = "__streams.errors."
_TRACEBACK_NAMES: Final = {PREFIX: "exception.stacktrace", STREAMS_PREFIX: "stacktrace"}
"""As in Kafka Connect and Kafka Streams (KIP-1034)."""
VALUE_LEFT_OUT: Final = (PREFIX + "value.left.out", b"true")
"""The header that marks a dead letter whose value was too large to store or was no longer available."""
ORIGINAL_DELETED: Final = (PREFIX + "original.deleted", b"true")
"""An additional header for the second of those cases."""
MESSAGE_CHARS_MAX: Final = 10_000
KEPT: Final = {
    "retention.ms": "-1",
    "retention.bytes": "-1",
    "cleanup.policy": "delete",
    "max.message.bytes": str(LETTER_BYTES_MAX),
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


def fitted(letter: Record, bytes_max: int) -> Record:
    """Shorten or remove a letter's details, as far as it exceeds a size limit.

    Those of an earlier failure are removed first, then the traceback, and then the others.
    """
    sizes = [len(name.encode()) + len(value or b"") + HEADER_FRAMING_BYTES for name, value in letter.headers]
    excess = FRAMING_BYTES + len(letter.key or b"") + len(letter.value or b"") + sum(sizes) - bytes_max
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
        if (excess := excess - sizes[index]) <= 0:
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
        DerivedTopics(cluster).check(topic, {option: KEPT[option] for option in sorted(inherited)})


def expires_by_time(cluster: ClusterClients, topic: str) -> bool:
    """Return whether retention may delete a topic's records because of their timestamps."""
    return _expires(readable_config(cluster, topic))


def _expires(config: Mapping[str, str]) -> bool:
    return config.get("retention.ms") != "-1" and "delete" in config.get("cleanup.policy", "delete")


class LetterTopic:
    """An existing dead-letter topic, which decides the timestamps and the size of its letters."""

    def __init__(self, cluster: ClusterClients, topic: str, prefix: str = PREFIX) -> None:
        self.topic = topic
        self._prefix = prefix
        self._bytes_max = MESSAGE_BYTES_DEFAULT
        self._cluster = cluster
        self._topic_id = ""
        self._expires = False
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
        self._expires = _expires(config)
        self._bytes_max = min(int(config.get(MESSAGE_BYTES, MESSAGE_BYTES_DEFAULT)), LETTER_BYTES_MAX)
        self._next_check_ms = now_ms + CHECK_INTERVAL_MS

    def dated(self, original: Record, about: Headers, error: Exception, attempts: int) -> Record:
        """Return the letter for a stored record, with the error headers `about` and the details.

        It has the record's timestamp. If the topic has a retention time, that would delete the letter of an old
        record immediately. It then gets the current time, and the record's timestamp goes into a header.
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
        if timestamp != NO_TIMESTAMP and self._expires:
            headers += ((PREFIX + "timestamp", b"%d" % timestamp),)
            timestamp = now_ms
        letter = Record(
            self.topic, timestamp=timestamp, key=original.key, value=original.value, headers=headers
        )
        return fitted(letter, self._bytes_max)


class DeadLetters(LetterTopic):
    """Builds and writes the dead letters of records that a handler has failed on. Any thread may use it."""

    def __init__(self, cluster: ClusterClients, topic: str) -> None:
        super().__init__(cluster, topic)
        self._lock = new_lock()
        self._producer: Producer | None = None

    def letter(self, record: Record, error: Exception, worker: RecordSource | None, bytes_max: int) -> Record:
        """Return the dead letter for a record, with the key and value as they are stored.

        `worker` has polled the record. It is None in a poll loop of the application's own. `bytes_max` is the
        limit of the producer that will send the letter.
        """
        facts = {"topic": record.topic, "partition": record.partition, "offset": record.offset}
        about = headers_about(facts if worker is None else {**facts, "group": worker.group_id}, error)
        stored = record if worker is None else worker.stored(record)
        is_raw = worker is not None and all(
            type(part) in (bytes, NoneType) for part in (stored.key, stored.value)
        )
        if (original := stored if is_raw else self._read_again(record)) is None:
            message = f"the dead letter of {describe_record(record)} has no key or value, because the record was deleted"
            pitfalls.warn("incomplete-dead-letter", f"topic {self.topic!r}", message)
            original, about = (
                replace(record, key=None, value=None),
                (*about, VALUE_LEFT_OUT, ORIGINAL_DELETED),
            )
        attempts = getattr(record, "delivery_count", 1) if worker is None else worker.attempts(record)
        return fitted(self.dated(original, about, error, attempts), bytes_max)

    def _read_again(self, record: Record) -> Record | None:
        """Read a record again, because it may have been deserialized. Return None if it has been deleted."""
        try:
            partition = self._cluster.topic(record.topic)[record.partition]
            records = partition.read(record.offset, 1, isolation_level="read_uncommitted")
        except OffsetOutOfRangeError:
            return None
        return records[0] if records and records[0].offset == record.offset else None

    def write(self, record: Record, error: Exception, worker: RecordSource | None = None) -> None:
        """Write the dead letter for a record, and wait until it is acknowledged."""
        self.write_all([(record, error)], worker or current_worker.get())

    def write_all(self, failed: Iterable[tuple[Record, Exception]], worker: RecordSource | None) -> None:
        """Write the dead letters for several records, and wait until they are acknowledged."""
        letters = [self.letter(record, error, worker, LETTER_BYTES_MAX) for record, error in failed]
        with self._lock:
            if self._producer is None:
                self._producer = internal_producer(self._cluster, max_request_size=LETTER_BYTES_MAX)
            producer = self._producer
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
