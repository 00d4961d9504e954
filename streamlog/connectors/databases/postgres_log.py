"""A PostgreSQL logical replication connection, built on psycopg's libpq wrapper.

    CREATE_REPLICATION_SLOT  -->  the slot's start LSN, and a snapshot at exactly that point
    START_REPLICATION        -->  w: a pgoutput message     k: keepalive with the server's read position
                             <--  r: the durably stored position; the server may discard the log before it

A log sequence number (LSN) is a position in the log. It is an integer here and is displayed as `16/B374D848`.

A server that is shutting down ends its ordinary sessions, and then waits until each replication client has
confirmed everything or disconnected. The connector may be busy with a batch for any length of time, so a
heartbeat thread keeps the connection alive meanwhile and disconnects when the ordinary session ends.

Source: PostgreSQL's "Streaming Replication Protocol" and "Logical Streaming Replication Parameters".
"""

import selectors
import struct
from typing import Any, Final

lazy import psycopg

from streamlog.connectors.databases.postgres_tables import quoted
from streamlog.connectors.databases.postgres_values import OPTIONS
from streamlog.runtime import Task, ThreadedRuntime

SESSION_OPTIONS: Final = (
    "-c wal_sender_timeout=30s -c tcp_keepalives_idle=30 -c tcp_keepalives_interval=10 -c lock_timeout=20s"
)
"""Settings for the replication session.

The sender timeout limits how long a frozen process can delay the server's shutdown. The lock timeout limits
how long slot creation waits for open transactions.
"""
NO_STATEMENT_TIMEOUT: Final = "-c statement_timeout=0"
"""The setting for every session. Reading a large table takes longer than the limits meant for an application."""
TRANSACTION_TIMEOUT_SINCE: Final = 170_000
HEARTBEAT_MS: Final = 1_000
PLUGIN: Final = "proto_version '1', publication_names '{}'"

_DATA: Final = ord("w")
_DATA_AT: Final = 25
_READ: Final = struct.Struct(">Q")
_STATUS: Final = struct.Struct(">cQQQQ?")


def parse_lsn(text: str) -> int:
    """Parse an LSN such as `16/B374D848` into an integer."""
    high, low = text.split("/")
    return int(high, 16) << 32 | int(low, 16)


def format_lsn(lsn: int) -> str:
    """Format an integer LSN as a string such as `16/B374D848`."""
    return f"{lsn >> 32:X}/{lsn & 0xFFFFFFFF:X}"


def turn_off_transaction_timeout(connection: Any) -> None:
    """Lift the limit for a libpq connection. An older server would reject the setting as an option of the session."""
    if connection.server_version >= TRANSACTION_TIMEOUT_SINCE:
        connection.exec_(b"SET transaction_timeout = 0")


class ChangeLog:
    """A logical replication connection."""

    def __init__(self, arguments: dict[str, Any]) -> None:
        self._psycopg: Any = psycopg
        self._is_disconnected = False
        options = f"{arguments.get('options', '')} {OPTIONS} {SESSION_OPTIONS} {NO_STATEMENT_TIMEOUT}".strip()
        conninfo = psycopg.conninfo.make_conninfo(
            **{**arguments, "options": options, "replication": "database"}
        )
        self._connection: Any = psycopg.pq.PGconn.connect(conninfo.encode())
        if self._connection.status != psycopg.pq.ConnStatus.OK:
            raise self._connection_error()
        turn_off_transaction_timeout(self._connection)
        self._selector = selectors.DefaultSelector()
        self._selector.register(self._connection.socket, selectors.EVENT_READ)
        self._runtime = ThreadedRuntime()
        self._lock = self._runtime.lock()
        """Protects the connection while the heartbeat thread is running."""
        self._closing = self._runtime.waiter()
        self._heartbeat: Task | None = None
        self._confirmed = 0
        self.read_to = 0
        """The LSN up to which the log has been received completely."""

    def create_slot(self, slot: str | None) -> tuple[str, str]:
        """Create a replication slot. If `slot` is `None`, it is dropped when the connection closes.

        Returns:
            The slot's start LSN and the name of a snapshot that is valid until the next command.

        Raises:
            ConnectionError: An open transaction did not end in time.
        """
        name = f'"{slot}"' if slot else f"streamlog_snapshot_{self._connection.backend_pid} TEMPORARY"
        try:
            result = self._execute(f"CREATE_REPLICATION_SLOT {name} LOGICAL pgoutput EXPORT_SNAPSHOT")
        except self._psycopg.errors.LockNotAvailable:
            raise ConnectionError(
                "cannot create a replication slot until the open transactions have ended (see pg_stat_activity)"
            ) from None
        return result.get_value(0, 1).decode(), result.get_value(0, 2).decode()

    def start(self, slot: str, lsn: str, publications: list[str], session: Any) -> None:
        """Start streaming the transactions that were committed after `lsn`.

        Args:
            slot: The name of the replication slot.
            lsn: The position to start from.
            publications: The names of the publications.
            session: An ordinary connection to the same server. Streaming ends when the server closes it.
        """
        names = ",".join(map(quoted, publications)).replace("'", "''")
        self._execute(f'START_REPLICATION SLOT "{slot}" LOGICAL {lsn} ({PLUGIN.format(names)})')
        self._confirmed = self.read_to = parse_lsn(lsn)
        self._heartbeat = self._runtime.spawn("streamlog-postgres-heartbeat", lambda: self._beat(session))

    def next(self) -> bytes | None:
        """Return the next pgoutput message, or `None` if none is available yet."""
        connection = self._connection
        with self._lock:
            if self._is_disconnected:
                raise self._connection_error()
            size, data = connection.get_copy_data(1)
            if size == 0:
                connection.consume_input()
                size, data = connection.get_copy_data(1)
            while size > 0 and data[0] != _DATA:
                (self.read_to,) = _READ.unpack_from(data, 1)
                size, data = connection.get_copy_data(1)
            if size < 0:
                self._checked(connection.get_result())
                raise self._connection_error()
        return bytes(data[_DATA_AT:]) if size else None

    def wait(self, seconds: float) -> bool:
        """Wait up to `seconds` for data, and return whether any arrived."""
        return bool(self._selector.select(seconds))

    def request_keepalive(self) -> None:
        """Request a keepalive that reports the server's read position."""
        self._send_status(True)

    def confirm(self, lsn: int) -> None:
        """Allow the server to discard the log before `lsn`."""
        if lsn > self._confirmed:
            self._confirmed = lsn
            self._send_status(False)

    def close(self) -> None:
        self._closing.set()
        if self._heartbeat is not None:
            self._heartbeat.join()
        self._selector.close()
        self._connection.finish()

    def _beat(self, session: Any) -> None:
        """Send status updates until the log is closed, and disconnect if the server ends `session`."""
        try:
            while not self._closing.wait(HEARTBEAT_MS):
                if session.lock.acquire(blocking=False):  # otherwise the running query sees the error
                    try:
                        session.pgconn.consume_input()  # the server's last message
                        session.pgconn.consume_input()  # the end of the stream, which raises
                    finally:
                        session.lock.release()
                self._send_status(False)
        except self._psycopg.OperationalError:
            with self._lock:
                self._is_disconnected = True
                self._connection.finish()

    def _send_status(self, wants_reply: bool) -> None:
        with self._lock:
            if self._is_disconnected:
                raise self._connection_error()
            lsn = self._confirmed
            self._connection.put_copy_data(_STATUS.pack(b"r", lsn, lsn, lsn, 0, wants_reply))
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

    def _connection_error(self) -> Any:
        message = b"" if self._is_disconnected else self._connection.error_message
        return self._psycopg.OperationalError(
            message.decode("utf-8", "replace").strip() or "the server closed the connection"
        )
