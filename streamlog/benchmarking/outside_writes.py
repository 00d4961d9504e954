"""Warn if a pipeline writes to one of the application's own clusters during a benchmark.

The check reads the counts that this process's writers keep anyway. It therefore costs nothing per record, and
ignores what other processes write to a shared directory.
"""

from __future__ import annotations

import os
from collections import Counter
from typing import TYPE_CHECKING, Final

from streamlog import pitfalls
from streamlog.backends.local import opening_hooks
from streamlog.client.cluster.registry import registry
from streamlog.client.services.internals import backend_of
from streamlog.core.cluster.cluster_image import FLOW_TOPIC
from streamlog.runtime import Service, ThreadedRuntime
from streamlog.runtime.activity import PROCESS

if TYPE_CHECKING:
    from streamlog.client.backend import Backend
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.metrics import MetricsRegistry

TRIAL_PREFIX: Final = "streamlog-benchmark-"
"""The start of the name of a trial's temporary directory."""
CHECK_MS: Final = 50


class OutsideWrites:
    """Watches the lasting clusters of this process during a `with` block, including those that it opens."""

    def __init__(self) -> None:
        self.notes: dict[str, None] = {}
        self._watched: dict[Backend, tuple[str, MetricsRegistry, Counter[str]]] = {}
        self._service = Service(ThreadedRuntime(), "streamlog-benchmark-writes", self._check)

    def __enter__(self) -> OutsideWrites:
        for opened in list(registry.clusters.values()):
            self._watch(opened.backend)
        opening_hooks.observers[self._on_open] = None
        return self

    def __exit__(self, *_: object) -> None:
        opening_hooks.observers.pop(self._on_open, None)
        self._service.stop()
        self._check(0)

    def _on_open(self, cluster: Cluster) -> None:
        self._watch(backend_of(cluster))

    def _watch(self, backend: Backend) -> None:
        if backend.closed or backend in self._watched or backend.directory.in_memory:
            return
        location = backend.directory.location
        if TRIAL_PREFIX not in location and opening_hooks.runtime_for(location) is None:
            self._watched[backend] = location, backend.metrics, _written(backend.metrics)
            self._service.wake()

    def _check(self, now_ms: int) -> int:
        for backend, (location, metrics, reported) in self._watched.copy().items():
            if backend.closed:
                del self._watched[backend]
            for topic, count in (_written(metrics) - reported).items():
                reported[topic] += count
                subject, message = (
                    f"topic {topic!r} in {location}",
                    "records written during the benchmark stay there",
                )
                self.notes[f"{subject}: {message}"] = None
                pitfalls.warn("benchmark-writes-real-topic", subject, message, count=count)
        return now_ms + CHECK_MS


def _written(metrics: MetricsRegistry) -> Counter[str]:
    """Return the number of records that this process has written to each topic."""
    counts, own = Counter(metrics.produced.appended.copy()), f"{PROCESS}{os.getpid()}"
    counts.update(
        {topic: records for producer, topic, records in metrics.produced.totals() if producer == own}
    )
    del counts[FLOW_TOPIC]
    return counts
