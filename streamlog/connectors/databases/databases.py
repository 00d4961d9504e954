"""The base class of the SQL dialects, which provides transactions, errors and the behavior of standard SQL.

Whatever differs between databases is an attribute or a method of `Database`, which `postgresql.py`, `mysql.py`
and `sqlite.py` override. No other module of the sink tests which database it is connected to.
"""

from collections.abc import Callable, Iterator, Sequence, Set
from contextlib import contextmanager
from importlib import import_module
from typing import Any, Final, NamedTuple

from streamlog.connectors.databases.column_values import Converter, converter_for, json_text
from streamlog.connectors.databases.sql_types import is_number_type, sa
from streamlog.errors import ConnectorError
from streamlog.errors.redacting import without_passwords

UNTYPED_COLUMN: Final = "streamlog_untyped"
"""The comment of a text column that was created for nulls, and takes the type of its first values."""

_CONFLICTS: Final = ("23001", "23503", "23505", "23P01", "428C9")
"""The SQLSTATE codes of restrict, foreign key, unique and exclusion violations, and of a changed identity."""
_BINDING_ERRORS: Final = (ValueError, TypeError, OverflowError)
"""The errors with which SQLAlchemy's types reject a value."""

type Weigher = Callable[[list[str]], list[object]]
"""A function that returns equal values for equal strings. It raises `ValueError` if one is invalid."""
type Spellings = Callable[[Any], list[Any]]
"""A function that returns the values under which a table may hold a converted key, starting with that key."""


class RowConflictError(ValueError):
    """A row conflicts with other rows, so the same changes may succeed in a different order."""


class DependencyError(RowConflictError):
    """A foreign key or a possibly deferred constraint is violated, which later changes may resolve."""


class Reflection(NamedTuple):
    """A SQLAlchemy table, and the facts about its columns that SQLAlchemy does not reflect."""

    table: Any
    types: dict[str, Any]
    rowid: str | None = None
    """The column that is an alias of SQLite's row ID."""
    period: Set[str] = frozenset()
    """The columns of MariaDB's system versioning. It appends one of them to each unique index."""
    rounds_timestamps: bool = True
    """Whether a column rounds the digits beyond its precision, rather than truncate them."""


class Constraints(NamedTuple):
    """The foreign keys, triggers and rules that limit how a table's rows can be written."""

    triggers: Sequence[object]
    """For each trigger, whether it runs BEFORE INSERT, as it then does for an upsert of an existing row too."""
    foreign_keys: Sequence[dict[str, Any]] = ()
    cascades: Sequence[bool] = ()
    """For each foreign key that references the table, whether a delete changes the referencing rows."""
    allows_copy: bool = False
    allows_upsert: bool = True
    sequences: Sequence[Any] = ()
    """The sequences that do not follow the values written to their columns; see `postgres_sequences.py`."""


class Database:
    """A database identified by a URL. Connections are opened on first use."""

    name: str
    """The name of the SQLAlchemy dialect, and of the package extra that installs the driver."""
    columns_max: int
    unique_indexes_query: str
    """The index, name and collation of each column in a unique index. An expression or a prefix has no name."""
    without_foreign_keys: str
    """The statement that turns off the foreign key checks of a transaction."""
    has_schemas = True
    is_case_sensitive = False
    lowercases_ascii_only = False
    alters_types = True
    """Whether a column's type must change to store wider values. If not, it changes only to become text."""
    decimal_digits_max = 1_000, 1_000
    """The largest precision and scale of a decimal column."""
    alters_key_types = False
    holds_nan = False
    holds_nul = True
    """Whether text can contain the character NUL."""
    can_copy = False
    """Whether `copy` is implemented."""
    can_list_keys = True
    deletes_by_list = False
    """Whether foreign keys are checked at the end of a statement, so that one can delete rows in any order."""
    has_session_offset = False
    """Whether the value of an expression may depend on the session's UTC offset."""
    server_minutes = 0
    """The server's UTC offset at the start of the latest transaction."""
    fixed_minutes: int | None = None
    """The offset to use instead of the server's."""

    def __init__(self, url: Any) -> None:
        # Connections are not pre-pinged: a caller that gets a dead one retries.
        self.engine = sa.create_engine(url, hide_parameters=True, json_serializer=json_text)
        self._dialect = import_module(f"sqlalchemy.dialects.{self.name}")
        self.column_types = {
            "boolean": sa.Boolean(),
            "integer": sa.BigInteger(),
            "double": sa.Double(),
            "numeric": sa.Numeric(),
            "decimal": sa.Numeric(),
            "date": sa.Date(),
            "time": sa.Time(),
            "timestamp": sa.DateTime(),
            "timestamptz": sa.DateTime(timezone=True),
            "json": sa.JSON(),
            "text": sa.Text(),
            "binary": sa.LargeBinary(),
        }
        """The type of a new column, for each kind without digits."""

    # -- connections and errors ------------------------------------------------------------------------------

    def check_destination(self, url: str) -> None:
        """Raise `ConfigError` if a sink cannot write to the URL as the user gave it."""

    def configure_reading(self, connection: Any, _: object) -> None:
        """Make a driver's connection return values that serialize to JSON without loss."""

    def follow_time_zone(self, connection: Any) -> None:
        """Set the session's UTC offset to `fixed_minutes`, or else to the server's."""

    def close(self) -> None:
        self.engine.dispose()

    @contextmanager
    def transaction(self) -> Iterator[Any]:
        """Yield a connection inside a transaction. Exceptions are translated as in `errors`."""
        with self.errors(), self.engine.begin() as connection:
            yield connection

    @contextmanager
    def errors(self) -> Iterator[None]:
        """Translate SQLAlchemy and driver exceptions, removing statements and passwords from their messages.

        Raises:
            ConnectionError: The error is transient.
            ConnectorError: The error is permanent.
            ValueError: The database rejected a row.
        """
        driver = self.engine.dialect.dbapi
        try:
            yield
        except (sa.exc.SQLAlchemyError, driver.Error) as error:
            cause = getattr(error, "orig", None) or error
            state = getattr(cause, "sqlstate", None) or getattr(cause, "pgcode", None) or ""
            is_unbound = type(error) is sa.exc.StatementError and isinstance(cause, _BINDING_ERRORS)
            default: type[Exception] = ConnectorError
            if is_unbound or isinstance(cause, (driver.DataError, driver.IntegrityError)):
                default = ValueError
            elif isinstance(cause, (driver.OperationalError, driver.InterfaceError, sa.exc.TimeoutError)):
                default = ConnectionError
            error_class = DependencyError if state in _CONFLICTS else self._error_class(cause, state, default)
            raise error_class(without_passwords(str(cause))) from None

    def _error_class(self, error: Exception, state: str, default: type[Exception]) -> type[Exception]:
        """Classify an error with this SQLSTATE. `default` follows from the class that the driver gave it."""
        raise NotImplementedError

    def begin(self, connection: Any) -> None:
        """Make sure that the transaction has begun although nothing has been written."""

    def has_rolled_back(self, connection: Any) -> bool:
        """Return whether a rejected row has ended the whole transaction."""
        return False

    def set_constraints(self, connection: Any, mode: str) -> None:
        """Make the deferrable constraints DEFERRED or IMMEDIATE."""

    def order_deletes(self, connection: Any, connector: str, deletes: bool) -> None:
        """Make a transaction that `deletes` wait for the rows that the connector's other workers are inserting."""

    def restore_foreign_keys(self) -> None:
        """Undo `without_foreign_keys` after its transaction."""

    # -- names -----------------------------------------------------------------------------------------------

    def is_identifier(self, name: str) -> bool:
        """Return whether the database accepts a name for a column without changing it."""
        return bool(name) and "\0" not in name

    def is_table_identifier(self, name: str) -> bool:
        """Return whether a table can have this name."""
        return self.is_identifier(name)

    def is_in_destination(self, schema: str | None) -> bool:
        """Return whether a schema belongs to the destination that the URL names. MySQL's are other databases."""
        return False

    def lowercase(self, name: str) -> str:
        """Return a name in lower case, as the database does when it ignores case."""
        return name.encode().lower().decode() if self.lowercases_ascii_only else name.lower()

    def quoted(self, name: str) -> str:
        """Quote an identifier for a raw statement, undoing SQLAlchemy's doubling of `%`."""
        quote = self.engine.dialect.identifier_preparer.quote
        return str(quote(name).replace(quote("%")[1:-1], "%"))

    def qualified(self, table: Any) -> str:
        """Return the quoted name of a SQLAlchemy table, with its schema if it has one."""
        return ".".join(self.quoted(part) for part in (table.schema, table.name) if part is not None)

    # -- existing tables -------------------------------------------------------------------------------------

    def catalog(self, connection: Any, query: str, table: Any, column: str | None = None) -> Any:
        """Run a query with the parameters `:schema`, `:name`, `:qualified` and `:column`."""
        names = {"schema": table.schema, "name": table.name, "qualified": self.qualified(table)}
        return connection.execute(sa.text(query), {**names, "column": column})

    def reflect(self, connection: Any, schema: str | None, name: str) -> Reflection:
        """Read the columns of a table."""
        table = sa.Table(name, sa.MetaData(), schema=schema, autoload_with=connection, resolve_fks=False)
        return Reflection(table, {str(column.name): column.type for column in table.columns})

    def constraints(self, connection: Any, table: Any) -> Constraints:
        """Read the constraints of a table. Raise `ConnectorError` if it does not support transactions."""
        raise NotImplementedError

    def converter(self, kind: Any) -> Converter:
        """Return a function that converts a value for a column type, or else raises `ValueError`."""
        return converter_for(kind, self.holds_nan)

    def parameter_type(self, kind: Any) -> Any:
        """Return the type with which SQLAlchemy must send the converted values of a column."""
        return kind

    def weigher(self, connection: Any, column: Any, collation: str | None) -> Weigher | None:
        """Return the comparison of a key column whose index has this collation, or None if it is Python's."""
        raise NotImplementedError

    def key_cast(self, connection: Any, column: Any) -> Any:
        """Return the type of a key column that cannot be compared with an untyped parameter, or else None."""

    def key_spellings(self, column: Any, kind: Any, converters: dict[str, Converter]) -> Spellings | None:
        """If other programs may spell a key column differently, adapt its converter and return the spellings."""
        return None

    # -- creating and altering tables ------------------------------------------------------------------------

    def lock_definition(self, connection: Any, table: str) -> None:
        """Keep other sinks from creating or altering a table until the end of the transaction."""

    def new_table(self, name: str, *columns: Any, comment: str, **options: Any) -> Any:
        """Return the definition of a table whose comment `has_marker` finds. A connection must have been opened."""
        return sa.Table(name, sa.MetaData(), *columns, comment=comment, **options)

    def column_type(self, kind: str) -> Any:
        """Return the type of a new column, for a kind that `inference.py` returns."""
        if not kind.startswith("decimal:"):
            return self.column_types[kind]
        precision, scale = map(int, kind.removeprefix("decimal:").split(","))
        fits = precision <= self.decimal_digits_max[0] and scale <= self.decimal_digits_max[1]
        return sa.Numeric(precision, scale) if fits else self.column_types["numeric"]

    def untyped_column(self, name: str) -> Any:
        """Return the definition of a column that `reflect` finds with the comment `UNTYPED_COLUMN`."""
        return sa.Column(name, self.column_types["text"], comment=UNTYPED_COLUMN)

    def key_type(self, kind: Any, count: int = 1) -> Any:
        """Return the type for one of `count` primary key columns."""
        return kind

    def define(self, connection: Any, execute: Callable[[Any], Any]) -> None:
        """Call a function that creates or alters a table."""
        execute(connection)

    def retype(self, column: Any, kind: str, connection: Any) -> None:
        """Change a column's type, and convert its values."""
        execute_raw(
            f"ALTER TABLE {self.qualified(column.table)} {self.retyping(connection, column, kind)}",
            connection,
        )

    def retyping(self, connection: Any, column: Any, kind: str) -> str:
        """Return the ALTER TABLE action that changes a column's type and nothing else."""
        raise NotImplementedError

    def wider_types(self, column: Any, kind: Any, values: list[Any], may_be_text: bool) -> Iterator[Any]:
        """Yield the types that hold every value of a column's type, in order of preference."""
        if isinstance(kind, sa.Integer) and not isinstance(kind, sa.BigInteger):
            yield sa.BigInteger()
        if is_number_type(kind):
            yield self.column_types["numeric"]
        if isinstance(kind, sa.Date):
            yield self.column_types["timestamp"]
        if not isinstance(kind, sa.Enum) if isinstance(kind, sa.String) else may_be_text:
            yield self.column_types["text"]

    # -- statements ------------------------------------------------------------------------------------------

    def literal(self, value: Any) -> Any:
        """Return an untyped literal that takes the column's type; positions store timestamps as strings."""
        return sa.literal(value, sa.types.NullType())

    def like_operand(self, column: Any) -> Any:
        """Return an expression with which LIKE can search a text column."""
        return column

    def insert(self, table: Any) -> Any:
        """Return an INSERT statement that can also set identity columns."""
        return self._dialect.insert(table)

    def copy(self, connection: Any, table: Any, columns: dict[str, list[Any]], keys: list[str]) -> None:
        """Write converted columns through the driver. Rows replace those with the same `keys`, if there are any."""
        raise NotImplementedError

    def for_many_rows(self, insert: Any) -> Any:
        """Adapt an INSERT statement to a list of rows."""
        return insert

    def can_upsert(self, names: list[str], has_other_unique_index: bool) -> bool:
        """Return whether `upsert` can set these columns, and changes no other row than that with the key."""
        return True

    def upsert(self, table: Any, keys: list[str], names: list[str]) -> Any:
        """Return a statement that inserts a row, or else sets these columns in the row with its key."""
        statement, identities = self.insert(table), identity_columns(table)
        changed = [name for name in names if name not in keys]
        values = {name: statement.excluded[name] for name in changed if name not in identities}
        condition = None
        if fixed := [name for name in changed if name in identities]:
            # SQL cannot raise an error, so a failing cast rejects a value that the update would have to ignore.
            is_same = sa.and_(*(table.columns[name] == statement.excluded[name] for name in fixed))
            message = sa.literal_column("'a column that is GENERATED ALWAYS AS IDENTITY cannot change'")
            condition = sa.cast(sa.case((is_same, sa.literal_column("'true'")), else_=message), sa.Boolean)
            values = values or {name: table.columns[name] for name in keys if name not in identities}
        if not values:
            return statement.on_conflict_do_nothing(index_elements=keys)
        return statement.on_conflict_do_update(index_elements=keys, set_=values, where=condition)


def identity_columns(table: Any) -> set[str]:
    """Return the columns that are GENERATED ALWAYS AS IDENTITY. An insert can set them, but an update cannot."""
    return {column.name for column in table.columns if column.identity and column.identity.always}


def execute_raw(statement: str, connection: Any) -> Any:
    """Execute a statement without substituting parameters."""
    return connection.exec_driver_sql(statement, execution_options={"no_parameters": True})
