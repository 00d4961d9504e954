"""Poll an HTTP endpoint and write the items of its JSON responses to a topic.

    GET /events            {"events": [{"id": 8, ...}, {"id": 7, ...}]}     items="events", id="id"
      key b"8"   value b'{"id": 8, ...}'      the original bytes
      key b"7"   ...

      position {"seen": [digests of ids], "etag": "...", "modified": "..."}, or {"cursor": {"after": 8}}

Each poll starts at the URL and fetches all pages. With a cursor, it starts where the previous poll ended. The
position is stored with the records, so everything that was read is written once. An ETag is stored only after
all pages of its response have been read.

Sources: RFC 9110 (conditional requests); RFC 8288 (Link: <...>; rel="next").
Not implemented: pagination by page number; responses that are not JSON.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Mapping
from datetime import timedelta
from hashlib import blake2b
from typing import Any, Final
from urllib.parse import quote

import msgspec

from streamlog.config.durations import duration_ms
from streamlog.connectors.running.source_connector import Batch
from streamlog.connectors.servers.http_client import Answer, AwayError, HttpClient
from streamlog.errors import ConfigError, ConnectorError
from streamlog.record import Record
from streamlog.runtime.clock import SystemClock

SEEN_MAX: Final = 1_000
"""The number of IDs remembered for deduplication, or the number in one poll if that is larger."""
REDIRECTS: Final = frozenset({301, 302, 303, 307, 308})
REDIRECTS_MAX: Final = 5

Place = dict[str, Any]
_raw = msgspec.json.Decoder(msgspec.Raw).decode
_object = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_list = msgspec.json.Decoder(list[msgspec.Raw]).decode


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
        next_page: The path to the next page's URL, such as `"links.next"`. Defaults to the `Link` header.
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
        raise ConfigError("a server has pages or a cursor: leave out next_page or cursor", option="cursor")
    client = HttpClient(
        url,
        {"accept": "application/json", **(headers or {})},
        ssl_ca_location=ssl_ca_location,
        ssl_certificate_location=ssl_certificate_location,
        ssl_key_location=ssl_key_location,
    )
    ids = [] if id is None else [id] if isinstance(id, str) else list(id)
    return HttpSource(client, duration_ms(every, "every"), items, ids, next_page, dict(cursor or {}))


class HttpSource:
    """A source that polls an HTTP endpoint."""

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

    def __call__(self, position: Place | None) -> Iterator[Batch]:
        """Yield batches indefinitely, resuming after `position`."""
        place = dict(position or {})
        try:
            while True:
                due_ms = self._clock.monotonic_ms() + self._every_ms
                for batch in self._round(place):
                    place = batch[1]
                    yield batch
                yield [], place
                while self._clock.monotonic_ms() < due_ms:
                    yield [], place
        finally:
            self._client.close()

    def _round(self, place: Place) -> Iterator[tuple[list[Record], Place]]:
        """Poll once and yield the new records page by page."""
        seen = dict.fromkeys(place.get("seen", ()))
        found = 0
        first: Answer | None = None
        asked = set()
        target: str | None = self._begin(place)
        while target is not None and target not in asked:
            asked.add(target)
            target, answer = self._ask(target, {} if first or self._cursor else _conditions(place))
            if answer.status == 304:
                return
            first = first or answer
            content = _json(self._client, answer)
            items = self._listed(content)
            records = self._new(items, seen)
            found += len(items)
            if self._cursor:
                place = self._advanced(place, content)
                target = self._begin(place) if items else None
            else:
                target = self._next(target, answer, content) if items else None
            if records and self._ids:
                place = {**place, "seen": list(seen)[-max(SEEN_MAX, found) :]}
            if records:
                yield records, place
        if first is not None and not self._cursor:
            told = {"etag": first.headers.get("etag"), "modified": first.headers.get("last-modified")}
            known = {name: value for name, value in place.items() if name not in told}
            yield [], {**known, **{name: value for name, value in told.items() if value}}

    # -- requests --------------------------------------------------------------------------------------------

    def _begin(self, place: Place) -> str:
        """Return the configured request target with the stored cursor, if any, applied."""
        path, _, query = self._client.target.partition("?")
        values = place.get("cursor", {})
        parameters = [part for part in query.split("&") if part and part.partition("=")[0] not in values]
        parameters += [f"{quote(name)}={quote(str(value), safe='')}" for name, value in values.items()]
        return path + ("?" if parameters else "") + "&".join(parameters)

    def _ask(self, target: str, conditions: Mapping[str, str]) -> tuple[str, Answer]:
        """Send a GET request, follow redirects, and return the final target and the response."""
        for _ in range(REDIRECTS_MAX):
            answer = self._client.request("GET", target, headers=conditions)
            if answer.status not in REDIRECTS or "location" not in answer.headers:
                break
            target = self._client.within(answer.headers["location"], target)
        if answer.status not in (200, 304):
            raise self._client.failure(answer)
        return target, answer

    def _next(self, target: str, answer: Answer, content: msgspec.Raw) -> str | None:
        """Return the target of the next page, or `None` if there is none."""
        if self._next_page is None:
            found = re.search(r'<([^>]*)>\s*;[^,]*\brel="?next\b', answer.headers.get("link", ""))
            link = found and found[1]
        else:
            link = _value(_at(content, self._next_page))
        return self._client.within(str(link), target) if link else None

    def _advanced(self, place: Place, content: msgspec.Raw) -> Place:
        """Return the position with the response's cursor values. Missing values are left unchanged."""
        told = {name: _value(_at(content, path)) for name, path in self._cursor.items()}
        return {
            **place,
            "cursor": {**place.get("cursor", {}), **{name: value for name, value in told.items() if value}},
        }

    # -- items -----------------------------------------------------------------------------------------------

    def _listed(self, content: msgspec.Raw) -> list[msgspec.Raw]:
        found: msgspec.Raw | None = content
        if self._items is not None:
            found = _at(content, self._items)
            if found is None:
                raise AwayError(f"{self._client.origin}: there is no {self._items!r} in {_told(content)}")
        assert found is not None
        text = bytes(found)
        if text == b"null":
            return []
        return _list(text) if text.startswith(b"[") else [found]

    def _new(self, items: list[msgspec.Raw], seen: dict[str, None]) -> list[Record]:
        """Return records for the items that are not in `seen`, and add those items to it."""
        records = []
        for item in items:
            key = None
            if self._ids:
                values = [_at(item, path) for path in self._ids]
                if _value(values[0]) is None:
                    raise ConnectorError(
                        f"there is no {self._ids[0]!r} in {_told(item)}, by which it is known"
                    )
                identity = b"\n".join(b"" if value is None else bytes(value) for value in values)
                name = blake2b(identity, digest_size=8).hexdigest()
                is_known = name in seen
                seen.pop(name, None)
                seen[name] = None  # move to the end, because the most recent IDs are kept
                if is_known:
                    continue
                key = str(_value(values[0])).encode()
            records.append(Record(key=key, value=bytes(item)))
        return records


def _conditions(place: Place) -> dict[str, str]:
    """Return the conditional request headers that avoid downloading an unchanged response."""
    known = {"if-none-match": place.get("etag"), "if-modified-since": place.get("modified")}
    return {name: value for name, value in known.items() if value is not None}


def _json(client: HttpClient, answer: Answer) -> msgspec.Raw:
    try:
        return _raw(answer.body)
    except (msgspec.DecodeError, RecursionError):
        begins = answer.body[:60].decode("utf-8", "replace")
        raise AwayError(f"{client.origin} answers no JSON, but {begins!r}") from None


def _at(content: msgspec.Raw, path: str) -> msgspec.Raw | None:
    """Return the JSON at a path such as `data.events` or `-1.id`, or `None` if it does not exist."""
    for step in path.split("."):
        try:
            content = _list(content)[int(step)] if bytes(content)[:1] == b"[" else _object(content)[step]
        except (msgspec.DecodeError, LookupError, ValueError):
            return None
    return content


def _value(content: msgspec.Raw | None) -> Any:
    """Decode a string, integer or null. Return any other value as its JSON text."""
    if content is None:
        return None
    found = msgspec.json.decode(content)
    return bytes(content).decode() if isinstance(found, (dict, list, bool, float)) else found


def _told(content: msgspec.Raw) -> str:
    """Summarize JSON content for an error message."""
    try:
        return f"an object with {', '.join(map(repr, _object(content)))[:200] or 'nothing'}"
    except msgspec.DecodeError:
        return f"{bytes(content)[:60].decode('utf-8', 'replace')!r}"
