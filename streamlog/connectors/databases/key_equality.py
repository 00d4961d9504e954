"""Find out which keys a table considers equal, such as `a` and `A` in a collation that ignores case.

Most key columns compare as their converted values do in Python. For the others, PostgreSQL and MySQL are queried
once for each batch, and SQLite's catalog names one of its three collations.
"""

from collections.abc import Mapping
from typing import Any

from streamlog.connectors.databases.column_values import json_text
from streamlog.connectors.databases.databases import Database, Weigher
from streamlog.connectors.databases.entries import Fields
from streamlog.connectors.databases.sql_types import is_money, sa


class KeyEquality:
    """The comparison of one table's keys."""

    def __init__(
        self, database: Database, connection: Any, table: Any, keys: Mapping[str, str | None]
    ) -> None:
        """Read the types of the key columns. On SQLite, `keys` has the collation of each one in its index."""
        self._table, self._keys = table, keys
        self.casts: dict[str, Any] = {}
        """The type for each column that cannot be compared with an untyped parameter."""
        self._weighers: dict[str, Weigher] = {}
        for name, collation in keys.items():
            if weigh := database.weigher(connection, table.columns[name], collation):
                self._weighers[name] = weigh
            if (kind := database.key_cast(connection, table.columns[name])) is not None:
                self.casts[name] = kind

    def operand(self, name: str) -> Any:
        """Return a key column for a comparison. SQLAlchemy has no operators for domains and money."""
        column = self._table.columns[name]
        lacks_operators = hasattr(column.type, "data_type") or is_money(column.type)
        return sa.type_coerce(column, sa.types.NullType()) if lacks_operators else column

    def matches(self, key: Fields) -> list[Any]:
        """Return the conditions that select the row with this key, with parameters named `streamlog_key_N`."""
        conditions = []
        for index, (name, collation) in enumerate(self._keys.items()):
            column = self.operand(name)
            value = sa.bindparam(f"streamlog_key_{index}", key.get(name), column.type)
            if name in self.casts:
                column, value = (
                    operand.op("::")(self.casts[name]).self_group() for operand in (column, value)
                )
            if collation:  # SQLAlchemy has no COLLATE for dates
                column = sa.collate(sa.type_coerce(column, sa.types.NullType()), collation)
            conditions.append(column == value)
        return conditions

    def keys_of(self, rows: list[Fields]) -> list[object | None]:
        """Return a hashable key for each row, or `None` if a part of it is missing.

        The results of one call are equal exactly if the table considers the keys equal.
        """
        return self.keys_in({name: [row.get(name) for row in rows] for name in self._keys}) or [None] * len(
            rows
        )

    def keys_in(self, by_name: Mapping[str, list[Any]]) -> list[object | None]:
        """Like `keys_of`, but for columns. The result is empty if the table has no key."""
        columns = []
        for name in self._keys:
            values = by_name[name]
            if name in self._weighers:
                weights = _weights(self._weighers[name], list({v for v in values if isinstance(v, str)}))
                values = [weights.get(value, value) if isinstance(value, str) else value for value in values]
            columns.append([json_text(v) if isinstance(v, (dict, list)) else v for v in values])
        if len(columns) == 1:
            return columns[0]
        return [None if None in key else key for key in zip(*columns, strict=True)]


def _weights(weigh: Weigher, values: list[str]) -> dict[str, object]:
    """Return the weight of each valid string. The others are rejected when their rows are written."""
    try:
        weights = weigh(values) if values else []
    except ValueError:
        values = _valid(weigh, values)
        weights = weigh(values) if values else []
    return dict(zip(values, weights, strict=True))


def _valid(weigh: Weigher, values: list[str]) -> list[str]:
    try:
        weigh(values)
        return values
    except ValueError:
        half = len(values) // 2
        return [*_valid(weigh, values[:half]), *_valid(weigh, values[half:])] if half else []
