"""Choose the dialect class and the driver for a database URL."""

from typing import Final

from streamlog.connectors.databases.databases import Database
from streamlog.connectors.databases.mysql import MySql
from streamlog.connectors.databases.postgresql import PostgreSql
from streamlog.connectors.databases.sqlite import Sqlite
from streamlog.connectors.running.extras import library
from streamlog.errors import ConfigError
from streamlog.errors.redacting import without_passwords

_DRIVERS: Final = {
    "postgresql": "postgresql+psycopg",
    "postgres": "postgresql+psycopg",
    "mysql": "mysql+pymysql",
    "mariadb": "mysql+pymysql",
}
_DIALECTS: Final = {"sqlite": Sqlite, "postgresql": PostgreSql, "mysql": MySql, "mariadb": MySql}


def database_for(url: str) -> Database:
    """Return the database that a URL names. Raise `ConfigError` if it is unsupported or a package is missing."""
    sa = library("sqlalchemy", "connectors to databases need SQLAlchemy", "connect", "url")
    try:
        parsed = sa.engine.make_url(url)
        parsed = parsed.set(drivername=_DRIVERS.get(parsed.drivername, parsed.drivername))
        dialect = _DIALECTS[parsed.get_backend_name()]
        return dialect(parsed)
    except ImportError as error:
        raise ConfigError(
            f"the driver for {without_passwords(url)} is not installed ({error.name}): "
            f"pip install 'streamlog-embedded[{dialect.name}]'",
            option="url",
        ) from None
    except sa.exc.ArgumentError, KeyError, ValueError:
        raise ConfigError(
            f"{without_passwords(url)!r} is not a supported database URL; allowed: sqlite:///FILE, "
            "postgresql://USER:PASSWORD@HOST/DATABASE, mysql://USER:PASSWORD@HOST/DATABASE",
            option="url",
        ) from None
