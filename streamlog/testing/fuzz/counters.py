"""The event store of a simulation run, whose writers increment counters by reading and appending.

Each event is `[count, writer's attempt]`. Every key's counts must be 1, 2, 3 and so on. A read must have every
append that had returned, and none that was rejected with a conflict. Other writers make `transfers` in a second store.
"""

import random
from typing import Any, Final

from streamlog.errors import StreamlogError, VersionConflictError
from streamlog.testing.checkers import InvariantViolatedError
from streamlog.testing.fuzz.transfers import Ledger
lazy from streamlog.client.events.event_store import History
lazy from streamlog.testing.fuzz.workload import Workload

KEYS: Final = ("a", "b", "c", "d", "e")
WRITERS: Final = 3


class Counters:
    """The event store of one run, and its writers."""

    def __init__(self, workload: Workload, topic_config: dict[str, Any]) -> None:
        self._workload = workload
        self._store = workload.cluster.event_store(
            "counters",
            key="str",
            value="json",
            partitions=2,
            replication_factor=workload.options.replication_factor,
            config=topic_config,
        )
        self._ledger = Ledger(
            workload.cluster, replication_factor=workload.options.replication_factor, config=topic_config
        )
        self._transfers: dict[int, bool] = {}
        self._returned: dict[str, set[int]] = {key: set() for key in KEYS}
        self._rejected: set[int] = set()
        self._attempts = 0

    def spawn_writers(self) -> list[Any]:
        """Start the clients that run until the faults end."""
        roles = ("counter", self._increment), ("teller", self._transfer)
        return [self._workload._spawn(role, number, run) for role, run in roles for number in range(WRITERS)]

    def verify(self) -> None:
        for key in KEYS:
            self._read(key, None)
        self._ledger.verify(self._transfers)

    def _transfer(self, rng: random.Random) -> None:
        workload, timeout = self._workload, self._workload.options.delivery_timeout_ms / 1_000
        while not workload.faults_ended:
            attempt, self._attempts = self._attempts, self._attempts + 1
            try:
                self._transfers[attempt] = is_confirmed = self._ledger.transfer(rng, attempt, timeout)
                workload.counts["transfers" if is_confirmed else "transfer conflicts"] += 1
            except StreamlogError as error:
                workload.simulation.note(f"transfer {attempt}: {type(error).__name__}: {str(error)[:200]}")
            workload.simulation.sleep(rng.choice((0.01, 0.5, 2.0)))

    def _increment(self, rng: random.Random) -> None:
        workload, timeout = self._workload, self._workload.options.delivery_timeout_ms / 1_000
        while not workload.faults_ended:
            key, attempt = rng.choice(KEYS), self._attempts
            self._attempts += 1
            try:
                history = self._read(key, timeout)
                workload.simulation.sleep(rng.choice((0, 0, 0.3)))
                events = [[len(history) + number, attempt] for number in range(1, rng.choice((2, 2, 4)))]
                self._store.append(key, events, expected=history.version, timeout=timeout)
            except VersionConflictError:
                self._rejected.add(attempt)
                workload.counts["version conflicts"] += 1
            except StreamlogError as error:
                workload.simulation.note(f"increment {key}: {type(error).__name__}: {str(error)[:200]}")
            else:
                self._returned[key].add(attempt)
                workload.counts["conditional appends"] += 1
            workload.simulation.sleep(rng.choice((0.01, 0.2, 1.0)))

    def _read(self, key: str, timeout: float | None) -> History[str, list[int]]:
        returned = set(self._returned[key])
        history: History[str, list[int]] = self._store.read(key, timeout=timeout)
        counts, attempts = [event.value[0] for event in history], {event.value[1] for event in history}
        if counts != list(range(1, len(counts) + 1)):
            raise InvariantViolatedError("Counters", f"key {key!r} has the counts {counts}")
        if missing := returned - attempts:
            raise InvariantViolatedError("Counters", f"a read of {key!r} lacks the appends {sorted(missing)}")
        if stored := attempts & self._rejected:
            raise InvariantViolatedError("Counters", f"{key!r} has the rejected appends {sorted(stored)}")
        return history
