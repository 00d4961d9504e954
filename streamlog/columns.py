"""Records in columnar form, with one sequence per field instead of one object per record.

`Consumer.poll_columns` returns `Columns` objects. They let you count, decode or forward many records with
loops that run in C.
"""

from collections.abc import Iterable, Sequence
from functools import lru_cache
from itertools import chain, compress
from typing import Any, Final

import msgspec

from streamlog._native import speedups
from streamlog.errors import ConfigError
from streamlog.format.batch_columnar import COPY_HEADERS, HAS_VALUE
from streamlog.record import Headers, Record

FIELDS: Final = ("key", "value", "timestamp", "headers")
_ALLOWED: Final = (*FIELDS, HAS_VALUE)
type Fields = frozenset[str]
_joined = getattr(speedups, "joined", None)


class Columns(msgspec.Struct, frozen=True):
    """Records of one partition, as columns with one element per record.

    `len(columns)` is the number of records. Columns that were not requested are `None`.

    Attributes:
        topic: The topic name.
        partition: The partition number.
        offsets: The offsets, which are always present and strictly increasing. This is a `range` if there are
            no gaps.
        timestamps: The timestamps, in milliseconds since the epoch.
        keys: The keys, as stored. Deserializers are not applied.
        values: The values, as stored. Deserializers are not applied.
        headers: The headers of each record.
    """

    topic: str
    partition: int
    offsets: Sequence[int]
    timestamps: list[int] | None = None
    keys: list[bytes | None] | None = None
    values: list[bytes | None] | None = None
    headers: Sequence[Headers] | None = None

    def __len__(self) -> int:
        return len(self.offsets)

    def __repr__(self) -> str:
        present = [
            name for name in ("timestamps", "keys", "values", "headers") if getattr(self, name) is not None
        ]
        location = f"{self.topic}-{self.partition}"
        if self.offsets:
            location += f"@{self.offsets[0]}..{self.offsets[-1]}"
        return f"<Columns {location} {len(self)} records: {', '.join(present) or 'offsets'}>"

    def between(self, start: int, end: int) -> Columns:
        """Return a slice of the records, by position rather than by offset.

        Args:
            start: The index of the first record.
            end: The index to stop at, exclusive.

        Returns:
            The selected records, with the same columns.
        """
        timestamps, keys, values, headers = self.timestamps, self.keys, self.values, self.headers
        return Columns(
            self.topic,
            self.partition,
            _concat_offsets([self.offsets[start:end]]),
            None if timestamps is None else timestamps[start:end],
            None if keys is None else keys[start:end],
            None if values is None else values[start:end],
            None if headers is None else headers[start:end],
        )


@lru_cache(64)
def _checked(fields: tuple[Any, ...]) -> Fields:
    for field in fields:
        if field not in _ALLOWED and field != COPY_HEADERS:
            raise _invalid_fields(fields)
    return frozenset(fields)


def checked_fields(fields: Iterable[str]) -> Fields:
    """Validate the requested field names and return them as a set. Raise `ConfigError` if one is invalid."""
    if isinstance(fields, (str, bytes)):
        raise _invalid_fields(fields)
    try:
        return _checked(tuple(fields))
    except TypeError:
        raise _invalid_fields(fields) from None


def wants_values(fields: Fields) -> bool:
    """Return whether the values are requested, even if only to check for their presence."""
    return "value" in fields or HAS_VALUE in fields


def _invalid_fields(fields: object) -> ConfigError:
    return ConfigError(
        f"invalid fields={fields!r:.80}: expected a collection of names from {', '.join(map(repr, _ALLOWED))}, "
        'such as fields=("value",)',
        option="fields",
        value=fields,
        allowed=_ALLOWED,
    )


def columns_of(records: Sequence[Record], fields: Fields) -> Columns:
    """Convert a non-empty sequence of records from one partition to columns."""
    first = records[0]
    return Columns(
        first.topic,
        first.partition,
        _concat_offsets([[record.offset for record in records]]),
        [record.timestamp for record in records] if "timestamp" in fields else None,
        [record.key for record in records] if "key" in fields else None,
        [record.value for record in records] if wants_values(fields) else None,
        [record.headers for record in records] if "headers" in fields or COPY_HEADERS in fields else None,
    )


def selected_records(part: Columns, mask: Sequence[bool]) -> Columns:
    """Return the records for which `mask` is true."""
    fields = (part.offsets, part.timestamps, part.keys, part.values, part.headers)
    selected: list[Any] = [None if field is None else list(compress(field, mask)) for field in fields]
    return Columns(part.topic, part.partition, *selected)


def joined(parts: Sequence[Columns]) -> Columns:
    """Concatenate consecutive parts of one partition that were read with the same fields.

    This function takes ownership of the parts' lists, so the caller must not use the parts afterwards.
    """
    first = parts[0]
    if len(parts) == 1:
        return first
    offsets = _concat_offsets([part.offsets for part in parts])
    headers = None
    if any(part.headers is not None for part in parts):  # With COPY_HEADERS, only some parts have them.
        columns = [part.headers or [()] * len(part) for part in parts]
        headers = _joined_lists([column if type(column) is list else list(column) for column in columns])
    return Columns(
        first.topic,
        first.partition,
        offsets,
        None if first.timestamps is None else _joined_lists([part.timestamps or [] for part in parts]),
        None if first.keys is None else _joined_lists([part.keys or [] for part in parts]),
        None if first.values is None else _joined_lists([part.values or [] for part in parts]),
        headers,
    )


def _joined_lists[T](lists: list[list[T]]) -> list[T]:
    """Concatenate lists. The input lists may be modified or emptied."""
    found: list[T] | None = None if _joined is None else _joined(lists)
    if found is not None:
        return found
    first, *others = lists
    for other in others:
        first.extend(other)
    return first


def _concat_offsets(parts: Sequence[Sequence[int]]) -> Sequence[int]:
    """Concatenate increasing offsets into one sequence, which is a range if there are no gaps."""
    if parts[0]:
        first, last = parts[0][0], parts[-1][-1]
        if last - first + 1 == sum(map(len, parts)):
            return range(first, last + 1)
    return parts[0] if len(parts) == 1 else list(chain.from_iterable(parts))
