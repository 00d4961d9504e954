"""What the fields around a JSON list say about its other pages, and the requests for those. This module does no I/O."""

import re
from collections.abc import Iterator, Mapping
from difflib import SequenceMatcher
from typing import Any, Final
from urllib.parse import parse_qsl, quote, unquote_plus

import msgspec

from streamlog.files.json_paths import fields_of, json_at, scalar, scalar_fields

NEXT_LINKS: Final = (
    "next", "next_page", "nextPage", "next_url", "next_page_url", "nextLink", "@odata.nextLink", "links.next",
    "links.next.href", "_links.next.href", "paging.next", "pagination.next", "meta.next", "info.next",
    "nextRecordsUrl",
)  # fmt: skip
"""The paths at which common frameworks put the URL of the next page."""
_MORE: Final = re.compile(
    r"next(_?(page|cursor|token|offset|url|link|records|results)\w*)?|has_?(more|next)\w*|continuation_?token",
    re.IGNORECASE,
)
"""The names of fields that announce another page in some way."""
_TOKEN: Final = re.compile(r"next_?((?:page|cursor|token|offset)\w*)", re.IGNORECASE)
_OFFSET_TOKEN: Final = re.compile(r"(?=.*[A-Za-z])(?!UTC|GMT)[^:]{4,}")
"""The values of a field `offset` that are neither the number of the page's first item nor a time zone."""
_ITEM_COUNT: Final = re.compile(
    r"(@odata\.)?count|total(_?(count|items|results|elements|records|entries))?", re.I
)
_PAGE_COUNT: Final = re.compile(r"(total_?|num_?)?pages|page_?count|last_?page", re.IGNORECASE)
_PAGE_COUNT_HEADERS: Final = ("x-wp-totalpages", "x-total-pages", "x-pagination-page-count")
_PAGE_NUMBER: Final = re.compile(r"(current_?)?page|page_?number", re.IGNORECASE)
_HOLDERS: Final = re.compile(r"(_?meta(data)?|pag\w*|info|response_metadata)\.", re.IGNORECASE)
"""The objects that describe a list. The numbers in any other belong to the data."""
_NONE: Final = (None, "", "false", 0, "0")
SIMILARITY_MIN: Final = 0.8
_TIME: Final = r"[^=]*=(\d{4}(-|/|%2F)\d\d|20\d{6}(\D|$)|1\d{9}(\d{3})?$)"
"""The rest of a query parameter whose value is a date or a Unix time."""
_START: Final = re.compile(
    rf"[^=]*since[^=]*=|[^=]*(after|from|start|begin|min|gt|updated|modified){_TIME}", re.I
)
_END: Final = re.compile(rf"[^=]*(until|before|to|end|max|lt){_TIME}", re.IGNORECASE)
"""The query parameters for the start and the end of a period."""


class Envelope:
    """The fields of a response other than its items."""

    def __init__(self, content: msgspec.Raw | None, headers: Mapping[str, str]) -> None:
        found = () if content is None else scalar_fields(content, depth=3)
        self._fields = {path: scalar(value) for path, value in found}
        self._total_header = headers.get("x-total-count", "")
        self._pages_header = max(headers.get(name, "") for name in _PAGE_COUNT_HEADERS)

    def links(self) -> Iterator[str]:
        """Yield the URLs in `NEXT_LINKS`. Unless its field is named so, a path without a query may be a token."""
        for path in NEXT_LINKS:
            start = "https?://|[/?]" if path.lower().endswith("url") else r"https?://|(/.*)?\?"
            if isinstance(link := self._fields.get(path), str) and re.match(start, link):
                yield link

    def token(self) -> dict[str, Any]:
        """Return the parameter that a field such as `next_cursor` or `nextPageToken` is named after, with its value."""
        for path in self._announcements():
            if (found := _TOKEN.fullmatch(path.rpartition(".")[2])) and self._fields[path] != "true":
                return {found[1][0].lower() + found[1][1:]: self._fields[path]}
        offset = self._fields.get("offset")
        is_token = (
            isinstance(offset, str) and offset not in ("true", "false") and _OFFSET_TOKEN.fullmatch(offset)
        )
        return {"offset": offset} if is_token else {}

    @property
    def leads_on(self) -> bool:
        """Whether it has a link, a token or a flag for another page, as opposed to any field such as `next`."""
        return (
            any(self.links()) or bool(self.token()) or "true" in map(self._fields.get, self._announcements())
        )

    def announcement(self) -> str | None:
        """Return the path of a field which says that another page follows."""
        return next(self._announcements(), None)

    @property
    def is_last(self) -> bool:
        """Whether it has a field for announcing another page, and that announces none."""
        return self.announcement() is None and any(map(_is_paging, self._fields))

    @property
    def item_count(self) -> int | None:
        if self._total_header.isdecimal():
            return int(self._total_header)
        size = self._fields.get("totalSize")  # without `done`, it may be a number of bytes
        return size if type(size) is int and "done" in self._fields else self._number(_ITEM_COUNT)

    @property
    def page_count(self) -> int | None:
        return int(self._pages_header) if self._pages_header.isdecimal() else self._number(_PAGE_COUNT)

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


def list_in(content: msgspec.Raw, depth: int = 2) -> str | None:
    """Return the path of the longest array in an object, or `None` if it has only empty ones."""
    fields = fields_of(content) if depth and bytes(content).startswith(b"{") else {}
    for name in sorted(fields, key=lambda name: -len(fields[name])):
        if re.match(rb"\[\s*[^\s\]]", bytes(fields[name])):
            return name
        if inner := list_in(fields[name], depth - 1):
            return f"{name}.{inner}"
    return None


def reported_error(content: msgspec.Raw, is_null: bool) -> str | None:
    """Return the field in which a response without items reports a failure. `is_null` is false for an empty list."""
    for name, raw in fields_of(content).items() if bytes(content).startswith(b"{") else ():
        value = msgspec.json.decode(raw)
        # Some servers always send an object such as {"code": "ok"}.
        is_error = name in ("error", "errors") and value and (is_null or isinstance(value, list))
        if is_error or (name in ("ok", "success") and value is False):
            return f"{name}={value!r:.200}"
    return None


def without_period(url: str) -> tuple[str, bool]:
    """Return a URL without the parameters for a period, such as `since`, and whether that period has no end."""
    path, _, query = url.partition("?")
    parts = [part for part in query.split("&") if not _START.match(part)]
    if parts == query.split("&"):
        return url, False
    others = [part for part in parts if not _END.match(part)]
    return f"{path}?{'&'.join(others)}".removesuffix("?"), others == parts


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
