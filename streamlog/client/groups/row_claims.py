"""Let a `process` worker that has lost a conflict go first when it handles the records again.

Without this, a slow handler would never succeed among fast writers. The worker claims its rows at their leaders, as
`update` does (`core.replica.key_claims`), with commits that store nothing. Other workers, `update` and `transact` wait
for a lower ticket than their own, so each gets its turn, and no two wait for each other.

Claims affect only the order of writers. If one fails or expires, the check before the commit still finds each conflict.
"""

from collections.abc import Callable, Mapping
from typing import Final

from streamlog.broker.requests.commits import Commit, RowConditions, TableRead
from streamlog.client.cluster_core import component_of, runtime_of
from streamlog.client.producing.attempts import Attempts
from streamlog.client.producing.committer import Committer
from streamlog.errors import StreamlogError
lazy from streamlog.client.cluster_core import ClusterCore
lazy from streamlog.client.topics.overwrites import Overwrites, PartitionChanges, Progress
lazy from streamlog.runtime import Runtime

WAIT_MS: Final = 250
"""The time for which a worker waits for others before it polls again."""
PAUSE_MS_MAX: Final = 16
type Rows = Mapping[Overwrites, list[PartitionChanges]]
"""The rows that a poll has read and changed, by table."""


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
    """The claims of one worker in a directory."""

    def __init__(self, cluster: ClusterCore) -> None:
        self.runtime = runtime_of(cluster)
        self._cluster = cluster
        self._attempts: Attempts | None = None
        """Set from the first conflict until the worker has finished the records that it repeats."""
        self._rows: Rows = {}

    @property
    def has_ticket(self) -> bool:
        return self._attempts is not None

    def conditions(self, reads: list[TableRead], *, claims: bool = False) -> RowConditions:
        """Return the conditions on rows that the worker changes. Without a conflict, it yields to every claim."""
        attempts = self._attempts or Attempts(self.runtime, WAIT_MS)
        written: list[tuple[str, bytes | None]] = [
            (read.topic, key) for read in reads for key in read.keys or ()
        ]
        return RowConditions(
            reads, written, attempts.ticket, attempts.claim_ms if claims else 0, attempts.waited_ms
        )

    def on_conflict(self, rows: Rows, attempt_ms: int) -> None:
        """Remember the rows to claim, and how long the failed attempt took. An earlier ticket is kept."""
        attempts = self._attempts = self._attempts or Attempts(self.runtime, WAIT_MS)
        attempts.conflicts += 1
        attempts.attempt_ms = attempt_ms
        self._rows = rows

    def must_yield(self, rows: Rows) -> bool:
        """Return whether an earlier writer has claimed one of some rows."""
        return self._send(rows, is_outdated=True)

    def take_turn(self, progress: Progress) -> bool:
        """Claim the rows once earlier claims and transactions on them have ended. Return False after `WAIT_MS`."""
        attempts = self._attempts
        if attempts is None:
            return True
        limit_ms = attempts.waited_ms + WAIT_MS
        while self._send(self._rows, is_outdated=True, claims=True) or self._is_undecided(progress):
            if attempts.waited_ms >= limit_ms:
                return False
            self.runtime.waiter().wait(attempts.next_pause_ms())
        attempts.begin()
        return True

    def _is_undecided(self, progress: Progress) -> bool:
        return any(
            any(table.open_records([change.written for part in parts for change in part.changes], progress))
            for table, parts in self._rows.items()
        )

    def back_off(self, losses: int) -> None:
        """Leave time for a burst of plain writes."""
        doublings = min(losses, WAIT_MS.bit_length())
        self.runtime.waiter().wait(min(2**doublings, WAIT_MS))

    def release(self) -> None:
        """End the claims, if there are any."""
        if self._attempts is not None:
            self._send(self._rows, is_outdated=False)
        self._attempts = None
        self._rows = {}

    def _send(self, rows: Rows, *, is_outdated: bool, claims: bool = False) -> bool:
        """Send each partition's leader a commit that stores nothing. Return whether one has an earlier claim."""
        must_wait = False
        for table, parts in rows.items():
            for part in parts:
                conditions = self.conditions([part.table_read(table.topic)], claims=claims)
                conditions.is_outdated = is_outdated
                commit = Commit([], rows=conditions, partition=(table.topic, part.number), acks=1)
                try:
                    component_of(self._cluster, Committer).commit(commit, WAIT_MS)
                except StreamlogError as error:
                    must_wait |= bool(error.facts.get("must_wait"))
        return must_wait
