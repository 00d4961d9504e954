"""A check that a forked child can still resolve addresses.

glibc does not reset the locks of `getaddrinfo` in a child. If another thread held one at the fork, the child's
calls block forever, even for a numeric address.
"""

from contextlib import suppress
from typing import Final
lazy import socket

from streamlog.runtime import ThreadedRuntime
from streamlog.runtime.hooks import forks

WAIT_MS_MAX: Final = 10_000


def is_locked_by_fork() -> bool:
    """Return whether this is a forked child in which `getaddrinfo` does not return."""
    if not forks.is_worker():
        return False
    try:
        task = ThreadedRuntime().spawn("streamlog-resolver", _resolve)
    except RuntimeError:  # no thread can be started while the interpreter shuts down
        return False
    return not task.join(WAIT_MS_MAX)


def _resolve() -> None:
    # librdkafka passes this flag, which takes the lock. Without a host, no name server can delay the call.
    with suppress(OSError):
        socket.getaddrinfo(None, 0, flags=socket.AI_ADDRCONFIG)
