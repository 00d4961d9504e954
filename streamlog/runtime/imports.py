"""Recovery of the import system in a forked child."""

from __future__ import annotations

import importlib
import sys
from typing import Any


def forget_unfinished_imports() -> None:
    """Let a forked child import the modules that other threads of its parent were importing.

    Those threads do not exist in the child, and CPython does not release their module locks, so importing
    such a module would block forever. The library's threads import many modules on first use.
    """
    bootstrap: Any = importlib._bootstrap  # there is no public access to the module locks
    this_thread = bootstrap._thread.get_ident()
    for name, reference in list(bootstrap._module_locks.items()):
        lock = reference()
        if lock is None or lock.owner == this_thread:
            continue
        del bootstrap._module_locks[name]
        if getattr(getattr(sys.modules.get(name), "__spec__", None), "_initializing", False):
            del sys.modules[name]
