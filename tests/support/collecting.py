"""Waiting for the garbage collector."""

import gc
import time

COLLECTIONS_MAX = 200


def until_collected(is_true):
    """Collect garbage until a condition holds.

    One collection is not enough while another thread runs finalizers.
    """
    for _ in range(COLLECTIONS_MAX):
        gc.collect()
        if is_true():
            return
        time.sleep(0.05)
    raise AssertionError("it did not become true after repeated collections")
