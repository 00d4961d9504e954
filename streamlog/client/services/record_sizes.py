"""The size limit for records that streamlog writes on a program's behalf: the topic decides, not the producer.

A limit that is copied from a topic into a producer is outdated once the topic is altered, and the user cannot
set the options of such a producer. So it accepts every record, and the error for a rejected one names the
topic's `max.message.bytes`.
"""

from collections.abc import Iterable, Iterator
from contextlib import contextmanager
from typing import Any, Final

from streamlog.client.cluster_core import is_remote
from streamlog.config import ProducerConfig
from streamlog.errors import RecordTooLargeError, StreamlogError
from streamlog.runtime.nonblocking import check_may_block
lazy from streamlog.client.producing.checks import check_size
lazy from streamlog.client.producing.failures import rejection_of
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.client.services.derived_topics import (
    MESSAGE_BYTES,
    MESSAGE_BYTES_DEFAULT,
    readable_config,
)

RECORD_BYTES_MAX: Final = 100_000_000
"""Apache Kafka closes a connection for a larger request by default, and readers decompress little more."""


def any_size(cluster: ClusterClients) -> dict[str, Any]:
    """Return the options with which a producer leaves the size limit to the topics."""
    options = {"max_request_size": RECORD_BYTES_MAX}
    if is_remote(cluster):  # librdkafka never accepts a record that is larger than its buffer
        options["buffer_memory"] = RECORD_BYTES_MAX
    return options


def size_limit(cluster: ClusterClients, topic: str) -> int | None:
    """Return a topic's current `max.message.bytes`, or None if the user may not read it."""
    limit = readable_config(cluster, topic).get(MESSAGE_BYTES)
    return None if limit is None else int(limit)


def too_large(cluster: ClusterClients, topic: str, size_bytes: int | None) -> RecordTooLargeError:
    """Return the error for a record that was rejected for its size, which Apache Kafka does not report."""
    limit = size_limit(cluster, topic)
    record = "a record" if size_bytes is None else f"a record of {size_bytes} bytes"
    if size_bytes is not None and size_bytes > RECORD_BYTES_MAX:
        limit = RECORD_BYTES_MAX
        problem = (
            f"streamlog writes at most {limit} bytes, even if {MESSAGE_BYTES} is higher; split the record"
        )
    else:
        problem = (
            f"it exceeds the topic's {MESSAGE_BYTES}{'' if limit is None else f'={limit}'}; raise that option "
            f"with cluster.topic({topic!r}).alter_config(max_message_bytes=...)"
        )
    return RecordTooLargeError(
        f"{record} cannot be written to topic {topic!r}: {problem}",
        topic=topic,
        size_bytes=size_bytes,
        allowed_bytes=limit,
    )


def check_fits(cluster: ClusterClients, topic: str, size_bytes: int) -> None:
    """Raise RecordTooLargeError for a large record that its topic would reject, before anything is sent.

    The topic's options are read only for a record above Kafka's default limit.
    """
    if size_bytes <= MESSAGE_BYTES_DEFAULT:
        return
    check_may_block()
    config = readable_config(cluster, topic)
    is_compressed = config.get("compression.type") not in ("producer", "uncompressed")
    if size_bytes > RECORD_BYTES_MAX or (not is_compressed and size_bytes > int(config[MESSAGE_BYTES])):
        raise too_large(cluster, topic, size_bytes)


def explained(cluster: ClusterClients, error: Exception) -> Exception:
    """Replace a rejection for size, whose advice concerns the producer, by `too_large`. Return others as they are."""
    rejection = rejection_of(error)
    if not isinstance(rejection, RecordTooLargeError) or "topic" not in rejection.facts:
        return error
    facts: dict[str, Any] = dict(rejection.facts)
    return too_large(cluster, facts["topic"], facts.get("size_bytes"))


@contextmanager
def explaining_sizes(cluster: ClusterClients) -> Iterator[None]:
    """Apply `explained` to the errors of a block that writes records."""
    try:
        yield
    except StreamlogError as error:
        if (replacement := explained(cluster, error)) is error:
            raise
        raise replacement from None


class OutputSizes:
    """The size limits of `Cluster.process`, whose producer options may set a lower one for outputs.

    Attributes:
        options: The size options of its producers. They also write dead letters, which only their topic limits.
    """

    def __init__(self, cluster: ClusterClients, config: ProducerConfig, chosen: Iterable[str]) -> None:
        """`chosen` has the names of the options in `config` that the program has set."""
        names = ProducerConfig.dotted_names(chosen)
        self._cluster = cluster
        self._bytes_max = config.max_request_size if "max.request.size" in names else None
        self.options = {
            **any_size(cluster),
            "max_request_size": max(RECORD_BYTES_MAX, config.max_request_size),
        }
        if "buffer.memory" in names:
            self.options["buffer_memory"] = config.buffer_memory

    def check(self, size_bytes: int, topic: str) -> None:
        """Raise RecordTooLargeError for an output that is known to be too large."""
        if self._bytes_max is None:
            check_fits(self._cluster, topic, size_bytes)
        else:
            check_size(size_bytes, self._bytes_max, topic)

    def explained(self, error: Exception) -> Exception:
        """Return the error to report for an output that its topic has rejected."""
        return explained(self._cluster, error)
