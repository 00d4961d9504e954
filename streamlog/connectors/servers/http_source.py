"""Poll an HTTP endpoint and write the items of its JSON responses to a topic.

    GET /events            {"events": [{"id": 8, ...}, {"id": 7, ...}]}     items="events", id="id"
      key b"8"   value b'{"id": 8, ...}'      the original bytes
      key b"7"   ...

      position {"seen": [digests], "etag": "...", "modified": "...", "fetched_ms": ...}, or {"cursor": {...}}

Each poll starts at the URL and fetches all pages. With a cursor, it starts where the previous poll ended. The
position is stored with the records, so everything that was read is written once. A later page that fails is
requested again, up to `PAGE_FAILURES_MAX` times, before the poll starts over.

A cursor may turn out to be a page token, which leads to the end of the list but not to later changes. During the first
pass the position therefore has the field `is_first_pass`, and keeps every digest. If that pass ends without a token,
`page_token` replaces `cursor`, and each poll follows the tokens from the first page as it would follow links. If that
shows only in a later poll, the position `lacks_digests`, and the IDs are taken from the topic.

Without IDs or a cursor, the position has the number of the last complete `poll`, and digests of its items and of
those of an interrupted one after it.

An ETag describes one page and says nothing about later ones. Requests are therefore conditional only if the
previous poll found a single page. Unchanged pages of a longer list are recognized by their digests.

Sources: RFC 9110 (conditional requests); RFC 8288 (Link: <...>; rel="next").
Not implemented: responses that are neither JSON nor JSON Lines.
"""

import re
from collections import Counter
from collections.abc import Container, Iterable, Iterator, Mapping
from contextlib import suppress
from datetime import timedelta
from functools import partial
from itertools import chain, compress, islice, takewhile
from typing import Any, Final, NamedTuple

import msgspec
from msgspec.structs import replace

from streamlog.config.durations import duration_ms, http_date_ms
from streamlog.connectors.old_positions import VERSION, VERSION_FIELD, has_written_page
from streamlog.connectors.running.request_retries import REQUEST_RETRIES
from streamlog.connectors.running.source import Batch, Source
from streamlog.connectors.servers.http_client import AwayError, HttpClient, Response
from streamlog.errors import ConfigError, ConnectorError
from streamlog.files.csv_options import check_encoding
from streamlog.files.json_paths import elements_of, json_at, scalars_outside, summary
from streamlog.record import Record
from streamlog.runtime.clock import SystemClock
lazy from streamlog.connectors.servers.http_headers import media_type, next_link
lazy from streamlog.connectors.servers.http_pages import (
    Envelope,
    continuation,
    is_same,
    list_in,
    number_in,
    reported_error,
    with_parameters,
)
lazy from streamlog.connectors.servers.item_ids import ItemIds, digest_of
lazy from streamlog.connectors.servers.page_signs import sign_of_more
lazy from streamlog.connectors.servers.seen_items import SeenItems, digest

EMPTY_PAGES_MAX: Final = 100
"""The number of consecutive empty pages that ends a poll. Some servers link to a next page forever."""
EMPTY_CURSOR_PAGES_MAX: Final = 10
"""The same limit for a cursor. It is lower because the next poll continues from the last of these pages."""
PAGE_FAILURES_MAX: Final = 5
"""The number of failures of one page after which a poll starts over, because the link to it may have expired."""
REFETCH_MS: Final = 3_600_000
"""The longest time for which a 304 is trusted. A full page does not change when a second page appears."""
FIRST_PASS: Final = -1
"""The number of the poll under which a source without IDs remembers the items of its first pass."""
NO_CONTENT: Final = frozenset({204, 205})
JSON_LINES: Final = re.compile("ndjson|json-?l(ines)?$")
"""The media types of JSON Lines. A response of another type is read as JSON Lines if it is not one document."""
LIST_INDEX: Final = re.compile(r"(^|\.)-?\d+(\.|$)")
RESUMING_NAMES: Final = re.compile("since|sync|delta", re.IGNORECASE)
"""The names of parameters that ask for later changes, and so are never page tokens."""
PAGING_NAMES: Final = re.compile("next|pag|end|starting_after", re.IGNORECASE)
"""The names of parameters and fields that are page tokens even if only an empty page lacks them."""
PAST_END: Final = (400, 404, 416, 422)
"""The statuses with which servers reject the request for a page after the last one."""
UNTYPED: Final = ("text/plain", "application/octet-stream")
PAGING_ADVICE: Final = (
    "name the query parameter with --page-parameter or --offset-parameter, or the path of the next URL with "
    "--next-page; in Python or a configuration file, cursor= also takes the path of a token"
)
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
    page_parameter: str | None = None,
    offset_parameter: str | None = None,
    append: bool = False,
    encoding: str | None = None,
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
            several fields, such as `["id", "updated_at"]`, an item is emitted again when any of them changes,
            and the topic is a table.
            Without it, `cursor` or `append`, a poll stops before it repeats an item of the previous one.
        next_page: The path to the next page's URL, such as `"links.next"`. Defaults to the `Link` header, or
            with `items` to a common field such as `next`. `""` reads only the first page, although the
            response has signs of others.
        cursor: A mapping from a query parameter to the path of its next value, such as `{"after":
            "meta.cursor"}`, or `{"since_id": "-1.id"}` for the ID of the last item. Each poll resumes from
            the cursor. If the last page has none, it is a page token, and each poll reads all pages.
        page_parameter: The query parameter for the number of a page, such as `"page"`.
        offset_parameter: The query parameter for the number of items to skip, such as `"offset"`.
        append: Each poll is a new observation, so its items are emitted even if they are unchanged.
        encoding: The encoding of the responses. Defaults to UTF-8.
        headers: Extra request headers, such as `{"Authorization": "Bearer ..."}`.
        ssl_ca_location: The file with the CA certificates that verify the server.
        ssl_certificate_location: The client certificate file.
        ssl_key_location: The client's private key file.

    Raises:
        ConfigError: An option is invalid, several ways of paging are given, or urllib3 is missing.
    """
    ways = {
        "cursor": cursor,
        "next_page": next_page,
        "page_parameter": page_parameter,
        "offset_parameter": offset_parameter,
    }
    if len(given := [name for name, value in ways.items() if value is not None]) > 1:
        raise ConfigError(f"{' and '.join(given)} cannot be combined", option=given[0])
    check_encoding(encoding := encoding or "utf-8-sig")
    client = HttpClient(
        url,
        {"accept": "application/json", **(headers or {})},
        ssl_ca_location=ssl_ca_location,
        ssl_certificate_location=ssl_certificate_location,
        ssl_key_location=ssl_key_location,
    )
    ids = [] if id is None else [id] if isinstance(id, str) else list(id)
    return HttpSource(
        client,
        duration_ms(every, "every"),
        items,
        ids,
        next_page,
        dict(cursor or {}),
        page_parameter=page_parameter,
        offset_parameter=offset_parameter,
        appends=append,
        encoding=encoding,
    )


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
        *,
        page_parameter: str | None,
        offset_parameter: str | None,
        appends: bool,
        encoding: str,
    ) -> None:
        self._page_parameter = page_parameter
        self._offset_parameter = offset_parameter
        self._appends = appends
        self.has_generated_name = False
        """Whether `streamlog connect` has named the connector after its URL."""
        self._encoding = encoding
        self._client = client
        self._every_ms = every_ms
        self._items = items
        self._ids = ids
        self._next_page = next_page
        self._cursor = cursor
        self._clock = SystemClock()
        self._found_paths: set[str] = set()
        self._has_page_token = False
        """Whether the cursor is known to be a page token."""
        self._page_count = 0
        """The number of pages that the current poll has received."""
        self._repeated_targets: set[str] = set()
        """The requests of the current poll that the server may have executed twice."""

    def __call__(self, position: Mapping[str, Any] | None) -> Iterator[Batch]:
        """Yield batches indefinitely, resuming after `position`."""
        state = dict(position or {})
        seen = SeenItems(state)
        self._item_ids = ItemIds(self._ids, seen, self.destination, is_feed=bool(self._cursor))
        if self.destination is not None and self._ids and not self._appends:
            self._item_ids.open_topic(
                self._client.origin + self._client.target, state, self.has_generated_name
            )
        elif self.destination is not None:
            self.destination.describe(self.destination.topic)
        try:
            while True:
                due_ms = self._clock.monotonic_ms() + self._every_ms
                cursor = state.get("cursor")
                self._page_count = 0
                self._repeated_targets.clear()
                for records in self._poll(state, seen):
                    self.is_provisional, cursor = cursor == state.get("cursor"), state.get("cursor")
                    if records:  # an empty batch would mean that the poll has ended
                        yield records, {**state, **seen.fields()}
                self.is_provisional = False
                state[VERSION_FIELD] = VERSION
                self._item_ids.in_topic.clear()
                if retries := REQUEST_RETRIES.get():
                    retries.end_poll()
                position = {**state, **seen.fields()}
                yield [], position
                while self._clock.monotonic_ms() < due_ms:
                    yield [], position
        finally:
            self._client.close()

    def _poll(self, state: dict[str, Any], seen: SeenItems) -> Iterator[list[Record]]:
        """Yield the new records of one poll."""
        self._has_page_token = state.get("page_token") == self._cursor
        if self._cursor and not self._has_page_token:
            has_resumed = "cursor" in state
            if not has_resumed and self._may_be_page_token():
                state["is_first_pass"] = True
            yield from self._poll_by_cursor(state, seen)
            if not (has_resumed and state.get("page_token") == self._cursor):
                return
        if "lacks_digests" in state:
            self._item_ids.read_topic(is_own=True)
        yield from self._poll_by_links(state, seen)
        state.pop("lacks_digests", None)

    def _incomplete(self, problem: str, advice: str = PAGING_ADVICE) -> ConnectorError:
        return ConnectorError(
            f"{self._client.origin}: not all pages can be read, because {problem}; {advice}"
        )

    def _check_path(self, path: str, page: _Page) -> None:
        """Raise if the path of a link or cursor has never been found, and is not just omitted from a last page."""
        if page.content is None or path in self._found_paths:
            return
        if json_at(page.content, path) is not None:
            self._found_paths.add(path)
        elif (page.items and LIST_INDEX.search(path)) or self._envelope(page).suggests_other_than(path):
            raise self._incomplete(f"there is no {path!r} in {summary(page.content)}", "correct that path")

    def _envelope(self, page: _Page) -> Envelope:
        """Return what a page says about the others. Without `items`, its fields are data."""
        return Envelope(page.content if self._items else None, page.response.headers)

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
        count = item_count = 0
        totals: list[int] = []
        counts: Counter[str] = Counter()
        first = self._page(response)
        number = state.get("poll", 0) + 1
        appends = self._appends and not self._cursor
        has_numbers = self._page_parameter or self._offset_parameter
        if not (has_numbers or self._cursor) and self._next_page is None:
            self._check_is_only_page(first)
        for page in (
            self._numbered_pages(first) if has_numbers else self._linked_pages(self._client.target, first)
        ):
            count += 1
            item_count += len(page.items)
            total = self._envelope(page).item_count
            totals += [] if total is None else [total]
            items = page.items
            if self._ids:
                yield self._records(self._unwritten(items, state, seen))
                continue
            is_written = False
            if _validators(page.response):
                target, body, headers = page.response.target, page.response.body, page.response.headers
                if not is_current:
                    is_written = has_written_page(state, seen, target, body, validators if count == 1 else {})
                # The digests omit the target, because links may hold a fresh token at each poll.
                tagged = [headers["etag"].encode() + b"\n".join(items)] if "etag" in headers else []
                for key in map(digest, [body, *tagged]):
                    counts[key] += 1
                    is_written |= not seen.add(digest(f"{key} {counts[key]}".encode()))
            if not appends:
                state["poll"] = number - 1
                items = self._once(items, seen, number, counts, is_written)
            yield [] if is_written else self._records(items)
        self._check_totals(first, count, item_count, totals)
        yield self._item_ids.reverted()
        seen.prune(keep_unlisted=bool(self._ids))
        for name in (*VALIDATORS, "fetched_ms", "poll"):
            state.pop(name, None)
        if not (self._ids or appends):
            state["poll"] = number
        if count == 1 and validators and _is_reliable(response):
            state.update(validators, fetched_ms=self._clock.wall_ms())

    def _once(
        self, items: list[msgspec.Raw], seen: SeenItems, number: int, counts: Counter[str], is_written: bool
    ) -> list[msgspec.Raw]:
        """Return the items that no attempt at this poll has written.

        An item of the last poll is omitted if the source has a cursor, and is otherwise an error.
        """
        unwritten = []
        for item in items:
            content = digest(bytes(item))
            counts[f"item {content}"] += 1
            occurrence = counts[f"item {content}"]
            is_known = bool(self._cursor) and _poll_digest(number - 1, item, occurrence) in seen
            if seen.add(_poll_digest(number, item, occurrence)) and not is_known:
                unwritten.append(item)
            if not (is_written or self._cursor) and _poll_digest(number - 1, item) in seen:
                raise ConnectorError(
                    f"{self._client.origin}: this poll would repeat {summary(item)}, which the previous one has "
                    "written; pass --id FIELD (id=) or a cursor to write each item once, or --append (append=True) "
                    "if each poll is a new observation"
                )
        return unwritten

    def _unwritten(
        self, items: list[msgspec.Raw], state: dict[str, Any], seen: SeenItems
    ) -> list[msgspec.Raw]:
        """Omit the items that were written before the source had `id` or `cursor`, and remember their IDs."""
        if (number := state.get("poll")) is None:
            return items
        written = [any(_poll_digest(one, item) in seen for one in (number, number + 1)) for item in items]
        self._records(list(compress(items, written)))
        return [item for item, is_written in zip(items, written, strict=True) if not is_written]

    def _check_is_only_page(self, page: _Page) -> None:
        """Raise if the first response has nothing to follow, but has a sign of further pages."""
        envelope, headers = self._envelope(page), page.response.headers
        if page.content is None or next_link(headers) or any(envelope.links()) or envelope.token():
            return
        items = json_at(page.content, self._items) if self._items else None
        fields = () if items is None else scalars_outside(page.content, items)
        skipped = number_in(self._client.target, "offset") or 0
        if name := sign_of_more(fields, headers, skipped + len(page.items)):
            advice = f'{PAGING_ADVICE}. If the first page is enough, pass --next-page "" (next_page="")'
            raise self._incomplete(
                f"{name!r} suggests that there are more, but not how to request them", advice
            )

    def _check_totals(self, first: _Page, page_count: int, item_count: int, totals: list[int]) -> None:
        """Raise if a poll has read less than the server states. The list may grow meanwhile, so the lowest counts."""
        first_number = number_in(self._client.target, self._page_parameter or "page") or 0
        if self._next_page == "" or self._cursor or first_number > 1:
            return
        item_count += number_in(self._client.target, self._offset_parameter or "offset") or 0
        pages = self._envelope(first).page_count or 0
        if totals and min(totals) > item_count:
            raise self._incomplete(f"the server states {min(totals)} items, and {item_count} were listed")
        if not totals and pages > page_count:
            raise self._incomplete(f"the server states {pages} pages, and {page_count} were listed")

    def _numbered_pages(self, first: _Page) -> Iterator[_Page]:
        """Yield the pages of `page_parameter` or `offset_parameter`, until one is the last, empty or repeated."""
        name = self._page_parameter or self._offset_parameter
        assert name is not None
        number = number_in(self._client.target, name)
        if number is None and self._page_parameter:
            number = self._envelope(first).page_number
        may_repeat = number is None and bool(self._page_parameter)  # the first page may be number 0 or 1
        page, number = first, number or 0
        page_count = item_count = 0
        while True:
            yield page
            envelope = self._envelope(page)
            page_count, item_count = page_count + 1, item_count + len(page.items)
            # On the first page, a count may just be its size.
            is_complete = page_count == envelope.page_count or (
                item_count == envelope.item_count
                and (page_count > 1 or "x-total-count" in page.response.headers)
            )
            past_end = PAST_END if is_complete else (404,)
            number += 1 if self._page_parameter else len(page.items)
            if not page.items or envelope.is_last or (envelope.page_count or number + 1) < number:
                return
            following = self._fetch(with_parameters(self._client.target, {name: number}), past_end)
            if may_repeat and following.items == first.items:
                number += 1
                following = self._fetch(with_parameters(self._client.target, {name: number}), past_end)
            may_repeat = False
            if following.items == page.items:
                if page is first and not is_complete:
                    raise self._incomplete(f"the server ignores the parameter {name!r}")
                return
            if not following.items or following.items == first.items:
                return
            page = following

    def _linked_pages(self, first: str, page: _Page) -> Iterator[_Page]:
        """Yield the page at `first` and those that follow it.

        A later page may link to itself, because it is the last one or because the server keeps the position
        (a scroll). It is requested again for as long as it has other items.
        """
        target, requested, empty_pages = first, {first}, 0
        listed: set[str] = set()  # the items of the current target
        first_link, first_items = None, page.items
        token: dict[str, Any] = {}  # the parameter of the current target, if its name is a guess
        while True:
            items = page.items
            if listed:
                self._check_scroll(target)
            if listed and listed.issuperset(map(self._identity, items)):
                return
            if listed and not self._ids:
                raise self._incomplete("a changing page links to itself", "pass --id (id=) to follow it")
            if token and items and items == first_items:
                raise self._incomplete(f"the server ignores the parameter {min(token)!r}")
            if first_link and items == first_items and self._next_target(page) == first_link:
                return  # this is the first page under another URL
            if self._items is None and not self._cursor and self._next_page is None:
                self._check_is_item(page)
            yield page
            empty_pages = 0 if items else empty_pages + 1
            link = self._next_target(page)
            token = self._envelope(page).token()
            token = token if link == with_parameters(self._client.target, token) else {}
            first_link = first_link or link
            is_repeated = link == target != first and bool(items)
            if link is None or (link in requested and not is_repeated):
                return
            if empty_pages >= EMPTY_PAGES_MAX:
                advice = "use a cursor, with which each poll continues the previous one"
                raise self._incomplete(f"{EMPTY_PAGES_MAX} consecutive pages were empty", advice)
            if is_repeated:
                listed.update(map(self._identity, items))
            else:
                listed.clear()
            requested.add(target := link)
            try:
                page = self._fetch(target)
            except ConnectorError as error:
                raise self._incomplete(f"a guessed parameter failed ({error})") if token else error from None

    def _check_is_item(self, page: _Page) -> None:
        """Raise if a response that would become one record is a page of a list, and the others would be missed."""
        if page.content is None or next_link(page.response.headers):
            return
        if Envelope(page.content, {}).leads_on and (path := list_in(page.content)):
            advice = f'pass --items {path} (items=); if the whole response is the item, set next_page=""'
            raise self._incomplete("the response is one page of a list", advice)

    def _check_scroll(self, target: str) -> None:
        """Start the poll over if a scroll may have moved past items whose response was lost."""
        if self._ids and target in self._repeated_targets:
            raise AwayError(f"{self._client.origin}: a page of a scroll may have been lost")

    def _next_target(self, page: _Page) -> str | None:
        """Return the target of the next page, or `None` if there is none. Raise if there is one that is unknown."""
        link = None
        if self._next_page is None:
            link = next_link(page.response.headers)
            if link is None and not self._cursor:
                return self._announced_target(page)
            if link is None and self._has_page_token:
                return self._token_target(page)
        elif self._next_page and page.content is not None:
            self._check_path(self._next_page, page)
            link = continuation(page.content, self._next_page)
        return None if link in (None, "", "false") else self._client.resolve(str(link), page.response.target)

    def _token_target(self, page: _Page) -> str | None:
        if token := self._cursor_after(page, {}):
            return self._cursor_target(token)
        if page.items and page.response.target == self._client.target:
            for path in self._cursor.values():
                self._check_path(path, page)
        return None

    def _announced_target(self, page: _Page) -> str | None:
        envelope = self._envelope(page)
        for link in envelope.links():
            return self._client.resolve(link, page.response.target)
        if token := envelope.token():
            return with_parameters(self._client.target, token)
        if (path := envelope.announcement()) is not None:
            raise self._incomplete(f"{path!r} announces another page, but not how to request it")
        return None

    # -- pages with a cursor ---------------------------------------------------------------------------------

    def _may_be_page_token(self) -> bool:
        """Return whether the cursor may only be meant for paging. A value from an item is one to resume from."""
        return not any(
            RESUMING_NAMES.search(name) or (LIST_INDEX.search(path) and name != "starting_after")
            for name, path in self._cursor.items()
        )

    def _lacks_page_token(self, page: _Page) -> bool:
        """Return whether a page is the last of a list. A feed would give a cursor after any items."""
        is_named = any(map(PAGING_NAMES.search, chain(*self._cursor.items())))
        return (bool(page.items) or is_named) and not self._cursor_after(page, {})

    def _poll_by_cursor(self, state: dict[str, Any], seen: SeenItems) -> Iterator[list[Record]]:
        """Yield the new records of each page after the cursor, keeping `state` and `seen` up to date."""
        requested: set[str] = set()
        fetched: dict[str, _Page] = {}
        empty_pages = earlier_count = 0
        is_first_pass, is_last = "is_first_pass" in state, False
        listed: Counter[str] = Counter()
        while (
            target := self._cursor_target(cursor := state.get("cursor", {}))
        ) not in requested and empty_pages < EMPTY_CURSOR_PAGES_MAX:
            requested.add(target)
            _, items, content = first = fetched.pop(target, None) or self._fetch(target)
            if content is None:
                break
            empty_pages = 0 if items else empty_pages + 1
            cursor = self._cursor_after(first, cursor)
            is_stuck = is_same(target, self._cursor_target(cursor))
            is_last = self._lacks_page_token(first)
            new_records = partial(self._new_records, state, seen, target, Counter(), listed)
            for page in self._skipped_pages(
                first, None if is_stuck else self._cursor_target(cursor), fetched
            ):
                yield new_records(items)  # the cursor moves after the last page
                items, cursor = page.items, self._cursor_after(page, cursor) if is_stuck else cursor
                is_last = is_last and not self._cursor_after(page, {})
            if cursor:
                state["cursor"] = cursor
            elif items:
                for path in self._cursor.values():
                    self._check_path(path, first)
            # The last page often has no new cursor, so the next poll fetches its items again.
            records = new_records(items) + self._item_ids.reverted()
            if records and earlier_count:  # the page before was full
                state["page_size"] = max(state.get("page_size", 0), earlier_count)
            # A server with links would give a full page one if more items followed.
            earlier_count = 0 if next_link(first.response.headers) else len(first.items)
            if not is_first_pass:
                seen.prune(keep_unlisted=bool(self._ids) or "poll" in state)
            yield records
            is_full = items is first.items and len(items) >= state.get("page_size", 0) > 1
            if is_stuck and is_full and any(map(LIST_INDEX.search, self._cursor.values())):
                advice = "use a cursor with unique values, or request larger pages in the URL"
                raise self._incomplete("all items of a full page have the cursor's value", advice)
        state.pop("is_first_pass", None)
        if content is not None:
            state.pop("poll", None)
        if is_last and (items or state.get("cursor")):
            self._adopt_page_token(state, is_first_pass)

    def _adopt_page_token(self, state: dict[str, Any], is_first_pass: bool) -> None:
        """Make each poll start at the first page, unless the items that were written from there are unknown."""
        if self._may_be_page_token() and (is_first_pass or self._item_ids.has_all_records()):
            self._has_page_token = True
            state["page_token"] = self._cursor
            state.pop("cursor", None)
            if not is_first_pass:
                state["lacks_digests"] = True
            elif not self._ids:
                state["poll"] = FIRST_PASS

    def _cursor_after(self, page: _Page, cursor: dict[str, Any]) -> dict[str, Any]:
        """Return the cursor that a page has, or else `cursor`. An empty list does not remove a value."""
        found = {
            name: value for name, value in cursor.items() if LIST_INDEX.search(self._cursor.get(name, ""))
        }
        for name, path in self._cursor.items():
            if page.content is not None and (value := continuation(page.content, path)) is not None:
                found[name] = value
        return {name: found[name] for name in {**cursor, **found} if name in found} or cursor

    def _new_records(
        self,
        state: dict[str, Any],
        seen: SeenItems,
        target: str,
        counts: Counter[bytes],
        listed: Counter[str],
        items: list[msgspec.Raw],
    ) -> list[Record]:
        """Return records for the new items. `counts` has the items from `target`, and `listed` those of the poll."""
        if "is_first_pass" in state and not self._ids:
            self._once(items, seen, FIRST_PASS, listed, is_written=True)
        items = items if self._ids else _unseen(items, seen, target, counts)
        return self._records(self._unwritten(items, state, seen))

    def _skipped_pages(
        self, page: _Page, next_target: str | None, fetched: dict[str, _Page]
    ) -> Iterator[_Page]:
        """Yield the pages that a page links to, up to the first new item that the next cursor also leads to.

        `next_target` is None if the cursor has not moved. If its page is requested, it is added to `fetched`.
        """
        ahead: set[str] = set()
        if next_target is not None:
            with suppress(ConnectorError):  # an invalid link is handled below
                link = self._next_target(page)
                if link is None or not page.items or is_same(link, next_target):
                    return
            fetched[next_target] = following = self._fetch(next_target)
            ahead = set(map(self._identity, following.items)) - set(map(self._identity, page.items))
        pages = self._linked_pages(page.response.target, page)
        try:
            second = list(islice(pages, 1, 2))
        except ConnectorError:
            if not ahead:  # otherwise the cursor leads on without the Link header
                raise
            return
        for linked in chain(second, pages):
            items = list(takewhile(lambda item: self._identity(item) not in ahead, linked.items))
            yield linked._replace(items=items)
            if len(items) < len(linked.items):
                return

    def _cursor_target(self, values: Mapping[str, Any]) -> str:
        return with_parameters(self._client.target, values)

    # -- responses and their items ---------------------------------------------------------------------------

    def _fetch(self, target: str, past_end: Container[int] = ()) -> _Page:
        """Request a page, and repeat the request after retriable failures if the poll has earlier pages."""
        retries = REQUEST_RETRIES.get() if self._page_count else None
        failures = 0
        while True:
            try:
                return self._page(self._get(target, {}, past_end))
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

    def _get(self, target: str, conditions: Mapping[str, str], past_end: Container[int] = ()) -> Response:
        response = self._client.request("GET", target, headers=conditions)
        if response.status in past_end:
            return replace(response, status=204)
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
            content = _json_body(response, self._encoding)
        except UnicodeError as error:
            message = (
                f"{self._client.origin} responded in another encoding ({error}); name it with --encoding"
            )
            raise AwayError(message) from None
        except msgspec.DecodeError, RecursionError:
            start = response.body[:60].decode("utf-8", "replace")
            raise AwayError(f"{self._client.origin} responded with invalid JSON: {start!r}") from None
        found = content if self._items is None else json_at(content, self._items)
        if found is None:
            raise AwayError(f"{self._client.origin}: there is no {self._items!r} in {summary(content)}")
        text = bytes(found)
        items = [] if text == b"null" else elements_of(text) if text.startswith(b"[") else [found]
        if not items and (failure := reported_error(content, text == b"null")):
            raise AwayError(f"{self._client.origin} reports an error instead of items: {failure}")
        return _Page(response, items, content)

    def _records(self, items: list[msgspec.Raw]) -> list[Record]:
        """Return records for the items. With `id`, skip those that were written before."""
        return self._item_ids.records(items) if self._ids else [Record(value=bytes(item)) for item in items]

    def _identity(self, item: msgspec.Raw) -> str:
        """Return a digest of an item's ID, or else of the whole item."""
        return digest_of([json_at(item, path) for path in self._ids] or [item])


def _poll_digest(number: int, item: msgspec.Raw, occurrence: int = 1) -> str:
    return digest(b"poll %d %d %b" % (number, occurrence, bytes(item)))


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


def _json_body(response: Response, encoding: str) -> msgspec.Raw:
    """Return the body as one UTF-8 JSON document. The lines of JSON Lines become an array."""
    text = response.body.decode(encoding)
    kind = media_type(response.headers)
    if not JSON_LINES.search(kind):
        if not text.strip() and kind not in UNTYPED:
            raise msgspec.DecodeError("the body is empty")
        with suppress(msgspec.DecodeError):
            return _raw(text.encode())
    return msgspec.Raw(
        msgspec.json.encode([_raw(line.encode()) for line in text.split("\n") if line.strip()])
    )
