"""Formatting helpers for messages."""

from __future__ import annotations

from collections.abc import Iterable


def plural(count: int, noun: str) -> str:
    """Format a count with its noun, as in '1 line' or '2,000 lines'."""
    return f"{count:,} {noun}" + ("" if count == 1 else "es" if noun.endswith(("s", "ch")) else "s")


def readable(data: bytes) -> str:
    """Decode bytes for safe display in a terminal, escaping control characters and invalid UTF-8."""
    text = data.decode("utf-8", "backslashreplace")
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() or c == "\t" else c.encode("unicode_escape").decode() for c in text)


def closest(word: str, words: Iterable[str]) -> str | None:
    """Return the most similar of `words` as a spelling suggestion, or None if none is similar enough."""
    import difflib

    near = difflib.get_close_matches(word, list(words), n=1, cutoff=0.6)
    return near[0] if near else None
