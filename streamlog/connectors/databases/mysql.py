"""Session settings, error codes and column definitions of MySQL and MariaDB, which are accessed through PyMySQL.

Source: the server and client error references of both products.
"""

from __future__ import annotations

import re
from datetime import datetime, timedelta, timezone
from typing import Any, Final

import msgspec

from streamlog.errors import ConnectorError
from streamlog.values.times import timestamp_of

DIALECTS: Final = ("mysql", "mariadb")
KEY_CHARACTERS_MAX: Final = 768
"""InnoDB limits an index key to 3,072 bytes, and utf8mb4 reserves four bytes per character."""

DUPLICATE_KEY: Final = 1062
FOREIGN_KEY: Final = frozenset({1216, 1217, 1451, 1452})
ROW_TOO_LARGE: Final = 1118
_PACKET_TOO_LARGE: Final = 1153
_INVALID_ROW: Final = frozenset(
    {
        *(
            1048,
            1264,
            1265,
            1292,
            1364,
            1365,
            1366,
            1367,
            1406,
            1411,
            1416,
            1441,
            1525,
            1690,
        ),  # invalid value
        *(3140, 3141, 3156, 3157, 3903, 3904, 3906, 4078),  # invalid JSON, or a value of the wrong type
        *(1267, 1270, 1271, 1300, 3854, 3988),  # a string outside the column's character set
        *(ROW_TOO_LARGE, _PACKET_TOO_LARGE, 1301),
        *(1369, 1526, 1591, 3819, 4025),  # a failed check, or no partition for the row
        *(1906, 3105),  # a value for a generated column
        *(1172, 1242, 1643, 1644),  # an error in a trigger
    }
)
TRANSIENT: Final = frozenset(
    {
        1050,  # another sink has just created the table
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
_OFFSET_MINUTES: Final = range(-779, 781)
"""The UTC offsets that MariaDB accepts for a session."""


def error_code(error: BaseException) -> int | None:
    """Return the numeric code of a driver exception."""
    return error.args[0] if error.args and isinstance(error.args[0], int) else None


def rejects_row(code: int, state: str) -> bool:
    """Return whether an error is caused by one row. A trigger's SIGNAL may choose its own code."""
    return code in _INVALID_ROW or (code not in TRANSIENT and state.startswith(("22", "23", "45")))


class Session:
    """The settings of one connector's connections.

    A session has the server's time zone, so that `NOW()` and column defaults mean what they do in other programs.
    The zone is set as its current offset, because with daylight saving time a TIMESTAMP would be ambiguous for an
    hour each year. TIMESTAMP values are converted between that offset and UTC.
    """

    def __init__(self, driver: str) -> None:
        self._is_pymysql = driver == "pymysql"
        self._offset = timedelta()
        self.server_minutes = 0
        """The server's UTC offset at the start of the latest transaction."""
        self.fixed_minutes: int | None = None
        """The offset to use instead of the server's."""

    def configure(self, connection: Any, _: object) -> None:
        """Reject invalid values instead of truncating them, store a key of 0 as 0, and limit statements."""
        with connection.cursor() as cursor:
            cursor.execute("SET @streamlog_zone = @@time_zone")
            cursor.execute(
                "SET time_zone = '+00:00', sql_mode = "
                "CONCAT_WS(',', NULLIF(@@sql_mode, ''), 'STRICT_ALL_TABLES', 'NO_AUTO_VALUE_ON_ZERO')"
            )
            cursor.execute("SELECT @@max_allowed_packet")
            [bytes_max] = cursor.fetchone()
        if self._is_pymysql:
            connection.cursorclass = _limited(connection.cursorclass, bytes_max)

    def configure_reading(self, connection: Any, _: object) -> None:
        """Make a PyMySQL connection return values that serialize to JSON without loss."""
        connection.decoders = {**connection.decoders, _TIMESTAMP: self._utc, _TIME: str, _JSON: msgspec.Raw}

    def follow_time_zone(self, connection: Any) -> None:
        """Set the offset at the start of a transaction. Other drivers than PyMySQL stay in UTC."""
        if not self._is_pymysql:
            return
        current, wanted = connection.exec_driver_sql(
            "SELECT TIMESTAMPDIFF(MINUTE, UTC_TIMESTAMP(), NOW()), "
            "TIMESTAMPDIFF(MINUTE, UTC_TIMESTAMP(), CONVERT_TZ(UTC_TIMESTAMP(), '+00:00', @streamlog_zone))"
        ).one()
        self.server_minutes = wanted if wanted in _OFFSET_MINUTES else 0
        minutes = self.server_minutes if self.fixed_minutes is None else self.fixed_minutes
        if minutes != current:
            connection.exec_driver_sql(f"SET time_zone = '{zone_name(minutes)}'")
        self._offset = timedelta(minutes=minutes)

    def local(self, value: Any) -> Any:
        """Convert a naive `datetime` in UTC, or a timestamp that ends in `+00:00`, to the session's time."""
        if isinstance(value, str) and re.fullmatch(r"\d{4}-\d\d-\d\d [\d:.]+\+00:00", value):
            return str(timestamp_of(value).replace(tzinfo=None) + self._offset)
        return value + self._offset if isinstance(value, datetime) else value

    def _utc(self, value: str) -> datetime | str:
        try:
            return (timestamp_of(value) - self._offset).replace(tzinfo=timezone.utc)
        except ValueError:  # the zero date
            return value


def zone_name(minutes: int) -> str:
    """Format a UTC offset, such as `-03:30`."""
    hours, rest = divmod(abs(minutes), 60)
    return f"{'-' if minutes < 0 else '+'}{hours:02}:{rest:02}"


def timestamp_type(sa: Any, session: Session) -> Any:
    """Return a SQLAlchemy type for a TIMESTAMP column that takes values in UTC."""

    class Timestamp(sa.TypeDecorator):  # type: ignore[misc]
        impl = sa.TIMESTAMP
        cache_ok = True

        def process_bind_param(self, value: Any, _: object) -> Any:
            return session.local(value)

    return Timestamp()


def _limited(base: Any, bytes_max: int) -> Any:
    """Return a cursor class that rejects an oversized statement. The server would just close the connection."""

    class Cursor(base):  # type: ignore[misc]
        max_stmt_length = min(base.max_stmt_length, bytes_max // 2)

        def execute(self, query: Any, args: Any = None) -> Any:
            query = self.mogrify(query, args)
            size = len(query.encode("utf-8", "surrogateescape") if isinstance(query, str) else query)
            if size + 2 > bytes_max:
                message = f"the statement has {size:,} bytes, and max_allowed_packet is {bytes_max:,}"
                raise self.connection.DataError(_PACKET_TOO_LARGE, message)
            return super().execute(query)

    return Cursor


def retyped(table_definition: str, name: str, kind: str) -> str:
    """Return a column's line from SHOW CREATE TABLE with another type. MODIFY drops whatever it omits."""
    spellings = [f"{mark}{name.replace(mark, mark * 2)}{mark}" for mark in ("`", '"', "")]
    found = re.search(
        rf"^  ({'|'.join(map(re.escape, spellings))}) \w+(?:\([\d,]+\))?(?: unsigned)?(.*?),?$",
        table_definition,
        re.MULTILINE,
    )
    if found is None:
        raise ConnectorError(f"SHOW CREATE TABLE has no column {name!r}")
    return f"{found[1]} {kind}{found[2]}"


def table_options(dialect: Any) -> dict[str, str]:
    """Return the options of a new table. The default collations would treat `a`, `A` and `a ` as one key."""
    collation = "utf8mb4_nopad_bin" if dialect.is_mariadb else "utf8mb4_0900_bin"
    options = {"engine": "InnoDB", "charset": "utf8mb4", "collate": collation}
    return {f"{dialect.name}_{name}": value for name, value in options.items()}
