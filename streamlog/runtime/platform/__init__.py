"""The calls that differ between operating systems. No other module may make them.

| Module | Contents |
|---|---|
| `posix`, `windows` | files, locks, syncs and processes; this package exports one of the two |
| `posix_sockets`, `windows_sockets` | the local socket and polling; `sockets` exports one of the two |
| `unix` | what Windows has no counterpart of: file owners, byte locks, semaphores and signal masks |

Where POSIX has the call, its name here is the system's function itself, so the layer costs no time.
"""

import sys
from typing import Final

IS_LINUX: Final = sys.platform == "linux"
IS_WINDOWS: Final = sys.platform == "win32"

if sys.platform == "win32":
    from streamlog.runtime.platform.windows import *  # noqa: F403
else:
    from streamlog.runtime.platform.posix import *  # noqa: F403


def proc_file(name: str) -> str:
    """Return the path of a file in Linux's /proc. Elsewhere return "", which cannot be opened."""
    return f"/proc/{name}" if IS_LINUX else ""
