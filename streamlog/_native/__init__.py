"""Load the optional C extension. `speedups` is None if it is not built or STREAMLOG_PURE_PYTHON=1 is set.

The extension implements the fast path of a few inner loops. In all other cases its functions return None, and
the calling Python function does the work. The Python code is the reference implementation, and the tests run
against both.

The extension is loaded once per process and is bound to the first import of streamlog. If streamlog is
removed from `sys.modules` and imported again, the later copy runs in pure Python.
"""

import os
from importlib import import_module
from types import ModuleType

from streamlog.record import Record


def _load_extension() -> ModuleType | None:
    if os.environ.get("STREAMLOG_PURE_PYTHON"):
        return None
    try:
        module = import_module("streamlog._native._speedups")
        if is_outdated(module.__file__ or "", os.path.dirname(__file__)):
            return None
        module.bind(Record)
    except ImportError, TypeError:
        # The extension is not built, this msgspec version lays out structs differently, or streamlog was
        # already imported in this process.
        return None
    return module


def is_outdated(built: str, folder: str) -> bool:
    """Return whether the C sources (present only in a checkout) are newer than the built extension.

    `make speedups` rebuilds it.
    """
    sources = [entry for entry in os.scandir(folder) if entry.name.endswith((".c", ".h"))]
    return any(entry.stat().st_mtime > os.stat(built).st_mtime for entry in sources)


speedups = _load_extension()
