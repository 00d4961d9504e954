"""Write a dropped table again, without repeating records in the other tables of its partitions.

The state is in rows of the offsets table, so it changes atomically with the positions. PLACE identifies a
connector and partition (see `sink_positions.py`).

    refill PLACE                   the position before it was rewound, or 0 once it has caught up
    table [SCHEMA,NAME] of PLACE   during a refill, the first offset that the table needs

A table gets its row with its first record, and one without a row needs nothing from a refill. A position without
a `refill` row was stored by a release that did not record tables.
"""

import re
from collections.abc import Collection, Mapping
from typing import Final

import msgspec

from streamlog.connectors.databases.table_names import TableName
from streamlog.connectors.running.sink_positions import current_positions

_DROPPED: Final = -1
"""The offset of a table that has not been created again. It causes no further rewind."""
_TABLE_ROW: Final = re.compile(r"table (\[.*\]) of (.*)")

type Rows = Mapping[str, int]


def written_tables(rows: Rows) -> list[tuple[str, TableName]]:
    """Return each place with each table that holds its records."""
    return [
        (match[2], msgspec.json.decode(match[1], type=TableName))
        for key, offset in rows.items()
        if offset != _DROPPED and (match := _TABLE_ROW.fullmatch(key))
    ]


def rewound(rows: Rows, dropped: Collection[TableName]) -> dict[str, int]:
    """Return the changed rows that start a refill of these tables, for all connectors that have written them."""
    written, positions, changed = written_tables(rows), current_positions(rows), {}
    places = {place for place, table in written if table in dropped and place in positions}
    for place, table in written:
        if place in places:
            position, end, key = positions[place], refill_end(rows, place), _table_row(place, table)
            changed[key] = _DROPPED if table in dropped else max(position.offset, rows[key] if end else 0)
            changed |= {position.key: 0, _refill_row(place): max(position.offset, end or 0)}
    return changed


def assumed(rows: Rows, connector: str, table: TableName) -> dict[str, int]:
    """Return the rows which say that a table has the records of a connector's positions without recorded tables."""
    return {
        _table_row(place, table): 0
        for place, position in current_positions(rows).items()
        if place.startswith(f"{connector} ") and position.offset and refill_end(rows, place) is None
    }


def refill_end(rows: Rows, place: str) -> int | None:
    """Return the offset at which a refill ends, 0 if there is none, or `None` if tables were not recorded."""
    return rows.get(_refill_row(place))


def first_needed(rows: Rows, place: str, table: TableName) -> int:
    """Return the first offset that a table needs during a refill."""
    return rows.get(_table_row(place, table), rows[_refill_row(place)])


def after_write(rows: Rows, positions: Rows, written: Collection[tuple[str, TableName]]) -> dict[str, int]:
    """Return the changed rows to store with new positions. A reset ends a refill."""
    keys = (_table_row(place, table) for place, table in written)
    changed = {key: 0 for key in keys if rows.get(key, _DROPPED) == _DROPPED}
    for place, position in current_positions(positions).items():
        end = refill_end(rows, place)
        if end is None or (end and not rows.get(position.key, end) < position.offset < end):
            changed[_refill_row(place)] = 0
    return changed


def _refill_row(place: str) -> str:
    return f"refill {place}"


def _table_row(place: str, table: TableName) -> str:
    return f"table {msgspec.json.encode(table).decode()} of {place}"
