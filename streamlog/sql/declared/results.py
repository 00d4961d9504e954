"""Give the columns of a SELECT the Python types that their fields were declared with.

Within a query, a UUID or a duration is a string and a time is naive. They are converted only in the result.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from decimal import Decimal
from functools import cache
from types import GenericAlias, NoneType
from typing import Any, Final
from uuid import UUID

import msgspec

from streamlog.sql.declared import traits as kinds
from streamlog.sql.declared.traits import PLAIN, Traits
from streamlog.sql.functions.comparable_forms import seconds_of, standard_uuid
from streamlog.sql.functions.zone_marks import with_zones, without_marks
from streamlog.sql.typedefs import Column, SqlValue
from streamlog.streams.for_sql.rows import types_in

_CLASSES: Final[dict[str, Any]] = {
    kinds.UUID: UUID, kinds.DURATION: timedelta, kinds.DECIMAL: Decimal,
    "timestamp": datetime, "time": time, "date": date,
}  # fmt: skip


def with_declared_types(names: Sequence[str], columns: Sequence[Column], row: Traits) -> list[Column]:
    """Convert the named columns of a result. If `row.has_times`, they must have been read with `marking_zones`."""
    return [_column(column, row.fields.get(name, PLAIN)) for name, column in zip(names, columns, strict=True)]


def _column(column: Column, traits: Traits) -> Column:
    kind = traits.kind
    if kind not in _CLASSES or traits.stays_text:
        is_nested = traits.element is not None or traits.fields
        return [_nested(value, traits) for value in column] if is_nested else without_marks(column)
    types = types_in(column)
    if kind in kinds.TIMES:
        column = with_zones(column)
    if str not in types:
        return column
    if types <= {str, NoneType}:
        with suppress(msgspec.ValidationError, UnicodeError):
            return _decoder(kind)(msgspec.json.encode(column))
    return [_parsed(value, kind) if type(value) is str else value for value in column]


@cache
def _decoder(kind: str) -> Callable[[bytes], Column]:
    """Return the decoder of a JSON array, which is the fastest way to parse many strings."""
    return msgspec.json.Decoder(GenericAlias(list, _CLASSES[kind] | None)).decode


def _parsed(text: str, kind: str) -> SqlValue:
    """Parse any spelling of a value. Another writer may have stored an invalid one, which stays as it is."""
    try:
        if kind == kinds.DURATION and (seconds := seconds_of(text)) is not None:
            return timedelta(microseconds=int(seconds * 1_000_000))
        return msgspec.convert(standard_uuid(text), _CLASSES[kind])
    except msgspec.ValidationError, OverflowError:
        return text


def _nested(value: SqlValue, traits: Traits) -> SqlValue:
    if isinstance(value, list):
        return list(_column(value, traits.element or PLAIN))
    if isinstance(value, dict):
        return {name: _column([item], traits.field(str(name)))[0] for name, item in value.items()}
    return value
