"""Adjust glibc's allocator. It has no way to read or undo these settings."""

import os
from functools import cache
from typing import Final

from streamlog.runtime import platform
from streamlog.runtime.address_space import address_space_limit
from streamlog.runtime.hooks import tuning

TIGHT_LIMIT_BYTES: Final = 16 << 30
MALLOC_ARENAS_MAX: Final = 2
MMAP_THRESHOLD_BYTES: Final = 16 * 1024 * 1024
_M_ARENA_MAX: Final = -8  # from glibc's malloc.h


@cache
def raise_mmap_threshold() -> None:
    """Allocate and free a large block, which raises glibc's dynamic mmap threshold permanently.

    Otherwise every batch of about 128 KiB is allocated in freshly mapped, zeroed pages. In measurements, that
    reduced `send_many` of 1 KiB records to a third of its speed.
    """
    if tuning.is_allowed():
        bytes(MMAP_THRESHOLD_BYTES)


def limit_malloc_arenas() -> None:
    """Limit glibc to two malloc arenas if the process has little address space (`ulimit -v`).

    By default, glibc reserves a 64 MiB arena for each thread. The threads of three brokers would use up 2 GB that
    way, and leave no space for the next thread's stack. A MALLOC_ARENA_MAX that the user has set takes precedence.
    """
    limit = address_space_limit()
    if (
        limit is None
        or limit >= TIGHT_LIMIT_BYTES
        or not platform.IS_LINUX
        or "MALLOC_ARENA_MAX" in os.environ
        or not tuning.is_allowed()
    ):
        return
    try:
        import ctypes

        ctypes.CDLL(None).mallopt(_M_ARENA_MAX, MALLOC_ARENAS_MAX)
    except ImportError, OSError, AttributeError:
        pass  # no ctypes, or a C library without arenas
