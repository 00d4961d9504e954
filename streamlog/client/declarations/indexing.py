"""The option `index` in a declaration, and the wait until the existing records of a topic are in a key index."""

from contextlib import suppress
from typing import Any, Final, cast

from streamlog.client.cluster_core import backend_of, is_reader, is_remote
from streamlog.client.reading.record_decoder import key_forms_of
from streamlog.client.retrying import TRANSIENT_ERRORS
from streamlog.core.cluster.topic_changes import INDEX, is_indexed
from streamlog.errors import ConfigError
from streamlog.storage.key_entries import LOOKUP_INDEX, KeyIndex
lazy from streamlog.client.backend import LogBackend
lazy from streamlog.client.cluster_core import ClusterCore
lazy from streamlog.client.serde import Serde

INDEX_POLL_MS: Final = 5
INDEX_STALLED_MS: Final = 5_000
"""The longest wait for an index that does not grow. Reads are correct without it, only slower."""


def check_indexable(topic: str, key: Serde[Any]) -> None:
    """Raise ConfigError unless lookups with a declared key can use an index."""
    if key_forms_of(key) is None:
        allowed = 'key=str, bytes, int, UUID or "int64"'
        raise ConfigError(
            f"cannot declare {topic!r} with index=True, because equal keys in the format {key.name} can have "
            f"different bytes; declare it with {allowed}, or omit the option",
            option=INDEX,
            value=True,
            allowed=allowed,
        )


def apply_index(cluster: ClusterCore, topic: str, wants_index: bool) -> None:
    """Add or remove a topic's index. A read-only cluster uses the topic as it is, since its results are the same."""
    if is_remote(cluster) or is_reader(cluster):
        return
    backend = cast("LogBackend", backend_of(cluster))
    if is_indexed(backend.topic(topic).config) != wants_index:
        backend.alter_topic(topic, {INDEX: "true" if wants_index else None})
    for number in range(len(backend.topic(topic).partitions) if wants_index else 0):
        with suppress(*TRANSIENT_ERRORS):
            await_index(backend, LOOKUP_INDEX, topic, number)


def index_progress(backend: LogBackend, index: KeyIndex, topic: str, number: int) -> tuple[int, int]:
    """Return the indexed end and the log end offset of a partition. Raises one of TRANSIENT_ERRORS."""
    partition = backend.partition(topic, number)
    view, snapshot = backend.leader_of(partition).reader.open(partition)
    with snapshot:
        return max(index.end(snapshot, partition.log_id), view.log_start_offset), view.log_end_offset


def await_index(backend: LogBackend, index: KeyIndex, topic: str, number: int) -> None:
    """Wait until a partition is indexed up to its present end, or its index stops growing."""
    clock = backend.runtime.clock
    indexed, end_offset = index_progress(backend, index, topic, number)
    deadline_ms = clock.monotonic_ms() + INDEX_STALLED_MS
    while indexed < end_offset and clock.monotonic_ms() < deadline_ms:
        backend.runtime.waiter().wait(INDEX_POLL_MS)
        before, indexed = indexed, index_progress(backend, index, topic, number)[0]
        if indexed > before:
            deadline_ms = clock.monotonic_ms() + INDEX_STALLED_MS
