"""Support for gevent, whose monkey patches replace threads with greenlets.

Invariants:
 1. The library waits in the way that suits its threads: greenlets use gevent's `poll`, and real threads the
    system's, whichever other modules are patched.
 2. A cluster's threads and locks are all of one kind. Patching while it is open is an error.
 3. The library's greenlets do not continue in a forked child, just as its threads do not.

Source: gevent.monkey.
"""

import sys
import threading
import weakref
from importlib import import_module
from typing import Any, Final

from streamlog.errors import IllegalStateError
from streamlog.runtime.hooks import forks

_background: Final[weakref.WeakSet[Any]] = weakref.WeakSet()
inherited: Final[set[Any]] = set()


def are_threads() -> bool:
    """Return whether new threads are greenlets."""
    is_patched = getattr(sys.modules.get("gevent.monkey"), "is_module_patched", None)
    return is_patched is not None and bool(is_patched("threading"))


def from_select(name: str) -> Any:
    """Return the version of `select.poll` or `select.epoll` that suits this process's threads, or None."""
    if are_threads():
        return getattr(import_module("gevent.select"), name) if name == "poll" else None
    return unpatched("select", name)


def unpatched(module: str, name: str) -> Any:
    """Return an attribute of a standard module as it was before gevent's patches, or None if it has none."""
    originals = getattr(sys.modules.get("gevent.monkey"), "saved", {}).get(module, {})
    return originals.get(name) or getattr(import_module(module), name, None)


class ThreadKind:
    """The kind of threads that the process had when a cluster was opened."""

    __slots__ = ("_lock_type", "_are_greenlets")

    def __init__(self) -> None:
        self._lock_type, self._are_greenlets = threading.Lock, are_threads()
        self.check()

    def check(self) -> None:
        """Raise IllegalStateError if the caller's thread is of another kind."""
        if (
            self._are_greenlets
            and type(sys.modules["greenlet"].getcurrent()).__module__ == "gevent.threadpool"
        ):
            raise IllegalStateError(
                "streamlog cannot be used in gevent's thread pool, where its background greenlets would not run; "
                "call it from an ordinary greenlet"
            )
        if threading.Lock is not self._lock_type and are_threads():
            raise IllegalStateError(
                "gevent's monkey patches were applied after this cluster was opened, and its threads cannot "
                "work with greenlets; call patch_all() before streamlog.open(), or right after a fork"
            )


class ProcessLock:
    """A reentrant lock that outlives clusters. It is replaced after a fork, and when threads are patched.

    `with` gets the methods of the real lock, so no Python code runs in which an interrupt could leak it.
    """

    __slots__ = ("_lock", "_lock_type", "__weakref__")

    def __init__(self) -> None:
        self._renew()
        _process_locks.add(self)

    def _renew(self) -> None:
        self._lock, self._lock_type = threading.RLock(), threading.Lock

    def __getattr__(self, name: str) -> Any:
        if self._lock_type is not threading.Lock:
            self._renew()
        return getattr(self._lock, name)

    __enter__: Any = property(lambda self: self.__getattr__("__enter__"))
    __exit__: Any = property(lambda self: self.__getattr__("__exit__"))


_process_locks: Final[weakref.WeakSet[ProcessLock]] = weakref.WeakSet()


def note_background_task() -> None:
    """Note that the caller is one of the library's background threads."""
    if are_threads():
        _background.add(sys.modules["greenlet"].getcurrent())


def stop_if_inherited() -> None:
    """Never return to a background greenlet of the parent process. Call this after each wait."""
    if inherited and sys.modules["greenlet"].getcurrent() in inherited:
        while True:
            sys.modules["gevent"].get_hub().switch()


def _after_fork() -> None:
    inherited.update(_background)  # the references keep their `finally` blocks from running
    for lock in list(_process_locks):
        lock._renew()


forks.in_child(_after_fork)
