"""A PostgreSQL logical replication connection, built on psycopg's libpq wrapper.

    CREATE_REPLICATION_SLOT  -->  the slot's start LSN, and a snapshot at exactly that point
    START_REPLICATION        -->  w: a pgoutput message     k: keepalive with the server's read position
                             <--  r: the durably stored position; the server may discard the log before it

A log sequence number (LSN) is a position in the log. It is an integer here and is displayed as `16/B374D848`.

Source: PostgreSQL's "Streaming Replication Protocol" and "Logical Streaming Replication Parameters".
"""

from __future__ import annotations

import re
import selectors
import struct
from typing import Any, Final

from streamlog.connectors.databases.postgres_values import OPTIONS

SESSION_OPTIONS: Final = (
    "-c wal_sender_timeout=0 -c tcp_keepalives_idle=30 -c tcp_keepalives_interval=10 -c lock_timeout=20s"
)
"""Settings for the replication session.

A paused connector may stay silent indefinitely, so TCP keepalives replace the sender timeout. The lock
timeout limits how long slot creation waits for open transactions.
"""
PLUGIN: Final = "proto_version '1', publication_names '{}'"

_LSN: Final = re.compile(r"([0-9A-F]+)/([0-9A-F]+)")
_DATA: Final = ord("w")
_DATA_AT: Final = 25
_READ: Final = struct.Struct(">Q")
_REPLY: Final = struct.Struct(">cQQQQ?")


def lsn_of(text: str) -> int:
    """Parse an LSN such as `16/B374D848` into an integer."""
    found = _LSN.fullmatch(text)
    assert found is not None, text
    return int(found[1], 16) << 32 | int(found[2], 16)


def told_lsn(lsn: int) -> str:
    """Format an integer LSN as a string such as `16/B374D848`."""
    return f"{lsn >> 32:X}/{lsn & 0xFFFFFFFF:X}"


class ChangeLog:
    """A logical replication connection."""

    def __init__(self, arguments: dict[str, Any]) -> None:
        import psycopg

        self._psycopg: Any = psycopg
        options = f"{arguments.get('options', '')} {OPTIONS} {SESSION_OPTIONS}".strip()
        told = {**arguments, "options": options, "replication": "database"}
        self._connection: Any = psycopg.pq.PGconn.connect(psycopg.conninfo.make_conninfo(**told).encode())
        if self._connection.status != psycopg.pq.ConnStatus.OK:
            raise self._failed()
        self._selector = selectors.DefaultSelector()
        self._selector.register(self._connection.socket, selectors.EVENT_READ)
        self._confirmed = 0
        self.read_to = 0
        """The LSN up to which the log has been received completely."""

    def create_slot(self, slot: str) -> tuple[str, str]:
        """Create a replication slot.

        Returns:
            The slot's start LSN and the name of a snapshot that is valid until the next command.
        """
        result = self._execute(f'CREATE_REPLICATION_SLOT "{slot}" LOGICAL pgoutput EXPORT_SNAPSHOT')
        return result.get_value(0, 1).decode(), result.get_value(0, 2).decode()

    def start(self, slot: str, lsn: str, publications: list[str]) -> None:
        """Start streaming the transactions that were committed after `lsn`."""
        names = ",".join('"' + name.replace('"', '""') + '"' for name in publications).replace("'", "''")
        self._execute(f'START_REPLICATION SLOT "{slot}" LOGICAL {lsn} ({PLUGIN.format(names)})')
        self._confirmed = self.read_to = lsn_of(lsn)

    def next(self) -> bytes | None:
        """Return the next pgoutput message, or `None` if none is available yet."""
        connection = self._connection
        size, data = connection.get_copy_data(1)
        if size == 0:
            connection.consume_input()
            size, data = connection.get_copy_data(1)
        while size > 0 and data[0] != _DATA:
            (self.read_to,) = _READ.unpack_from(data, 1)
            size, data = connection.get_copy_data(1)
        if size < 0:
            self._checked(connection.get_result())
            raise self._failed()
        return bytes(data[_DATA_AT:]) if size else None

    def wait(self, seconds: float) -> bool:
        """Wait up to `seconds` for data, and return whether any arrived."""
        return bool(self._selector.select(seconds))

    def ask(self) -> None:
        """Request a keepalive that reports the server's read position."""
        self._reply(True)

    def confirm(self, lsn: int) -> None:
        """Allow the server to discard the log before `lsn`."""
        if lsn > self._confirmed:
            self._confirmed = lsn
            self._reply(False)

    def close(self) -> None:
        self._selector.close()
        self._connection.finish()

    def _reply(self, asks: bool) -> None:
        at = self._confirmed
        self._connection.put_copy_data(_REPLY.pack(b"r", at, at, at, 0, asks))
        self._connection.flush()

    def _execute(self, command: str) -> Any:
        return self._checked(self._connection.exec_(command.encode()))

    def _checked(self, result: Any) -> Any:
        """Return the result, or raise the matching psycopg exception if it is an error."""
        if result is None or result.status != self._psycopg.pq.ExecStatus.FATAL_ERROR:
            return result
        code = (result.error_field(self._psycopg.pq.DiagnosticField.SQLSTATE) or b"").decode()
        try:
            error = self._psycopg.errors.lookup(code)
        except KeyError:
            error = self._psycopg.OperationalError
        raise error(result.error_message.decode("utf-8", "replace").strip())

    def _failed(self) -> Any:
        said = self._connection.error_message.decode("utf-8", "replace").strip()
        return self._psycopg.OperationalError(said or "the server has ended the connection")
