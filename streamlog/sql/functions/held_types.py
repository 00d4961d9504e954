"""The strings that hold values of another type; see `SqlType.holds`.

    A string that holds     comes from                                   and is
    a UUID                  a class or an import                         in its standard spelling; the type UUID
    `TIME_TEXT`             undeclared JSON                              ordered by time, but otherwise a string
    `NUMBER_TEXT`           the bare numbers that an application writes  ordered by value, but otherwise a string
    any other type          a query that 0.5.0 stored                    compared by value, but grouped by its text

A query of 0.5.0 keeps reading durations, UUIDs, and the decimals and times of untyped classes as strings until it is
rebuilt, because its keys and stored rows have their spelling.
"""

from typing import Final

from msgspec.structs import replace

from streamlog.sql.functions.types import ANY, NESTED, UNKNOWN, UUID, SqlType

TIME_TEXT: Final = SqlType("TIME TEXT")
NUMBER_TEXT: Final = SqlType("NUMBER TEXT")
STANDARD_UUID: Final = SqlType("UUID")
ANY_UUID: Final = SqlType("UUID TEXT")
"""A UUID in any spelling, which a join converts."""
UUID_KEY: Final = SqlType("UUID KEY")
"""The same in the key of another query, which a join with another UUID takes as it is."""
RAW_UUID: Final = SqlType("RAW UUID")
"""The same in a query that has `KeyForms.has_raw_uuids`, so that no join converts it."""
UUIDS: Final = (STANDARD_UUID, ANY_UUID, UUID_KEY, RAW_UUID)


def holding(type: SqlType, actual: SqlType, uuid: SqlType = ANY_UUID) -> SqlType:
    """Note in the type of some strings, at any depth, what their `actual` type is. A UUID becomes `uuid`."""
    if type.name in ("STRING", ANY):
        held = _without_strings(actual, uuid)
        return type if held == UNKNOWN else replace(type, holds=held)
    if type.element is not None and actual.element is not None:
        return replace(type, element=holding(type.element, actual.element, uuid))
    fields = dict(actual.fields)
    if type.fields and fields:
        pairs = ((name, holding(own, fields.get(name, UNKNOWN), uuid)) for name, own in type.fields)
        return replace(type, fields=tuple(pairs))
    is_open = type.name in NESTED and type.name == actual.name  # It was inferred, without its parts.
    return replace(type, holds=_without_strings(actual, uuid)) if is_open else type


def _without_strings(actual: SqlType, uuid: SqlType) -> SqlType:
    return actual.mapped(lambda part: uuid if part == UUID else part.holds or part)


def actual_of(type: SqlType) -> SqlType:
    """Return the type that `holding` has noted, where the values can be converted to it."""

    def converted(part: SqlType) -> SqlType:
        if part.holds is None or part.holds in (TIME_TEXT, NUMBER_TEXT):
            return part
        return part.holds.mapped(lambda held: UUID if held in UUIDS else held)

    return type.mapped(converted)


def has_held(type: SqlType) -> bool:
    """Return whether a type has strings that hold another, at any depth."""
    return type.mapped(lambda part: replace(part, holds=None)) != type


def element_of(type: SqlType) -> SqlType:
    """Return the type of an array's or a map's elements."""
    return _part(type.element, type.holds and type.holds.element)


def field_of(type: SqlType, name: str, own: SqlType | None) -> SqlType:
    """Return the type of a struct's field or a map's entry. `own` is the one that the struct itself has for it."""
    held = type.holds
    if held is None:
        return own or (UNKNOWN if type.element is None else _part(None, type.element.holds))
    matches = [part for field, part in held.fields if field.upper() == name.upper()]
    return _part(own, dict(held.fields).get(name) or next(iter(matches), held.element))


def _part(own: SqlType | None, held: SqlType | None) -> SqlType:
    return (own or UNKNOWN) if held in (None, UNKNOWN) else replace(own or UNKNOWN, holds=held)
