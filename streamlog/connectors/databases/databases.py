"""Shared code for the SQL connectors: engine creation, driver names and errors with passwords redacted.

SQLAlchemy 2 provides the dialects, psycopg 3 is the PostgreSQL driver, and PyMySQL is the driver for MySQL
and MariaDB.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from streamlog.connectors.databases import mysql
from streamlog.connectors.databases.column_values import json_text
from streamlog.connectors.running.extras import library
from streamlog.errors import ConfigError, ConnectorError
from streamlog.errors.redacting import without_passwords

DRIVERS: Final = {
    "postgresql": "postgresql+psycopg",
    "postgres": "postgresql+psycopg",
    "mysql": "mysql+pymysql",
    "mariadb": "mysql+pymysql",
}

_LOGIN_REJECTED: Final = re.compile(
    "password authentication failed|no password supplied|authentication failed for user|no pg_hba.conf entry|"
    '(role|database) "[^"]*" does not exist|permission denied for database|is not permitted to log in|'
    "must be superuser or replication role|permission denied to start WAL sender"
)
"""PostgreSQL's messages for a permanently rejected login.

Connection failures carry no error code, so the message has to be matched. Messages in languages other than
English do not match and are treated as transient errors.
"""
_SQLITE_TRANSIENT: Final = re.compile("locked|busy|disk")
"""Transient SQLite errors. Other operational errors, such as a missing table or directory, are permanent."""
_SQLITE_INVALID_ROW: Final = re.compile("malformed JSON|integer overflow")
_POSTGRESQL_CONFLICTS: Final = ("23001", "23503", "23505", "23P01", "428C9")
"""The SQLSTATE codes of restrict, foreign key, unique and exclusion violations, and of a changed identity."""
_POSTGRESQL_INVALID_ROW: Final = ("21", "27", "38", "42804", "42846", "44", "54000", "54001", "P0")
"""The SQLSTATE prefixes of errors in triggers, check options, and values of the wrong type or size."""
_POSTGRESQL_ROW_CHECKS: Final = ("exec_stmt_raise", "ExecWithCheckOptions")
"""The server's functions that report a RAISE with any SQLSTATE, and a violation of row-level security."""
_POSTGRESQL_TRANSIENT: Final = ("08", "40", "53", "55P03", "57", "58")
_BINDING_ERRORS: Final = (ValueError, TypeError, OverflowError)
"""The errors with which SQLAlchemy's types reject a value."""

OVERRIDES_IDENTITY: Final = "streamlog_overrides_identity"
"""The execution option of an INSERT that needs OVERRIDING SYSTEM VALUE, which SQLAlchemy cannot express."""
_INSERT_COLUMNS: Final = re.compile(r"""INSERT INTO (?:"[^"]*"|[^"(])+\((?:"[^"]*"|[^")])+\)""")


class RowConflictError(ValueError):
    """A row conflicts with other rows, so the same changes may succeed in a different order."""


class DependencyError(RowConflictError):
    """A foreign key or a possibly deferred constraint is violated, which later changes may resolve."""


class Database:
    """A database identified by a URL. Connections are opened on first use."""

    def __init__(self, url: str) -> None:
        self.sa = sqlalchemy = library(
            "sqlalchemy", "connectors to databases need SQLAlchemy", "connect", "url"
        )
        unsupported = ConfigError(
            f"{without_passwords(url)!r} is not a supported database URL; allowed: sqlite:///FILE, "
            "postgresql://USER:PASSWORD@HOST/DATABASE, mysql://USER:PASSWORD@HOST/DATABASE",
            option="url",
        )
        try:
            parsed = sqlalchemy.engine.make_url(url)
            parsed = parsed.set(drivername=DRIVERS.get(parsed.drivername, parsed.drivername))
            backend = parsed.get_backend_name()
            self.dialect: str = "mysql" if backend in mysql.DIALECTS else backend
            """`sqlite`, `postgresql` or `mysql`, which includes MariaDB."""
            if self.dialect not in ("sqlite", "postgresql", "mysql"):
                raise ValueError(backend)
            # Connections are not pre-pinged: a caller that gets a dead one retries.
            self.engine: Any = sqlalchemy.create_engine(
                parsed, hide_parameters=True, json_serializer=json_text
            )
        except ImportError as error:
            raise ConfigError(
                f"the driver for {without_passwords(url)} is not installed ({error.name}): "
                f"pip install 'streamlog-embedded[{self.dialect}]'",
                option="url",
            ) from None
        except (sqlalchemy.exc.ArgumentError, ValueError):
            raise unsupported from None
        self.session = mysql.Session(self.engine.driver)
        if self.dialect == "mysql":
            sqlalchemy.event.listen(self.engine, "connect", self.session.configure)
            sqlalchemy.event.listen(self.engine, "begin", self.session.follow_time_zone)
        elif self.dialect == "postgresql":
            sqlalchemy.event.listen(self.engine, "before_cursor_execute", _override_identity, retval=True)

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
        try:
            yield
        except (self.sa.exc.SQLAlchemyError, self.engine.dialect.dbapi.Error) as error:
            cause = getattr(error, "orig", None) or error
            is_unbound = type(error) is self.sa.exc.StatementError and isinstance(cause, _BINDING_ERRORS)
            raise (ValueError if is_unbound else self._error_class(cause))(
                without_passwords(str(cause))
            ) from None

    def _error_class(self, error: Exception) -> type[Exception]:
        driver, message = self.engine.dialect.dbapi, str(error)
        code = mysql.error_code(error) if self.dialect == "mysql" else None
        state = getattr(error, "sqlstate", None) or getattr(error, "pgcode", None)
        if code in mysql.FOREIGN_KEY or state in _POSTGRESQL_CONFLICTS:
            return DependencyError
        if code == mysql.DUPLICATE_KEY or message.startswith("UNIQUE constraint failed"):
            return RowConflictError
        if isinstance(error, (driver.DataError, driver.IntegrityError)) or self._rejects_row(
            error, state or ""
        ):
            return ValueError
        if not isinstance(error, (driver.OperationalError, driver.InterfaceError, self.sa.exc.TimeoutError)):
            return ConnectorError
        if state == "54011" or (
            state == "55000" and "ON CONFLICT" in message
        ):  # too many columns; a deferrable key
            return ConnectorError
        if self.dialect == "sqlite":
            is_transient = bool(_SQLITE_TRANSIENT.search(message))
        else:
            is_transient = not _LOGIN_REJECTED.search(message) if code is None else code in mysql.TRANSIENT
        return ConnectionError if is_transient else ConnectorError

    def _rejects_row(self, error: Exception, state: str) -> bool:
        """Return whether one row has caused an error that the driver does not attribute to data."""
        if self.dialect == "mysql":
            return mysql.rejects_row(mysql.error_code(error) or 0, state)
        if self.dialect == "sqlite":
            return bool(_SQLITE_INVALID_ROW.match(str(error)))
        function = getattr(getattr(error, "diag", None), "source_function", None)
        if function in _POSTGRESQL_ROW_CHECKS:
            return not state.startswith(_POSTGRESQL_TRANSIENT)
        return state.startswith(_POSTGRESQL_INVALID_ROW)

    def lock_definition(self, connection: Any, table: str) -> None:
        """Keep other sinks from creating or altering a table until the end of a PostgreSQL transaction."""
        if self.dialect == "postgresql":
            connection.execute(
                self.sa.select(self.sa.func.pg_advisory_xact_lock(self.sa.func.hashtext(table)))
            )

    def folded(self, name: str) -> str:
        """Return a column name in lower case. SQLite ignores the case of ASCII letters only."""
        return name.encode().lower().decode() if self.dialect == "sqlite" else name.lower()

    def quoted(self, name: str) -> str:
        """Quote an identifier for a raw statement, undoing SQLAlchemy's doubling of `%`."""
        found: str = self.engine.dialect.identifier_preparer.quote(name)
        return found if self.dialect == "sqlite" else found.replace("%%", "%")

    def qualified(self, table: Any) -> str:
        """Return the quoted name of a SQLAlchemy table, with its schema if it has one."""
        return ".".join(self.quoted(part) for part in (table.schema, table.name) if part is not None)

    def close(self) -> None:
        self.engine.dispose()


def _override_identity(
    _connection: Any, _cursor: Any, statement: str, parameters: Any, context: Any, _is_many: bool
) -> tuple[str, Any]:
    if context.execution_options.get(OVERRIDES_IDENTITY) and (columns := _INSERT_COLUMNS.match(statement)):
        statement = f"{columns[0]} OVERRIDING SYSTEM VALUE{statement[columns.end() :]}"
    return statement, parameters
