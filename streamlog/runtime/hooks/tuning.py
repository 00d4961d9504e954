"""The switch for the changes to the process that only make streamlog faster or smaller."""

import os
from typing import Final

VARIABLE: Final = "STREAMLOG_NO_TUNING"


def is_allowed() -> bool:
    """Return whether streamlog may tune the switch interval, the garbage collector and glibc's allocator."""
    return os.environ.get(VARIABLE, "") in ("", "0")
