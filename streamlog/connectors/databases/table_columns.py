"""Convert a batch that only inserts or replaces rows to the columns of its table.

A batch needs `row_identity.py` and `row_changes.py` instead if its records must be judged one by one: it has a
tombstone, a new field or a value that does not fit, or it is not plain which row a key selects.
"""

import re
from collections.abc import Collection
from functools import partial
from typing import Any, Final

import msgspec

from streamlog.connectors.databases.column_values import converted_column
from streamlog.connectors.databases.entries import ORIGIN, fields_of, native_decimal
from streamlog.connectors.databases.postgres_changes import TABLE
from streamlog.connectors.databases.tables import Target
from streamlog.connectors.running.schema_headers import KEY_VERSIONS, key_schema
from streamlog.files.column_types import ColumnTypes
from streamlog.files.typed_columns import BatchTypes, examples, field_reader, read_cells, typed_column
from streamlog.record import Record
from streamlog.values.numbers import DECODER

type Columns = dict[str, list[Any]]

_JSON: Final = re.compile(b'[{"]')


def table_columns(
    target: Target,
    records: list[Record],
    is_by_fields: bool,
    ignores_keys: bool,
    optional: Collection[str] = (),
) -> Columns | None:
    """Return the values of each written column, or None if the batch must be handled by rows.

    Of the records for one row, only the last is kept.

    Args:
        target: The table of all records.
        records: The batch.
        is_by_fields: Whether record keys cannot select the table's rows.
        ignores_keys: Whether that is known, so that keys need not be compared with fields.
        optional: The fields to leave out if the table has no column for them.
    """
    has_plain_upserts = target.constraints.allows_upsert and not target.constraints.triggers
    if (
        target.computed_keys
        or target.spellings
        or target.has_quoted_keys
        or (target.keys and not has_plain_upserts)
    ):
        return None
    values = [record.value for record in records]
    if None in values:
        return None
    try:
        columns, cells = _of_values(target, records, values, optional)
        if (target.event_key or not ignores_keys) and any(record.key is not None for record in records):
            columns |= _of_keys(target, records, columns, cells, is_by_fields)
    except ValueError, msgspec.DecodeError:
        return None
    for name, _ in target.origin:
        columns[name] = field_reader(name.removeprefix("_"))(records)
    needed = {*target.keys, *target.required, *(target.generated & columns.keys())}
    if any(name not in columns or None in columns[name] for name in needed):
        return None
    columns = {name: columns[name] for name in target.written_columns(columns)}
    last_rows = {key: row for row, key in enumerate(target.equality.keys_in(columns))}
    if 0 < len(last_rows) < len(records):
        rows = sorted(last_rows.values())
        return {name: [column[row] for row in rows] for name, column in columns.items()}
    return columns or None


def _of_values(
    target: Target, records: list[Record], values: list[bytes], optional: Collection[str]
) -> tuple[Columns, Columns]:
    """Return the converted fields by column, and their cells. Raise ValueError if any needs another treatment."""
    cells = read_cells(values, DECODER, (fields_of(record, DECODER) for record in records))
    types, columns = BatchTypes([record.headers for record in records]), {}
    for name, field in target.by_column({name: name for name in cells.columns}).items():
        if name in optional and not target.has_column(name):
            continue
        column = cells.columns[field]
        if (
            name not in target.converters
            or name in ORIGIN
            or (name in target.untyped and column.count(None) < len(column))
            or (name not in target.nullable and len(cells.rows_with(field)) < len(column))
        ):
            raise ValueError
        column = types.converted(column, partial(_typed, field, name in target.parsed))
        columns[name] = converted_column(target.converters[name], column)
    return columns, cells.columns


def _typed(name: str, is_parsed: bool, types: ColumnTypes, cells: list[Any]) -> list[Any]:
    """Return the values for a column's converter. It reads native JSON itself, and text keeps its spelling."""
    if types.is_native:
        return (
            [native_decimal(name, types, cell) for cell in cells]
            if types.types.get(name) == "decimal"
            else cells
        )
    return typed_column(name, types, cells) if is_parsed else cells


def _of_keys(
    target: Target, records: list[Record], columns: Columns, cells: Columns, is_by_fields: bool
) -> Columns:
    """Return the column that the record keys fill, if any. Raise ValueError if they may contradict the fields."""
    for record in examples(records):
        schema = key_schema(record)
        if schema.windowed or KEY_VERSIONS in dict(record.headers) or not (target.keys or schema.is_of_event):
            raise ValueError
    keys = [record.key for record in records]
    names = [target.event_key] if target.event_key else target.keys
    if not names or None in keys or target.binary_key(records[0]):
        raise ValueError
    if len(names) == 1 and not _JSON.search(b"".join(keys)):
        [name], strings = names, list(map(bytes.decode, keys))
        if name in columns and strings == list(map(str, columns[name])):
            return {}
        if name in columns or is_by_fields or target.has_named_key:
            raise ValueError
        return {name: converted_column(target.converters[name], strings)}
    fields = read_cells(keys, DECODER, [{}] * len(keys)).columns
    if set(map(type, fields.get(TABLE, ()))) == {str}:
        del fields[TABLE]
    if not target.keys or fields != {name: cells.get(name) for name in names}:
        raise ValueError
    return {}
