"""Measure the resources of the current process, on Linux with glibc 2.33 or later.

Some bounded caches would take longer than the month to fill, and so look like leaks. They are shrunk or filled here,
which lets the limits on growth be tight.
"""

import ctypes
import gc
import os
import sys
from functools import cache

import pydantic_core

from streamlog import Record, metrics

MALLINFO_FIELDS = "arena ordblks smblks hblks hblkhd usmblks fsmblks uordblks fordblks keepcost"
FREE_LIST_LENGTH = 4_096
"""`SPARE_MAX` of the C extension."""
WITHOUT_THREAD_CACHES = {"GLIBC_TUNABLES": "glibc.malloc.tcache_count=0"}
"""glibc counts the freed blocks in each thread's cache as used. The owner's threads gather a megabyte of them."""


class MallocInfo(ctypes.Structure):
    _fields_ = [(name, ctypes.c_size_t) for name in MALLINFO_FIELDS.split()]


mallinfo2 = getattr(ctypes.CDLL(None), "mallinfo2", None) if sys.platform == "linux" else None


def shrink_caches():
    metrics.RESERVOIR_VALUES_MAX = 16  # The client's modules copy this when they are imported.


@cache
def fill_pydantic_string_cache():
    pydantic_core.from_json(pydantic_core.to_json([f"string {number}" for number in range(50_000)]))


def fill_free_lists():
    from streamlog.client.producing.producer_batch import SendFuture

    instances = [(Record(), SendFuture(None, 0)) for _ in range(FREE_LIST_LENGTH)]
    instances.clear()


def measure():
    """Return what is in use. The resident size would also count LMDB's mapped pages and freed memory."""
    fill_pydantic_string_cache()
    fill_free_lists()
    gc.collect()
    # The interpreter's method cache keeps thousands of attribute names alive.
    (getattr(sys, "_clear_internal_caches", None) or sys._clear_type_cache)()
    mallinfo2.restype = MallocInfo
    heap = mallinfo2()
    return {
        "objects": sys.getallocatedblocks(),
        "malloc bytes": heap.uordblks + heap.hblkhd,
        "threads": len(os.listdir("/proc/self/task")),
        "descriptors": len(os.listdir("/proc/self/fd")),
    }
