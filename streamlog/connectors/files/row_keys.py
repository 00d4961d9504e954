"""Take the keys of records from the columns of their rows.

A key has the plain form of `values.keys`, after the column's type is applied: `1.234,0` in one file and `1234`
in another are the same key. Several columns form a JSON object.
"""

from collections.abc import Sequence
from typing import Any

import msgspec
from msgspec.structs import replace

from streamlog.errors import UnsupportedOperationError
from streamlog.files.column_types import types_of
from streamlog.record import Record
from streamlog.values.numbers import trimmed
lazy from streamlog.files.json_numbers import LOSSLESS
lazy from streamlog.values.keys import written_key


def with_keys(records: list[Record], columns: Sequence[str], is_first: bool = True) -> list[Record]:
    """Return records with keys from `columns`. A row that has no value in one of them is left as it is.

    Raises:
        UnsupportedOperationError: These are a file's first rows, and none has the column.
    """
    if not columns:
        return records
    rows = list(map(_row, records))
    names = dict.fromkeys(name for row in rows for name in row)
    by_case = {name.casefold(): name for name in names}
    fields = {
        column: column if column in names else by_case.get(column.casefold(), column) for column in columns
    }
    for field in fields.values():
        if is_first and names and field not in names:
            raise UnsupportedOperationError(f"has no key column {field!r}; it has {', '.join(names):.200}")
    return [_with_key(record, row, fields) for record, row in zip(records, rows, strict=True)]


def _row(record: Record) -> dict[str, Any]:
    try:
        row = LOSSLESS.decode(record.value or b"")
    except msgspec.DecodeError, UnicodeDecodeError:
        return {}
    return row if isinstance(row, dict) else {}


def _with_key(record: Record, row: dict[str, Any], fields: dict[str, str]) -> Record:
    cells = {field: row.get(field) for field in fields.values()}
    if types := types_of(record.headers):
        types.convert(cells)
    values = [cells[field] for field in fields.values()]
    if None in values:
        return record
    value = trimmed(dict(zip(fields, values, strict=True)) if len(values) > 1 else values[0])
    key = written_key(value)
    return replace(record, key=key if isinstance(value, (str, bytes)) else key.strip(b'"'))
