"""Split JSON input into documents: one per line, indented over several lines, or the elements of an array.

An array is read completely before it is split. NaN and Infinity count as numbers.
"""

import re
from collections.abc import Callable
from functools import cache
from typing import Any, Final, NamedTuple
lazy from json import JSONDecodeError, JSONDecoder

import msgspec

from streamlog.errors import UnsupportedOperationError
from streamlog.files.bad_rows import BadRow
from streamlog.files.binary_files import not_utf_8
from streamlog.files.json_numbers import quote_non_finite
from streamlog.files.json_paths import json_at, summary

_WHITESPACE: Final = re.compile(r"[ \t\r\n]*")
_NEXT_LINE: Final = re.compile(rb"\s*\S[^\n]*")
_MASK: Final = rb"\u0000streamlog "
"""The prefix of the strings that stand for NaN and Infinity while msgspec splits or formats a document."""
_MASKED: Final = re.compile(rb'"%b(NaN|-?Infinity)"' % re.escape(_MASK))
_validate: Final = msgspec.json.Decoder(msgspec.Raw).decode


class Entries(NamedTuple):
    """Pieces of input that each become a record, with their line positions for error messages."""

    locations: Any  # a range or list of line numbers or position descriptions
    contents: list[bytes]
    is_unterminated: bool = False


class Documents(NamedTuple):
    """The documents at the start of some content."""

    found: list[tuple[int, int, bytes]]
    """For each, the number of lines before it, its number within its array or else 0, and its text on one line."""
    bad: list[BadRow]
    size: int
    """The number of bytes consumed."""


def split_documents(content: bytes, is_final: bool, items: str | None = None) -> Documents:
    """Return the complete documents and the invalid lines at the start of `content`.

    Args:
        content: The content after the documents that were consumed so far.
        is_final: Whether the input ends here, so that an incomplete document is invalid.
        items: The path of an array in each document, whose elements replace the document.

    Raises:
        UnsupportedOperationError: The content is not UTF-8, or a document has no `items`.
    """
    whole_size = len(content) if is_final else content.rfind(b"\n") + 1
    # Such a document need not wait for its newline.
    may_be_whole = content[-64:].rstrip().endswith((b"}", b"]"))
    # Latin-1 keeps the offsets of the bytes, and all of JSON's syntax is ASCII.
    text = content[: len(content) if may_be_whole else whole_size].decode("latin-1")
    found: list[tuple[int, int, bytes]] = []
    bad: list[BadRow] = []
    start = line = 0
    while start < len(text):
        end = text.find("\n", start) + 1 or len(text)
        if items is None and text[start] == "{" and _is_strict_json(document := content[start:end].rstrip()):
            found.append((line, 0, document))  # the fast path, for JSON Lines
            start, line = end, line + 1
            continue
        try:
            spans = _spans(text, start, end)
        except JSONDecodeError as error:
            position = error.pos + (0 if error.doc is text else start)
            if position >= whole_size and not is_final:
                break
            bad.append(_bad_row(content, start, end, position, error.msg, line))
            if bad[-1].is_fatal:
                break
            spans = []
        for first, last in spans:
            found += _elements(line, content[first:last].strip(), items)
            end = max(end, text.find("\n", last - 1) + 1 or len(text))
        line += text.count("\n", start, end)
        start = end
    try:
        content[:start].decode()
    except UnicodeDecodeError:
        raise not_utf_8() from None
    return Documents(found, bad, start)


def _spans(text: str, start: int, end: int) -> list[tuple[int, int]]:
    """Return the start and end of the documents from the line `text[start:end]` to the next line's end after one."""
    line = text[start:end]
    try:
        return [(start + first, start + last) for first, last in _consecutive(line, 0)]
    except JSONDecodeError as error:
        if error.pos < len(line) or end == len(text):
            raise
    # Each error counts the lines before it, so the whole text is parsed only for a document that continues.
    return _consecutive(text, start)


def _consecutive(text: str, position: int) -> list[tuple[int, int]]:
    """Return the spans of the documents from `position` on, until one is the last on its line."""
    spans: list[tuple[int, int]] = []
    while (first := _WHITESPACE.match(text, position).end()) < len(text):  # type: ignore[union-attr]
        if spans and "\n" in text[position:first]:
            break
        if spans and first == position and text[first] not in "{[":  # 2026-01 is not two numbers
            raise JSONDecodeError("Extra data", text, first)
        _, position = _raw_decoder()(text, first)
        spans.append((first, position))
    return spans


@cache
def _raw_decoder() -> Callable[[str, int], tuple[object, int]]:
    """Return a function that finds the end of a document. It discards the values, which would need far more memory."""
    return JSONDecoder(object_pairs_hook=len, parse_int=len, parse_float=len).raw_decode


def _bad_row(content: bytes, start: int, end: int, position: int, reason: str, line: int) -> BadRow:
    """Describe the syntax error at `position`, in a document whose first line is `content[start:end]`."""
    first_line = content[start:end].rstrip()
    following = found[0] if (found := _NEXT_LINE.match(content, end)) else b""
    # A truncated line of JSON Lines takes the next one for its continuation.
    if position < end or not following or (following.lstrip(b"\r\n")[:1].strip() and is_json(following)):
        column = min(position - start, len(first_line)) + 1
        # An array is a whole export even if it has only one line.
        is_fatal = first_line.startswith((b"[{", b"[ {")) or first_line == b"["
        return BadRow(line, first_line, f"invalid JSON at column {column}: {reason}", is_fatal)
    column = position - content.rfind(b"\n", 0, position)
    reason = reason if content[position:].strip() else "the file ends inside a document"
    line += content.count(b"\n", start, position)
    return BadRow(line, b"", f"invalid JSON at column {column}: {reason}", is_fatal=True)


def _elements(line: int, text: bytes, items: str | None) -> list[tuple[int, int, bytes]]:
    """Return the entries of `Documents.found` for a valid document."""
    if items is not None:
        text = _array_at(text, items)
    if text[0] not in b"[":
        return [(line, 0, _on_one_line(text))]
    elements = msgspec.json.decode(quote_non_finite(text, _MASK), type=list[msgspec.Raw])
    return [(line, number, _on_one_line(_unmasked(bytes(raw)))) for number, raw in enumerate(elements, 1)]


def _array_at(text: bytes, path: str) -> bytes:
    content = msgspec.Raw(quote_non_finite(text, _MASK))
    found = json_at(content, path)
    if found is None:
        raise UnsupportedOperationError(f"has no {path!r} in {summary(content)}")
    array = _unmasked(bytes(found))
    if not array.startswith((b"[", b"null")):
        raise UnsupportedOperationError(f"has no array at {path!r}, but {summary(found)}")
    return b"[]" if array == b"null" else array


def is_json(text: bytes) -> bool:
    """Return whether text is one complete document."""
    return _is_strict_json(text) or _is_strict_json(quote_non_finite(text))


def _is_strict_json(text: bytes) -> bool:
    try:
        _validate(text)
    except msgspec.DecodeError:
        return False
    return True


def _unmasked(text: bytes) -> bytes:
    return _MASKED.sub(rb"\1", text) if _MASK in text else text


def _on_one_line(text: bytes) -> bytes:
    if b"\n" not in text and b"\r" not in text:
        return text
    return _unmasked(msgspec.json.format(quote_non_finite(text, _MASK), indent=-1))
