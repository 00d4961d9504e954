"""A DB-API 2.0 (PEP 249) interface to `cluster.sql`, for tools such as `pandas.read_sql`.

Each statement takes effect immediately, as in autocommit mode. Values for the `?` placeholders are passed separately
and never become SQL text.

Example:
    ```python
    with streamlog.dbapi.connect("data/") as connection:
        frame = pandas.read_sql("SELECT * FROM clicks WHERE ms > ?", connection, params=[100])
    ```
"""

import builtins
import os
import warnings
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from datetime import time, timedelta
from decimal import Decimal
from functools import partial
from itertools import chain, islice
from typing import Any, Final
from uuid import UUID

from streamlog import errors
from streamlog.backends import connecting
from streamlog.client.arrow.sql_results import ColumnType
from streamlog.client.cluster.cluster import Cluster
from streamlog.client.rows import Rows
from streamlog.client.services.internals import AsyncCluster, blocking_of
from streamlog.dates import date, datetime
from streamlog.sql.functions.timestamps import EPOCH
from streamlog.sql.functions.types import (
    DIGITS_MAX,
    NUMBERS,
    TEMPORAL,
    UNKNOWN,
    type_of_value,
)
from streamlog.sql.lexer import words_of
from streamlog.sql.session import batch_results
from streamlog.sql.statements.inserts import Inserted
from streamlog.values.numbers import digits_of

__all__ = [
    "BINARY",
    "DATETIME",
    "NUMBER",
    "ROWID",
    "STRING",
    "Binary",
    "Connection",
    "Cursor",
    "DataError",
    "DatabaseError",
    "Date",
    "DateFromTicks",
    "Error",
    "IntegrityError",
    "InterfaceError",
    "InternalError",
    "NotSupportedError",
    "OperationalError",
    "ProgrammingError",
    "Time",
    "TimeFromTicks",
    "Timestamp",
    "TimestampFromTicks",
    "Warning",
    "apilevel",
    "connect",
    "paramstyle",
    "threadsafety",
]

apilevel: Final = "2.0"
threadsafety: Final = 2
"""Threads can share a connection, but not a cursor."""
paramstyle: Final = "qmark"


class Warning(builtins.UserWarning):
    """A result may be incomplete. Each of its `Rows.warnings` is issued as a Python warning of this class."""


class Error(Exception):
    """The base class of this module's errors. `__cause__` is the original streamlog error, if there is one."""


class InterfaceError(Error):
    """The connection or cursor is closed."""


class DatabaseError(Error):
    """A statement or connection failed."""


class OperationalError(DatabaseError):
    """The cluster could not be opened, or could not execute a statement."""


class ProgrammingError(DatabaseError):
    """A statement or its parameters are invalid."""


class NotSupportedError(DatabaseError):
    """The operation is not available through this interface."""


class DataError(DatabaseError):
    """Required by PEP 249, and never raised."""


class IntegrityError(DatabaseError):
    """Required by PEP 249, and never raised."""


class InternalError(DatabaseError):
    """Required by PEP 249, and never raised."""


class _TypeGroup(frozenset[str]):
    """A set of SQL type names that is equal to each of them."""

    def __eq__(self, other: object) -> bool:
        return other in self if isinstance(other, str) else other is self

    def __ne__(self, other: object) -> bool:
        return not self == other

    __hash__ = frozenset.__hash__


STRING: Final = _TypeGroup(["STRING"])
BINARY: Final = _TypeGroup(["BYTES"])
NUMBER: Final = _TypeGroup(NUMBERS)
DATETIME: Final = _TypeGroup(TEMPORAL)
ROWID: Final = _TypeGroup()
Date, Time, Timestamp, Binary = date, time, datetime, bytes


def TimestampFromTicks(ticks: float) -> datetime:
    """Convert seconds since the epoch to a timestamp in UTC, the time zone of all SQL values."""
    return EPOCH + timedelta(seconds=ticks)


def DateFromTicks(ticks: float) -> date:
    """Convert seconds since the epoch to a date in UTC."""
    return TimestampFromTicks(ticks).date()


def TimeFromTicks(ticks: float) -> time:
    """Convert seconds since the epoch to a time of day in UTC."""
    return TimestampFromTicks(ticks).time()


def connect(cluster_or_path: Cluster | AsyncCluster | str | os.PathLike[str], **options: Any) -> Connection:
    """Create a connection.

    Args:
        cluster_or_path: An open cluster, which stays open when the connection is closed, or a path or URL
            for `streamlog.connect`.
        **options: For a path or URL, the options of `streamlog.connect`.

    Raises:
        OperationalError: The cluster cannot be opened.
        ProgrammingError: Options are given with an open cluster.
    """
    if not isinstance(cluster_or_path, (Cluster, AsyncCluster)):
        with _translated():
            return Connection(connecting.connect(os.fspath(cluster_or_path), **options), closes_cluster=True)
    if options:
        raise ProgrammingError(f"the cluster is already open, so it takes no options: {', '.join(options)}")
    return Connection(blocking_of(cluster_or_path), closes_cluster=False)


@contextmanager
def _translated() -> Iterator[None]:
    try:
        yield
    except errors.StreamlogError as error:
        raise (ProgrammingError if isinstance(error, errors.SqlError) else OperationalError)(
            str(error)
        ) from error


def _values(expected: int, parameters: Sequence[Any] | None) -> tuple[Any, ...]:
    if isinstance(parameters, (str, bytes, Mapping)):
        raise ProgrammingError(f"parameters must be a list or tuple, not {type(parameters).__name__}")
    values = () if parameters is None else tuple(parameters)
    if len(values) != expected:
        raise ProgrammingError(f"expected {expected} parameters, not {len(values)}")
    return values


def _type_code(declared: ColumnType, values: list[Any]) -> str:
    """Name a type that holds all the values. Those of an undeclared column can differ from its inferred type."""
    examples = dict(zip(map(type, values), values, strict=True))
    if UUID in examples:
        return declared.name
    names = {type_of_value(value).name for value in examples.values() if value is not None}
    if names == {"STRUCT"} and declared.name != "MAP" and not declared.fields:
        fields = dict.fromkeys(chain.from_iterable(filter(None, values)))
        return f"STRUCT<{', '.join(f'{field} ANY' for field in fields)}>"  # polars takes a bare STRUCT for a string.
    if not names or (names == {"STRUCT"} and declared.name in ("MAP", "STRUCT")):
        return str(declared) if declared.name == "STRUCT" else declared.name
    if names != {"BOOLEAN"} and names <= {*NUMBERS, "BOOLEAN"}:
        least = declared.name if declared.name in NUMBERS else "BIGINT"
        return max({*names, least} - {"BOOLEAN"}, key=NUMBERS.index)
    return names.pop() if len(names) == 1 else "STRING" if "STRING" in names else "ANY"


def _described(name: str, type: ColumnType, values: list[Any]) -> tuple[Any, ...]:
    """Describe a column. polars needs decimals of at most 38 digits."""
    code, precision, scale = _type_code(type, values), type.precision, type.scale
    if code == "DECIMAL" and (precision is None or precision > DIGITS_MAX):
        whole, needed = digits_of(Decimal(value) for value in values if isinstance(value, (int, Decimal)))
        if scale is None or whole + scale > DIGITS_MAX:
            scale = needed
        precision = max(DIGITS_MAX, whole + scale)
    return name, code, None, None, precision, scale, None


class Connection:
    """A connection to a cluster, created by `connect`. As a context manager, it closes itself."""

    def __init__(self, cluster: Cluster, closes_cluster: bool) -> None:
        self._cluster: Cluster | None = cluster
        self._closes_cluster = closes_cluster
        self._has_changes = False

    def __enter__(self) -> Connection:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def _open_cluster(self) -> Cluster:
        if self._cluster is None:
            raise InterfaceError("the connection is closed")
        return self._cluster

    def cursor(self) -> Cursor:
        """Create a cursor."""
        self._open_cluster()
        return Cursor(self)

    def commit(self) -> None:
        """Confirm the preceding statements, which have already taken effect."""
        self._open_cluster()
        self._has_changes = False

    def rollback(self) -> None:
        """Do nothing if only queries have run since the last `commit` or `rollback`.

        Raises:
            NotSupportedError: Another statement has run, which cannot be undone.
        """
        self._open_cluster()
        had_changes, self._has_changes = self._has_changes, False
        if had_changes:
            raise NotSupportedError("statements take effect immediately, and cannot be rolled back")

    def close(self) -> None:
        """Close the connection, and the cluster if `connect` opened it. This method is idempotent."""
        cluster, self._cluster = self._cluster, None
        if cluster is not None and self._closes_cluster:
            with _translated():
                cluster.close()


class Cursor:
    """A cursor, which executes statements and returns their rows as tuples.

    Attributes:
        connection: The connection that created the cursor.
        description: For each result column, its name, SQL type name (with the fields of a STRUCT), two Nones, the
            precision and scale of a DECIMAL, and None. It is None if the last statement had no result.
        rowcount: The number of rows that the last statement returned or inserted, or else -1.
        arraysize: The default size for `fetchmany`.
    """

    def __init__(self, connection: Connection) -> None:
        self.connection = connection
        self.description: tuple[tuple[Any, ...], ...] | None = None
        self.rowcount = -1
        self.arraysize = 1
        self._rows: Iterator[tuple[Any, ...]] | None = None
        self._is_closed = False

    def __enter__(self) -> Cursor:
        return self

    def __exit__(self, *exception: object) -> None:
        self.close()

    def __iter__(self) -> Iterator[tuple[Any, ...]]:
        return iter(self.fetchone, None)

    def _open_cluster(self) -> Cluster:
        if self._is_closed:
            raise InterfaceError("the cursor is closed")
        return self.connection._open_cluster()

    def execute(self, operation: str, parameters: Sequence[Any] | None = ()) -> Cursor:
        """Execute one or more statements, with a value for each `?`, and return the cursor.

        Raises:
            ProgrammingError: A statement is invalid, or the parameters do not match its placeholders.
            NotSupportedError: The statement is a push query or PRINT.
            OperationalError: The cluster could not execute the statement.
        """
        rows = self._run(operation, [parameters])
        if rows.columns:
            self.description = tuple(
                _described(name, type or UNKNOWN, [row[number] for row in rows])
                for number, (name, type) in enumerate(zip(rows.columns, rows.types, strict=True))
            )
            self.rowcount, self._rows = len(rows), map(tuple, rows)
        return self

    def executemany(self, operation: str, seq_of_parameters: Iterable[Sequence[Any]]) -> Cursor:
        """Execute a statement for each sequence of parameters, and return the cursor.

        The rows of an INSERT ... VALUES are written as one batch. If any of them is invalid, none is written.
        """
        self._run(operation, list(seq_of_parameters))  # They may be this cursor's own rows.
        return self

    def _run(self, operation: str, batch: Iterable[Sequence[Any] | None]) -> Rows:
        """Execute SQL for each sequence of parameters, count the inserted rows, and return the last result."""
        cluster, rows = self._open_cluster(), Rows([], [])
        self.description, self.rowcount, self._rows = None, -1, None
        with _translated():
            words = [word.upper for word in words_of(operation)]
            for rows in batch_results(cluster, operation, map(partial(_values, words.count("?")), batch)):
                if not rows.is_finite:
                    raise NotSupportedError(
                        "EMIT and PRINT wait for new records; iterate over cluster.sql(...)"
                    )
                if not rows.columns or ";" in words[:-2]:
                    self.connection._has_changes = True
                if isinstance(rows, Inserted):
                    self.rowcount = max(self.rowcount, 0) + rows.written
                for warning in rows.warnings:
                    warnings.warn(warning.message, Warning, stacklevel=3)
        return rows

    def _remaining(self) -> Iterator[tuple[Any, ...]]:
        self._open_cluster()
        if self._rows is None:
            # JupySQL fetches after every statement, and recognizes the words "no results to fetch".
            raise ProgrammingError("there are no results to fetch; execute a query first")
        return self._rows

    def fetchone(self) -> tuple[Any, ...] | None:
        """Return the next row, or None if there are no more."""
        return next(self._remaining(), None)

    def fetchmany(self, size: int | None = None) -> list[tuple[Any, ...]]:
        """Return up to `size` more rows, which defaults to `arraysize`."""
        return list(islice(self._remaining(), self.arraysize if size is None else size))

    def fetchall(self) -> list[tuple[Any, ...]]:
        """Return all remaining rows."""
        return list(self._remaining())

    def setinputsizes(self, sizes: object) -> None:
        """Do nothing, as PEP 249 allows."""

    def setoutputsize(self, size: int, column: int | None = None) -> None:
        """Do nothing, as PEP 249 allows."""

    def close(self) -> None:
        """Close the cursor, and release its rows."""
        self._is_closed, self._rows = True, None
