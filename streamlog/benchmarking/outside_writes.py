"""Reject a pipeline's writes to the application's own clusters, whose consumers would get made-up records.

A producer checks a topic only when it has no valid buffer for it. The trial's producers therefore pay nothing per record.
"""

from contextvars import ContextVar
from typing import Final

from streamlog.backends.local import opening_hooks
from streamlog.client.cluster.registry import registry
from streamlog.client.producing import write_hooks
from streamlog.client.producing.producer import backend_of
from streamlog.client.services.internals import producers_of
from streamlog.core.cluster.cluster_image import FLOW_TOPIC
from streamlog.errors import BenchmarkError
from streamlog.runtime import ThreadedRuntime, live_threads
lazy from streamlog.client.backend import Directory

TRIAL_PREFIX: Final = "streamlog-benchmark-"
"""The start of the name of a trial's temporary directory."""
_is_in_benchmark: Final = ContextVar("streamlog.is_in_benchmark", default=False)


class OutsideWriteGuard:
    """Guards the lasting clusters during a `with` block. Threads that were already running may still write to them."""

    def __enter__(self) -> None:
        self._earlier_threads = {thread.ident for thread in live_threads()}
        self._error: BenchmarkError | None = None
        self._token = _is_in_benchmark.set(True)
        self._outer, write_hooks.guard = write_hooks.guard, self._check
        self._buffers = [
            (buffer, buffer.images)
            for opened in list(registry.clusters.values())
            if _is_lasting(opened.backend.directory)
            for cluster in list(opened.handles)[:1]
            for producer in producers_of(cluster)
            for buffer in list(backend_of(producer).topics.values())
        ]
        for buffer, _ in self._buffers:
            buffer.images = {}  # it now seems outdated, so each send checks its topic

    def __exit__(self, kind: object, *_: object) -> None:
        for buffer, images in self._buffers:
            buffer.images = buffer.images or images
        write_hooks.guard = self._outer
        _is_in_benchmark.reset(self._token)
        if kind is None and self._error is not None:  # the pipeline has caught it
            raise self._error

    def _check(self, directory: Directory, topic: str) -> None:
        # A thread that a handler starts does not inherit the context.
        is_pipeline = _is_in_benchmark.get() or ThreadedRuntime().caller() not in self._earlier_threads
        if is_pipeline and topic != FLOW_TOPIC and _is_lasting(directory):
            self._error = BenchmarkError(
                f"a benchmark must not write made-up records to topic {topic!r} in {directory.location}; declare the "
                "topic on the temporary cluster that setup= receives, or return the results and pass output=",
                is_mistake=True,
            )
            raise self._error


def _is_lasting(directory: Directory) -> bool:
    """Return whether a cluster is neither temporary nor the connection to a temporary one's listener."""
    served = (
        opened.backend.directory
        for opened in list(registry.clusters.values())
        for listener in getattr(opened.backend, "listeners", ())
        if directory.location == f"kafka://{getattr(listener, 'bootstrap_servers', '')}"
    )
    real = next(served, directory)
    is_temporary = real.in_memory or TRIAL_PREFIX in real.location
    return not is_temporary and opening_hooks.runtime_for(real.location) is None
