"""Send the batched records of a worker process that ends without running the `atexit` hooks.

`multiprocessing` skips these hooks, and so does uWSGI with gevent. Each has a hook of its own. Producers are
flushed and not closed, because the application's hooks may follow.
"""

from __future__ import annotations

import sys
import weakref
from collections.abc import Callable
from typing import Any, Final, Protocol

from streamlog.client.cluster.registry import registry
from streamlog.runtime import call_all, forks
from streamlog.runtime.last_thread import call_after_other_threads


class Queue(Protocol):
    """Something that holds records before it gives them to a producer."""

    def flush(self) -> None: ...


class WorkerExit:
    """The hooks of this process."""

    def __init__(self) -> None:
        self.queues: weakref.WeakSet[Queue] = weakref.WeakSet()
        self._finalizer: Any = None
        self._uwsgi_hook: Callable[[], None] | None = None

    def register(self) -> None:
        """Install the hooks that are missing. Call this after opening a cluster."""
        util: Any = sys.modules.get("multiprocessing.util")
        if hasattr(util, "Finalize"):
            if self._finalizer is None:
                util.register_after_fork(self, WorkerExit.register)  # a starting worker drops all finalizers
            if util.process.parent_process() is None:
                self._finalizer = False
            elif not (self._finalizer and self._finalizer.still_active()):
                self._finalizer = util.Finalize(None, self._after_target, exitpriority=0)
        uwsgi: Any = sys.modules.get("uwsgi")
        previous = getattr(uwsgi, "atexit", None)
        if uwsgi is not None and (previous is None or previous is not self._uwsgi_hook):
            uwsgi.atexit = self._uwsgi_hook = lambda: call_all([*filter(None, [previous]), self._flush])

    def _after_target(self) -> None:
        call_after_other_threads(self._flush)  # some Python versions wait for them only after this hook
        self._flush()

    def _flush(self) -> None:
        forks.notice()
        clusters = [
            cluster for opened in list(registry.clusters.values()) for cluster in list(opened.handles)
        ]
        producers = [producer for cluster in clusters for producer in list(cluster._producers)]
        call_all(
            [
                *(queue.flush for queue in list(self.queues)),
                *(producer.flush for producer in producers if producer.pending_records),
            ]
        )


worker_exit: Final = WorkerExit()
