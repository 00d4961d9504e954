"""Kafka's classic (non-flexible) primitive types, used in group records and the consumer protocol.

    int8, int16, int32, int64   big endian
    string                int16 length, UTF-8; length -1 = null
    bytes                 int32 length, the bytes; length -1 = null
    array                 int32 count, the elements; count -1 = null, read as empty

Source: Kafka protocol guide, "Protocol Primitive Types".
Not implemented: compact types, varints and tagged fields. `group_records` implements the subset that
OffsetCommitValue v4 needs.
"""

import struct
from collections.abc import Iterable

from streamlog.config.option_rules import NAME_BYTES_MAX
from streamlog.record import TopicPartition

_INT8 = struct.Struct(">b")
_INT16 = struct.Struct(">h")
_INT32 = struct.Struct(">i")
_INT64 = struct.Struct(">q")


def is_storable(text: str) -> bool:
    """Return whether `text` fits in a classic string: under 32 KiB of UTF-8, with no lone surrogates."""
    try:
        return len(text.encode()) <= NAME_BYTES_MAX
    except UnicodeEncodeError:
        return False


class TypesWriter:
    """A writer that appends values in sequence. `finish()` returns the encoded bytes."""

    __slots__ = ("_parts",)

    def __init__(self) -> None:
        self._parts: list[bytes] = []

    def int8(self, value: int) -> None:
        self._parts.append(_INT8.pack(value))

    def int16(self, value: int) -> None:
        self._parts.append(_INT16.pack(value))

    def int32(self, value: int) -> None:
        self._parts.append(_INT32.pack(value))

    def int64(self, value: int) -> None:
        self._parts.append(_INT64.pack(value))

    def string(self, value: str | None) -> None:
        if value is None:
            self._parts.append(_INT16.pack(-1))
            return
        encoded = value.encode()
        if len(encoded) > NAME_BYTES_MAX:
            raise ValueError(
                f"a string of {len(encoded)} bytes exceeds Kafka's limit of {NAME_BYTES_MAX} bytes"
            )
        self._parts.append(_INT16.pack(len(encoded)))
        self._parts.append(encoded)

    def bytes_(self, value: bytes | None) -> None:
        if value is None:
            self._parts.append(_INT32.pack(-1))
            return
        self._parts.append(_INT32.pack(len(value)))
        self._parts.append(value)

    def partitions(self, partitions: Iterable[TopicPartition], *, sorts_topics: bool = False) -> None:
        """Write an array of topics, each with an array of its partition numbers."""
        by_topic: dict[str, list[int]] = {}
        for topic, number in partitions:
            by_topic.setdefault(topic, []).append(number)
        self.int32(len(by_topic))
        for topic in sorted(by_topic) if sorts_topics else by_topic:
            self.string(topic)
            self.int32(len(by_topic[topic]))
            for number in by_topic[topic]:
                self.int32(number)

    def finish(self) -> bytes:
        return b"".join(self._parts)


class TypesReader:
    """A reader that decodes values in sequence. Truncated data or an invalid length raises ValueError."""

    __slots__ = ("_data", "_position")

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._position = 0

    @property
    def remaining_bytes(self) -> int:
        return len(self._data) - self._position

    def int8(self) -> int:
        return int(_INT8.unpack(self._take(1))[0])

    def int16(self) -> int:
        return int(_INT16.unpack(self._take(2))[0])

    def int32(self) -> int:
        return int(_INT32.unpack(self._take(4))[0])

    def int64(self) -> int:
        return int(_INT64.unpack(self._take(8))[0])

    def string(self) -> str:
        value = self.nullable_string()
        if value is None:
            raise ValueError(f"null string at byte {self._position - 2} where one is required")
        return value

    def nullable_string(self) -> str | None:
        length = self.int16()
        return None if length == -1 else self._take(length).decode()

    def bytes_(self) -> bytes:
        return self.nullable_bytes() or b""

    def nullable_bytes(self) -> bytes | None:
        length = self.int32()
        return None if length == -1 else self._take(length)

    def array_count(self, element_bytes_min: int) -> int:
        """Read an array's count, checking it against the remaining bytes to avoid a huge allocation."""
        count = self.int32()
        if count == -1:
            return 0
        if count < 0 or count * element_bytes_min > self.remaining_bytes:
            raise ValueError(
                f"invalid array length {count} at byte {self._position - 4}, with {self.remaining_bytes} bytes left"
            )
        return count

    def partitions(self) -> tuple[TopicPartition, ...]:
        partitions: list[TopicPartition] = []
        for _ in range(self.array_count(6)):
            topic = self.string()
            partitions += [TopicPartition(topic, self.int32()) for _ in range(self.array_count(4))]
        return tuple(partitions)

    def _take(self, length: int) -> bytes:
        end = self._position + length
        if length < 0 or end > len(self._data):
            raise ValueError(f"cannot read {length} bytes at byte {self._position} of {len(self._data)}")
        taken = self._data[self._position : end]
        self._position = end
        return taken
