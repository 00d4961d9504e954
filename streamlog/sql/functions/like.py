"""Match LIKE patterns in time that is linear in the length of the string.

The `%` signs divide a pattern into segments of fixed length. The first and last segments are anchored. Each of
the others is matched at its leftmost position, which is never worse than a later one, so nothing is retried.
"""

import re
from functools import lru_cache
from typing import Final

_SHORT_PATTERN_CHARS: Final = 256
"""Patterns up to this length become one regular expression, which is faster for typical strings."""


class _LongPattern:
    """A pattern that searches for each segment separately, because `search` scans for literals in one pass."""

    def __init__(self, segments: list[list[str]], flags: int) -> None:
        self._first, *self._middle, self._last = (re.compile("".join(segment), flags) for segment in segments)
        self._last_length = len(segments[-1])

    def fullmatch(self, text: str) -> re.Match[str] | None:
        end = len(text) - self._last_length
        found = self._first.match(text, 0, end) if end >= 0 else None
        for segment in self._middle:
            found = found and segment.search(text, found.end(), end)
        return found and self._last.match(text, end)


@lru_cache(1024)
def like_pattern(
    pattern: str | None, escape: str | None, ignores_case: bool = False
) -> re.Pattern[str] | _LongPattern | None:
    """Compile a LIKE pattern, in which `%` matches any string and `_` any one character.

    Returns:
        An object whose `fullmatch` returns None if a string does not match, or None if the pattern is NULL.
    """
    if pattern is None:
        return None
    segments = _segments(pattern, escape)
    flags = re.DOTALL | (re.IGNORECASE if ignores_case else 0)
    if len(segments) == 1:
        return re.compile("".join(segments[0]), flags)
    if len(pattern) > _SHORT_PATTERN_CHARS:
        return _LongPattern(segments, flags)
    first, *middle, last = map("".join, segments)
    if len(middle) == 1 and not last:  # Nothing after the only searched segment can fail.
        return re.compile(f"{first}.*{middle[0]}.*", flags)
    searches = "".join(f"(?>.*?{segment})" for segment in middle if segment)  # atomic, so it never backtracks
    return re.compile(f"{first}{searches}.*{last}", flags)


def searched_text(pattern: object) -> str | None:
    """Return the text of a pattern `%text%`, or None for any other."""
    found = re.fullmatch("%([^%_]+)%", pattern) if isinstance(pattern, str) else None
    return found[1] if found else None


def _segments(pattern: str, escape: str | None) -> list[list[str]]:
    """Split a pattern at each `%`, and return a regular expression for each character of each segment."""
    segments: list[list[str]] = [[]]
    characters = iter(pattern)
    for character in characters:
        if character == escape:
            segments[-1].append(re.escape(next(characters, character)))
        elif character == "%":
            segments.append([])
        else:
            segments[-1].append("." if character == "_" else re.escape(character))
    return segments
