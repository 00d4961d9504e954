"""Find signs of further pages in a response from which the source follows nothing. This module does no I/O.

A field outside the items, or a header, is a sign if a word of its name is about paging, unless its value or another
field shows that the list is complete. A false alarm is ended with one option, but a short copy goes unnoticed, so
doubt counts as a sign.
"""

import re
from collections.abc import Iterable, Iterator, Mapping
from typing import Any, Final

_AHEAD: Final = re.compile(r"next(?!js)|more\b|truncat|exceed|remain|incomplete|partial")
_END: Final = re.compile(r"\b(last( page)?|done|complete|finished|end( of \w+)?|eof)$")
_TOKEN: Final = re.compile(r"cursor|token|continu|marker|bookmark|scroll|after|(last|start).*\b(key|id)\b")
_PAGES: Final = re.compile(r"pages$|(total|last|max) ?page$|page ?(count|total)$")
_PAGE_SIZE: Final = re.compile(r"limit$|per ?page|page ?size|max (results|items)")
_TOTAL: Final = re.compile(
    r"total|(?<!ac|is)count\b|found|hits|matches|available|size|results|records|\bnum\b"
)
_POSITION: Final = re.compile(r"\bpag(e|in)|^(\w+ )?(?<!utc )(offset|skip)$|start( at| index)?$")
_UNRELATED: Final = re.compile(r"\brate ?limit|quota|cache|[cx]srf|cookie")
_LINK: Final = re.compile(r"<?(https?:|/|(?=\?))\S*\?\S+=")
"""A URL with a query, which may lead to another page whatever its field is named."""
_EMPTY: Final = (None, "", 0, "null")


def sign_of_more(fields: Iterable[tuple[str, Any]], headers: Mapping[str, str], count: int) -> str | None:
    """Return the name of a field or header which suggests that the list has more than `count` items."""
    tokens: list[str] = []
    positions: list[str] = []
    is_last = is_counted = False
    for name, words, value in _entries(fields, headers):
        is_number = type(value) is int
        if _AHEAD.search(words):
            if value not in _EMPTY:
                return name
            is_last |= bool(re.search("next|more", words))
        elif isinstance(value, bool) and _END.search(words):
            if not value:
                return name
            is_last = True
        elif is_number and _PAGE_SIZE.search(words):
            positions.append(name)
            is_counted |= value > count
        elif is_number and (_PAGES.search(words) or _TOTAL.search(words)):
            if value > (1 if _PAGES.search(words) else count):
                return name
            is_counted |= "total" in words or bool(_PAGES.search(words))  # `count` may be that of the page
        elif value not in _EMPTY and (_TOKEN.search(words) or str(value).lower() == "next"):
            tokens.append(name)
        elif (is_number and _POSITION.search(words)) or _LINK.match(str(value)):
            positions.append(name)
    doubtful = [] if is_last else tokens if is_counted or not count else tokens + positions
    return next(iter(doubtful), None)


def _entries(fields: Iterable[tuple[str, Any]], headers: Mapping[str, str]) -> Iterator[tuple[str, str, Any]]:
    """Yield each name, its words in lower case, and its value, with numbers and booleans in strings converted."""
    for name, value in (*fields, *headers.items()):
        words = " ".join(re.findall(r"[A-Z]?[a-z]+|[A-Z]+(?![a-z])", name)).lower()
        if name == "content-range":  # such as `items 0-9/25`, with `*` for an unknown total
            value = str(value).rpartition("/")[2]
            words = "total" if value.isdecimal() else "cursor"
        if isinstance(value, str):
            is_number = re.fullmatch(r"[0-9]{1,18}", value)
            value = int(value) if is_number else {"true": True, "false": False}.get(value.lower(), value)
        if not _UNRELATED.search(words):
            yield name, words, int(value) if isinstance(value, float) and value.is_integer() else value
