"""Create tables for entries, add columns for new fields, and widen columns for new values.

With `auto_evolve=False`, no column is widened, with two exceptions for tables that the sink created, whose
types are a guess from the first batch: a float column becomes an exact one rather than lose digits, and the
columns whose types came from a header follow later rows. A column that has only been null takes the type of its
first values. A column that becomes text gets its earlier cells back; see `written_cells.py`.
"""

from collections.abc import Callable, Iterable
from decimal import Decimal
from difflib import get_close_matches
from functools import partial
from operator import methodcaller
from typing import Any, Final

from streamlog import pitfalls
from streamlog.client.reading.view_rows import WINDOW
from streamlog.connectors.databases.column_values import to_bytes, to_text, warn_of_text
from streamlog.connectors.databases.databases import Database, execute_raw
from streamlog.connectors.databases.entries import ALTERNATE_KEY, KEY, ORIGIN, RowEntry, hides_key
from streamlog.connectors.databases.inference import UNTYPED, inferred_kinds
from streamlog.connectors.databases.row_identity import key_fields
from streamlog.connectors.databases.sql_types import AnyValue, sa
from streamlog.connectors.databases.table_checks import is_empty
from streamlog.connectors.databases.table_names import TableName
from streamlog.connectors.databases.tables import INFERRED, Target, read_target, split_key
from streamlog.connectors.databases.text_columns import decided_value, late_types, warn_of_late_type
from streamlog.connectors.databases.written_cells import WrittenCells
from streamlog.connectors.running.row_descriptions import file_of
from streamlog.connectors.running.schema_headers import has_binary_key, key_schema, value_schema
from streamlog.errors import ConnectorError
from streamlog.files.column_types import TEXT, is_missing, types_of
from streamlog.files.csv_inference import family_of
from streamlog.files.typed_columns import examples
from streamlog.record import Record

CELLS_MAX: Final = 100
"""A column with this many different cells has more than null markers."""


class TableDefinitions:
    """Create and alter the tables of one sink."""

    def __init__(self, database: Database, key: str | None, auto_evolve: bool | None) -> None:
        self._database = database
        self._key = key
        self._auto_evolve = auto_evolve
        self._failures: dict[str, str] = {}
        """For each column that the last call of `widened` could not widen, the database's error."""

    def target_for(
        self,
        connection: Any,
        name: TableName,
        entries: list[RowEntry],
        is_default: bool = False,
        is_unused: bool = False,
    ) -> Target | None:
        """Return a table that has a column for every field of `entries`, creating it if necessary.

        If `is_default`, the existing rows get the values of the only entry in the columns that are added.
        If `is_unused`, no sink is known to have written to the table.

        Returns:
            The table, or `None` if it does not exist and the entries need no columns.

        Raises:
            ConnectorError: Columns are missing and may not be added. The message contains the statements
                that add them.
        """
        self._database.lock_definition(connection, name.name)
        if not sa.inspect(connection).has_table(name.name, name.schema):
            types = self._inferred_types(entries)
            if not types:
                return None  # only deletions, and nothing to delete
            self._create(connection, name, types, entries)
        target = read_target(self._database, connection, name, self._key, {})
        if target.has_columns_for(entries):
            return target
        types = target.by_column(self._inferred_types(entries))
        missing = {column: kind for column, kind in types.items() if kind and not target.has_column(column)}
        statements = [
            self._alter(target, f"ADD COLUMN {self._database.quoted(column)} {self._compiled(kind)}")
            for column, kind in missing.items()
        ]
        # A table that was created for an empty source must accept the first rows, as a table created for them would.
        awaits_first_rows = is_unused and target.is_inferred and is_empty(connection, name)
        if not (self.may_evolve(target) or awaits_first_rows):
            raise ConnectorError(
                f"table {target.table.fullname!r} has no column {next(iter(missing))!r}. "
                f"Add it, or set auto_evolve=True: {'; '.join(statements)}"
            )
        self._database.begin(connection)
        for statement in statements:
            self._define(connection, partial(execute_raw, statement))
        target = read_target(self._database, connection, name, self._key, {})
        if is_default:
            fields = target.by_column(entries[0].fields)
            row = target.converted({column: fields[column] for column in missing})
            connection.execute(sa.update(target.table).values(row))
        elif target.is_inferred:
            _fill_defaults(connection, target, missing, entries)
        return target

    def add_empty_columns(self, connection: Any, target: Target, example: RowEntry) -> None:
        """Add the columns of a source table in which no row has had a value yet."""
        self._database.lock_definition(connection, target.name.name)
        target = read_target(self._database, connection, target.name, self._key, {})
        table = sa.Table(target.table.name, sa.MetaData(), schema=target.table.schema)
        for name, kind in target.by_column(self._inferred_types([example])).items():
            if not target.has_column(name):
                table.append_column(sa.Column(name, kind) if kind else self._database.untyped_column(name))
        if table.columns:
            self._database.begin(connection)
        for column in table.columns:
            action = f"ADD COLUMN {self._database.quoted(column.name)} {self._compiled(column.type)}"
            self._define(connection, partial(execute_raw, self._alter(target, action)))
            if column.comment:
                self._define(connection, methodcaller("execute", sa.schema.SetColumnComment(column)))

    def may_evolve(self, target: Target) -> bool:
        """Return whether the sink may add columns to a table and widen them."""
        return target.is_inferred if self._auto_evolve is None else self._auto_evolve

    def invalid_name(self, entry: RowEntry, target: Target | None) -> ValueError | None:
        """Return an error if an entry needs a new column that the database would reject or rename."""
        columns_max = self._database.columns_max
        names = [name for name, value in (entry.fields or {}).items() if value is not None]
        if target is None and self._key is None and isinstance(entry.key, dict):
            names += entry.key
        if len(set(names)) > columns_max:
            return ValueError(f"the record has more than {columns_max:,} fields, the limit for a table")
        for name in names:
            if target is not None and name in target.types:
                continue
            if not self._database.is_identifier(name):
                remedy = "rename it with transform="
                if entry.cells or file_of(entry.record):
                    remedy = (
                        "import the file into a new topic with other names (--columns, for CSV) or without it "
                        f"(--exclude), or in Python {remedy}"
                    )
                return ValueError(
                    f"field {name!r:.100} is empty, invalid or too long for a column name; {remedy}"
                )
        return None

    def typed(self, target: Target, entries: list[RowEntry]) -> Target:
        """Give each column that has only been null the type of the values that `entries` have for it."""
        if late := late_columns(target, [entry.record for entry in entries]):
            target = self._decided(target, late, target.by_column(self._inferred_types(entries)))
        filled = {
            name
            for entry in (entries if target.untyped else ())
            for name, value in target.by_column(entry.cells or entry.fields or {}).items()
            if value is not None and name in target.untyped
        }
        types = target.by_column(self._inferred_types(entries if filled else []))
        has_changed = False
        for name in filled:
            with self._database.transaction() as connection:
                if target.has_values(connection, name):
                    target.untyped.remove(name)
            if name in target.untyped and not isinstance(types[name], sa.String):
                if self._retype(target, name, types[name]):
                    has_changed = True
                else:
                    subject = f"column {name!r} of {target.table.fullname}"
                    message = f"it was null at first, and remains text: {self._failures[name]}"
                    remedy = f"Change its type to {self._compiled(types[name])}"
                    pitfalls.warn("column-became-text", subject, message, count=0, remedy=remedy)
        return self._reread(target, {}) if has_changed else target

    def _decided(self, target: Target, late: dict[str, str], types: dict[str, Any]) -> Target:
        """Convert the text columns that have only null markers or a boolean word to the types of a later file."""
        for name, kind in late.items():
            if not types.get(name) or isinstance(types[name], sa.String):  # SQLite stores decimals as text
                continue
            column = target.table.columns[name]
            try:
                with self._database.transaction() as connection:
                    cells = connection.scalars(
                        sa.select(column).where(column.is_not(None)).distinct().limit(CELLS_MAX)
                    )
                    values = {cell: decided_value(str(cell), kind == "boolean") for cell in cells.all()}
                    if len(values) == CELLS_MAX or name in target.keys:
                        raise ValueError
                    for cell, value in values.items():
                        digit = None if value is None else str(int(value))
                        connection.execute(
                            sa.update(target.table).where(column == cell).values({name: digit})
                        )
                if not self._retype(target, name, types[name]):
                    raise ValueError
            except ValueError:
                warn_of_late_type(name, kind, f"table {target.table.fullname!r}")
            else:
                target = self._reread(target, {})
        return target

    def widened(
        self,
        target: Target,
        entries: list[RowEntry],
        written: Callable[[], Iterable[RowEntry]],
        widens_json: bool,
    ) -> Target:
        """Widen columns, where that is allowed and possible, so that they hold the values of `entries`.

        Args:
            target: The table.
            entries: The batch.
            written: Returns the entries that the table has received, as far as the topic still has them.
            widens_json: Whether plain JSON may turn a column of an evolving table into text.
        """
        types = {}
        self._failures = {}
        typed = {name for entry in entries for name in target.by_column(entry.typed_fields)}
        all_follow = widens_json and self.may_evolve(target)
        for name, values in self._misfits(target, entries).items():
            follows = (
                target.is_inferred
                and (all_follow or name in typed)
                and target.converters[name] is not to_bytes
            )
            is_float = target.is_inferred and isinstance(target.types[name], sa.Float)
            allowed = self.may_evolve(target) or follows or is_float
            for kind in self._best_types(target, name, values, follows) if allowed else ():
                if isinstance(kind, AnyValue) and any(_is_unparsed(target, entry, name) for entry in entries):
                    continue
                if follows and isinstance(kind, sa.String):
                    is_done = self._retype_as_text(target, name, kind, written())
                else:
                    changes_form = isinstance(kind, sa.String) or (follows and isinstance(kind, sa.DateTime))
                    is_done = not (self._database.alters_types or changes_form) or self._retype(
                        target, name, kind
                    )
                if is_done:
                    types[name] = kind
                    break
        return self._reread(target, {} if self._database.alters_types else types) if types else target

    def _retype_as_text(self, target: Target, name: str, kind: Any, written: Iterable[RowEntry]) -> bool:
        """Change a column to text with the cells of its records, and return whether the database allowed it."""
        cells = WrittenCells(target, name)
        if name in target.parsed:
            with self._database.transaction() as connection:
                cells.find(connection, written)
        if not self._retype(target, name, kind, cells):
            return False
        warn_of_text(name, target.table.fullname)
        return True

    def _reread(self, target: Target, overrides: dict[str, Any]) -> Target:
        with self._database.transaction() as connection:
            return read_target(self._database, connection, target.name, self._key, overrides)

    def advice(self, target: Target, entry: RowEntry) -> str:
        """Return a sentence that explains how to make a rejected entry fit, or an empty string."""
        for name, values in self._misfits(target, [entry]).items():
            for kind in self._best_types(target, name, values, may_be_text=False):
                if name in self._failures:
                    return f". The column could not be widened: {self._failures[name]}"
                if not self._database.alters_types:
                    return ". Set auto_evolve=True to store it"
                return f". Widen it, or set auto_evolve=True: {self._widening(target, name, kind)}"
        return ""

    # -- new tables and columns ------------------------------------------------------------------------------

    def _create(
        self, connection: Any, name: TableName, types: dict[str, Any], entries: list[RowEntry]
    ) -> None:
        keys = self._primary_key(entries) if self._key is None else split_key(self._key, types)
        keyed = [entry for entry in entries if entry.key is not None]
        key_columns = keys
        if self._key is not None:
            self._check_spelling(keys, entries)
        if self._key is None and any(entry.is_event for entry in keyed):
            keys = []
            key_columns = [self._key_column(keyed)]
        if any(key_schema(entry.record).windowed for entry in keyed):
            missing = [column for column in WINDOW if column not in map(str.lower, types)]
            types = types | dict.fromkeys(missing, self._database.column_type("timestamptz"))
        spellings = {self._spelling(key): key for key in key_columns}
        types = {spellings.get(self._spelling(column), column): kind for column, kind in types.items()}
        for key in key_columns:
            kinds = {entry.key_type(key) for entry in keyed if entry.key}
            if key_columns in ([KEY], [ALTERNATE_KEY]) and any(
                has_binary_key(entry.record) for entry in keyed
            ):
                kinds = {"binary"}
            kind = self._database.column_type(kinds.pop() if len(kinds) == 1 else "text")
            types = {key: types.pop(key, None) or kind, **types}
        parts = [
            sa.Column(
                key, self._database.key_type(types[key], len(keys)), primary_key=True, autoincrement=False
            )
            for key in keys
        ]
        if len(types) + len(ORIGIN) > self._database.columns_max:
            types = {column: kind for column, kind in types.items() if kind}
        parts += [
            sa.Column(column, kind) if kind else self._database.untyped_column(column)
            for column, kind in types.items()
            if column not in keys
        ]
        if not keys:
            parts += [
                sa.Column(column, sa.BigInteger)
                for column in ORIGIN
                if column not in map(self._spelling, types)
            ]
        table = self._database.new_table(name.name, *parts, schema=name.schema, comment=INFERRED)
        self._define(connection, table.create)

    def _check_spelling(self, keys: list[str], entries: list[RowEntry]) -> None:
        """Raise `ConnectorError` if a column of the `key` option is not a field, but resembles one."""
        parts = (part for entry in entries for part in (entry.fields, entry.key) if isinstance(part, dict))
        fields = {self._spelling(name) for part in parts for name in part}
        wanted = set(map(self._spelling, keys))
        for key in sorted(wanted - fields):
            # A name such as `customer_id` for the record key is not a misspelling of `customer`.
            others = [name for name in fields - wanted if abs(len(name) - len(key)) <= 1]
            if near := get_close_matches(key, others, 1, 0.75):
                raise ConnectorError(
                    f"the key column {key!r} is not a field; did you mean {near[0]!r}? To give the record key that "
                    "name, create the table yourself"
                )

    def _spelling(self, name: str) -> str:
        """Return a string that is equal for names which cannot be separate columns."""
        return name if self._database.is_case_sensitive else self._database.lowercase(name)

    def _primary_key(self, entries: list[RowEntry]) -> list[str]:
        first = next((entry for entry in entries if entry.key), None)
        if first is not None and key_schema(first.record).has_group_columns:
            return [ALTERNATE_KEY]  # a grouping column can be NULL, so it cannot be in the primary key
        if first is not None and isinstance(first.key, dict):
            complete = [key for key in first.all_keys() if None not in key.values()]
            widest = max(complete or [first.key], key=len)
            return list(widest)
        keyed = [entry for entry in entries if isinstance(entry.key, str)]
        return [self._key_column(keyed)] if keyed else []

    def _key_column(self, keyed: list[RowEntry]) -> str:
        """Return the name of a column for whole record keys."""
        for entry in keyed:
            fields = {self._spelling(name): value for name, value in (entry.fields or {}).items()}
            schema = value_schema(entry.record)
            if (
                key_schema(entry.record).has_group_columns
                or hides_key(fields, to_text(entry.key))
                or (schema and schema.described and KEY in schema.omitted)
            ):
                return ALTERNATE_KEY
        return KEY

    def _inferred_types(self, entries: Iterable[RowEntry]) -> dict[str, Any]:
        """Return the type of each column, or `None` for one that has only nulls."""
        kinds = inferred_kinds(entries, self._spelling, self._database.holds_nan)
        return {
            name: None if kind == UNTYPED else self._database.column_type(kind)
            for name, kind in kinds.items()
            if self._database.is_identifier(name)
        }

    # -- wider types -----------------------------------------------------------------------------------------

    def _misfits(self, target: Target, entries: list[RowEntry]) -> dict[str, list[Any]]:
        """Return the values that do not fit, by column. They include those that come from record keys."""
        misfits: dict[str, list[Any]] = {}
        for entry in entries:
            fields = target.by_column(entry.fields or {})
            cells = target.by_column(entry.cells or {})
            values = [
                (name, cells[name] if cells and name not in target.parsed else value)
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
                    misfits.setdefault(name, []).append(value)
        return misfits

    def _best_types(self, target: Target, name: str, values: list[Any], may_be_text: bool) -> list[Any]:
        """Return the wider types that hold any of `values`: those that hold the most first, then the narrowest."""
        if name in target.keys and not self._database.alters_key_types:
            keeps_spelling = isinstance(target.types[name], sa.Integer) and not self._database.alters_types
            return [sa.Text()] if may_be_text and keeps_spelling else []
        if name in target.domains:
            return []  # another type would lose the constraints of a domain
        if getattr(target.types[name], "zerofill", False):  # it implies UNSIGNED
            values = [value for value in values if not str(value).startswith("-")]
        counted = []
        for kind in self._database.wider_types(
            target.table.columns[name], target.types[name], values, may_be_text
        ):
            convert = self._database.converter(kind)
            counted.append((sum(_fits(convert, value) for value in values), kind))
        return [kind for count, kind in sorted(counted, key=lambda pair: -pair[0]) if count]

    def _retype(self, target: Target, name: str, kind: Any, cells: WrittenCells | None = None) -> bool:
        """Change a column's type, and return whether the database allowed it. A foreign key or view may not."""
        statement = partial(self._database.retype, target.table.columns[name], self._compiled(kind))
        try:
            with self._database.transaction() as connection:
                self._define(connection, statement)
                if cells is not None:
                    self._define(connection, cells.restore)
        except ConnectorError as error:
            self._failures[name] = str(error)
            return False
        return True

    def _widening(self, target: Target, name: str, kind: Any) -> str:
        """Return the statement that changes a column's type and nothing else."""
        with self._database.transaction() as connection:
            action = self._database.retyping(connection, target.table.columns[name], self._compiled(kind))
        return self._alter(target, action)

    # -- statements ------------------------------------------------------------------------------------------

    def _compiled(self, kind: Any) -> str:
        return str(kind.compile(dialect=self._database.engine.dialect))

    def _alter(self, target: Target, action: str) -> str:
        return f"ALTER TABLE {self._database.qualified(target.table)} {action}"

    def _define(self, connection: Any, execute: Callable[[Any], Any]) -> None:
        """Create or alter a table. Raise `ConnectorError` if the database rejects the definition."""
        try:
            with self._database.errors():
                self._database.define(connection, execute)
        except ValueError as error:
            raise ConnectorError(str(error)) from None


def late_columns(target: Target, records: list[Record]) -> dict[str, str]:
    """Return the `late_types` of the text columns that the sink has created."""
    return late_types(target.types.keys() - target.parsed, examples(records)) if target.is_inferred else {}


def _fill_defaults(connection: Any, target: Target, added: Iterable[str], entries: list[RowEntry]) -> None:
    """Give the existing rows the defaults that a class has for new columns, as if they were written now."""
    schemas = {
        name: schema
        for entry in entries
        if (schema := value_schema(entry.record))
        for name in schema.defaults
    }
    # A new tag comes first, because it decides which defaults a row gets.
    for name in sorted(schemas.keys() & added, key=lambda name: name != schemas[name].tag):
        tag = target.table.columns.get(schemas[name].tag)
        for member, default in schemas[name].defaults[name].items():
            value = Decimal(default) if schemas[name].shapes[name].kind == "decimal" else default
            update = sa.update(target.table).values(target.converted({name: value}))
            if not member:
                connection.execute(update)
            elif tag is not None:
                connection.execute(update.where(tag == target.converters[tag.name](member)))


def _is_unparsed(target: Target, entry: RowEntry, name: str) -> bool:
    """Return whether a CSV row has a column as text, in which a cell such as YES may equal one that is stored as 1."""
    types = types_of(entry.record.headers)
    if types is not None and types.is_native:
        return False
    if types is not None and (mark := target.by_column(types.marks).get(name)):
        return bool(mark == TEXT)
    cell = target.by_column(entry.fields or {}).get(name)
    is_cell = entry.cells is not None or file_of(entry.record) is not None
    return is_cell and isinstance(cell, str) and (is_missing(cell) or family_of(cell) is not None)


def _fits(convert: Any, value: Any) -> bool:
    try:
        convert(value)
    except ValueError:
        return False
    return True
