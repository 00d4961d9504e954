"""Group CSV cells by mask, so that type inference parses one cell per mask instead of every cell.

    1,234.50   7,890.12    ->   9,999.99
    2024-03-01 14:30:05    ->   2024-03-01 14, followed by valid minutes and seconds

Cells with the same mask have the same type in every spelling.
"""

import re
from collections.abc import Hashable, Sequence
from typing import Final

_DOUBLE_DIGITS: Final = 15
"""A double preserves every number with this many digits."""
_LEADING_ZERO: Final = re.compile(rb"0(?<![0-9.,]0)")
_NINES: Final = bytes.maketrans(b"012345678\0", b"9999999990")
_MINUTES: Final = re.compile(r":[0-5][0-9](?::[0-5][0-9](?:\.[0-9]{1,9})?)?")


def masks_of(cells: Sequence[str], family: str) -> Sequence[Hashable]:
    """Return the mask of each cell in a column of numbers, dates, times or booleans."""
    if family == "boolean":
        return cells
    joined = "\n".join(cells)
    if joined.count("\n") != len(cells) - 1 or "\0" in joined:
        return cells
    if family != "number":
        return _MINUTES.sub("\0", joined).split("\n")
    masks = _LEADING_ZERO.sub(b"\0", joined.encode()).translate(_NINES).split(b"\n")
    # The type of a long number or of one with an exponent depends on its digits.
    open_masks = {mask for mask in set(masks) if mask.count(b"9") >= _DOUBLE_DIGITS or b"e" in mask.lower()}
    if not open_masks:
        return masks
    return [cell if mask in open_masks else mask for mask, cell in zip(masks, cells, strict=True)]
