"""The facts about a declared column that its SQL type does not show.

The result of a persistent query has plain STRING columns, so the query stores their traits for its readers. It also
stores those of the results that it reads, because its state depends on them.
"""

from __future__ import annotations

from collections.abc import Iterable
from functools import cached_property
from typing import Final

import msgspec
from msgspec.structs import replace

from streamlog.sql.columns.topic_source import TopicSource
from streamlog.sql.functions.types import UNKNOWN
from streamlog.values.descriptions import Description
from streamlog.values.shapes import TypeShape

UUID: Final = "uuid"
DURATION: Final = "duration"
DECIMAL: Final = "decimal"
NUMBER: Final = "number"
"""A decimal whose column was inferred as numeric. An import writes numbers, but the class writes strings."""
ORDERED: Final = (DURATION, DECIMAL)
TIMES: Final = ("timestamp", "time", "date")
"""The kinds that only the result of a SELECT needs, to return a time with its zone."""


class Traits(msgspec.Struct, frozen=True, omit_defaults=True, dict=True):
    """The traits of a row, a column or a part of one. This struct is stored as JSON."""

    kind: str = ""
    """`UUID`, `DURATION` or `DECIMAL` for a string that has such a value, `NUMBER`, or one of `TIMES`."""
    element: Traits | None = None
    fields: dict[str, Traits] = {}
    stays_text: bool = False
    """Whether a SELECT returns the string, although it is compared by value."""
    is_text_time: bool = False
    """Whether it is a time that SQL reads as a string, whose order would depend on its UTC offset."""

    def __bool__(self) -> bool:
        return bool(self.kind or self.element or any(self.fields.values()))

    @cached_property
    def has_times(self) -> bool:
        """Whether any part is a declared time."""
        parts = (self.element, *self.fields.values())
        return self.kind in TIMES or any(part.has_times for part in parts if part is not None)

    def field(self, name: str) -> Traits:
        """Return the traits of a field or a map's entry. An exact name takes precedence over another letter case."""
        if name in self.fields:
            return self.fields[name]
        similar = (traits for own, traits in self.fields.items() if own.upper() == name.upper())
        return next(similar, self.element or PLAIN)


PLAIN: Final = Traits()


def common_traits(choices: Iterable[Traits]) -> Traits:
    """Return the traits of a value that is one of several."""
    first, *others = [*choices] or [PLAIN]
    return first if all(other == first for other in others) else PLAIN


def traits_of_shape(shape: TypeShape, is_untyped: bool = False) -> Traits:
    """Return the traits of a described value. Only within an untyped part are decimals and dates strings."""
    is_untyped = is_untyped or shape.kind == "any"
    shape = shape.actual
    if shape.kind in (UUID, DURATION, "timestamp", "time") or (
        shape.kind in (DECIMAL, "date") and is_untyped
    ):
        return Traits(shape.kind)
    if shape.element is not None:
        return Traits(element=traits_of_shape(shape.element, is_untyped)) or PLAIN
    return (
        Traits(fields={field.name: traits_of_shape(field.shape, is_untyped) for field in shape.fields})
        or PLAIN
    )


def described_traits(source: TopicSource, description: Description) -> Traits:
    """Return the traits of the rows of a described topic."""
    key = (
        PLAIN
        if description.key is None or not description.is_declared
        else traits_of_shape(description.key.shape)
    )
    value = PLAIN if description.value is None else traits_of_shape(description.value.shape)
    return _row_traits(source, key, value)


def output_traits(source: TopicSource, shape: TypeShape) -> Traits:
    """Return the traits of the rows of an application's output, whose values have a shape."""
    if source.columns.get("rowvalue") != UNKNOWN:
        return PLAIN
    if shape.kind in ("long", "double"):  # SQL reads a number without fields as its text
        return _row_traits(source, PLAIN, Traits(DECIMAL, stays_text=True))
    return _row_traits(source, PLAIN, traits_of_shape(shape, is_untyped=True))


def with_inferred_traits(source: TopicSource, row: Traits, is_pull: bool) -> Traits:
    """Add the traits of the times that are strings, and of the UUID keys of an event store or an application."""
    columns = dict(row.fields)
    # A persistent query recognizes its event time by name, in OVER and in the bounds of a join.
    event_time = "" if is_pull or source.event_time is None else source.event_time.column.upper()
    for name, traits in row.fields.items():
        type = source.columns.get(name)
        if traits.has_times and type and not type.contains("TIMESTAMP") and name.upper() != event_time:
            columns[name] = _with_text_times(traits)
    key = None if source.reading is None else source.reading.description.key
    is_uuid = key is not None and key.shape.kind == UUID and key.window_ms is None and key.format != "row"
    if is_uuid or (source.output_types and source.output_types.key_kind == UUID):
        columns |= dict.fromkeys(filter(source.key_column, ("key", "rowkey")), Traits(UUID))
    return replace(row, fields=columns) or PLAIN


def _with_text_times(traits: Traits) -> Traits:
    return replace(
        traits,
        is_text_time=traits.kind == "timestamp",
        element=traits.element and _with_text_times(traits.element),
        fields={name: _with_text_times(field) for name, field in traits.fields.items()},
    )


def _row_traits(source: TopicSource, key: Traits, value: Traits) -> Traits:
    if not key and not value:
        return PLAIN
    columns = {"key": key, "rowkey": key, "value": value, "rowvalue": value}
    for name in source.regular_columns:
        columns[name] = value.field(name)
        if columns[name].kind in ORDERED and source.columns[name].is_number:
            columns[name] = Traits(NUMBER)
    return Traits(fields=columns)
