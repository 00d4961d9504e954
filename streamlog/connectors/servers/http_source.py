"""Poll an HTTP endpoint and write the items of its JSON responses to a topic.

    GET /events            {"events": [{"id": 8, ...}, {"id": 7, ...}]}     items="events", id="id"
      key b"8"   value b'{"id": 8, ...}'      the original bytes
      key b"7"   ...

      position {"seen": [digests], "etag": "...", "modified": "...", "fetched_ms": ...}, or {"cursor": {...}}

Each poll starts at the URL and fetches all pages. With a cursor, it starts where the previous poll ended. The
position is stored with the records, so everything that was read is written once. A later page that fails is
requested again, up to `PAGE_FAILURES_MAX` times, before the poll starts over.

An ETag describes one page and says nothing about later ones. Requests are therefore conditional only if the
previous poll found a single page. Unchanged pages of a longer list are recognized by their digests.

Sources: RFC 9110 (conditional requests); RFC 8288 (Link: <...>; rel="next").
Not implemented: pagination by page number; responses that are neither JSON nor JSON Lines.
"""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import timedelta
from itertools import chain, islice, takewhile
from json import detect_encoding
from typing import Any, Final, NamedTuple
from urllib.parse import quote, unquote_plus

import msgspec

from streamlog import pitfalls
from streamlog.config.durations import duration_ms, http_date_ms
from streamlog.connectors.old_positions import VERSION, VERSION_FIELD, has_written_page
from streamlog.connectors.running.request_retries import REQUEST_RETRIES
from streamlog.connectors.running.source import Batch, Source
from streamlog.connectors.servers.http_client import AwayError, HttpClient, Response
from streamlog.connectors.servers.http_headers import media_type, next_link, parameter
from streamlog.connectors.servers.seen_items import SeenItems, digest
from streamlog.errors import ConfigError, ConnectorError
from streamlog.files.json_paths import elements_of, json_at, scalar, scalar_fields, summary
from streamlog.record import Record
from streamlog.runtime.clock import SystemClock

EMPTY_PAGES_MAX: Final = 100
"""The number of consecutive empty pages that ends a poll. Some servers link to a next page forever."""
EMPTY_CURSOR_PAGES_MAX: Final = 10
"""The same limit for a cursor. It is lower because the next poll continues from the last of these pages."""
PAGE_FAILURES_MAX: Final = 5
"""The number of failures of one page after which a poll starts over, because the link to it may have expired."""
REFETCH_MS: Final = 3_600_000
"""The longest time for which a 304 is trusted. A full page does not change when a second page appears."""
NO_CONTENT: Final = frozenset({204, 205})
JSON_LINES: Final = re.compile("ndjson|json-?l(ines)?$")
"""The media types of JSON Lines. A response of another type is read as JSON Lines if it is not one document."""
LIST_INDEX: Final = re.compile(r"(^|\.)-?\d+(\.|$)")
UNTYPED: Final = ("text/plain", "application/octet-stream")
NEXT_LINKS: Final = (
    "next", "next_page", "nextPage", "next_url", "next_page_url", "nextLink", "@odata.nextLink", "links.next",
    "links.next.href", "_links.next.href", "paging.next", "pagination.next", "meta.next", "info.next",
)  # fmt: skip
"""The paths at which common frameworks put the URL of the next page."""
MORE_PAGES: Final = re.compile(
    r"next(_?(page|cursor|token|offset|url|link)\w*)?|has_?(more|next)\w*", re.IGNORECASE
)
"""The names of fields that announce another page in some way."""
VALIDATORS: Final = {"etag": "if-none-match", "modified": "if-modified-since"}
"""The request header for each validator in the position."""

_raw = msgspec.json.Decoder(msgspec.Raw).decode


class _Page(NamedTuple):
    response: Response
    items: list[msgspec.Raw]
    content: msgspec.Raw | None


def http(
    url: str,
    every: str | timedelta = "1m",
    *,
    items: str | None = None,
    id: str | Iterable[str] | None = None,
    next_page: str | None = None,
    cursor: Mapping[str, str] | None = None,
    headers: Mapping[str, str] | None = None,
    ssl_ca_location: str | None = None,
    ssl_certificate_location: str | None = None,
    ssl_key_location: str | None = None,
) -> HttpSource:
    """Create a source that polls a URL for JSON and emits each list item, or a single object.

    Args:
        url: The URL to poll.
        every: The polling interval, such as `"10s"`, `"1m"` or `"2h"`.
        items: The path to the list in the response, such as `"data.events"`. By default the response itself
            is the list or object.
        id: The field that identifies an item. Each item is emitted once, with this field as its key. With
            several fields, such as `["id", "updated_at"]`, an item is emitted again when any of them changes.
            By default every item of every response is emitted.
        next_page: The path to the next page's URL, such as `"links.next"`. Defaults to the `Link` header, or
            with `items` to a common field such as `next`. `""` reads only the first page.
        cursor: A mapping from a query parameter to the path of its next value, such as `{"after":
            "meta.cursor"}`, or `{"since_id": "-1.id"}` for the ID of the last item. Each poll resumes from
            the cursor.
        headers: Extra request headers, such as `{"Authorization": "Bearer ..."}`.
        ssl_ca_location: The file with the CA certificates that verify the server.
        ssl_certificate_location: The client certificate file.
        ssl_key_location: The client's private key file.

    Raises:
        ConfigError: An option is invalid, both `cursor` and `next_page` are given, or urllib3 is missing.
    """
    if cursor is not None and next_page is not None:
        raise ConfigError("cursor and next_page cannot be combined", option="cursor")
    client = HttpClient(
        url,
        {"accept": "application/json", **(headers or {})},
        ssl_ca_location=ssl_ca_location,
        ssl_certificate_location=ssl_certificate_location,
        ssl_key_location=ssl_key_location,
    )
    ids = [] if id is None else [id] if isinstance(id, str) else list(id)
    return HttpSource(client, duration_ms(every, "every"), items, ids, next_page, dict(cursor or {}))


class HttpSource(Source):
    """A source that polls an HTTP endpoint."""

    has_own_schedule = True

    def __init__(
        self,
        client: HttpClient,
        every_ms: int,
        items: str | None,
        ids: list[str],
        next_page: str | None,
        cursor: dict[str, str],
    ) -> None:
        self._client = client
        self._every_ms = every_ms
        self._items = items
        self._ids = ids
        self._next_page = next_page
        self._cursor = cursor
        self._clock = SystemClock()
        self._checked_paths: set[str] = set()
        self._page_count = 0
        """The number of pages that the current poll has received."""
        self._repeated_targets: set[str] = set()
        """The requests of the current poll that the server may have executed twice."""

    def __call__(self, position: Mapping[str, Any] | None) -> Iterator[Batch]:
        """Yield batches indefinitely, resuming after `position`."""
        if self.destination is not None:
            self.destination.describe(self.destination.topic)
        state = dict(position or {})
        seen = SeenItems(state)
        poll = self._poll_by_cursor if self._cursor else self._poll_by_links
        try:
            while True:
                due_ms = self._clock.monotonic_ms() + self._every_ms
                cursor = state.get("cursor")
                self._page_count = 0
                self._repeated_targets.clear()
                for records in poll(state, seen):
                    self.is_provisional, cursor = cursor == state.get("cursor"), state.get("cursor")
                    if records:  # an empty batch would mean that the poll has ended
                        yield records, {**state, **seen.fields()}
                self.is_provisional = False
                state[VERSION_FIELD] = VERSION
                if retries := REQUEST_RETRIES.get():
                    retries.end_poll()
                position = {**state, **seen.fields()}
                yield [], position
                while self._clock.monotonic_ms() < due_ms:
                    yield [], position
        finally:
            self._client.close()

    def _warn(self, problem: str, consequence: str = "items may be missing") -> None:
        pitfalls.warn("http-items-missed", f"{self._client.origin}: {problem}", consequence, count=0)

    def _check_path(self, path: str, contents: list[msgspec.Raw], consequence: str) -> None:
        """Warn if an optional field is missing the first time that it is needed, as it may be misspelled."""
        if contents and path not in self._checked_paths:
            self._checked_paths.add(path)
            if all(json_at(content, path) is None for content in contents):
                self._warn(f"there is no {path!r} in {summary(contents[0])}", consequence)

    # -- pages that link to the next -------------------------------------------------------------------------

    def _poll_by_links(self, state: dict[str, Any], seen: SeenItems) -> Iterator[list[Record]]:
        """Yield the new records of each page, keeping `state` and `seen` up to date."""
        is_current = VERSION_FIELD in state
        is_trusted = (
            is_current and 0 <= self._clock.wall_ms() - state.get("fetched_ms", -REFETCH_MS) < REFETCH_MS
        )
        conditions = {
            header: state[name] for name, header in VALIDATORS.items() if is_trusted and name in state
        }
        response = self._get(self._client.target, conditions)
        if response.status == 304:
            if next_link(response.headers) is None:
                return
            response = self._get(self._client.target, {})
        validators = _validators(response)
        count = 0
        counts: Counter[str] = Counter()
        for page, items, _ in self._linked_pages(self._client.target, self._page(response)):
            count += 1
            is_written = False
            if not self._ids and _validators(page):
                if not is_current:
                    is_written = has_written_page(
                        state, seen, page.target, page.body, validators if count == 1 else {}
                    )
                # The digests omit the target, because links may hold a fresh token at each poll.
                tagged = [page.headers["etag"].encode() + b"\n".join(items)] if "etag" in page.headers else []
                for key in map(digest, [page.body, *tagged]):
                    counts[key] += 1
                    is_written |= not seen.add(digest(f"{key} {counts[key]}".encode()))
            yield [] if is_written else self._records(items, seen)
        seen.prune(keep_unlisted=bool(self._ids))
        for name in (*VALIDATORS, "fetched_ms"):
            state.pop(name, None)
        if count == 1 and validators and _is_reliable(response):
            state.update(validators, fetched_ms=self._clock.wall_ms())

    def _linked_pages(self, first: str, page: _Page) -> Iterator[_Page]:
        """Yield the page at `first` and those that follow it.

        A later page may link to itself, because it is the last one or because the server keeps the position
        (a scroll). It is requested again for as long as it has other items.
        """
        target, requested, empty_pages = first, {first}, 0
        listed: set[str] = set()  # the items of the current target
        first_link, first_items = None, page.items
        while True:
            response, items, content = page
            if listed:
                self._check_scroll(target)
            if listed and listed.issuperset(map(self._identity, items)):
                return
            if listed and not self._ids:
                self._warn("stopped paging at a changing page that links to itself", "set id= to follow it")
                return
            if first_link and items == first_items and self._next_target(response, content) == first_link:
                return  # this is the first page under another URL
            yield page
            empty_pages = 0 if items else empty_pages + 1
            link = self._next_target(response, content)
            first_link = first_link or link
            is_repeated = link == target != first and bool(items)
            if link is None or (link in requested and not is_repeated):
                return
            if empty_pages >= EMPTY_PAGES_MAX:
                self._warn(f"stopped paging after {EMPTY_PAGES_MAX} consecutive empty pages")
                return
            if is_repeated:
                listed.update(map(self._identity, items))
            else:
                listed.clear()
            requested.add(target := link)
            page = self._fetch(target)

    def _check_scroll(self, target: str) -> None:
        """Start the poll over if a scroll may have moved past items whose response was lost."""
        if self._ids and target in self._repeated_targets:
            raise AwayError(f"{self._client.origin}: a page of a scroll may have been lost")

    def _next_target(self, response: Response, content: msgspec.Raw | None) -> str | None:
        """Return the target of the next page, or `None` if there is none."""
        link = None
        if self._next_page is None:
            link = next_link(response.headers)
            if link is None and content is not None and self._items is not None and not self._cursor:
                return self._announced_target(response, content)
        elif self._next_page and content is not None:
            self._check_path(self._next_page, [content], "next_page finds no page after the first")
            link = _continuation(content, self._next_page)
        return None if link in (None, "", "false") else self._client.resolve(str(link), response.target)

    def _announced_target(self, response: Response, content: msgspec.Raw) -> str | None:
        """Return the next page that a common field links to. Warn if there is one that cannot be requested."""
        fields = dict(scalar_fields(content, depth=3))
        for link in (scalar(fields[path]) for path in NEXT_LINKS if path in fields):
            # A relative link needs a query, because a token may also start with a slash.
            if isinstance(link, str) and re.match(r"https?://|(/.*)?\?", link):
                with suppress(ConnectorError):
                    return self._client.resolve(link, response.target)
        for path, value in fields.items():
            is_paging = path in NEXT_LINKS or any(map(MORE_PAGES.fullmatch, path.split(".")))
            if is_paging and scalar(value) not in (None, "", "false", 0, "0"):
                advice = (
                    'set next_page= for a URL, cursor= for a token or a number, or next_page="" for one page'
                )
                self._warn(f"{path!r} announces another page, which is not read", advice)
                break
        return None

    # -- pages with a cursor ---------------------------------------------------------------------------------

    def _poll_by_cursor(self, state: dict[str, Any], seen: SeenItems) -> Iterator[list[Record]]:
        """Yield the new records of each page after the cursor, keeping `state` and `seen` up to date."""
        requested: set[str] = set()
        fetched: dict[str, _Page] = {}
        empty_pages = largest = 0
        while (
            target := self._cursor_target(cursor := state.get("cursor", {}))
        ) not in requested and empty_pages < EMPTY_CURSOR_PAGES_MAX:
            requested.add(target)
            _, items, content = first = fetched.pop(target, None) or self._fetch(target)
            if content is None:
                return
            empty_pages = 0 if items else empty_pages + 1
            cursor = self._cursor_after(first, cursor)
            is_stuck = _is_same(target, self._cursor_target(cursor))
            counts: Counter[bytes] = Counter()
            for page in self._skipped_pages(
                first, None if is_stuck else self._cursor_target(cursor), fetched
            ):
                yield self._new_records(items, seen, target, counts)  # the cursor moves after the last page
                items, cursor = page.items, self._cursor_after(page, cursor) if is_stuck else cursor
            if cursor:
                state["cursor"] = cursor
            elif items:
                paths = ", ".join(map(repr, self._cursor.values()))
                self._warn(f"the cursor cannot advance, because {summary(content)} has no value at {paths}")
            is_full = items is first.items and len(items) >= largest > 1
            if is_stuck and is_full and any(map(LIST_INDEX.search, self._cursor.values())):
                self._warn("the cursor cannot advance past a page that seems full")
            largest = max(largest, len(first.items))
            # The last page often has no new cursor, so the next poll fetches its items again.
            records = self._new_records(items, seen, target, counts)
            seen.prune(keep_unlisted=bool(self._ids))
            yield records

    def _cursor_after(self, page: _Page, cursor: dict[str, Any]) -> dict[str, Any]:
        """Return the cursor that a page has, or else `cursor`. An empty list does not remove a value."""
        found = {
            name: value for name, value in cursor.items() if LIST_INDEX.search(self._cursor.get(name, ""))
        }
        for name, path in self._cursor.items():
            if page.content is not None and (value := _continuation(page.content, path)) is not None:
                found[name] = value
        return {name: found[name] for name in {**cursor, **found} if name in found} or cursor

    def _new_records(
        self, items: list[msgspec.Raw], seen: SeenItems, target: str, counts: Counter[bytes]
    ) -> list[Record]:
        return self._records(items if self._ids else _unseen(items, seen, target, counts), seen)

    def _skipped_pages(
        self, page: _Page, next_target: str | None, fetched: dict[str, _Page]
    ) -> Iterator[_Page]:
        """Yield the pages that a page links to, up to the first new item that the next cursor also leads to.

        `next_target` is None if the cursor has not moved. If its page is requested, it is added to `fetched`.
        """
        ahead: set[str] = set()
        if next_target is not None:
            with suppress(ConnectorError):  # an invalid link is reported below
                link = self._next_target(page.response, None)
                if link is None or not page.items or _is_same(link, next_target):
                    return
            fetched[next_target] = following = self._fetch(next_target)
            ahead = set(map(self._identity, following.items)) - set(map(self._identity, page.items))
        pages = self._linked_pages(page.response.target, page)
        try:
            second = list(islice(pages, 1, 2))
        except ConnectorError as error:
            self._warn(f"only the cursor is followed, not the Link header ({error})")
            return
        for linked in chain(second, pages):
            items = list(takewhile(lambda item: self._identity(item) not in ahead, linked.items))
            yield linked._replace(items=items)
            if len(items) < len(linked.items):
                return

    def _cursor_target(self, values: Mapping[str, Any]) -> str:
        """Return the configured request target with a cursor's values applied."""
        path, _, query = self._client.target.partition("?")
        names = {part: part.partition("=")[0] for part in query.split("&")}
        replaced = {part for part, name in names.items() if name in values or unquote_plus(name) in values}
        parameters = [part for part in query.split("&") if part and part not in replaced]
        parameters += [f"{quote(name)}={quote(str(value), safe='')}" for name, value in values.items()]
        return path + ("?" if parameters else "") + "&".join(parameters)

    # -- responses and their items ---------------------------------------------------------------------------

    def _fetch(self, target: str) -> _Page:
        """Request a page, and repeat the request after retriable failures if the poll has earlier pages."""
        retries = REQUEST_RETRIES.get() if self._page_count else None
        failures = 0
        while True:
            try:
                return self._page(self._get(target, {}))
            except AwayError as error:
                failures += 1
                if retries is None or failures == PAGE_FAILURES_MAX or not retries.back_off(error):
                    raise
                if not error.is_rejected:
                    self._repeated_targets.add(target)
            except ConnectorError as error:
                if not failures:
                    raise
                # The link may have expired during the backoff. The first page leads to a new one.
                raise AwayError(str(error)) from None

    def _get(self, target: str, conditions: Mapping[str, str]) -> Response:
        response = self._client.request("GET", target, headers=conditions)
        if response.status in (200, 203, *NO_CONTENT) or (response.status == 304 and conditions):
            return response
        if response.status == 202:
            raise AwayError(f"{self._client.origin} responded with 202: the result is not ready yet")
        raise self._client.failure(response)

    def _page(self, response: Response) -> _Page:
        """Parse a response, and count it as progress of the poll."""
        page = self._parse(response)
        self._page_count += 1
        if retries := REQUEST_RETRIES.get():
            retries.note_response(self._page_count)
        return page

    def _parse(self, response: Response) -> _Page:
        """Find a response's items and its whole JSON content, which is `None` if it has no body."""
        if response.status in NO_CONTENT:
            return _Page(response, [], None)
        try:
            content = _json_body(response)
        except (msgspec.DecodeError, UnicodeError, RecursionError):
            start = response.body[:60].decode("utf-8", "replace")
            raise AwayError(f"{self._client.origin} responded with invalid JSON: {start!r}") from None
        found = content if self._items is None else json_at(content, self._items)
        if found is None:
            raise AwayError(f"{self._client.origin}: there is no {self._items!r} in {summary(content)}")
        text = bytes(found)
        items = [] if text == b"null" else elements_of(text) if text.startswith(b"[") else [found]
        return _Page(response, items, content)

    def _records(self, items: list[msgspec.Raw], seen: SeenItems) -> list[Record]:
        """Return records for the items. With `id`, skip those in `seen` and add the others to it."""
        if not self._ids:
            return [Record(value=bytes(item)) for item in items]
        for path in self._ids[1:]:
            self._check_path(path, items, "changes of that part of the ID are not noticed")
        records = []
        for item in items:
            values = [json_at(item, path) for path in self._ids]
            key = scalar(values[0])
            if key is None:
                raise ConnectorError(f"an item has no ID: there is no {self._ids[0]!r} in {summary(item)}")
            if seen.add(_digest_of(values)):
                records.append(Record(key=str(key).encode(), value=bytes(item)))
        return records

    def _identity(self, item: msgspec.Raw) -> str:
        """Return a digest of an item's ID, or else of the whole item."""
        return _digest_of([json_at(item, path) for path in self._ids] or [item])


def _digest_of(values: Iterable[msgspec.Raw | None]) -> str:
    return digest(b"\n".join(b"" if value is None else bytes(value) for value in values))


def _continuation(content: msgspec.Raw, path: str) -> Any:
    """Return the link or cursor at a path, or `None` if its value means that there is none."""
    found = json_at(content, path)
    return None if found is None or bytes(found) in (b"false", b'""', b"[]", b"{}") else scalar(found)


def _is_same(target: str, other: str) -> bool:
    """Return whether two targets differ at most in the order and the escaping of their parameters."""
    first, second = (sorted(map(unquote_plus, re.split("[?&]", each))) for each in (target, other))
    return first == second


def _unseen(
    items: list[msgspec.Raw], seen: SeenItems, target: str, counts: Counter[bytes]
) -> list[msgspec.Raw]:
    """Return the items that the pages from `target` have not listed before. Equal items count separately."""
    unseen = []
    for item in items:
        counts[bytes(item)] += 1
        if seen.add(digest(b"%b %d %b" % (target.encode(), counts[bytes(item)], bytes(item)))):
            unseen.append(item)
    return unseen


def _validators(response: Response) -> dict[str, str]:
    found = {"etag": response.headers.get("etag"), "modified": response.headers.get("last-modified")}
    return {name: value for name, value in found.items() if value}


def _is_reliable(response: Response) -> bool:
    """Return whether the validators will reveal every change. Last-Modified misses those in the same second."""
    modified_ms, sent_ms = (
        http_date_ms(response.headers.get(name, "")) for name in ("last-modified", "date")
    )
    return "etag" in response.headers or modified_ms is None or sent_ms is None or modified_ms < sent_ms


def _json_body(response: Response) -> msgspec.Raw:
    """Return the body as one UTF-8 JSON document. The lines of JSON Lines become an array."""
    try:
        text = response.body.decode(detect_encoding(response.body))
    except UnicodeDecodeError:  # valid UTF-8 takes precedence, because servers often declare a wrong default
        charset = parameter(response.headers.get("content-type", ""), "charset") or "utf-8"
        try:
            text = response.body.decode(charset)
        except LookupError:
            raise UnicodeError(charset) from None
    kind = media_type(response.headers)
    if not JSON_LINES.search(kind):
        if not text.strip() and kind not in UNTYPED:
            raise msgspec.DecodeError("the body is empty")
        with suppress(msgspec.DecodeError):
            return _raw(text.encode())
    return msgspec.Raw(
        msgspec.json.encode([_raw(line.encode()) for line in text.split("\n") if line.strip()])
    )
