"""Postpones garbage collection until a large batch has been committed.

Most objects of a batch are in use until then, and are freed by reference counting afterwards. A collection
during the batch would traverse them all and find nothing.
"""

import gc
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Final

from streamlog.runtime.hooks import tuning

LARGE_RECORDS: Final = 2_000
YOUNG_OBJECTS: Final = 500_000
"""The collector's threshold during a large batch. It limits the cyclic garbage that user functions can leave."""


@contextmanager
def rare_collections(threshold: int = YOUNG_OBJECTS) -> Iterator[None]:
    """Make garbage collections rare during the block, by raising the collector's first threshold to `threshold`.

    Nothing changes if the threshold is already that high, for example because another thread is in such a block.
    That thread then restores it.
    """
    young = gc.get_threshold()[0]
    is_raised_here = 0 < young < threshold and tuning.is_allowed()
    if is_raised_here:
        gc.set_threshold(threshold)
    try:
        yield
    finally:
        if is_raised_here and gc.get_threshold()[0] == threshold:  # otherwise the program has set its own
            gc.set_threshold(young)
