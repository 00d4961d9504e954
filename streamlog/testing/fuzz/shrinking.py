"""Minimize a failing run by finding clients and faults that can be removed without changing the failure.

    [producer-0, ..., fault-0, ...] --remove halves, quarters, ..., single parts--> the parts that matter

Source: Zeller and Hildebrandt, Simplifying and Isolating Failure-Inducing Input (delta debugging).
"""

import re
from collections.abc import Callable, Sequence


def kind_of(error: BaseException) -> str:
    """Return a signature of an error, without the numbers and values that are specific to one run."""
    text = re.sub(
        r"b?'[^']*'|\d+|\([^()]*\)|\[[^\[\]]*\]", "#", str(error).splitlines()[0] if str(error) else ""
    )
    return f"{type(error).__name__}: {text[:60]}"


def shrink(
    parts: Sequence[str], still_fails: Callable[[frozenset[str]], bool], may_continue: Callable[[], bool]
) -> frozenset[str]:
    """Return a nearly maximal set of parts that can be removed together.

    `still_fails` is called with the parts to remove. `may_continue` is called before each attempt; if it returns
    False, the best result so far is returned.
    """
    without: frozenset[str] = frozenset()
    size = (len(parts) + 1) // 2
    while size:
        left = [part for part in parts if part not in without]
        for start in range(0, len(left), size):
            if not may_continue():
                return without
            tried = without.union(left[start : start + size])
            if still_fails(tried):
                without = tried
        size //= 2
    return without
