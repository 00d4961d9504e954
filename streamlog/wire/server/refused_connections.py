"""Rate-limited logging of connections that were closed because the client sent invalid data.

Such a client usually reconnects immediately and indefinitely. The first rejection is logged right away. Later
ones are summarized once a minute, by client and reason, until a minute passes without any.

The latest unsupported requests are also kept, so that `settle` can name them when a test times out.
"""

from collections import Counter
from typing import Final

from streamlog.runtime import WARNING, Logger
lazy from streamlog.wire.server.connection import Connection
lazy from streamlog.wire.server.reactor import Reactor

_LOGGER = Logger()
SUMMARY_INTERVAL_MS: Final = 60_000
KINDS_MAX: Final = 20
"""The maximum number of distinct clients and reasons in a summary. The rest are only counted."""
CLIENT_ID_SHOWN_MAX: Final = 60


class RejectionLog:
    """The log of a listener's rejected connections. It belongs to the reactor thread."""

    def __init__(self, reactor: Reactor) -> None:
        self._reactor = reactor
        self._is_waiting = False
        self._held: Counter[str] = Counter()
        self.unsupported: tuple[str, ...] = ()
        """The latest distinct clients and unsupported requests. Any thread may read this."""

    def __repr__(self) -> str:
        return f"RejectionLog({self._held.total()} not yet logged)"

    def add(self, connection: Connection, reason: str) -> None:
        """Record a connection that was closed because of a client error."""
        rejection = _described(connection, reason)
        if self._is_waiting:
            is_known = rejection in self._held or len(self._held) < KINDS_MAX
            self._held[rejection if is_known else "others"] += 1
        else:
            _LOGGER.log(WARNING, "rejected a connection from %s", rejection)
            self._wait()

    def add_unsupported(self, connection: Connection, reason: str) -> None:
        """Record a request that was rejected as unsupported. Can be called from any thread."""
        if not self._reactor.is_here:
            self._reactor.soon(lambda: self.add_unsupported(connection, reason))
        elif (rejection := _described(connection, reason)) not in self.unsupported:
            self.unsupported = (*self.unsupported, rejection)[-KINDS_MAX:]

    def flush(self) -> None:
        """Log a summary of the accumulated rejections."""
        held, self._held = self._held, Counter()
        if held:
            _LOGGER.log(
                WARNING,
                "rejected %d more connection(s) in the last minute: %s",
                held.total(),
                "; ".join(f"{rejection} ({times}x)" for rejection, times in held.items()),
            )

    def _wait(self) -> None:
        self._is_waiting = True
        self._reactor.later(SUMMARY_INTERVAL_MS, self._on_timer)

    def _on_timer(self) -> None:
        self._is_waiting = False
        if self._held:
            self.flush()
            self._wait()


def _described(connection: Connection, reason: str) -> str:
    client_id = connection.client_id[:CLIENT_ID_SHOWN_MAX]
    client = f"{connection.host} ({client_id!r})" if client_id else connection.host
    return f"{client}: {reason}"
