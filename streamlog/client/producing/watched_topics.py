"""Report this process's writes to a table to the `process` workers that read it. See `groups/own_writes.py`.

A topic has watchers only while such a worker runs. `Producer.send` then leaves its fast path for that topic.
"""

from collections.abc import Callable, Sequence
from typing import Final

from msgspec import Struct

from streamlog.runtime.hooks import forks
lazy from streamlog.client.metrics import REJECTIONS
lazy from streamlog.client.producing.backend import ProducerBackend
lazy from streamlog.client.producing.outgoing import Outgoing
lazy from streamlog.client.producing.producer_batch import SendFuture, SentMany
lazy from streamlog.client.producing.topic_buffer import TopicBuffer
lazy from streamlog.record import Headers, RecordMetadata


class Write(Struct):
    """The records of one call. The sequences have an item for each."""

    topic: str
    topic_id: str
    keys: Sequence[bytes | None]
    values: Sequence[bytes | None]
    results: "Sequence[SendFuture | RecordMetadata]"
    is_plain: bool
    """False for a transaction's records and for an `update`."""


watchers: Final[dict[str, dict[Callable[[Write], None], None]]] = {}
"""The callbacks of each topic name. Entries are never removed, so that threads need no lock to add a callback."""
forks.in_child(watchers.clear)


def report(write: Write) -> None:
    """Call the watchers of a write's topic, in the writer's context."""
    for callback in list(watchers.get(write.topic, ())):
        callback(write)


def send_record(
    backend: ProducerBackend,
    buffer: TopicBuffer,
    partition: int,
    key: bytes | None,
    value: bytes | None,
    headers: Headers,
    timestamp: int,
    size_bytes: int,
) -> SendFuture:
    """Pass a record to a producer's backend, and report it."""
    topic = buffer.image
    try:
        future = backend.append(buffer, partition, key, value, headers, timestamp, size_bytes)
    except REJECTIONS:
        backend.traffic.rejected(topic.name, 1)
        raise
    if watchers.get(topic.name):
        report(Write(topic.name, topic.topic_id, [key], [value], [future], backend.transactions is None))
    return future


def send_outgoing(backend: ProducerBackend, topic: str, records: Outgoing, partition: int | None) -> SentMany:
    """Pass many records to a producer's backend, and report them."""
    try:
        sent = backend.append_columns(topic, records, partition)
    except REJECTIONS:
        backend.traffic.rejected(topic, len(records.values))
        raise
    if watchers.get(topic) and records.keys is not None:
        topic_id = backend.buffer_of(topic).image.topic_id
        # The lists are copied, because they may be the caller's.
        keys, values = list(records.keys), list(records.values)
        report(Write(topic, topic_id, keys, values, sent, backend.transactions is None))
    return sent
