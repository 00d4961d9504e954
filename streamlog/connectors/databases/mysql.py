"""Session settings and error codes of MySQL and MariaDB, which are accessed through PyMySQL.

Source: the server and client error references of both products.
"""

from __future__ import annotations

import re
from datetime import datetime, timezone
from typing import Any, Final

import msgspec

from streamlog.values.times import timestamp_of

DIALECTS: Final = ("mysql", "mariadb")
KEY_CHARACTERS_MAX: Final = 768
"""InnoDB limits an index key to 3,072 bytes, and utf8mb4 reserves four bytes per character."""

DUPLICATE_KEY: Final = 1062
FOREIGN_KEY: Final = frozenset({1216, 1217, 1451, 1452})
INVALID_ROW: Final = frozenset({1048, 1264, 1265, 1292, 1364, 1366, 1406, 1525, 1526, 3140, 3819, 4025})
"""A missing, malformed or oversized value, or a failed CHECK constraint."""
TRANSIENT: Final = frozenset(
    {
        *(
            0,
            1053,
            1152,
            1158,
            1159,
            1160,
            1161,
            1317,
            1927,
            2002,
            2003,
            2006,
            2013,
            2055,
            4031,
        ),  # connection lost
        *(1021, 1040, 1114, 1203, 1226),  # out of disk space or connections
        *(1020, 1205, 1213, 1305, 1412),  # lock conflicts; a deadlock also discards savepoints
        *(1290, 1836),  # read-only during a failover
    }
)

_TIMESTAMP, _TIME, _JSON = 7, 11, 245
"""Column type codes of the client protocol."""


def error_code(error: BaseException) -> int | None:
    """Return the numeric code of a driver exception."""
    return error.args[0] if error.args and isinstance(error.args[0], int) else None


def configure_session(connection: Any, _: object) -> None:
    """Use UTC, reject invalid values instead of truncating them, and store a key of 0 as 0."""
    with connection.cursor() as cursor:
        cursor.execute(
            "SET time_zone = '+00:00', sql_mode = "
            "CONCAT_WS(',', NULLIF(@@sql_mode, ''), 'STRICT_ALL_TABLES', 'NO_AUTO_VALUE_ON_ZERO')"
        )


def configure_reading(connection: Any, _: object) -> None:
    """Make a PyMySQL connection return values that serialize to JSON without loss."""
    connection.decoders = {**connection.decoders, _TIMESTAMP: _utc_timestamp, _TIME: str, _JSON: msgspec.Raw}


def table_options(dialect: Any) -> dict[str, str]:
    """Return the options of a new table. The default collations would treat `a`, `A` and `a ` as one key."""
    collation = "utf8mb4_nopad_bin" if dialect.is_mariadb else "utf8mb4_0900_bin"
    options = {"engine": "InnoDB", "charset": "utf8mb4", "collate": collation}
    return {f"{dialect.name}_{name}": value for name, value in options.items()}


def without_utc_offset(value: str) -> str:
    """Remove `+00:00` from a timestamp. MariaDB does not parse offsets, and the session uses UTC."""
    return re.sub(r"^(\d{4}-\d\d-\d\d [\d:.]+)\+00:00$", r"\1", value)


def _utc_timestamp(value: str) -> datetime | str:
    try:
        return timestamp_of(value).replace(tzinfo=timezone.utc)
    except ValueError:  # the zero date
        return value
