"""Convert entries to the rows of an existing table."""

from __future__ import annotations

import re
from collections.abc import Iterable, Mapping
from functools import partial
from typing import Any, Final

from streamlog.connectors.databases import mysql, truncating_types
from streamlog.connectors.databases.column_values import (
    AnyValue,
    Converter,
    converter_for,
    is_money,
    is_number_type,
    is_parsed_type,
    json_text,
    mariadb_json,
    with_precision,
    without_domains,
)
from streamlog.connectors.databases.databases import Database
from streamlog.connectors.databases.entries import ORIGIN, Fields, RowEntry
from streamlog.connectors.databases.key_equality import KeyEquality
from streamlog.connectors.databases.row_shapes import shape_of
from streamlog.connectors.databases.sqlite_keys import (
    Spellings,
    temporal_spellings,
    temporal_text,
    untyped_spellings,
)
from streamlog.connectors.databases.table_names import TableName, stored_name
from streamlog.connectors.databases.triggers import triggers_of
from streamlog.errors import ConnectorError

INFERRED: Final = "streamlog_inferred_types"
"""The marker of a table that the sink created: its comment, or the name of a constraint on SQLite."""

_REFERENCES: Final = {
    "postgresql": "SELECT confdeltype NOT IN ('a', 'r') FROM pg_constraint "
    "WHERE confrelid = CAST(:qualified AS regclass)",
    "mysql": "SELECT delete_rule NOT IN ('NO ACTION', 'RESTRICT') FROM information_schema.referential_constraints "
    "WHERE referenced_table_name = :name AND unique_constraint_schema = COALESCE(:schema, DATABASE())",
}
"""For each foreign key that references a table, whether a delete changes the referencing rows."""
_UNIQUE_INDEXES: Final = {
    "postgresql": "SELECT indexrelid, attname, NULL FROM pg_index LEFT JOIN pg_attribute ON attrelid = indrelid "
    "AND attnum = ANY ((CAST(indkey AS int2[]))[0 : indnkeyatts - 1]) WHERE indrelid = CAST(:qualified AS regclass) "
    "AND indisunique AND indisvalid AND indpred IS NULL AND indexprs IS NULL",
    "mysql": "SELECT index_name, IF(sub_part IS NULL, column_name, NULL), NULL FROM information_schema.statistics "
    "WHERE table_schema = COALESCE(:schema, DATABASE()) AND table_name = :name AND non_unique = 0",
    "sqlite": "SELECT i.name, c.name, c.coll FROM pragma_index_list(:name) i, pragma_index_xinfo(i.name) c "
    'WHERE i."unique" AND NOT i.partial AND c."key"',
}
"""The index, name and collation of each column in a unique index. An expression or a prefix has no name."""
_SQLITE_OTHER_TYPES: Final = (
    "SELECT name, upper(type) FROM pragma_table_info(:name) "
    "WHERE type NOT LIKE 'NUM%' AND type NOT LIKE 'DEC%'"
)
_SQLITE_IS_STRICT: Final = "SELECT strict FROM pragma_table_list(:name)"
_SQLITE_ROWID: Final = (
    "SELECT name FROM pragma_table_info(:name) "
    "WHERE pk AND 'pk' NOT IN (SELECT origin FROM pragma_index_list(:name))"
)
_MARIADB_PERIOD: Final = (
    "SELECT column_name FROM information_schema.columns WHERE table_schema = COALESCE(:schema, DATABASE()) "
    "AND table_name = :name AND generation_expression IN ('ROW START', 'ROW END')"
)
_MARIADB_CHECKS: Final = (
    "SELECT check_clause FROM information_schema.check_constraints "
    "WHERE constraint_schema = COALESCE(:schema, DATABASE()) AND table_name = :name"
)
_MYSQL_COLUMNS: Final = (
    "SELECT column_name, is_nullable = 'YES', column_default <> 'NULL' FROM information_schema.columns "
    "WHERE table_schema = COALESCE(:schema, DATABASE()) AND table_name = :name"
)
_POSTGRESQL_WRITE_RULES: Final = (
    "SELECT 1 FROM pg_rewrite WHERE ev_class = CAST(:qualified AS regclass) AND ev_type IN ('2', '3')"
)
_NULL_DEFAULT: Final = re.compile(r'\(*NULL(::[a-z_ ."]+|[\d(),\[\]])*', re.IGNORECASE)
_TRANSACTIONAL_ENGINES: Final = ("innodb", "rocksdb", "ndbcluster")


class ColumnTypeError(ValueError):
    """A column's type cannot hold a value."""


class Target:
    """An existing table, with a value converter for each column."""

    def __init__(
        self,
        database: Database,
        connection: Any,
        name: TableName,
        key: str | None,
        widened: Mapping[str, Any] | None = None,
    ) -> None:
        """Read a table's definition.

        Args:
            database: The database that holds the table.
            connection: An open connection to it.
            name: The table.
            key: The sink's `key` option.
            widened: Types that override the declared ones, which SQLite cannot change.

        Raises:
            ConnectorError: The table does not support transactions.
        """
        sa = database.sa
        self.name = name
        name = stored_name(database, connection, name)
        self.table = table = sa.Table(
            name.name, sa.MetaData(), schema=name.schema, autoload_with=connection, resolve_fks=False
        )
        names = {"qualified": database.qualified(table), **name._asdict()}
        self.rows_name = f"the rows of table {table.fullname!r}"
        self.types: dict[str, Any] = {
            str(column.name): _base_type(sa, column.type) for column in table.columns
        }
        self._json_columns: set[str] = set()
        """MariaDB's JSON columns, which are text with a check."""
        self._rowid: str | None = None
        self._period: set[str] = set()
        """The columns of MariaDB's system versioning. It appends one of them to each unique index."""
        self._correct_types(database, connection, names)
        self.computed = self._period | {
            str(column.name) for column in table.columns if column.computed is not None
        }
        """The generated columns, which no statement can set."""
        self.types.update(widened or {})
        self.is_inferred = has_marker(table, INFERRED)
        """Whether the sink chose the column types."""
        self.domains = {column.name for column in table.columns if hasattr(column.type, "data_type")}
        self._fold = database.folded
        self._by_case: dict[str, str | None] = {}
        for column in self.types if database.dialect != "postgresql" or not self.is_inferred else ():
            self._by_case[self._fold(column)] = None if self._fold(column) in self._by_case else column
        self._by_lower = {name.lower(): name for name in self.types if database.dialect == "sqlite"}
        """SQLite itself ignores the case of ASCII letters only."""
        self._choose_keys(database, connection, names, key)
        self.computed_keys = self.computed.intersection(self.keys)
        self.foreign_keys: list[dict[str, Any]] = []
        references = []
        if database.dialect != "sqlite":  # SQLite does not enforce foreign keys by default
            self.foreign_keys = sa.inspect(connection).get_foreign_keys(name.name, name.schema)
            references = connection.scalars(sa.text(_REFERENCES[database.dialect]), names).all()
        self.is_referenced, self.deletes_cascade = bool(references), any(references)
        engine = table.kwargs.get(f"{database.engine.dialect.name}_engine")
        if engine and engine.lower() not in _TRANSACTIONAL_ENGINES:
            raise ConnectorError(
                f"table {table.fullname!r} uses {engine}, which has no transactions. "
                f"Convert it: ALTER TABLE {database.qualified(table)} ENGINE = InnoDB"
            )
        self.allows_copy = database.dialect == "postgresql" and not connection.scalar(
            sa.text("SELECT row_security_active(CAST(:qualified AS regclass))"), names
        )
        has_rules = database.dialect == "postgresql" and connection.scalar(
            sa.text(_POSTGRESQL_WRITE_RULES), names
        )
        self.allows_upsert = not self.computed_keys and not has_rules  # a rule forbids ON CONFLICT
        self.triggers = triggers_of(database, connection, names)
        self._prepare_columns(database, widened or {})
        self.has_quoted_keys = False
        kind = self.types[self.keys[0]] if len(self.keys) == 1 else None
        self.has_integer_key = isinstance(kind, sa.Integer)
        if isinstance(kind, sa.String) and not isinstance(kind, sa.Enum):
            text = table.columns[self.keys[0]]
            if database.dialect == "postgresql":  # LIKE needs a deterministic collation
                text = sa.cast(text, sa.Text).collate("C")
            self.has_quoted_keys = bool(connection.scalar(sa.select(1).where(text.like('"%')).limit(1)))

    def _correct_types(self, database: Database, connection: Any, names: Fields) -> None:
        """Read what SQLAlchemy does not reflect about the columns."""
        sa, dialect = database.sa, database.engine.dialect
        if database.dialect == "sqlite":  # it reads an unknown type, such as UUID, as NUMERIC
            self._rowid = connection.scalar(sa.text(_SQLITE_ROWID), names)
            for name, declared in connection.execute(sa.text(_SQLITE_OTHER_TYPES), names).all():
                if type(self.types.get(name)) is sa.NUMERIC:
                    self.types[name] = AnyValue()
                    may_be_untyped = declared == "ANY" and dialect.server_version_info >= (3, 37)
                    if may_be_untyped and connection.scalar(sa.text(_SQLITE_IS_STRICT), names):
                        self.types[name] = self.table.columns[name].type = sa.types.NullType()
        if database.dialect == "mysql":
            for name, is_nullable, has_default in connection.execute(sa.text(_MYSQL_COLUMNS), names):
                if (column := self.table.columns.get(name)) is not None:
                    column.nullable &= bool(is_nullable) or column.primary_key
                    if has_default and column.server_default is None:
                        column.server_default = sa.FetchedValue()
            default = self.table.kwargs.get(f"{dialect.name}_default charset")
            for kind in self.types.values():
                if isinstance(kind, sa.String):
                    kind.charset = getattr(kind, "charset", None) or default
        if getattr(dialect, "is_mariadb", False):
            self._period = set(connection.scalars(sa.text(_MARIADB_PERIOD), names))
            checks = set(connection.scalars(sa.text(_MARIADB_CHECKS), names))
            quoted = {name: (f"`{name}`", f'"{name}"') for name in self.types}
            self._json_columns = {
                n for n in quoted if any(f"json_valid({spelling})" in checks for spelling in quoted[n])
            }
        if database.dialect == "postgresql":
            for column in self.table.columns:
                truncating_types.add_check(database, connection, column)
        for kind in filter(is_money, self.types.values()):
            kind.scale = connection.scalar(sa.text("SELECT scale(CAST(CAST(0 AS money) AS numeric))"))

    def _prepare_keys(self, database: Database) -> None:
        """Make the converted key of a tombstone match the value that is stored."""
        sa = database.sa
        self.spellings: dict[str, Spellings] = {}
        """The key columns of a SQLite table in which other programs may spell a key differently."""
        for name in self.converters.keys() & self.keys:
            kind = self.types[name]
            digits = (kind.fsp or 0) if hasattr(kind, "fsp") else getattr(kind, "precision", None)
            if isinstance(kind, sa.DateTime) and digits is not None:
                is_rounded = not getattr(database.engine.dialect, "is_mariadb", False)
                self.converters[name] = partial(with_precision, digits, is_rounded, self.converters[name])
            if database.dialect != "sqlite" or self.is_inferred:
                continue
            if isinstance(kind, (sa.DateTime, sa.Date, sa.Time)):
                self.converters[name] = partial(temporal_text, self.converters[name])
                self.table.columns[name].type = sa.types.NullType()
                self.spellings[name] = temporal_spellings
            elif isinstance(kind, sa.types.NullType):
                self.spellings[name] = untyped_spellings

    def _choose_keys(self, database: Database, connection: Any, names: Fields, key: str | None) -> None:
        """Choose the columns that identify a row: those that `key` names if they are unique, or the primary key."""
        found: dict[object, dict[Any, str | None]] = {}
        for index, column, collation in connection.execute(
            database.sa.text(_UNIQUE_INDEXES[database.dialect]), names
        ):
            if column not in self._period:
                found.setdefault(index, {})[column] = collation
        primary = [str(column.name) for column in self.table.primary_key if column.name not in self._period]
        unique = [columns for columns in found.values() if None not in columns]
        self.unique_columns = [next(iter(columns)) for columns in unique if len(columns) == 1]
        wanted = [] if key is None else [key] if key in self.types else key.split(",")
        wanted = list(
            self.by_column(dict.fromkeys(name if name in self.types else name.strip() for name in wanted))
        )
        self.has_named_key = bool(wanted) and set(wanted) in map(set, (primary, *unique))
        self.keys: list[str] = wanted if self.has_named_key else primary
        """The columns that identify a row."""
        index = next((columns for columns in unique if columns.keys() == set(self.keys)), {})
        collations = {name: index.get(name) for name in self.keys}
        self.has_other_unique_index = len(found) > bool(index)
        self.equality = KeyEquality(database, connection, self.table, collations)

    def _prepare_columns(self, database: Database, widened: Mapping[str, Any]) -> None:
        sa, table = database.sa, self.table
        for column in table.columns:
            column.nullable |= column.name == self._rowid  # or SQLAlchemy warns of an insert that omits it
            if _NULL_DEFAULT.fullmatch(str(getattr(column.server_default, "arg", ""))):
                column.server_default = None
            column.type = _encoded_type(sa, column.type)
            if isinstance(column.type, sa.JSON):
                column.type.none_as_null = True  # store a missing field as SQL NULL, not JSON null
            elif column.name in widened:
                kind = widened[column.name]
                column.type = kind if isinstance(kind, sa.DateTime) else sa.types.NullType()
            elif database.dialect == "sqlite" and is_number_type(sa, column.type):
                column.type = sa.types.NullType()  # SQLAlchemy would round large integers to floats
            elif database.dialect == "mysql" and isinstance(column.type, sa.TIMESTAMP):
                column.type = mysql.timestamp_type(sa, database.session)
        self.identities = {
            column.name for column in table.columns if column.identity and column.identity.always
        }
        """The columns that are GENERATED ALWAYS AS IDENTITY. An insert can set them, but an update cannot."""
        writable = [column for column in table.columns if column.name not in self.computed]
        self.converters: dict[str, Converter] = {
            name: converter_for(sa, kind, database.dialect)
            for name, kind in self.types.items()
            if name not in self.computed or name in self.keys
        }
        self.converters.update(dict.fromkeys(self._json_columns & self.converters.keys(), mariadb_json))
        self._prepare_keys(database)
        self._generated = [
            str(column.name)
            for column in writable
            if column.identity
            or column.autoincrement is True
            or (column.primary_key and column.server_default)
            or column.name == self._rowid
            if column.primary_key or not column.nullable
        ]
        """The columns for which null means that the database generates a value."""
        self.defaulted = [
            str(column.name)
            for column in writable
            if column.primary_key
            or column.name in self.keys
            or not column.nullable
            or column.server_default is not None
        ]
        """The columns that are left to the database if a row omits them. The others are set to NULL."""
        self.required = {
            str(column.name) for column in writable if not column.nullable and column.server_default is None
        }.difference(self._generated)
        """The columns without which a row cannot be inserted."""
        is_loadable = self.allows_copy and (not self.keys or (self.allows_upsert and not self.triggers.exist))
        self.shape = shape_of(sa, table, self.keys, self.converters) if is_loadable else None
        self._parsed = {name for name, kind in self.types.items() if is_parsed_type(sa, kind)}
        self._origin = [(name, index) for index, name in enumerate(ORIGIN) if name in self.types]

    def by_column(self, fields: Any) -> Fields:
        """Return fields under the names of their columns, which may be in another case."""
        if fields.keys() <= self.types.keys():
            return fields  # type: ignore[no-any-return]
        renamed: Fields = {}
        for name, value in fields.items():
            column = name if name in self.types else self._by_case.get(self._fold(name))
            column = column or self._by_lower.get(name.lower())
            is_taken = column != name and (column in fields or column in renamed)
            renamed[name if column is None or is_taken else column] = value
        return renamed

    def has_column(self, name: str) -> bool:
        """Return whether the table has this column, or one that matches it in another case."""
        return name in self.types or self._by_case.get(self._fold(name)) is not None

    def has_columns_for(self, entries: Iterable[RowEntry]) -> bool:
        """Return whether the table has a column for every non-null field."""
        known = self.types.keys()
        return all(
            value is None or self.has_column(name)
            for entry in entries
            if entry.fields and not entry.fields.keys() <= known
            for name, value in self.by_column(entry.fields).items()
        )

    def written_columns(self, row: Fields) -> list[str]:
        """Return the columns that a statement for this row sets."""
        names = (name for name in self.converters if name not in self.computed)
        return [name for name in names if name in row or name not in self.defaulted]

    def converted(self, fields: Fields, cells: Fields | None = None) -> Fields:
        """Convert the fields that have a writable column or a key column.

        Args:
            fields: The values by field name.
            cells: The original strings of a CSV row. Text columns get these instead of the typed values.

        Raises:
            ColumnTypeError: A value does not fit its column.
            ValueError: Two fields belong to the same column.
        """
        row = {}
        converters = self.converters
        if not fields.keys() <= converters.keys():
            fields, cells = self.by_column(fields), cells and self.by_column(cells)
        for name, value in fields.items():
            if name not in converters:
                if value is not None and name not in self.types and self.has_column(name):
                    raise ValueError(f"field {name!r} differs from another field only in case")
                continue
            if cells is not None and name not in self._parsed:
                value = cells[name]
            try:
                row[name] = None if value is None else converters[name](value)
            except ValueError:
                kind = getattr(self.types[name], "declared", self.types[name])
                raise ColumnTypeError(
                    f"column {name!r} is {kind}, and does not hold {json_text(value):.80}"
                ) from None
        return row

    def row_of(self, entry: RowEntry) -> Fields:
        """Return the row that an entry's fields describe. Raise `ValueError` if they do not fit."""
        row = self.converted(entry.fields or {}, entry.cells)
        for name in self._generated:
            if row.get(name, True) is None:
                del row[name]
        if self._origin:
            numbers = (entry.record.partition, entry.record.offset, entry.record.timestamp)
            row = {**{name: numbers[index] for name, index in self._origin}, **row}
        return row


def has_marker(table: Any, marker: str) -> bool:
    """Return whether a reflected table has this comment, or a constraint of this name."""
    return marker in (table.comment, *(constraint.name for constraint in table.constraints))


def _base_type(sa: Any, kind: Any) -> Any:
    """Return the type underlying a PostgreSQL domain whose values need conversion, or else `kind`."""
    base = without_domains(kind)
    if isinstance(base, sa.ARRAY) and isinstance(
        item := without_domains(base.item_type), (sa.Date, sa.DateTime)
    ):
        return sa.ARRAY(item)
    is_converted = (
        is_number_type(sa, base) or is_money(base) or isinstance(base, (sa.Date, sa.DateTime, sa.Time))
    )
    return base if is_converted else _encoded_type(sa, kind)


def _encoded_type(sa: Any, kind: Any) -> Any:
    """Return the type underlying a domain of bytes, JSON or arrays, or else `kind`."""
    base = without_domains(kind)
    if isinstance(base, sa.ARRAY) and (item := _encoded_type(sa, base.item_type)) is not base.item_type:
        return sa.ARRAY(item)
    return base if isinstance(base, (sa.LargeBinary, sa.JSON, sa.ARRAY)) else kind
