"""Send the batched records of a process that ends without running the `atexit` hooks.

Both sides of a fork commonly end with `os._exit`: the workers of multiprocessing, Celery and socketserver, and the
parent of a daemon. That function has no hook, so it is wrapped in those processes. uWSGI's workers end in C, and
have a hook of their own. Producers are flushed and not closed, because the application's hooks may follow.

Leaving `with Pool()` kills the workers with a signal, as soon as the parent has their results. A pool's worker
therefore flushes after each task, before it returns the result, and termination waits for nothing.

The registry removes these hooks when the last cluster closes.
"""

import os
import sys
import weakref
from collections.abc import Callable
from functools import partial
from typing import Any, Final, NoReturn, Protocol
lazy from types import FrameType

from streamlog.client.cluster.registry import registry
from streamlog.errors import StreamlogError
from streamlog.errors.wording import plural
from streamlog.runtime import ERROR, Logger, ThreadedRuntime, call_all, holds_lock, platform
from streamlog.runtime.hooks import forks, wrappers
from streamlog.runtime.prefork import is_called_by
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.producing.backend import ProducerBackend

EXIT_MS_MAX: Final = 30_000
"""The longest delay of `os._exit`, which may be a program's way out of a deadlock."""


class Queue(Protocol):
    """Something that holds records before it gives them to a producer."""

    def flush(self) -> None: ...


class WorkerExit:
    """The hooks of this process."""

    def __init__(self) -> None:
        self.queues: weakref.WeakSet[Queue] = weakref.WeakSet()
        self._has_forked = False
        """Whether this process has forked while a cluster was open."""

    def register(self) -> None:
        """Install the hooks that are missing. Call this after adding a cluster to the registry."""
        if self._has_forked or forks.is_worker():
            wrappers.install(os, "_exit", self._wrap_exit)
        pickler = getattr(sys.modules.get("multiprocessing.reduction"), "ForkingPickler", None)
        if pickler is not None and _is_multiprocessing_child():
            wrappers.install(pickler, "dumps", self._wrap_task_results)
        if (uwsgi := sys.modules.get("uwsgi")) is not None:
            wrappers.install(uwsgi, "atexit", self._wrap_uwsgi_hook)

    def before_fork(self) -> None:
        if _clusters():
            self._has_forked = True
            wrappers.install(os, "_exit", self._wrap_exit)

    def flush(self) -> None:
        """Deliver the records of all queues and producers, and log the failures."""
        for queue in list(self.queues):
            queue.flush()
        for backend in _unfinished():
            try:
                # Unlike the producer, its backend can be flushed while another thread is closing it.
                backend.flush(backend.config.delivery_timeout_ms)
            except StreamlogError as error:
                Logger().log(ERROR, "process %d could not deliver its records: %s", os.getpid(), error)

    def _finish(self) -> None:
        if forks.is_current[0]:  # otherwise all records are the parent's
            for cluster in _clusters():
                cluster._producers.stop()  # wait for the close of a collected producer
            self.flush()

    def _wrap_uwsgi_hook(self, previous: Callable[[], None] | None) -> Callable[[], None]:
        return lambda: call_all([*filter(None, [previous]), self._finish])

    def _wrap_exit(self, real_exit: Callable[[int], NoReturn]) -> Callable[[int], NoReturn]:
        def flush_and_exit(status: int) -> NoReturn:
            """Send streamlog's batched records, and then exit without any other cleanup."""
            try:
                if forks.is_current[0] and (self.queues or _unfinished()):
                    self._finish_in_time()
            finally:
                real_exit(status)

        return flush_and_exit

    def _wrap_task_results(self, real_dumps: Any) -> object:
        """Flush before a pool's worker pickles a result. It has no hook for that, and holds no lock yet."""

        def flush_and_dump(cls: type, *arguments: Any, **options: Any) -> Any:
            if _is_pool_worker(sys._getframe(1).f_back):  # the caller of a queue's `put`
                self.flush()
            return real_dumps.__get__(None, cls)(*arguments, **options)

        return classmethod(flush_and_dump)

    def _finish_in_time(self) -> None:
        try:
            if is_called_by("streamlog.client.producing.callbacks"):
                self.flush()  # another thread's flush would wait for this delivery callback
            elif not holds_lock():  # otherwise a signal handler has interrupted streamlog
                task = ThreadedRuntime().spawn("streamlog-exit", self._finish)
                call_all([partial(task.join, EXIT_MS_MAX)])  # survives one signal, such as Celery's SIGTERM
        finally:
            if count := sum(backend.pending_records for backend in _unfinished()):
                Logger().log(
                    ERROR, "process %d exits with %s unconfirmed", os.getpid(), plural(count, "record")
                )


def _is_multiprocessing_child() -> bool:
    """Return whether `multiprocessing` may have started this process, which may still be importing its main module."""
    pools = sys.modules.get("multiprocessing.process")
    return pools is not None and (forks.is_worker() or hasattr(pools.current_process(), "_inheriting"))


def _is_pool_worker(frame: FrameType | None) -> bool:
    """Return whether a frame runs the loop of a pool's worker, and not a task that uses its own queue."""
    if frame is None or frame.f_code.co_name != "worker":
        return False
    return frame.f_globals.get("__name__") == "multiprocessing.pool"


def _clusters() -> list[Cluster]:
    return [
        cluster
        for opened in list(registry.clusters.values())
        if isinstance(opened.backend.runtime, ThreadedRuntime)
        for cluster in list(opened.handles)
    ]


def _unfinished() -> list[ProducerBackend]:
    """Return the producers that have records to deliver, or may have failures to report."""
    backends = [producer._backend for cluster in _clusters() for producer in cluster._producers]
    return [backend for backend in backends if backend.pending_records or backend.records_failed]


worker_exit: Final = WorkerExit()
platform.register_at_fork(before=worker_exit.before_fork)
forks.in_child(worker_exit.queues.clear)
