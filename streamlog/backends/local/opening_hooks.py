"""The hooks through which tests and benchmarks take part when an application opens its own directory."""

import os
from collections.abc import Callable
from typing import Final

from streamlog.client.cluster.registry import MEMORY
from streamlog.runtime import Runtime
from streamlog.runtime.hooks import forks
lazy from streamlog.client.cluster.cluster import Cluster

runtimes: Final[dict[str, Runtime]] = {}
"""The runtime for each test's directory and those inside it, by real path."""
observers: Final[dict[Callable[[Cluster], None], None]] = {}
"""The functions that get each cluster that `open` or `connect` returns."""
forks.in_child(runtimes.clear)
forks.in_child(observers.clear)


def runtime_for(path: str, given: Runtime | None = None) -> Runtime | None:
    """Return the runtime of the test that a path belongs to, unless the caller has chosen another clock."""
    for directory, runtime in runtimes.copy().items():
        is_inside = (os.path.realpath(path) + os.sep).startswith(directory + os.sep)
        if is_inside and not path.startswith(MEMORY) and (given is None or given.clock is runtime.clock):
            return runtime
    return given


def announced(cluster: Cluster) -> Cluster:
    """Pass a cluster that was just opened to the observers, and return it."""
    for observer in observers.copy():
        observer(cluster)
    return cluster
