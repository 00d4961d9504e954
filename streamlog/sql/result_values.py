"""Convert the values of a query to those of its result. Within a query, a UUID is a string and a time is naive."""

from collections.abc import Callable, Sequence
from contextlib import suppress
from datetime import time
from functools import partial
from typing import Final
from uuid import UUID

import msgspec

from streamlog.dates import datetime
from streamlog.sql.functions.held_types import UUIDS
from streamlog.sql.functions.types import ANY, UNKNOWN, SqlType
from streamlog.sql.functions.uuids import is_uuid, standard_uuid
from streamlog.sql.functions.zone_marks import CLOCK_TYPES, has_marks, with_zones, without_marks
from streamlog.sql.typedefs import Column, SqlValue
from streamlog.streams.for_sql.rows import types_in

_decode_uuids: Final = msgspec.json.Decoder(list[UUID | None]).decode


class ResultValues:
    """The conversions for the columns of one query.

    Attributes:
        conversions: The position and the conversion of each column that may need one.
    """

    def __init__(self, types: Sequence[SqlType], has_zones: Callable[[], bool]) -> None:
        """`has_zones` returns false if all times are naive, as in ksqlDB's dialect."""
        self._has_zones = has_zones
        self.conversions: list[tuple[int, Callable[[Column], Column]]] = [
            (position, partial(self._converted, type))
            for position, type in enumerate(types)
            if type.name == ANY or type.contains(*CLOCK_TYPES)
        ]
        self.conversions += [
            (position, partial(_with_uuids, type)) for position, type in enumerate(types) if _has_uuids(type)
        ]

    def of(self, columns: Sequence[Column]) -> list[Column]:
        """Convert all columns."""
        converted = list(columns)
        for position, convert in self.conversions:
            converted[position] = convert(converted[position])
        return converted

    def _converted(self, type: SqlType, column: Column) -> Column:
        if (type.name == ANY and types_in(column).isdisjoint((datetime, time))) or not has_marks(column):
            return column
        return with_zones(column) if self._has_zones() else without_marks(column)


def _has_uuids(type: SqlType) -> bool:
    parts = [type.element] if type.element else [part for _, part in type.fields]
    return type.holds in UUIDS or any(map(_has_uuids, parts))


def _with_uuids(type: SqlType, column: Column) -> Column:
    if type.holds in UUIDS:
        with suppress(msgspec.ValidationError, UnicodeError):
            # This is the fastest way to parse many strings.
            return _decode_uuids(msgspec.json.encode(column))
    return [_uuids_in(value, type) for value in column]


def _uuids_in(value: SqlValue, type: SqlType) -> SqlValue:
    """Convert the UUIDs within a value. Another writer may have stored an invalid one, which stays as it is."""
    if isinstance(value, list):
        return [_uuids_in(item, type.element or UNKNOWN) for item in value]
    if isinstance(value, dict):
        fields = dict(type.fields)
        return {
            name: _uuids_in(item, fields.get(name) or type.element or UNKNOWN) for name, item in value.items()
        }
    return UUID(standard_uuid(value)) if type.holds in UUIDS and is_uuid(value) else value
