"""Split JSON input into documents: one per line, indented over several lines, or the elements of an array.

A document may span lines only if its first line is a lone `{`, as in indented JSON, or opens an array. Any
other line is treated as a complete document, so a truncated line does not affect the following ones. An array
is read completely before it is split.
"""

from __future__ import annotations

import re
from typing import Any, Final, NamedTuple

import msgspec

_WHITESPACE: Final = b" \t\r\n"
_STRING: Final = re.compile(rb'"[^"\\]*(?:\\.[^"\\]*)*"')


class Entries(NamedTuple):
    """Pieces of input that each become a record, with their line positions for error messages."""

    locations: Any  # a range or list of line numbers or position descriptions
    contents: list[bytes]
    is_unterminated: bool = False


class Documents:
    """An incremental splitter that finds the JSON documents in a sequence of lines."""

    def __init__(self) -> None:
        self._open: list[bytes] = []
        self._depth = 0
        self._position: int | str = 0

    @property
    def unfinished(self) -> list[bytes]:
        """The lines of the document that is still incomplete."""
        return self._open

    def take(self, entries: Entries) -> Entries:
        """Add lines and return the documents that they complete. Blank lines are skipped."""
        found = Entries([], [])
        for position, line in zip(entries.locations, entries.contents, strict=True):
            if not self._open:
                text = line.strip(_WHITESPACE)
                if not text:
                    continue
                if text != b"{" and not text.startswith(b"["):
                    found.locations.append(position)
                    found.contents.append(text)
                    continue
                self._position = position
            self._open.append(line)
            self._depth += _depth(line)
            if self._depth <= 0:
                self._close(found)
        return found

    def end(self) -> Entries:
        """Return the document that was still incomplete at the end of the file, if any."""
        found = Entries([], [])
        if self._open:
            self._close(found)
        return found

    def _close(self, found: Entries) -> None:
        text = b"\n".join(self._open).strip(_WHITESPACE)
        self._open, self._depth = [], 0
        try:
            elements = msgspec.json.decode(text, type=list[msgspec.Raw])
        except (
            msgspec.DecodeError
        ):  # not a complete array; the caller reports any syntax error when it parses the document
            found.locations.append(self._position)
            found.contents.append(_on_one_line(text))
            return
        found.locations.extend(
            [f"{self._position} (element {number})" for number in range(1, len(elements) + 1)]
        )
        found.contents.extend([_on_one_line(bytes(element)) for element in elements])


def _depth(line: bytes) -> int:
    """Return the net number of brackets that a line opens. JSON strings cannot span lines."""
    brackets = _STRING.sub(b"", line)
    return sum(brackets.count(b) for b in (b"{", b"[")) - sum(brackets.count(b) for b in (b"}", b"]"))


def _on_one_line(text: bytes) -> bytes:
    if b"\n" not in text:
        return text
    try:
        return msgspec.json.format(text, indent=-1)
    except msgspec.DecodeError:
        return text
