"""Shorten Python's switch interval while a thread of this process serves other processes.

A thread that needs the GIL waits for one interval before it interrupts a thread that computes. It needs the GIL
again after every system call and LMDB call, so one write takes up to seven intervals.

The interval applies to the whole process. It is therefore changed only while it has Python's default value, and
restored only while it has the value that was set here.
"""

import sys
from typing import Final

from streamlog.runtime import new_process_lock
from streamlog.runtime.hooks import forks, tuning

DEFAULT_US: Final = 5_000
SHORT_US: Final = 101
"""The shortened switch interval. It is not a round number, so that it differs from one that the program has set."""

_holders: Final[set[object]] = set()
_lock: Final = new_process_lock()


def shorten(holder: object) -> None:
    """Shorten Python's thread switch interval until `restore` is called with the same `holder` object. Idempotent."""
    if not tuning.is_allowed():
        return
    with _lock:
        _holders.add(holder)
        _replace(DEFAULT_US, SHORT_US)


def restore(holder: object) -> None:
    """Undo `shorten` for `holder`, and restore Python's default switch interval if it was the last one. Idempotent."""
    with _lock:
        _holders.discard(holder)
        if not _holders:
            _replace(SHORT_US, DEFAULT_US)


def _replace(old_us: int, new_us: int) -> None:
    if round(sys.getswitchinterval() * 1e6) == old_us:
        sys.setswitchinterval((new_us + 0.5) / 1e6)  # CPython truncates it to microseconds


def _restore_in_child() -> None:
    _holders.clear()
    _replace(SHORT_US, DEFAULT_US)


forks.in_child(_restore_in_child)
