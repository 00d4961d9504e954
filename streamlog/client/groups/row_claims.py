"""Let a `process` worker that has lost a conflict go first when it handles the records again.

Without this, a slow handler would never succeed among fast writers. The worker sends its aborted rows again, in a
second transaction that it never commits. These claims have a ticket in a header. Other workers and calls of `update`
wait for a lower ticket than their own, so each gets its turn, and no two wait for each other.

Claims affect only the order of writers. If one fails or expires, the check before the commit still finds each conflict.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from contextlib import suppress
from contextvars import Context
from math import inf
from struct import Struct
from typing import TYPE_CHECKING, Final

from msgspec.structs import replace

from streamlog.errors import StreamlogError

if TYPE_CHECKING:
    from streamlog.client.producing.producer import Producer
    from streamlog.client.topics.overwrites import Overwrites, Progress
    from streamlog.client.transactions.transaction import Transaction
    from streamlog.core.replica.key_claims import Ticket
    from streamlog.record import Headers, Record
    from streamlog.runtime import Runtime

HEADER: Final = "streamlog.claim"
_TICKET: Final = Struct(">qI")
CLAIM_TIMEOUT_MS: Final = 10_000
"""The time after which the claims of a stuck or dead worker end."""
WAIT_MS: Final = 250
"""The time for which a worker waits for others before it polls again."""
PAUSE_MS_MAX: Final = 16


def ticket_of(headers: Headers) -> Ticket | None:
    """Return the ticket of a claim, or None for any other record."""
    data = dict(headers).get(HEADER)
    return _TICKET.unpack(data) if data and len(data) == _TICKET.size else None


def wait_until(runtime: Runtime, condition: Callable[[], bool], wait_ms: int = WAIT_MS) -> bool:
    """Wait for other writers for up to about `wait_ms`, and return whether a condition holds."""
    waited_ms = 0
    while not condition():
        if waited_ms >= wait_ms:
            return False
        waited_ms += pause(runtime, waited_ms)
    return True


def pause(runtime: Runtime, waited_ms: int) -> int:
    pause_ms = min(1 + waited_ms // 2, PAUSE_MS_MAX)
    runtime.waiter().wait(pause_ms)
    return pause_ms


class RowClaims:
    """The claims of one worker. Its producer is created at the first conflict."""

    def __init__(self, runtime: Runtime, make_producer: Callable[[], Producer]) -> None:
        self.runtime = runtime
        self._make_producer = make_producer
        self._producer: Producer | None = None
        self._transaction: Transaction | None = None
        self._rows: Mapping[Overwrites, list[Record]] = {}
        self.ticket: Ticket | None = None
        """The time of the first conflict, and a number that distinguishes this worker."""

    def claim(self, rows: Mapping[Overwrites, list[Record]]) -> None:
        """Replace the claims with copies of some aborted records. An earlier ticket is kept."""
        runtime = self.runtime
        ticket = self.ticket or (runtime.clock.wall_ns(), runtime.random.getrandbits(32))
        self.release()
        self.ticket = ticket
        self._rows = rows
        try:
            Context().run(self._send, ticket)  # the handler must not appear to be in this transaction
        except StreamlogError:
            self.close()

    def _send(self, ticket: Ticket) -> None:
        if self._producer is None:
            self._producer = self._make_producer()
        self._transaction = self._producer.transaction().__enter__()
        for table, records in self._rows.items():
            claims = [
                replace(row, headers=(*row.headers, (HEADER, _TICKET.pack(*ticket)))) for row in records
            ]
            self._producer.send_many(table.topic, claims)
        self._producer.flush()

    def yields_to(self, ticket: Ticket) -> bool:
        return self.ticket is None or ticket < self.ticket

    def is_first(self, progress: Progress) -> bool:
        """Return whether the earlier claims and transactions on the rows have ended."""
        for table, records in self._rows.items():
            undecided = [(other, ticket_of(other.headers)) for other in table.open_records(records, progress)]
            claimed = {other.key: other.offset for other, ticket in undecided if ticket == self.ticket}
            for other, ticket in undecided:
                # A record that precedes the claim may be committed, because its writer need not have seen the claim.
                goes_first = self.yields_to(ticket) if ticket else other.offset < claimed.get(other.key, inf)
                if goes_first:
                    return False
        return True

    def back_off(self, losses: int) -> None:
        """Leave time for the calls of `update` that began before the claim, and for a burst of plain writes."""
        doublings = min(losses, WAIT_MS.bit_length())
        self.runtime.waiter().wait(min(2**doublings, WAIT_MS))

    def release(self) -> None:
        """End the claims, if there are any."""
        transaction = self._transaction
        self._transaction = None
        self._rows = {}
        self.ticket = None
        if transaction is not None:
            try:
                transaction.abort()
            except StreamlogError:
                self.close()

    def close(self) -> None:
        """Close the producer, which aborts its transaction. A later claim creates another."""
        producer = self._producer
        self._producer = None
        self._transaction = None
        if producer is not None:
            with suppress(StreamlogError):
                producer.close()
