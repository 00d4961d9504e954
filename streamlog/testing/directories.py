"""The directory of the fixture `streamlog_path`, whose clusters get a test's clock however they are opened."""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any
lazy from pathlib import Path

from streamlog.backends.local import opening_hooks
from streamlog.client.cluster.listening import mark_temporary
from streamlog.client.consuming.offsets import checked_count
from streamlog.client.services.internals import runtime_of
from streamlog.cluster.marked_directory import VARIABLE
from streamlog.errors import ConfigError
from streamlog.runtime import call_all
from streamlog.testing.moving_clock import MovingClock, MovingRuntime
from streamlog.testing.write_order import observe_writes
lazy from streamlog.client.cluster.cluster import Cluster


class DirectoryRuntime(MovingRuntime):
    """The runtime of every cluster in a test's directory.

    It has no seed, because a forked child that shares the directory would draw the same IDs as its parent.

    Attributes:
        on_start: Called with the brokers each time that this process starts them.
        on_open: Called with each cluster that is opened.
    """

    def __init__(self, clock: MovingClock) -> None:
        super().__init__(clock)
        self.on_start: Callable[[Any], object] = bool
        self.on_open: Callable[[Cluster], object] = bool
        self._opened: list[Cluster] = []

    @property
    def clusters(self) -> list[Cluster]:
        """The clusters that are open."""
        return [cluster for cluster in self._opened if not cluster.closed]

    def attach(self, cluster: object) -> None:
        super().attach(cluster)
        self.on_start(cluster)

    def observe(self, cluster: Cluster) -> None:
        if runtime_of(cluster) is self:
            mark_temporary(cluster)
            self._opened.append(cluster)
            self.on_open(cluster)


def marked_variables(path: Path, options: dict[str, Any]) -> dict[str, str]:
    """Return the environment variables for the options of the marker `streamlog_path`. Raises ConfigError."""
    for option in sorted(options.keys() - {"brokers"}):
        raise ConfigError(
            f"@pytest.mark.streamlog_path takes only brokers, not {option}; pass other options to streamlog.open",
            option=option,
        )
    if not options:
        return {}
    return {VARIABLE: f"{checked_count('brokers', options['brokers'])}:{os.path.realpath(path)}"}


@contextmanager
def directory_runtime(path: Path, clock: MovingClock) -> Iterator[DirectoryRuntime]:
    """Give a directory a clock during the block. Then close the clusters that the application has kept open."""
    observe_writes()
    location = os.path.realpath(path)
    runtime = opening_hooks.runtimes[location] = DirectoryRuntime(clock)
    opening_hooks.observers[runtime.observe] = None
    try:
        yield runtime
    finally:
        opening_hooks.runtimes.pop(location, None)
        opening_hooks.observers.pop(runtime.observe, None)
        call_all([cluster.close for cluster in reversed(runtime.clusters)])
