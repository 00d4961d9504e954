"""Validate record sizes, headers and the arguments of `send_many` and `send_columns`."""

from collections.abc import Iterable, Mapping
from typing import Any, Final, NamedTuple

from msgspec import ValidationError, convert

from streamlog._native import speedups
from streamlog.client.producing.outgoing import Outgoing, of_each
from streamlog.client.serde import only_bytes, to_bytes
from streamlog.config.durations import timestamp_ms
from streamlog.dates import datetime
from streamlog.errors import ConfigError, RecordTooLargeError, SerializationError
from streamlog.record import Headers, HeadersLike
lazy from streamlog.client.producing.topic_buffer import TopicBuffer

_FEW_RECORDS: Final = 100
_SEQUENCES: Final = (tuple, list)
_HEADER_VALUES: Final = (str, bytes, type(None), bytearray, memoryview)


class _Kind(NamedTuple):
    """The element types that a column may contain."""

    of_type: Any
    plain: frozenset[type]
    """The exact element types that the fast path accepts."""
    allowed: str


_BYTES: Final = _Kind(list[bytes | None], frozenset({bytes, type(None)}), "bytes or None")
_INTS: Final = _Kind(
    list[int], frozenset({int}), "milliseconds since the epoch, as an integer, or an aware datetime"
)


def split_items(items: list[Any]) -> tuple[list[Any], list[Any], bool] | None:
    """Split `(key, value)` pairs into a key column and a value column.

    The third result is True if both columns are known to contain only bytes and None. Return None if any
    item is not a plain tuple, such as a `Record`. Raise SerializationError for an invalid item.
    """
    if not items:
        return [], [], True
    columns = None if speedups is None else speedups.split_pairs(items)
    if columns is not None:
        keys, values = columns
        return keys, values, True
    if set(map(type, items)) == {tuple}:
        try:
            return [key for key, _ in items], [value for _, value in items], False
        except ValueError:
            pass  # reported below, with the offending item
    for item in items:
        if isinstance(item, tuple):
            if len(item) != 2:
                raise SerializationError(
                    f"send_many() expects (key, value) pairs, not a tuple of length {len(item)}: {item!r:.80}",
                    given=item,
                )
        elif not (hasattr(item, "key") and hasattr(item, "value")):
            raise SerializationError(
                f"send_many() expects (key, value) pairs or Records, not {type(item).__name__} {item!r:.80}",
                given=item,
            )
    return None


def checked_columns(keys: list[Any], values: list[Any]) -> tuple[list[bytes | None], list[bytes | None]]:
    """Convert both columns so that they contain only bytes and None. Raises SerializationError."""
    if not only_bytes(keys):
        keys = [to_bytes(key, "key_serializer") for key in keys]
    if not only_bytes(values):
        values = [to_bytes(value, "value_serializer") for value in values]
    return keys, values


def checked_outgoing(
    buffer: TopicBuffer,
    values: object,
    keys: object = None,
    timestamps: object = None,
    headers: object = None,
    *,
    is_repeated: bool = False,
) -> Outgoing:
    """Validate the arguments of `send_columns`. If the check `is_repeated`, do not count expired records again.

    Raises SerializationError, InvalidTimestampError or ConfigError.
    """
    checked_values = _checked_column("values", values, _BYTES)
    count = len(checked_values)
    checked_keys: list[bytes | None] = [None] * count
    if keys is not None:
        checked_keys = _checked_column("keys", keys, _BYTES)
    times: int | list[int]
    oldest = None
    if timestamps is None:
        times = buffer.wall_ns() // 1_000_000
    elif isinstance(timestamps, (int, datetime)):
        times = oldest = buffer.checked_timestamp(timestamps, 0)
    else:
        times = _checked_column("timestamps", timestamps, _INTS)
        if times:
            oldest = buffer.checked_timestamp(min(times), 0)
            buffer.checked_timestamp(max(times), 0)
    all_headers = None
    if headers is not None:
        if not isinstance(headers, Iterable):
            raise SerializationError(
                f"invalid headers={headers!r:.80}: expected a list with the headers of each record",
                given=headers,
            )
        all_headers = list(of_each(lambda given: check_headers(given) if given else (), headers))
    for name, column in (("keys", checked_keys), ("timestamps", times), ("headers", all_headers)):
        if isinstance(column, list) and len(column) != count:
            raise ConfigError(
                f"send_columns() got {count} values and {len(column)} {name}; all columns must have the same length",
                option=name,
                value=len(column),
                allowed=f"{count} {name}",
            )
    if oldest is not None and not is_repeated:  # count last, because invalid columns are not sent
        buffer.checked_timestamp(oldest, count, times if isinstance(times, list) else None)
    return Outgoing(checked_keys, checked_values, times, all_headers)


def _checked_column(name: str, column: Any, kind: _Kind) -> list[Any]:
    """Return a validated copy of a column. Raises SerializationError.

    One `msgspec.convert` call takes a third of the time of checking each element's type.
    """
    if type(column) is list:
        if speedups is not None and kind is _BYTES and speedups.column_bytes(column) is not None:
            return column.copy()
        if len(column) <= _FEW_RECORDS and kind.plain.issuperset(map(type, column)):
            return column.copy()  # for short columns, the overhead of `convert` would dominate
    of_type, _, allowed = kind
    if not isinstance(column, (str, bytes)) and isinstance(column, Iterable):
        column = column if isinstance(column, (list, tuple)) else list(column)
        try:
            return convert(column, of_type, builtin_types=(bytes,))  # type: ignore[no-any-return]
        except ValidationError:
            if kind is _INTS and any(timestamp_ms(item) is not item for item in column):
                return _checked_column(name, list(map(timestamp_ms, column)), kind)
            for index, item in enumerate(column):
                try:
                    convert([item], of_type, builtin_types=(bytes,))
                except ValidationError:
                    raise SerializationError(
                        f"invalid {name}[{index}]: expected {allowed}, got {type(item).__name__} {item!r:.80}",
                        given=item,
                    ) from None
    raise SerializationError(
        f"invalid {name}={column!r:.80}: expected a list with one element per record", given=column
    )


def check_size(size: int, allowed: int, topic: str) -> None:
    if size <= allowed:
        return
    raise RecordTooLargeError(
        f"a record of {size} bytes for topic {topic!r} is larger than max_request_size={allowed}; increase "
        "that option and the topic's max.message.bytes, or send smaller records",
        topic=topic,
        size_bytes=size,
        allowed_bytes=allowed,
    )


def check_headers(headers: HeadersLike) -> Headers:
    """Return the headers as a tuple of pairs. Raises SerializationError, naming the invalid header."""
    given: Any = headers
    if type(given) in _SEQUENCES:
        pass  # the common case skips the slow test for a mapping
    elif type(given) is dict or isinstance(given, Mapping):
        given = given.items()
    elif isinstance(given, (str, bytes)) or not hasattr(given, "__iter__"):
        raise SerializationError(
            f"headers must be a dict or (name, value) pairs, not {given!r:.80}", given=given
        )
    checked: list[tuple[str, bytes | None]] = []
    for header in given:
        if not isinstance(header, _SEQUENCES) or len(header) != 2:
            raise SerializationError(
                f"a header must be a (name, value) pair, not {header!r:.80}", given=header
            )
        name, data = header
        if not isinstance(name, str) or not isinstance(data, _HEADER_VALUES):
            raise SerializationError(
                f"a header must be a (str, bytes or str or None) pair, not ({type(name).__name__}, "
                f"{type(data).__name__}): {header!r:.80}",
                given=header,
            )
        try:
            name.encode()
            if isinstance(data, str):
                data = data.encode()
        except UnicodeEncodeError as error:
            raise SerializationError(
                f"header {name!r:.80} cannot be encoded as UTF-8: {error}", given=header
            ) from error
        checked.append((name, data if data is None or type(data) is bytes else bytes(data)))
    return tuple(checked)
