"""Find out which keys a table considers equal, such as `a` and `A` in a collation that ignores case.

Most key columns compare as their converted values do in Python. For the others, PostgreSQL and MySQL are queried
once for each batch, and SQLite's catalog names one of its three collations.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import Any, Final

from streamlog.connectors.databases.column_values import is_money, json_text, without_domains
from streamlog.connectors.databases.databases import Database
from streamlog.connectors.databases.entries import Fields
from streamlog.connectors.databases.sqlite_keys import as_integer

_POSTGRESQL_TYPE: Final = """
SELECT format_type(atttypid, atttypmod),
  CASE WHEN attcollation = typcollation THEN '' ELSE format(' COLLATE %s.%I', collnamespace::regnamespace, collname) END,
  collisdeterministic
FROM pg_attribute JOIN pg_type t ON t.oid = atttypid LEFT JOIN pg_collation c ON c.oid = attcollation
WHERE attrelid = CAST(:table AS regclass) AND attname = :name"""
_MYSQL_COLLATION: Final = """
SELECT character_set_name, collation_name FROM information_schema.columns
WHERE table_schema = COALESCE(:schema, DATABASE()) AND table_name = :table AND column_name = :name"""
_SQLITE_COLLATIONS: Final[dict[str, Callable[[str], object]]] = {
    "NOCASE": lambda value: value.encode().lower(),  # ASCII letters only
    "RTRIM": lambda value: value.rstrip(" "),
}
_WEIGHTS_MAX: Final = 250
"""The number of strings in one MySQL query."""

_Weigh = Callable[[list[str]], list[object]]
"""A function that returns equal values for equal strings. It raises `ValueError` if one is invalid."""


class KeyEquality:
    """The comparison of one table's keys."""

    def __init__(
        self, database: Database, connection: Any, table: Any, keys: Mapping[str, str | None]
    ) -> None:
        """Read the types of the key columns. On SQLite, `keys` has the collation of each one in its index."""
        self._sa, self._table, self._keys = database.sa, table, keys
        self.casts: dict[str, Any] = {}
        """The type for each PostgreSQL column that cannot be compared with an untyped parameter."""
        self._weighers: dict[str, _Weigh] = {}
        for name, collation in keys.items():
            column = table.columns[name]
            if database.dialect == "sqlite":
                fold = _SQLITE_COLLATIONS.get((collation or "").upper())
                if fold is None and isinstance(column.type, database.sa.types.NullType):
                    fold = as_integer
                weigh: _Weigh | None = None if fold is None else partial(_folded, fold)
            elif database.dialect == "mysql":
                weigh = _mysql_weigher(database, connection, column)
            else:
                weigh = _postgresql_weigher(database, connection, column)
                if (kind := _postgresql_cast(database, connection, column)) is not None:
                    self.casts[name] = kind
            if weigh is not None:
                self._weighers[name] = weigh

    def matches(self, key: Fields) -> list[Any]:
        """Return the conditions that select the row with this key, with parameters named `streamlog_key_N`."""
        sa, conditions = self._sa, []
        for index, (name, collation) in enumerate(self._keys.items()):
            column = self._table.columns[name]
            # SQLAlchemy has no operators for domains and money.
            if hasattr(column.type, "data_type") or is_money(column.type):
                column = sa.type_coerce(column, sa.types.NullType())
            value = sa.bindparam(f"streamlog_key_{index}", key.get(name), column.type)
            if name in self.casts:
                column, value = (
                    operand.op("::")(self.casts[name]).self_group() for operand in (column, value)
                )
            conditions.append((sa.collate(column, collation) if collation else column) == value)
        return conditions

    def keys_of(self, rows: list[Fields]) -> list[object | None]:
        """Return a hashable key for each row, or `None` if a part of it is missing.

        The results of one call are equal exactly if the table considers the keys equal.
        """
        columns = []
        for name in self._keys:
            values = [row.get(name) for row in rows]
            if name in self._weighers:
                weights = _weights(self._weighers[name], list({v for v in values if isinstance(v, str)}))
                values = [weights.get(value, value) if isinstance(value, str) else value for value in values]
            columns.append([json_text(v) if isinstance(v, (dict, list)) else v for v in values])
        if len(columns) == 1:
            return columns[0]
        return [None if None in key else key for key in zip(*columns, strict=True)] or [None] * len(rows)


def _weights(weigh: _Weigh, values: list[str]) -> dict[str, object]:
    """Return the weight of each valid string. The others are rejected when their rows are written."""
    try:
        weights = weigh(values) if values else []
    except ValueError:
        values = _valid(weigh, values)
        weights = weigh(values) if values else []
    return dict(zip(values, weights, strict=True))


def _valid(weigh: _Weigh, values: list[str]) -> list[str]:
    try:
        weigh(values)
        return values
    except ValueError:
        half = len(values) // 2
        return [*_valid(weigh, values[:half]), *_valid(weigh, values[half:])] if half else []


def _folded(fold: Callable[[str], object], values: list[str]) -> list[object]:
    return list(map(fold, values))


def postgresql_type(database: Database, connection: Any, column: Any) -> tuple[str, str, bool]:
    """Return a column's type, its COLLATE clause or an empty string, and whether the collation compares bytes."""
    names = {"table": database.qualified(column.table), "name": column.name}
    kind, collation, is_deterministic = connection.execute(database.sa.text(_POSTGRESQL_TYPE), names).one()
    return kind, collation, bool(is_deterministic)


def _postgresql_cast(database: Database, connection: Any, column: Any) -> Any:
    sa, base = database.sa, without_domains(column.type)
    if isinstance(base, sa.Enum) and base is not column.type:
        return sa.literal_column(base.compile(dialect=database.engine.dialect))
    if isinstance(base, (sa.JSON, sa.ARRAY, sa.types.NullType)) or is_money(base):  # NullType: a composite
        return sa.literal_column(postgresql_type(database, connection, column)[0])
    return None


def _postgresql_weigher(database: Database, connection: Any, column: Any) -> _Weigh | None:
    sa = database.sa
    if isinstance(column.type, (sa.Integer, sa.Uuid, sa.Date, sa.Enum)):
        return None
    kind, collation, is_deterministic = postgresql_type(database, connection, column)
    if is_deterministic and kind.partition("(")[0] in ("text", "character varying"):
        return None
    typed = f"CAST(value AS {kind}){collation}"
    query = sa.text(
        "SELECT min(value) OVER (PARTITION BY {}) ".format(typed.replace(":", "\\:"))
        + "FROM unnest(CAST(:values AS text[])) WITH ORDINALITY AS given (value, number) ORDER BY number"
    )

    def weigh(values: list[str]) -> list[object]:
        with database.transaction() as connection:
            return list(connection.scalars(query, {"values": values}))

    return weigh


def _mysql_weigher(database: Database, connection: Any, column: Any) -> _Weigh | None:
    sa = database.sa
    if not isinstance(column.type, sa.String):
        return None
    names = {"schema": column.table.schema, "table": column.table.name, "name": column.name}
    charset, collation = connection.execute(sa.text(_MYSQL_COLLATION), names).first()
    is_char = isinstance(column.type, sa.CHAR)
    if collation is None or (collation.endswith(("_nopad_bin", "_0900_bin")) and not is_char):
        return None
    collated = f"CONVERT(%s USING {charset}) COLLATE {collation}"
    ignores_padding = is_char or connection.exec_driver_sql(f"SELECT {collated} = ''", (" ",)).scalar()

    def weigh(values: list[str]) -> list[object]:
        weights: list[object] = []
        with database.transaction() as connection:
            for start in range(0, len(values), _WEIGHTS_MAX):
                some = [v.rstrip(" ") if ignores_padding else v for v in values[start : start + _WEIGHTS_MAX]]
                query = "SELECT " + ", ".join([f"WEIGHT_STRING({collated}) AS w"] * len(some))
                weights += connection.exec_driver_sql(query, tuple(some)).one()
        # CONVERT writes `?` for a character that the column cannot hold.
        return [(weight, value.count("?")) for weight, value in zip(weights, values, strict=True)]

    return weigh
