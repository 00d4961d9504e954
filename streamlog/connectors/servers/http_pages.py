"""What the fields around a JSON list say about its other pages, and the requests for those. This module does no I/O."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping
from difflib import SequenceMatcher
from typing import Any, Final
from urllib.parse import parse_qsl, quote, unquote_plus

import msgspec

from streamlog.files.json_paths import json_at, scalar, scalar_fields

NEXT_LINKS: Final = (
    "next", "next_page", "nextPage", "next_url", "next_page_url", "nextLink", "@odata.nextLink", "links.next",
    "links.next.href", "_links.next.href", "paging.next", "pagination.next", "meta.next", "info.next",
)  # fmt: skip
"""The paths at which common frameworks put the URL of the next page."""
_MORE: Final = re.compile(
    r"next(_?(page|cursor|token|offset|url|link)\w*)?|has_?(more|next)\w*", re.IGNORECASE
)
"""The names of fields that announce another page in some way."""
_TOKEN: Final = re.compile(r"next_?((?:page|cursor|token|offset)\w*)", re.IGNORECASE)
_ITEM_COUNT: Final = re.compile(
    r"(@odata\.)?count|total(_?(count|items|results|elements|records|entries))?", re.I
)
_PAGE_COUNT: Final = re.compile(r"(total_?|num_?)?pages|page_?count|last_?page", re.IGNORECASE)
_PAGE_NUMBER: Final = re.compile(r"(current_?)?page|page_?number", re.IGNORECASE)
_HOLDERS: Final = re.compile(r"(_?meta(data)?|pag\w*|info|response_metadata)\.", re.IGNORECASE)
"""The objects that describe a list. The numbers in any other belong to the data."""
_NONE: Final = (None, "", "false", 0, "0")
SIMILARITY_MIN: Final = 0.8


class Envelope:
    """The fields of a response other than its items."""

    def __init__(self, content: msgspec.Raw | None, headers: Mapping[str, str]) -> None:
        found = () if content is None else scalar_fields(content, depth=3)
        self._fields = {path: scalar(value) for path, value in found}
        self._total_header = headers.get("x-total-count", "")

    def links(self) -> Iterator[str]:
        """Yield the URLs in `NEXT_LINKS`. A relative one needs a query, because a token may also start with a slash."""
        for link in map(self._fields.get, NEXT_LINKS):
            if isinstance(link, str) and re.match(r"https?://|(/.*)?\?", link):
                yield link

    def token(self) -> dict[str, Any]:
        """Return the parameter that a field such as `next_cursor` or `nextPageToken` is named after, with its value."""
        for path in self._announcements():
            if (found := _TOKEN.fullmatch(path.rpartition(".")[2])) and self._fields[path] != "true":
                return {found[1][0].lower() + found[1][1:]: self._fields[path]}
        return {}

    def announcement(self) -> str | None:
        """Return the path of a field which says that another page follows."""
        return next(self._announcements(), None)

    @property
    def is_last(self) -> bool:
        """Whether it has a field for announcing another page, and that announces none."""
        return self.announcement() is None and any(map(_is_paging, self._fields))

    @property
    def item_count(self) -> int | None:
        return int(self._total_header) if self._total_header.isdecimal() else self._number(_ITEM_COUNT)

    @property
    def page_count(self) -> int | None:
        return self._number(_PAGE_COUNT)

    @property
    def page_number(self) -> int | None:
        return self._number(_PAGE_NUMBER)

    def suggests_other_than(self, path: str) -> bool:
        """Return whether a missing path is misspelled. Otherwise the server may omit that field on its last page."""
        steps = path.split(".")
        return self.announcement() is not None or any(
            len(own) == len(steps)
            and all(
                SequenceMatcher(None, *pair).ratio() >= SIMILARITY_MIN
                for pair in zip(own, steps, strict=True)
            )
            for own in (field.split(".") for field in self._fields)
        )

    def _announcements(self) -> Iterator[str]:
        return (path for path, value in self._fields.items() if value not in _NONE and _is_paging(path))

    def _number(self, name: re.Pattern[str]) -> int | None:
        numbers = [
            value
            for path, value in self._fields.items()
            if type(value) is int and name.fullmatch(_HOLDERS.sub("", path))
        ]
        return max(numbers, default=None)  # `count` beside `total` is the size of the page


def _is_paging(path: str) -> bool:
    return path in NEXT_LINKS or any(map(_MORE.fullmatch, path.split(".")))


def continuation(content: msgspec.Raw, path: str) -> Any:
    """Return the link or cursor at a path, or `None` if its value means that there is none."""
    found = json_at(content, path)
    return None if found is None or bytes(found) in (b"false", b'""', b"[]", b"{}") else scalar(found)


def number_in(target: str, name: str) -> int | None:
    """Return the value of a numeric query parameter."""
    value = dict(parse_qsl(target.partition("?")[2])).get(name, "")
    return int(value) if value.isdecimal() else None


def with_parameters(target: str, values: Mapping[str, Any]) -> str:
    """Return a request target in which some query parameters have other values."""
    path, _, query = target.partition("?")
    names = {part: part.partition("=")[0] for part in query.split("&")}
    replaced = {part for part, name in names.items() if name in values or unquote_plus(name) in values}
    parameters = [part for part in query.split("&") if part and part not in replaced]
    parameters += [f"{quote(name)}={quote(str(value), safe='')}" for name, value in values.items()]
    return path + ("?" if parameters else "") + "&".join(parameters)


def is_same(target: str, other: str) -> bool:
    """Return whether two targets differ at most in the order and the escaping of their parameters."""
    first, second = (sorted(map(unquote_plus, re.split("[?&]", each))) for each in (target, other))
    return first == second
