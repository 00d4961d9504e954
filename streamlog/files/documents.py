"""Split JSON input into documents: one per line, indented over several lines, or the elements of an array.

A document spans lines if its first line is the beginning of valid JSON. It ends when its brackets are closed, or
before a line that is not indented and cannot continue it, so a truncated line does not affect the following
ones. An array is read completely before it is split. NaN and Infinity count as numbers.
"""

from __future__ import annotations

import re
from contextlib import suppress
from typing import Any, Final, NamedTuple

import msgspec

from streamlog.errors import UnsupportedOperationError
from streamlog.files.json_numbers import quote_non_finite
from streamlog.files.json_paths import json_at, summary

_WHITESPACE: Final = b" \t\r\n"
_STRING: Final = re.compile(rb'"[^"\\]*(?:\\.[^"\\]*)*"')
_MASK: Final = rb"\u0000streamlog "
"""The prefix of the strings that stand for NaN and Infinity while msgspec splits or formats a document."""
_MASKED: Final = re.compile(rb'"%b(NaN|-?Infinity)"' % re.escape(_MASK))
_validate: Final = msgspec.json.Decoder(msgspec.Raw).decode


class Entries(NamedTuple):
    """Pieces of input that each become a record, with their line positions for error messages."""

    locations: Any  # a range or list of line numbers or position descriptions
    contents: list[bytes]
    is_unterminated: bool = False


class Documents:
    """An incremental splitter that finds the JSON documents in a sequence of lines."""

    def __init__(self, items: str | None = None) -> None:
        """Create a splitter.

        Args:
            items: The path of an array in each document, whose elements replace the document. For a document
                without it, the methods raise `UnsupportedOperationError`, whose message follows the file's name.
        """
        self._items = items
        self._open: list[bytes] = []
        self._depth = 0
        self._position: int | str = 0
        self._indent = 0
        self._last_index = 0
        self._last_position: int | str = 0
        """The position of the last open line that is not blank."""

    @property
    def unfinished(self) -> list[bytes]:
        """The lines of the document that is still incomplete."""
        return self._open

    def take(self, entries: Entries) -> Entries:
        """Add lines and return the documents that they complete. Blank lines are skipped."""
        found = Entries([], [])
        for position, line in zip(entries.locations, entries.contents, strict=True):
            text = line.strip(_WHITESPACE)
            if self._open and text and not self._continues(line, text):
                self._abandon(found)
            if not self._open:
                if not text:
                    continue
                if not _is_beginning(text):
                    self._add(found, position, text)
                    continue
                self._position, self._indent = position, _indent(line)
            if text:
                self._last_index, self._last_position = len(self._open), position
            self._open.append(line)
            self._depth += _depth(line)
            if self._depth <= 0:
                self._close(found)
        return found

    def end(self) -> Entries:
        """Return the document that was still incomplete at the end of the file, if any."""
        found = Entries([], [])
        if self._open:
            self._abandon(found)
        return found

    def _continues(self, line: bytes, text: bytes) -> bool:
        """Return whether a line belongs to the open document. `text` is the line without its whitespace."""
        if _indent(line) > self._indent or text[0] in b",:]}":
            return True
        previous = self._open[self._last_index].strip(_WHITESPACE)
        if self._last_index or previous[0] in b"[":  # parsing again for each line would take quadratic time
            return previous[-1] in b",:[{"
        both = previous + b"\n" + text
        return is_json(both) or _is_beginning(both)

    def _abandon(self, found: Entries) -> None:
        """End a truncated document. It may have taken the next document for a value."""
        last = self._open[self._last_index]
        is_separate = _indent(last) <= self._indent and is_json(last)
        if is_separate:
            del self._open[self._last_index :]
        self._close(found)
        if is_separate:
            self._add(found, self._last_position, last.strip(_WHITESPACE))

    def _close(self, found: Entries) -> None:
        self._add(found, self._position, b"\n".join(self._open).strip(_WHITESPACE))
        self._open, self._depth = [], 0

    def _add(self, found: Entries, position: int | str, text: bytes) -> None:
        _add(found, position, text if self._items is None else _array_at(text, self._items))


def _array_at(text: bytes, path: str) -> bytes:
    content = msgspec.Raw(quote_non_finite(text, _MASK))
    found = json_at(content, path)
    if found is None:
        error = _syntax_error(text)
        raise UnsupportedOperationError(
            f"has invalid JSON: {error}" if error else f"has no {path!r} in {summary(content)}"
        )
    array = _unmasked(bytes(found))
    if not array.startswith((b"[", b"null")):
        raise UnsupportedOperationError(f"has no array at {path!r}, but {summary(found)}")
    return b"[]" if array == b"null" else array


def is_json(text: bytes) -> bool:
    """Return whether text is one complete document."""
    return not _syntax_error(text)


def is_truncated(content: bytes) -> bool:
    """Return whether content is the start of a single document. It may end anywhere, even in a number."""
    return "truncated" in _syntax_error(content.rstrip(b"0123456789+-.eE"))


def _is_beginning(text: bytes) -> bool:
    """Return whether further lines can complete text to an object or array."""
    # The padding keeps a short invalid word from being reported as a truncated `false`.
    return text[0] in b"{[" and "truncated" in _syntax_error(text + b"\n     ")


def _syntax_error(text: bytes) -> str:
    try:
        _validate(text)
    except msgspec.DecodeError as error:
        quoted = quote_non_finite(text)
        return str(error) if quoted == text else _syntax_error(quoted)
    return ""


def _add(found: Entries, position: int | str, text: bytes) -> None:
    """Add a document, or the elements of an array. The caller reports any syntax error when it parses them."""
    if text[0] in b"[":
        with suppress(msgspec.DecodeError):
            elements = msgspec.json.decode(quote_non_finite(text, _MASK), type=list[msgspec.Raw])
            found.locations.extend(
                [f"{position} (element {number})" for number in range(1, len(elements) + 1)]
            )
            found.contents.extend([_on_one_line(_unmasked(bytes(element))) for element in elements])
            return
    found.locations.append(position)
    found.contents.append(_on_one_line(text))


def _unmasked(text: bytes) -> bytes:
    return _MASKED.sub(rb"\1", text) if _MASK in text else text


def _indent(line: bytes) -> int:
    return len(line) - len(line.lstrip(_WHITESPACE))


def _depth(line: bytes) -> int:
    """Return the net number of brackets that a line opens. JSON strings cannot span lines."""
    brackets = _STRING.sub(b"", line)
    return sum(brackets.count(b) for b in (b"{", b"[")) - sum(brackets.count(b) for b in (b"}", b"]"))


def _on_one_line(text: bytes) -> bytes:
    if b"\n" not in text:
        return text
    try:
        return _unmasked(msgspec.json.format(quote_non_finite(text, _MASK), indent=-1))
    except msgspec.DecodeError:
        return text
