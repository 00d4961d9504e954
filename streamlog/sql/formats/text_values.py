"""Convert the strings within decoded JSON to the types that they are known to have, such as INTERVAL and UUID."""

from collections.abc import Sequence

from streamlog.sql.formats.column_decoders import Report, from_json, parsed_strings, report_losses
from streamlog.sql.formats.typed_json import FieldReader
from streamlog.sql.functions.types import ANY, NESTED, UNKNOWN, UUID, SqlType, cast
from streamlog.sql.functions.uuids import standard_uuid, standard_uuids
from streamlog.sql.typedefs import Column, SqlValue


def regular_values(column: Column, type: SqlType) -> Column | None:
    """Convert a column if that can lose nothing, or else return None. A nested value that does not fit stays as it is."""
    if type == UUID:
        return standard_uuids(column)
    if type.name in NESTED:
        return [_nested(value, type) for value in column]
    return parsed_strings(column, type)


def with_regular_values(
    read: FieldReader, types: Sequence[tuple[int, SqlType]], values: list[bytes | None]
) -> list[Column] | None:
    """Call a reader, and apply `regular_values` to its columns at some positions."""
    if (columns := read(values)) is None:
        return None
    for position, type in types:
        if (converted := regular_values(columns[position], type)) is None:
            return None
        columns[position] = converted
    return columns


def text_values(name: str, column: Column, type: SqlType, report: Report) -> Column:
    """Convert a column, and report the values that do not fit."""
    if (regular := regular_values(column, type)) is not None:
        return regular
    converted = from_json(column, type)
    report_losses(name, type, column, converted, report)
    return converted


def _nested(value: SqlValue, type: SqlType) -> SqlValue:
    if type.name == ANY or value is None:
        return value
    if isinstance(value, list):
        return [_nested(item, type.element or UNKNOWN) for item in value]
    if isinstance(value, dict):
        fields = dict(type.fields)
        return {
            name: _nested(item, fields.get(name) or type.element or UNKNOWN) for name, item in value.items()
        }
    if type == UUID:
        return standard_uuid(value)
    converted = cast(value, type) if type.is_from_text else None
    return value if converted is None else converted
