"""Create tables for entries, add columns for new fields, and widen columns for new values.

A column is widened only if `auto_evolve` is set, with two exceptions for tables that the sink created, whose
types are a guess from the first batch: a float column becomes an exact one rather than lose digits, and the
columns of a CSV file follow its later rows.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Any, Final

from streamlog.connectors.databases import mysql
from streamlog.connectors.databases.column_values import (
    AnyValue,
    converter_for,
    is_number_type,
    is_parsed_type,
    warn_of_text,
)
from streamlog.connectors.databases.databases import Database
from streamlog.connectors.databases.entries import ALTERNATE_KEY, KEY, ORIGIN, RowEntry, hides_key
from streamlog.connectors.databases.inference import inferred_kinds
from streamlog.connectors.databases.key_equality import postgresql_type
from streamlog.connectors.databases.row_identity import key_fields
from streamlog.connectors.databases.table_names import TableName, is_identifier
from streamlog.connectors.databases.tables import INFERRED, Target
from streamlog.errors import ConnectorError

_MYSQL_DECIMAL: Final = (65, 30)
"""The largest precision and scale."""
_MYSQL_VARCHAR_MAX: Final = 16_383
_COLUMNS_MAX: Final = {"sqlite": 2_000, "postgresql": 1_600, "mysql": 1_017}


class TableDefinitions:
    """Create and alter the tables of one sink."""

    def __init__(self, database: Database, key: str | None, auto_evolve: bool) -> None:
        self._database = database
        self._sa = database.sa
        self._key = key
        self._auto_evolve = auto_evolve
        self._failures: dict[str, str] = {}
        """For each column that the last call of `widened` could not widen, the database's error."""

    def target_for(self, connection: Any, name: TableName, entries: list[RowEntry]) -> Target | None:
        """Return a table that has a column for every field of `entries`, creating it if necessary.

        Returns:
            The table, or `None` if it does not exist and the entries need no columns.

        Raises:
            ConnectorError: Columns are missing and `auto_evolve` is not set. The message contains the
                statements that add them.
        """
        self._database.lock_definition(connection, name.name)
        if not self._sa.inspect(connection).has_table(name.name, name.schema):
            types = self._inferred_types(entries)
            if not types:
                return None  # only deletions, and nothing to delete
            self._create(connection, name, types, entries)
        target = Target(self._database, connection, name, self._key)
        if target.has_columns_for(entries):
            return target
        types = target.by_column(self._inferred_types(entries))
        missing = {column: kind for column, kind in types.items() if not target.has_column(column)}
        statements = [
            self._alter(target, f"ADD COLUMN {self._database.quoted(column)} {self._compiled(kind)}")
            for column, kind in missing.items()
        ]
        if not self._auto_evolve:
            raise ConnectorError(
                f"table {target.table.fullname!r} has no column {next(iter(missing))!r}. "
                f"Add it, or set auto_evolve=True: {'; '.join(statements)}"
            )
        for statement in statements:
            self._define(connection, self._statement(statement))
        return Target(self._database, connection, name, self._key)

    def invalid_name(self, entry: RowEntry, target: Target | None) -> ValueError | None:
        """Return an error if an entry needs a new column that the database would reject or rename."""
        dialect = self._database.dialect
        names = [name for name, value in (entry.fields or {}).items() if value is not None]
        if target is None and self._key is None and isinstance(entry.key, dict):
            names += entry.key
        if len(set(names)) > _COLUMNS_MAX[dialect]:
            return ValueError(
                f"the record has more than {_COLUMNS_MAX[dialect]:,} fields, the limit for a table"
            )
        for name in names:
            if target is not None and name in target.types:
                continue
            if not is_identifier(name, dialect):
                return ValueError(
                    f"field {name!r:.100} is empty, invalid or too long for a column name; "
                    "rename it with transform="
                )
        return None

    def widened(self, target: Target, entries: list[RowEntry]) -> Target:
        """Widen columns, where that is allowed and possible, so that they hold the values of `entries`."""
        types, self._failures = {}, {}
        cells = {name for entry in entries if entry.cells for name in target.by_column(entry.cells)}
        for name, values in self._misfits(target, entries).items():
            from_csv = target.is_inferred and name in cells
            is_float = target.is_inferred and isinstance(target.types[name], self._sa.Float)
            allowed = self._auto_evolve or from_csv or is_float
            for kind in self._best_types(target, name, values, from_csv) if allowed else ():
                if self._widen(target, name, kind):
                    types[name] = kind
                    if from_csv and isinstance(kind, self._sa.String):
                        warn_of_text(name, target.table.fullname)
                    break
        if not types:
            return target
        with self._database.transaction() as connection:
            overrides = types if self._database.dialect == "sqlite" else None
            return Target(self._database, connection, target.name, self._key, overrides)

    def advice(self, target: Target, entry: RowEntry) -> str:
        """Return a sentence that explains how to make a rejected entry fit, or an empty string."""
        for name, values in self._misfits(target, [entry]).items():
            for kind in self._best_types(target, name, values, to_text=False):
                if name in self._failures:
                    return f". The column could not be widened: {self._failures[name]}"
                if self._database.dialect == "sqlite":
                    return ". Set auto_evolve=True to store it"
                return f". Widen it, or set auto_evolve=True: {self._widening(target, name, kind)}"
        return ""

    def table_options(self) -> dict[str, str]:
        """Return the dialect's options for a new table. A connection must have been opened."""
        return mysql.table_options(self._database.engine.dialect) if self._database.dialect == "mysql" else {}

    def key_type(self, kind: Any, count: int = 1) -> Any:
        """Return the type for one of `count` primary key columns. MySQL cannot index unbounded text."""
        if self._database.dialect == "mysql" and isinstance(kind, (self._sa.String, self._sa.JSON)):
            return self._sa.String(mysql.KEY_CHARACTERS_MAX // count)
        return kind

    # -- new tables and columns ------------------------------------------------------------------------------

    def _create(
        self, connection: Any, name: TableName, types: dict[str, Any], entries: list[RowEntry]
    ) -> None:
        sa, keys = self._sa, self._primary_key(entries)
        spellings = {self._spelling(key): key for key in keys}
        types = {spellings.get(self._spelling(column), column): kind for column, kind in types.items()}
        for key in keys:
            found = {entry.has_integer_key(key) for entry in entries if entry.key}
            types.setdefault(key, sa.BigInteger() if found == {True} else sa.Text())
        parts = [
            sa.Column(key, self.key_type(types[key], len(keys)), primary_key=True, autoincrement=False)
            for key in keys
        ]
        parts += [sa.Column(column, kind) for column, kind in types.items() if column not in keys]
        if not keys:
            parts += [
                sa.Column(column, sa.BigInteger)
                for column in ORIGIN
                if column not in map(self._spelling, types)
            ]
        if self._database.dialect == "sqlite":
            parts.append(sa.CheckConstraint("1", name=INFERRED))
        options = {"schema": name.schema, "comment": INFERRED, **self.table_options()}
        self._define(connection, sa.Table(name.name, sa.MetaData(), *parts, **options).create)

    def _spelling(self, name: str) -> str:
        """Return a string that is equal for names which cannot be separate columns."""
        return name if self._database.dialect == "postgresql" else self._database.folded(name)

    def _primary_key(self, entries: list[RowEntry]) -> list[str]:
        if self._key is not None:
            return [self._key]
        first = next((entry for entry in entries if entry.key), None)
        if first is not None and isinstance(first.key, dict):
            complete = [key for key in first.all_keys() if None not in key.values()]
            widest = max(complete or [first.key], key=len)
            return list(widest)
        keyed = [
            ({self._spelling(name): value for name, value in (entry.fields or {}).items()}, entry.key)
            for entry in entries
            if isinstance(entry.key, str)
        ]
        if not keyed:
            return []
        return [ALTERNATE_KEY if any(hides_key(fields, key) for fields, key in keyed) else KEY]

    def _inferred_types(self, entries: Iterable[RowEntry]) -> dict[str, Any]:
        dialect = self._database.dialect
        kinds = inferred_kinds(entries, self._spelling, holds_nan=dialect == "postgresql")
        return {name: self._type_for(kind) for name, kind in kinds.items() if is_identifier(name, dialect)}

    def _type_for(self, kind: str) -> Any:
        sa, dialect = self._sa, self._database.dialect
        return {
            "boolean": sa.Boolean(),
            "integer": sa.BigInteger(),
            "double": sa.Double(),
            "numeric": self._decimal(),
            "decimal": sa.Text() if dialect == "sqlite" else self._decimal(),
            "date": sa.Date(),
            "timestamp": self._timestamp(),
            "timestamptz": self._timestamp(True),
            "time": _mysql_types().TIME(fsp=6) if dialect == "mysql" else sa.Time(),
            "json": sa.JSON(),
            "text": self._text(),
        }[kind]

    def _decimal(self) -> Any:
        return self._sa.Numeric(*(_MYSQL_DECIMAL if self._database.dialect == "mysql" else ()))

    def _text(self) -> Any:
        return _mysql_types().LONGTEXT() if self._database.dialect == "mysql" else self._sa.Text()

    def _timestamp(self, has_zone: bool = False) -> Any:
        is_mysql = self._database.dialect == "mysql"
        return _mysql_types().DATETIME(fsp=6) if is_mysql else self._sa.DateTime(has_zone)

    # -- wider types -----------------------------------------------------------------------------------------

    def _misfits(self, target: Target, entries: list[RowEntry]) -> dict[str, list[Any]]:
        """Return the values that do not fit, by column. They include those that come from record keys."""
        found: dict[str, list[Any]] = {}
        for entry in entries:
            fields, cells = target.by_column(entry.fields or {}), target.by_column(entry.cells or {})
            values = [
                (
                    name,
                    value if not cells or is_parsed_type(self._sa, target.types.get(name)) else cells[name],
                )
                for name, value in fields.items()
            ]
            values += [item for item in key_fields(target, entry).items() if fields.get(item[0]) is None]
            if entry.fields is None:
                values += target.by_column(entry.new_key or {}).items()
            for name, value in values:
                if (
                    value is not None
                    and name in target.converters
                    and not _fits(target.converters[name], value)
                ):
                    found.setdefault(name, []).append(value)
        return found

    def _best_types(self, target: Target, name: str, values: list[Any], to_text: bool) -> list[Any]:
        """Return the wider types that hold any of `values`: those that hold the most first, then the narrowest."""
        if name in target.domains or (name in target.keys and self._database.dialect != "postgresql"):
            return []  # another type would lose the constraints of a domain
        if getattr(target.types[name], "zerofill", False):  # it implies UNSIGNED
            values = [value for value in values if not str(value).startswith("-")]
        counted = []
        for kind in self._wider_types(target, name, values, to_text):
            convert = converter_for(self._sa, kind, self._database.dialect)
            counted.append((sum(_fits(convert, value) for value in values), kind))
        return [kind for count, kind in sorted(counted, key=lambda pair: -pair[0]) if count]

    def _wider_types(self, target: Target, name: str, values: list[Any], to_text: bool) -> Iterator[Any]:
        """Yield the types that hold every value of a column's type, in order of preference."""
        sa, dialect, kind = self._sa, self._database.dialect, target.types[name]
        is_unsigned = getattr(kind, "unsigned", False)
        if isinstance(kind, sa.Integer) and not isinstance(kind, sa.BigInteger):
            if is_unsigned:
                yield _mysql_types().BIGINT(unsigned=True)
            yield sa.BigInteger()
        is_float = isinstance(kind, sa.Float)
        if is_number_type(sa, kind) and dialect == "mysql" and not is_float:
            digits, scale = getattr(kind, "precision", None) or 0, getattr(kind, "scale", None) or 0
            precision, scale_max = _MYSQL_DECIMAL
            scale = max(scale, min(scale_max, precision - digits + scale))
            if is_unsigned:
                yield _mysql_types().NUMERIC(precision, scale, unsigned=True)
            yield sa.Numeric(precision, scale)
        elif is_number_type(sa, kind) and (dialect == "postgresql" or not is_float):
            yield self._decimal()
        if isinstance(kind, sa.Date):
            yield AnyValue() if dialect == "sqlite" and to_text else self._timestamp()
        if isinstance(kind, sa.String):
            if not isinstance(kind, sa.Enum) and not hasattr(kind, "values"):
                yield from self._longer_strings(target.table.columns[name], values)
        elif to_text:
            yield AnyValue(is_float) if dialect == "sqlite" else self._text()

    def _longer_strings(self, column: Any, values: list[Any]) -> Iterator[Any]:
        """Yield string types. MySQL's TEXT cannot have a plain default, or be indexed in full."""
        is_indexed = column.primary_key or any(column.name in index.columns for index in column.table.indexes)
        is_text = type(column.type).__name__.endswith("TEXT")
        if self._database.dialect != "mysql" or is_text or (column.server_default is None and not is_indexed):
            yield self._text()
            return
        limit = mysql.KEY_CHARACTERS_MAX if is_indexed else _MYSQL_VARCHAR_MAX
        as_text = converter_for(self._sa, self._sa.Text(), "mysql")
        longest = {
            size.bit_length(): size
            for size in sorted(len(as_text(value)) for value in values)
            if size <= limit
        }
        for bits, size in longest.items():  # spare room avoids an ALTER TABLE for every additional character
            yield from map(self._sa.String, dict.fromkeys((min(2**bits, limit), size)))
        if not is_indexed:
            yield self._text()

    def _widen(self, target: Target, name: str, kind: Any) -> bool:
        """Change a column's type, and return whether the database allowed it. A foreign key or view may not."""
        if self._database.dialect == "sqlite":  # any column can store these values
            return True
        statement = self._statement(self._widening(target, name, kind))
        try:
            with self._database.transaction() as connection:
                self._define(connection, statement)
        except ConnectorError as error:
            self._failures[name] = str(error)
            return False
        return True

    def _widening(self, target: Target, name: str, kind: Any) -> str:
        """Return the statement that changes a column's type and nothing else."""
        table, quoted = self._database.qualified(target.table), self._database.quoted(name)
        compiled = self._compiled(kind)
        with self._database.transaction() as connection:
            if self._database.dialect == "mysql":
                definition = self._statement(f"SHOW CREATE TABLE {table}")(connection).one()[1]
                return self._alter(target, f"MODIFY {mysql.retyped(definition, name, compiled)}")
            _, collation, _ = postgresql_type(self._database, connection, target.table.columns[name])
        # A direct cast would round floats to 15 digits.
        return self._alter(
            target, f"ALTER COLUMN {quoted} TYPE {compiled}{collation} USING {quoted}::text::{compiled}"
        )

    # -- statements ------------------------------------------------------------------------------------------

    def _compiled(self, kind: Any) -> str:
        return str(kind.compile(dialect=self._database.engine.dialect))

    def _alter(self, target: Target, action: str) -> str:
        return f"ALTER TABLE {self._database.qualified(target.table)} {action}"

    def _statement(self, statement: str) -> Callable[[Any], Any]:
        """Return a function that executes a statement on a connection, without substituting parameters."""
        return lambda connection: connection.exec_driver_sql(
            statement, execution_options={"no_parameters": True}
        )

    def _define(self, connection: Any, execute: Callable[[Any], Any]) -> None:
        """Create or alter a table. Raise `ConnectorError` if the database rejects the definition."""
        try:
            with self._database.errors():
                try:
                    execute(connection)
                except self._sa.exc.DBAPIError as error:
                    if (
                        self._database.dialect != "mysql"
                        or mysql.error_code(error.orig) != mysql.ROW_TOO_LARGE
                    ):
                        raise
                    # InnoDB assumes that every string is long. A row that really is too large is still rejected.
                    connection.exec_driver_sql("SET SESSION innodb_strict_mode = OFF")
                    execute(connection)
        except ValueError as error:
            raise ConnectorError(str(error)) from None


def _fits(convert: Any, value: Any) -> bool:
    try:
        convert(value)
    except ValueError:
        return False
    return True


def _mysql_types() -> Any:
    from sqlalchemy.dialects import mysql as types

    return types
