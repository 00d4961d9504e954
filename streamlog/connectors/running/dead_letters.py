"""Dead-letter queues (DLQs): topics that hold records that could not be processed, so they can be resent.

    t --> sink, group or streams app --rejected--> letters: the record, with `__connect.errors.*` headers
    ^------------------------------- resend(cluster, "letters") <---'

Streams applications write the same headers with the prefix `__streams.errors.`.

Modeled on Kafka Connect's DeadLetterQueueReporter (KIP-298).
"""

from __future__ import annotations

import re
from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, Final

from streamlog.client.cluster.derived_topics import EVENT_TIME, DerivedTopics
from streamlog.connectors.running.redacting import without_passwords
from streamlog.record import Headers, Record
from streamlog.runtime import new_lock

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.client.producing.producer import Producer

PREFIX: Final = "__connect.errors."
VALUE_LEFT_OUT: Final = (PREFIX + "value.left.out", b"true")
"""The header that marks a dead letter whose value was too large to store or was no longer available."""
ORIGINAL_DELETED: Final = (PREFIX + "original.deleted", b"true")
"""An additional header for the second of those cases."""
LETTER_BYTES_MAX: Final = 16 * 1024 * 1024
"""Large enough for the largest record plus the error headers."""
_ABOUT: Final = re.compile(r"__(?:connect|streams)\.errors\.(.+)")


def headers_about(facts: Mapping[str, Any], error: Exception) -> Headers:
    """Return the error headers for a dead letter, without the record's original headers."""
    kind = f"{type(error).__module__}.{type(error).__qualname__}"
    fields = {**facts, "exception.class.name": kind, "exception.message": without_passwords(str(error))}
    return tuple((PREFIX + name, str(value).encode()) for name, value in fields.items())


def make_topic(cluster: Cluster, topic: str, inputs: Iterable[str] = ()) -> None:
    """Create a dead letter topic if it is missing, replicated like the topics that the records come from."""
    if topic not in cluster.topics:
        config = {**EVENT_TIME, "cleanup.policy": "delete", "max.message.bytes": str(LETTER_BYTES_MAX)}
        DerivedTopics(cluster, inputs).create(topic, None, config)


def dead_letters(cluster: Cluster, topic: str) -> Callable[[Record, Exception], None]:
    """Create an error handler that sends failed records to a dead-letter topic so processing can continue.

    Each dead letter is written before the offset of the failed record is committed.

    Args:
        cluster: The cluster that holds the records and the dead-letter topic.
        topic: The dead-letter topic. It is created if it does not exist.

    Returns:
        A function to pass as `on_error` to `group.run` or `cluster.process`.
    """
    make_topic(cluster, topic)
    lock = new_lock()
    producers: list[Producer] = []

    def keep(record: Record, error: Exception) -> None:
        with lock:
            if not producers:
                producers.append(cluster.producer())
        facts = {"topic": record.topic, "partition": record.partition, "offset": record.offset}
        headers = (*own_headers(record), *headers_about(facts, error))
        for raw in cluster.topic(record.topic)[record.partition].read(record.offset, 1):  # the raw bytes
            if raw.offset == record.offset:
                break
        else:  # the record was deleted after it was consumed
            raw, headers = Record(timestamp=record.timestamp), (*headers, VALUE_LEFT_OUT, ORIGINAL_DELETED)
        producers[0].send(topic, raw.value, raw.key, headers=headers, timestamp=raw.timestamp).result()

    return keep


def own_headers(letter: Record) -> Headers:
    """Return a record's original headers, without the error headers."""
    return tuple(header for header in letter.headers if not _ABOUT.fullmatch(header[0]))


def error_facts(letter: Record) -> dict[str, str]:
    """Return a dead letter's error headers by name, without their prefix."""
    return {
        found[1]: (value or b"").decode("utf-8", "replace")
        for name, value in letter.headers
        if (found := _ABOUT.fullmatch(name))
    }
