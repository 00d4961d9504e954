"""Shared code for the SQL connectors: engine creation, driver names and errors with passwords redacted.

SQLAlchemy 2 provides the dialects, and psycopg 3 is the PostgreSQL driver.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, Final

from streamlog.connectors.databases.column_values import json_text
from streamlog.connectors.running.extras import library
from streamlog.connectors.running.redacting import without_passwords
from streamlog.errors import ConfigError, ConnectorError

DRIVERS: Final = {"postgresql": "postgresql+psycopg", "postgres": "postgresql+psycopg"}

_NO_WAY: Final = re.compile(
    "password authentication failed|no password supplied|authentication failed for user|no pg_hba.conf entry|"
    '(role|database) "[^"]*" does not exist|permission denied for database|is not permitted to log in|'
    "must be superuser or replication role|permission denied to start WAL sender"
)
"""PostgreSQL's messages for a permanently rejected login.

Connection failures carry no error code, so the message has to be matched. Messages in languages other than
English do not match and are treated as transient errors.
"""
_SQLITE_PASSES: Final = re.compile("locked|busy|disk")
"""Transient SQLite errors. Other operational errors, such as a missing table or directory, are permanent."""


class Database:
    """A database identified by a URL. Connections are opened on first use."""

    def __init__(self, url: str) -> None:
        self.sa = sqlalchemy = library(
            "sqlalchemy", "connectors to databases need SQLAlchemy", "connect", "url"
        )
        told = without_passwords(url)
        try:
            parsed = sqlalchemy.engine.make_url(url)
            parsed = parsed.set(drivername=DRIVERS.get(parsed.drivername, parsed.drivername))
            # Connections are not pre-pinged: a caller that gets a dead one retries.
            self.engine: Any = sqlalchemy.create_engine(
                parsed, hide_parameters=True, json_serializer=json_text
            )
        except ImportError as error:
            raise ConfigError(
                f"the driver of {told} is not installed ({error.name}); for PostgreSQL: "
                "pip install 'streamlog-embedded[postgresql]'",
                option="url",
            ) from None
        except (sqlalchemy.exc.ArgumentError, ValueError):
            raise ConfigError(
                f"{told!r} names no database; allowed: sqlite:///FILE, postgresql://USER:PASSWORD@HOST/DATABASE",
                option="url",
            ) from None
        if self.engine.dialect.name not in ("sqlite", "postgresql"):
            raise ConfigError(f"{told!r}: allowed: SQLite and PostgreSQL", option="url")

    @contextmanager
    def transaction(self) -> Iterator[Any]:
        """Yield a connection inside a transaction. Exceptions are translated as in `errors`."""
        with self.errors(), self.engine.begin() as connection:
            yield connection

    @contextmanager
    def errors(self) -> Iterator[None]:
        """Translate SQLAlchemy and driver exceptions.

        Raises:
            ConnectionError: The error is transient.
            ConnectorError: The error is permanent.
            ValueError: The database rejected a row.
        """
        errors, driver = self.sa.exc, self.engine.dialect.dbapi
        try:
            yield
        except (errors.DataError, errors.IntegrityError, driver.DataError, driver.IntegrityError) as error:
            raise ValueError(_said(error)) from None
        except (
            errors.OperationalError,
            errors.InterfaceError,
            errors.TimeoutError,
            driver.OperationalError,
        ) as error:
            said = _said(error)
            is_sqlite = self.engine.dialect.name == "sqlite"
            passes = _SQLITE_PASSES.search(said) if is_sqlite else not _NO_WAY.search(said)
            raise (ConnectionError(said) if passes else ConnectorError(said)) from None
        except (errors.SQLAlchemyError, driver.Error) as error:
            raise ConnectorError(_said(error)) from None

    def quoted(self, name: str) -> str:
        """Quote an identifier for a raw statement, undoing SQLAlchemy's doubling of `%`."""
        found: str = self.engine.dialect.identifier_preparer.quote(name)
        return found if self.engine.dialect.name == "sqlite" else found.replace("%%", "%")

    def close(self) -> None:
        self.engine.dispose()


def _said(error: Any) -> str:
    """Return the database's error message without the statement or any passwords."""
    return without_passwords(str(getattr(error, "orig", None) or error))
