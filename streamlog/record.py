"""The value types of the public API: records, delivery results and offsets.

1. All are immutable, picklable, and hashable if their fields are. The structs are constructed entirely in C
   (`msgspec.Struct`, with no initialization hook).
2. Offsets are int64, as in Kafka, and -1 means unknown. Timestamps are milliseconds since the epoch, and -1
   makes the producer assign one.
3. A deserialized key or value may refer back to its record, so `Record` supports garbage collection. msgspec
   leaves a record untracked if it holds only bytes, strings and numbers.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Generic, NamedTuple, Protocol, TypeVar

import msgspec

from streamlog.dates import datetime

NO_OFFSET = -1
NO_TIMESTAMP = -1
NO_LEADER_EPOCH = -1

Headers = tuple[tuple[str, bytes | None], ...]
# `Sequence[object]` is the type that mypy infers for the values of a dict that mixes strings and bytes.
type HeadersLike = (
    Mapping[str, str | bytes | Sequence[object] | None] | Iterable[tuple[str, str | bytes | None]]
)
"""The headers of a record that is being sent. String values are encoded as UTF-8."""

# The types of the keys and values that are read, and of those that are sent.
K_co = TypeVar("K_co", covariant=True, default=Any)
V_co = TypeVar("V_co", covariant=True, default=Any)
K_contra = TypeVar("K_contra", contravariant=True, default=Any)
V_contra = TypeVar("V_contra", contravariant=True, default=Any)

_REPR_BYTES_MAX = 24
_NONE: Any = None


class _Named(Protocol):
    """A topic's handle, which the output of `Cluster.process` can have in place of a name."""

    name: str


class TopicPartition(NamedTuple):
    """A named tuple that identifies one partition of one topic. It sorts by topic, then by partition.

    Attributes:
        topic: The topic name.
        partition: The partition number.
    """

    topic: str
    partition: int

    def __str__(self) -> str:
        return f"{self.topic}-{self.partition}"


class Record(msgspec.Struct, Generic[K_co, V_co], frozen=True):
    """An immutable record, also known as a message or event.

    Records returned by a consumer have all fields set. For sending, `Record(value=b"x")` is sufficient.

    `Record[str, Order]` declares the types of the key and the value, which default to `Any`. Either can still be
    `None`, although type checkers do not require a test for that.

    Attributes:
        topic: The topic name.
        partition: The partition number, or -1 if it is not set.
        offset: The record's position in the partition, or -1 if it is not known.
        timestamp: The time in milliseconds since the epoch. When sending, -1 makes the producer assign it.
        key: The key as bytes, the result of the key deserializer, or `None` if there is no key.
        value: The value as bytes, the result of the value deserializer, or `None` for a tombstone.
        headers: Pairs of a name and a value (bytes or `None`). Order and duplicate names are preserved.
    """

    topic: str = ""
    partition: int = -1
    offset: int = NO_OFFSET
    timestamp: int = NO_TIMESTAMP
    key: K_co = _NONE
    value: V_co = _NONE
    headers: Headers = ()

    if TYPE_CHECKING:  # a producer converts the fields of a record that it sends

        def __init__(
            self,
            topic: str | _Named = "",
            partition: int = -1,
            offset: int = NO_OFFSET,
            timestamp: int | datetime = NO_TIMESTAMP,
            key: K_co | None = None,
            value: V_co | None = None,
            headers: HeadersLike = (),
        ) -> None: ...

    def __repr__(self) -> str:
        parts = [
            f"{self.topic}-{self.partition}@{self.offset}",
            f"key={_brief(self.key)}",
            f"value={_brief(self.value)}",
        ]
        if self.timestamp != NO_TIMESTAMP:
            parts.append(f"timestamp={self.timestamp}")
        if self.headers:
            parts.append(f"headers={len(self.headers)}")
        return f"<Record {' '.join(parts)}>"


class RecordLike(Protocol[K_co, V_co]):
    """Any object with a key and a value, such as a `Record`."""

    @property
    def key(self) -> K_co | None: ...
    @property
    def value(self) -> V_co | None: ...


class RecordMetadata(msgspec.Struct, frozen=True, gc=False):
    """The result of a successful send.

    Attributes:
        topic: The topic name.
        partition: The partition that the record was sent to.
        offset: The record's offset, or -1 with `acks=0`.
        timestamp: The record's timestamp, in milliseconds since the epoch.
    """

    topic: str
    partition: int
    offset: int
    timestamp: int


class OffsetAndMetadata(msgspec.Struct, frozen=True, gc=False):
    """A committed offset with its metadata.

    Attributes:
        offset: The next offset to read.
        metadata: A short string that the application stores with the offset.
        leader_epoch: The leader epoch of the last record read, or -1 if it is not known.
    """

    offset: int
    metadata: str = ""
    leader_epoch: int = NO_LEADER_EPOCH


class OffsetAndTimestamp(msgspec.Struct, frozen=True, gc=False):
    """The result of `Consumer.offsets_for_times`: the first record at or after the requested time.

    Attributes:
        offset: The record's offset.
        timestamp: The record's timestamp, in milliseconds since the epoch.
        leader_epoch: The record's leader epoch, or -1 if it is not known.
    """

    offset: int
    timestamp: int
    leader_epoch: int = NO_LEADER_EPOCH


def _brief(value: object) -> str:
    """Return a truncated repr. For long byte strings, include the total size."""
    if isinstance(value, (bytes, bytearray, memoryview)):
        size = len(value)
        if size <= _REPR_BYTES_MAX:
            return repr(bytes(value))
        return f"{bytes(value[:_REPR_BYTES_MAX])!r}...({size} bytes)"
    text = repr(value)
    return text if len(text) <= 60 else f"{text[:57]}..."
