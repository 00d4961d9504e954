"""A fast path that decodes JSON objects directly into table rows.

    {"id":1,"who":"ann"}  --msgspec, using the column types-->  (1, "ann")

This is several times faster than checking each field in Python, but it accepts only exact matches. If any
record does not match, the whole batch falls back to `tables.py`, which can report the reason. Among records
with the same key, the last one wins.
"""

from __future__ import annotations

from decimal import Decimal
from operator import itemgetter
from typing import Any

import msgspec

from streamlog.record import Record


class Shape:
    """A decoder for records that exactly match the columns of one table."""

    def __init__(
        self, columns: list[tuple[str, Any, bool]], places: tuple[str, ...], keys: list[str]
    ) -> None:
        """Create a decoder.

        Args:
            columns: The name and type of each column, and whether a record may omit it.
            places: The names of the partition, offset and timestamp columns, if the table has them.
            keys: The names of the primary key columns.
        """
        self.names = [*(name for name, *_ in columns), *places]
        fields: list[Any] = [
            (f"f{number}", kind, *([None] if is_optional else []))
            for number, (_, kind, is_optional) in enumerate(columns)
        ]
        row = msgspec.defstruct(
            "Row",
            fields,
            rename={f"f{number}": name for number, (name, *_) in enumerate(columns)},
            kw_only=True,
            forbid_unknown_fields=True,
            gc=False,
        )
        self._decode = msgspec.json.Decoder(row).decode
        self._has_places = bool(places)
        self._key = itemgetter(*map(self.names.index, keys)) if keys else None

    def rows(self, records: list[Record]) -> list[tuple[Any, ...]] | None:
        """Decode records into rows, or return `None` if any record does not match."""
        try:
            found = map(self._decode, [record.value or b"" for record in records])
            rows = list(map(msgspec.structs.astuple, found))
        except msgspec.DecodeError:
            return None
        if self._has_places:
            places = [(record.partition, record.offset, record.timestamp) for record in records]
            rows = [row + place for row, place in zip(rows, places, strict=True)]
        return (
            rows if self._key is None else list(dict(zip(map(self._key, rows), rows, strict=True)).values())
        )


def shape_of(sa: Any, table: Any, places: tuple[str, ...]) -> Shape | None:
    """Return the `Shape` for a table, or `None` if a column does not map to a single JSON type.

    Args:
        sa: The `sqlalchemy` module.
        table: The SQLAlchemy table.
        places: The names of the partition, offset and timestamp columns. The table must have all or none.
    """
    there = tuple(name for name in places if name in table.columns)
    if there not in ((), places):
        return None
    columns: list[tuple[str, Any, bool]] = []
    for column in table.columns:
        if column.computed is not None or column.name in there:
            continue
        kind = _type_of(sa, column.type)
        if kind is None:
            return None
        may_lack = column.nullable and column.server_default is None
        columns.append((str(column.name), kind | None if column.nullable else kind, may_lack))
    return Shape(columns, there, [str(column.name) for column in table.primary_key])


def _type_of(sa: Any, kind: Any) -> Any:
    of_json = (
        *((sa.Boolean, bool), (sa.Integer, int), (sa.Float, float)),
        *((sa.Numeric, Decimal), (sa.String, str)),
    )
    return next((found for of, found in of_json if isinstance(kind, of)), None)
