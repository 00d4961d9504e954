"""Recovery of the import system in a forked child."""

import importlib
import sys
from typing import Any


def forget_unfinished_imports() -> None:
    """Let a forked child import the modules that other threads of its parent were importing.

    Those threads do not exist in the child, and CPython does not release their module locks, so importing
    such a module would block forever. The library's threads import many modules on first use.

    There is no public access to the locks. If a Python stores them differently, they are left alone, so that
    the rest of the child's recovery still runs.
    """
    try:
        bootstrap: Any = importlib._bootstrap
        locks = bootstrap._module_locks
        abandoned = _locked_by_others(locks, bootstrap._thread.get_ident())
    except AttributeError, TypeError:
        return
    for name in abandoned:
        locks.pop(name, None)
        if getattr(getattr(sys.modules.get(name), "__spec__", None), "_initializing", False):
            del sys.modules[name]


def _locked_by_others(locks: dict[str, Any], this_thread: int) -> list[str]:
    """Return the names of the modules that have a lock which this thread does not own."""
    names = []
    for name, reference in list(locks.items()):
        lock = reference()
        if lock is not None and lock.owner != this_thread:
            names.append(name)
    return names
