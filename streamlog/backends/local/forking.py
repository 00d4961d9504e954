"""Let a forked child use the shared directories that its parent had open.

    before the fork   wait until no thread is inside a turn or LMDB, and keep all threads out
    in the parent     let them continue
    in the child      close the copies of the environments; reconnect at first use

The child must close its copy of an environment before it can open the file, and that hangs if a thread of the
parent was inside LMDB at the fork. A thread may need a second snapshot to end its first, so a pause that does
not succeed quickly is lifted and tried again. If none succeeds, the child gets StoreForkedError.
A fork in C has no pause, so its child gets that error unless the threads were idle.

A parent that may be unable to serve its child first gives up the brokers; see `_stand_by`.
"""

import weakref
from typing import Final, cast

from streamlog.client.cluster.registry import OpenCluster, registry
from streamlog.client.cluster.worker_exit import worker_exit
from streamlog.cluster.sharing import sockets  # noqa: F401 (so that its fork hook runs after the pause)
from streamlog.runtime import ThreadedRuntime, TurnLock, greenlets, new_process_lock, platform, prefork
from streamlog.runtime.clock import SystemClock, give_way
from streamlog.runtime.hooks import forks
from streamlog.storage.env import Environment, environments_in
lazy from streamlog.backends.local.shared import SharedDirectory
lazy from streamlog.client.cluster.inherited import continue_in_child

PAUSE_MS_MAX: Final = 10_000

_watched: Final[weakref.WeakSet[OpenCluster]] = weakref.WeakSet()
_forking: Final = new_process_lock()
_gate: Final = new_process_lock()
_held: Final[list[TurnLock]] = []
_paused: Final[list[Environment]] = []
_clock: Final = SystemClock()


def watch(opened: OpenCluster) -> None:
    """Make a shared directory survive forks."""
    if isinstance(opened.backend.runtime, ThreadedRuntime):
        with _forking:
            _watched.add(opened)


def _directories() -> list[SharedDirectory]:
    return [cast("SharedDirectory", opened.backend) for opened in list(_watched) if not opened.backend.closed]


def _before() -> None:
    forks.notice()
    try:
        _stand_by()
    finally:
        _pause()


def _stand_by() -> None:
    """Give up the brokers in uWSGI's master, and in a process whose greenlets may never run again."""
    is_uwsgi = prefork.is_uwsgi_master()
    if is_uwsgi or (greenlets.are_threads() and not prefork.is_called_by("subprocess", "gevent.subprocess")):
        is_gunicorn = prefork.is_gunicorn_master()
        if is_uwsgi or is_gunicorn:
            worker_exit.flush()
        for shared in _directories():
            # gunicorn's master yields for an instant after each fork, so it could take over but never hand over.
            shared.stand_by(may_own=not is_gunicorn)


def _pause() -> None:
    _forking.acquire()
    deadline_ms = _clock.monotonic_ms() + PAUSE_MS_MAX
    patience_ms = 2
    while _directories() and not _try_to_pause(patience_ms):
        _resume()
        if _clock.monotonic_ms() >= deadline_ms:
            return
        give_way()
        patience_ms += 1 + patience_ms // 4


def _try_to_pause(patience_ms: int) -> bool:
    if not _hold(registry.lock, patience_ms):
        return False
    for shared in _directories():
        local = shared.local
        if local is not None:
            locks = [local.stores_lock, *(handler.turn_lock for handler in (*local.brokers, local.metadata))]
            if not all(_hold(lock, patience_ms) for lock in locks):
                return False
    _hold(_gate, patience_ms)
    _paused[:] = {
        environment: None for shared in _directories() for environment in environments_in(shared.location)
    }
    for environment in _paused:
        environment.pause(_gate)
    deadline_ms = _clock.monotonic_ms() + patience_ms
    while not all(environment.is_idle for environment in _paused):
        if _clock.monotonic_ms() > deadline_ms:
            return False
        give_way()
    return True


def _hold(lock: TurnLock, patience_ms: int) -> bool:
    if lock._is_owned() or not lock.acquire(timeout=patience_ms / 1000):
        return False
    _held.append(lock)
    return True


def _resume() -> None:
    while _paused:
        _paused.pop().resume()
    while _held:
        _held.pop().release()
    for shared in _directories():
        local = shared.local
        for handler in () if local is None else (*local.brokers, local.metadata):
            handler.advance()  # other threads have left their requests to the holder of the turn lock


def _in_parent() -> None:
    try:
        _resume()
    finally:
        _forking.release()


def _check_idle() -> None:
    """In a child that was forked in C, find out whether the parent happened to be idle."""
    if not _try_to_pause(0):
        _paused.clear()


def _in_child() -> None:
    _held.clear()
    while _paused:
        _paused.pop().close_inherited()
    for opened in list(_watched):
        shared = cast("SharedDirectory", opened.backend)
        for backend in (shared.guest, shared.local):
            if backend is not None:
                backend.closed = True  # its clients report the fork as the reason
        shared.reset()
        continue_in_child(opened)


platform.register_at_fork(before=_before, after_in_parent=_in_parent)
forks.if_unannounced(_check_idle)
forks.in_child(_in_child)
