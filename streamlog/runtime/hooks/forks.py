"""Hooks that run in a forked child, also if the fork was made in C.

`os.fork` runs them at once. A fork in C bypasses Python's hooks. They then run at the child's
first call of `notice`, which must precede every use of an inherited file, lock or socket.
"""

import os
import sys
import threading
import weakref
from collections.abc import Callable, Sequence
from typing import Any, Final

from streamlog._native import speedups
from streamlog.runtime import platform
from streamlog.runtime.imports import forget_unfinished_imports
lazy from streamlog.runtime.platform.unix import disconnect, page_wiped_on_fork

PF_FORKNOEXEC: Final = 0x40
"""The flag in /proc/self/stat of a process that was forked and has not called `exec`."""

_in_child: Final[list[Callable[[], object]]] = []
_unannounced: Final[list[Callable[[], object]]] = []
_locks: Final[dict[int, Any]] = {}
"""The lock under which a child runs its hooks, by process ID. An inherited lock may have been held at the fork."""
_forking_threads: Final[set[int]] = set()
"""The IDs of the threads that are in the middle of a fork, and for which Python has run the before-fork hooks.

A child that does not find its thread here knows that the parent could not prepare.
"""
_sockets: Final[weakref.WeakSet[Any]] = weakref.WeakSet()


class _PidFlag:
    """The fallback for `is_current` on systems that cannot zero a memory page at a fork. It compares process IDs."""

    _pid = 0

    def __getitem__(self, index: int) -> bool:
        return self._pid == os.getpid()

    def __setitem__(self, index: int, value: int) -> None:
        self._pid = os.getpid()


def _new_flag() -> Any:
    if not platform.IS_LINUX:
        return _PidFlag()
    return page_wiped_on_fork() or _PidFlag()


is_current: Final[Sequence[int]] = _new_flag()
"""A one-item flag, which is false in a forked child until the child's hooks have run.

Hot paths test `is_current[0]` themselves, because that is cheaper than calling `notice`.
"""


def in_child(hook: Callable[[], object]) -> None:
    """Register a function to run in every forked child. The functions run in the order of their registration."""
    _in_child.append(hook)


def if_unannounced(hook: Callable[[], object]) -> None:
    """Register a function to run first in a child whose parent did not run Python's before-fork hooks.

    That happens when C code calls `fork` itself.
    """
    _unannounced.append(hook)


def is_worker() -> bool:
    """Return whether this process is a forked child or a pool's worker, even if it imported streamlog only later."""
    pools = sys.modules.get("multiprocessing.process")  # billiard updates it too
    if _locks or (pools is not None and type(pools.current_process()).__name__ != "_MainProcess"):
        return True
    try:
        with open(platform.proc_file("self/stat"), "rb") as file:
            return bool(int(file.read().rpartition(b")")[2].split()[6]) & PF_FORKNOEXEC)
    except OSError, IndexError, ValueError:
        return False


def keep_from_children(sock: Any) -> None:
    """Register a socket that forked children disconnect from, so that they do not keep its port or connection open."""
    _sockets.add(sock)


def disconnect_inherited(descriptor: int) -> None:
    """Replace a child's copy of a socket with an unconnected one. The descriptor stays valid for its users."""
    if descriptor >= 0:
        disconnect(descriptor)


def _disconnect_sockets() -> None:
    for sock in list(_sockets):
        disconnect_inherited(sock.fileno())
    _sockets.clear()


def notice() -> None:
    """Run the child's fork hooks now, if C code has forked this process and they have not run yet."""
    if not is_current[0]:
        lock = _locks.setdefault(os.getpid(), threading.RLock())
        if not lock._is_owned():  # otherwise a hook has called this function
            with lock:
                if not is_current[0]:
                    _run([*_unannounced, *_in_child])


def _after_fork() -> None:
    lock = _locks[os.getpid()] = threading.RLock()
    with lock:
        _run(_in_child if threading.get_ident() in _forking_threads else [*_unannounced, *_in_child])


def _run(hooks: list[Callable[[], object]]) -> None:
    for hook in hooks:
        try:
            hook()
        except Exception:  # as with Python's own hooks, the others must still run
            sys.excepthook(*sys.exc_info())
    _mark_current()


def _mark_current() -> None:
    flag: Any = is_current
    flag[0] = 1
    if speedups is not None:
        speedups.fork_noticed()


_mark_current()
in_child(forget_unfinished_imports)
in_child(_forking_threads.clear)
in_child(_disconnect_sockets)
platform.register_at_fork(
    before=lambda: _forking_threads.add(threading.get_ident()),
    after_in_parent=lambda: _forking_threads.discard(threading.get_ident()),
    after_in_child=_after_fork,
)
