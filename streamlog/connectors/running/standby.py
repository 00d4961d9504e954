"""In a shared directory, one worker runs a connector, and the others that have it stand by.

The runner holds a lock, which is released when its connector ends for any reason, or when its process dies.
Without the lock, the workers of a source would fence each other, and those of a sink would write to the same
file.
"""

from typing import Final
lazy from collections.abc import Callable

from streamlog.client.services.internals import runtime_of
from streamlog.client.services.locks import NamedLock, named_lock
from streamlog.connectors.running.requests import ask_workers
from streamlog.errors import IllegalStateError
from streamlog.runtime import INFO, WARNING, Logger
lazy from streamlog.client.cluster.cluster import Cluster

POLL_MS: Final = 50
RUNNER_CHECK_MS: Final = 5_000
"""The interval at which a standby that should finish checks that the runner is going to finish too."""


def runner_lock(cluster: Cluster, name: str) -> NamedLock:
    """Return the lock that the runner of a connector holds."""
    return named_lock(cluster, f"connector-{name}")


def runner_of(cluster: Cluster, name: str) -> str | None:
    """Describe the process that runs a connector, or return None if there is none."""
    holder = runner_lock(cluster, name).holder()
    if holder is None:
        return None
    return f"process {holder.pid or '(unknown)'}" + (f" ({holder.process})" if holder.process else "")


class Standby:
    """One worker's claim to run a connector."""

    def __init__(self, cluster: Cluster, name: str) -> None:
        self._cluster, self._name = cluster, name
        self.lock = runner_lock(cluster, name)

    def wait(self, is_cancelled: Callable[[], bool], is_ending: Callable[[], bool]) -> bool:
        """Block until this worker holds the lock, and return True. Return False if the wait is cancelled.

        Raises:
            IllegalStateError: The connector should finish at the end of its data, but the runner runs it
                indefinitely.
        """
        clock, log = runtime_of(self._cluster).clock, Logger("streamlog.connectors").log
        log(
            WARNING,
            "connector %s is already running in %s; standing by to take over",
            self._name,
            self._runner,
        )
        checked_ms = clock.monotonic_ms()
        while not is_cancelled():
            if self.lock.acquire(POLL_MS):
                log(INFO, "connector %s is taking over", self._name)
                return True
            if not is_ending():
                checked_ms = clock.monotonic_ms()
            elif clock.monotonic_ms() - checked_ms >= RUNNER_CHECK_MS:
                self._check_runner_ends()
                checked_ms = clock.monotonic_ms()
        return False

    @property
    def _runner(self) -> str:
        return runner_of(self._cluster, self._name) or "another process"

    def _check_runner_ends(self) -> None:
        if any(ask_workers(self._cluster, {"verb": "runs_indefinitely", "name": self._name})):
            raise IllegalStateError(
                f"it runs indefinitely in {self._runner}, so this process cannot run it to the end of its "
                "data; stop it there, or run it here without stop_at_end to stand by"
            )
