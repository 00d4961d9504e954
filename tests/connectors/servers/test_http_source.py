"""The HTTP source: items, pagination, cursors and conditional requests."""

import gzip
import json
import random
from contextlib import nullcontext
from dataclasses import replace
from hashlib import blake2b
from typing import Any
from urllib.parse import parse_qsl

import pytest

from streamlog import connectors
from streamlog.client.services.internals import internal_producer
from streamlog.connectors.running.positions import key_of, wait_until_stable
from streamlog.connectors.servers import http_source, seen_items
from streamlog.errors import ConfigError, ConnectorError
from tests.connectors.conftest import values
from tests.connectors.http_server import Answer, Request, serving
from tests.support import waiting

pytest.importorskip("urllib3")


def answering(content: Any, **headers: str) -> Any:
    named = {name.replace("_", "-"): value for name, value in headers.items()}
    return lambda request: (200, named, json.dumps(content).encode())


def rounds(cluster: Any, url: str, count: int = 1, **options: Any) -> list[bytes]:
    """Poll `count` times, each in a new worker, and return the values in the topic."""
    for _ in range(count):
        with connectors.Worker(cluster) as worker:
            worker.source("s", connectors.http(url, **options), to="t", errors_retry_timeout=0)
            worker.run(stop_at_end=True)
    return values(cluster, "t")


def fails_if(fails: bool, match: str) -> Any:
    return pytest.raises(ConnectorError, match=match) if fails else nullcontext()


def test_lists_and_objects(cluster) -> None:
    with serving(lambda request: (200, {}, b'[{"a": 1.10},\n 2, "x"]')) as server:
        assert rounds(cluster, server.url) == [b'{"a": 1.10}', b"2", b'"x"']
        server.answer = answering({"temperature": 20})
        assert rounds(cluster, server.url, 2, append=True)[3:] == [b'{"temperature": 20}'] * 2
        server.answer = answering({"data": {"events": [7]}})
        assert rounds(cluster, server.url, items="data.events")[5:] == [b"7"]
        server.answer = answering({"data": None})
        assert len(rounds(cluster, server.url, items="data")) == 6


def test_polls_repeatedly(cluster) -> None:
    with serving(answering({"temperature": 20})) as server, connectors.Worker(cluster) as worker:
        worker.source("s", connectors.http(server.url, every="10ms", append=True), to="t")
        waiting.until(lambda: len(values(cluster, "t")) >= 3)


def test_id_deduplicates_items(cluster) -> None:
    with serving(answering([{"id": 2}, {"id": 1}])) as server:
        assert rounds(cluster, server.url, 2, id="id") == [b'{"id": 2}', b'{"id": 1}']
        server.answer = answering([{"id": 3}, {"id": 2, "at": 5}, {"id": 3}])
        assert rounds(cluster, server.url, 2, id="id")[2:] == [b'{"id": 3}']
        assert [record.key for record in cluster.topic("t")[0].read()] == [b"2", b"1", b"3"]
        assert len(rounds(cluster, server.url, id=["id", "at"])) == 5
        server.answer = answering([{"name": "x"}])
        with pytest.raises(ConnectorError, match="no 'id' in an object with 'name'"):
            rounds(cluster, server.url, id="id")


def test_paths_name_fields_with_dots(cluster, caplog) -> None:
    pages = {
        "/": {"d": {"all.rows": [{"row.id": 1}]}, "@odata": {}, "@odata.nextLink": "/2"},
        "/2": {"d": {"all.rows": [{"row.id": 1}, {"row.id": 2}]}},
    }
    with serving(lambda request: answering(pages[request.target])(request)) as server:
        found = rounds(cluster, server.url, items="d.all.rows", id="row.id", next_page="@odata.nextLink")
        assert found == [b'{"row.id": 1}', b'{"row.id": 2}'] and not caplog.messages
        server.answer = answering({"a.b": [3], "a": {"b": [4]}})
        assert rounds(cluster, server.url, items="a.b")[2:] == [b"4"]
        assert rounds(cluster, server.url, items=r"a\.b")[3:] == [b"3"]


@pytest.mark.parametrize("options", [{"next_page": "nxt"}, {"id": ["id", "nxt"]}, {"cursor": {"a": "nxt"}}])
def test_path_that_never_matches_fails(cluster, options: dict[str, Any]) -> None:
    with serving(answering({"rows": [{"id": 1}], "next": None})) as server:
        with pytest.raises(ConnectorError, match="'nxt'"):
            rounds(cluster, server.url, items="rows", **options)
        server.answer = answering({"rows": [{"id": 1}], "previous": None})  # a last page may omit the field
        assert rounds(cluster, server.url, items="rows", next_page="next") == [b'{"id": 1}']


def test_follows_next_links(cluster) -> None:
    def answer(request: Request) -> Answer:
        page = int(request.target.partition("page=")[2] or 1)
        link = (
            f'</items?page={page - 1}>; rel="prev", </items?page={page + 1}>; rel="next"' if page < 4 else ""
        )
        return 200, {"link": link}, b"[%d]" % page

    with serving(answer) as server:
        assert rounds(cluster, f"{server.url}/items") == [b"1", b"2", b"3", b"4"]
        server.answer = answering({"items": [5], "next": "?page=1"})  # links to itself
        assert rounds(cluster, server.url, items="items", next_page="next")[4:] == [b"5"]


def test_cursor_resumes_after_a_restart(cluster) -> None:
    def answer(request: Request) -> Answer:
        after = int(request.target.partition("since_id=")[2].partition("&")[0] or 0)
        return 200, {}, json.dumps([{"id": n} for n in range(after + 1, last_id + 1)][:2]).encode()

    last_id = 5
    with serving(answer) as server:
        options = {"cursor": {"since_id": "-1.id"}}
        assert rounds(cluster, f"{server.url}/?since_id=1&a=%20", 2, **options) == [
            b'{"id": %d}' % number for number in range(2, 6)
        ]
        last_id = 6
        assert rounds(cluster, f"{server.url}/?since_id=1&a=%20", **options)[4:] == [b'{"id": 6}']
    assert [request.target for request in server.requests[:2]] == ["/?since_id=1&a=%20", "/?a=%20&since_id=3"]


def test_etag_makes_requests_conditional(cluster) -> None:
    def answer(request: Request) -> Answer:
        if request.headers.get("if-none-match") == '"1"':
            return 304, {}, b""
        assert "if-modified-since" not in request.headers
        return 200, {"etag": '"1"'}, b"[1]"

    with serving(answer) as server:
        assert rounds(cluster, server.url, 3) == [b"1"]
        assert ["if-none-match" in request.headers for request in server.requests] == [False, True, True]


def test_failed_page_is_fetched_again(cluster) -> None:
    def answer(request: Request) -> Answer:
        if request.target == "/2":
            return (500, {}, b"") if is_broken else (200, {}, b"[2]")
        known = "if-none-match" in request.headers
        return (304, {}, b"") if known else (200, {"etag": "1", "link": "</2>; rel=next"}, b"[1]")

    is_broken = True
    with serving(answer) as server:
        with pytest.raises(ConnectorError, match="500"), connectors.Worker(cluster) as worker:
            worker.source("s", connectors.http(server.url), to="t", errors_retry_timeout=0)
            worker.run(stop_at_end=True)
        is_broken = False
        assert b"2" in rounds(cluster, server.url)


def test_redirects_and_links_to_other_origins_are_rejected(cluster) -> None:
    with serving(answering([1])) as other:

        def answer(request: Request) -> Answer:
            return (301, {"location": "/new"}, b"") if request.target == "/old" else (200, {}, b"[2]")

        with serving(answer) as server:
            url = server.url.replace("//", "//ann:geheim@")
            assert rounds(cluster, f"{url}/old") == [b"2"]
            assert "authorization" in server.requests[1].headers
            for elsewhere in (
                lambda request: (302, {"location": f"{other.url}/?token=geheim"}, b""),
                answering([1], link=f"<{other.url}>; rel=next"),
                lambda request: (302, {"location": server.url.replace("http:", "https:")}, b""),
            ):
                server.answer = elsewhere
                with pytest.raises(ConnectorError, match="links or redirects to http") as error:
                    rounds(cluster, url)
                assert "geheim" not in str(error.value)
        assert other.requests == []


@pytest.mark.parametrize(
    ("answer", "message"),
    [
        (lambda request: (200, {}, b"<html>back soon</html>"), "invalid JSON: '<html>back soon"),
        (answering({"error": "busy"}), "no 'items' in an object with 'error'"),
        (lambda request: (503, {}, b""), "responded with 503"),
    ],
)
def test_invalid_responses_are_retried(cluster, answer, message: str) -> None:
    with serving(answer) as server, connectors.Worker(cluster) as worker:
        source = connectors.http(server.url, items="items")
        worker.source("s", source, to="t", errors_retry_delay_max_ms=1)
        waiting.until(lambda: len(server.requests) > 2)
        assert message in worker.status()[0].error
        server.answer = answering({"items": [1]})
        waiting.until(lambda: values(cluster, "t") == [b"1"])


def test_decompressed_response_size_is_limited(cluster, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("streamlog.connectors.servers.http_client.RESPONSE_BYTES_MAX", 100_000)
    compressed = gzip.compress(b"[" + b" " * 10_000_000 + b"1]")
    answer = (200, {"content-encoding": "gzip"}, compressed)
    with serving(lambda request: answer) as server, pytest.raises(ConnectorError, match="more than 100000"):
        rounds(cluster, server.url)


def test_invalid_options_are_rejected() -> None:
    with pytest.raises(ConfigError, match="every='often'"):
        connectors.http("http://127.0.0.1:1/", "often")
    with pytest.raises(ConfigError, match="cannot be combined"):
        connectors.http("http://127.0.0.1:1/", cursor={"a": "b"}, next_page="c")


def paged(items: list[Any], size: int, *, links_in_304: bool = False) -> Any:
    """Serve a list in pages that have their own ETags."""

    def answer(request: Request) -> Answer:
        start = int(request.target.partition("from=")[2] or 0)
        body = json.dumps(items[start : start + size]).encode()
        etag = {"etag": f'"{blake2b(body).hexdigest()}"'}
        link = {"link": f'</?from={start + size}>; rel="next"'} if start + size < len(items) else {}
        if request.headers.get("if-none-match") == etag["etag"]:
            return 304, {**etag, **(link if links_in_304 else {})}, b""
        return 200, {**etag, **link}, body

    return answer


def polled(source: Any, position: Any) -> tuple[list[Any], Any]:
    """Run one poll without a cluster. Return the decoded items and the position as it would be stored."""
    items = []
    batches = source(position)
    records, position = next(batches)
    while records:
        items += [json.loads(record.value) for record in records]
        records, position = next(batches)
    batches.close()
    return items, json.loads(json.dumps(position))


@pytest.mark.parametrize("newest_first", [True, False])
def test_long_list_is_written_once(cluster, newest_first: bool) -> None:
    items = [{"id": number} for number in range(2_500)]
    with serving(paged(items, 500)) as server:
        for number in range(2_500, 2_503):
            assert len(rounds(cluster, server.url, id="id")) == number
            items.insert(0 if newest_first else len(items), {"id": number})


def test_ids_of_unlisted_items_are_eventually_dropped(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(seen_items, "UNLISTED_MIN", 10)
    monkeypatch.setattr(seen_items, "FIELD_DIGESTS_MAX", 4)
    position, written = None, []
    with serving() as server:
        source = connectors.http(server.url, id="id")
        for first in range(1, 100, 3):
            server.answer = answering([{"id": 0}] + [{"id": number} for number in range(first, first + 5)])
            items, position = polled(source, position)
            written += [item["id"] for item in items]
            sizes = [len(digests) for name, digests in position.items() if name.startswith("seen")]
            assert sum(sizes) <= 26 and max(sizes) <= 4
    assert written == list(range(102))


def test_item_on_a_later_page_is_found_although_the_first_is_unchanged() -> None:
    items = [{"id": number} for number in range(3)]
    with serving(paged(items, 2)) as server:
        source = connectors.http(server.url, id="id")
        _, position = polled(source, None)
        items += [{"id": 3}, {"id": 4}]
        assert polled(source, position)[0] == [{"id": 3}, {"id": 4}]


def test_unchanged_pages_are_not_written_again_without_ids() -> None:
    items = [1, 2, 3]
    with serving(paged(items, 2)) as server:
        source, position = connectors.http(server.url), None
        for last, expected in [(3, [1, 2, 3]), (3, []), (4, [4]), (3, [3])]:
            items[2] = last
            found, position = polled(source, position)
            assert found == expected


@pytest.mark.parametrize("links_in_304", [True, False])
def test_second_page_is_found_after_a_full_first_page(links_in_304: bool) -> None:
    items = [1, 2]
    with serving(paged(items, 2, links_in_304=links_in_304)) as server:
        source = connectors.http(server.url)
        _, position = polled(source, None)
        items.append(3)
        if not links_in_304:
            position["fetched_ms"] -= http_source.REFETCH_MS
        assert polled(source, position)[0] == [3]


def test_last_modified_in_the_second_of_the_response_is_not_used() -> None:
    modified = "Wed, 01 Jan 2020 00:00:00 GMT"
    with serving() as server:
        source = connectors.http(server.url)
        for date, is_conditional in [(modified, False), ("Wed, 01 Jan 2020 00:00:01 GMT", True)]:
            server.answer = answering([1], last_modified=modified, date=date)
            assert polled(source, polled(source, None)[1])[0] == []
            assert ("if-modified-since" in server.requests[-1].headers) == is_conditional


def test_positions_of_format_1_resume() -> None:
    with serving(answering([{"id": 1}, {"id": 2}], etag='"a"')) as server:
        position = {"seen": [blake2b(b"1", digest_size=8).hexdigest()], "etag": '"old"'}
        assert polled(connectors.http(server.url, id="id"), position)[0] == [{"id": 2}]
        items, position = polled(connectors.http(server.url), {"etag": '"a"'})
        assert items == polled(connectors.http(server.url), position)[0] == []


@pytest.mark.parametrize("options", [{"next_page": "next"}, {"cursor": {"after": "cursor"}}])
def test_empty_page_does_not_end_the_poll(options) -> None:
    pages = [[1], [], [], [2]]

    def answer(request: Request) -> Answer:
        number = int(request.target.partition("after=")[2] or -1) + 1
        more = {"next": f"?after={number}", "cursor": number} if number < 3 else {"next": False}
        return 200, {}, json.dumps({"data": pages[number], **more}).encode()

    with serving(answer) as server:
        assert polled(connectors.http(server.url, items="data", **options), None)[0] == [1, 2]


def test_endless_empty_pages_fail(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(http_source, "EMPTY_PAGES_MAX", 3)
    with (
        serving(lambda request: (200, {"link": f"<{request.target}x>; rel=next"}, b"[]")) as server,
        pytest.raises(ConnectorError, match="3 consecutive pages were empty"),
    ):
        polled(connectors.http(server.url), None)
    assert len(server.requests) == 3


def test_last_page_without_a_cursor_is_not_written_again() -> None:
    last = [7, 7]

    def answer(request: Request) -> Answer:
        page = {"data": last, "next": None} if "after=a" in request.target else {"data": [7], "next": "a"}
        return 200, {}, json.dumps(page).encode()

    with serving(answer) as server:
        source = connectors.http(server.url, items="data", cursor={"after": "next"})
        items, position = polled(source, None)
        assert items == [7, 7, 7]
        last += [7, 8]
        assert polled(source, position)[0] == [7, 8]


@pytest.mark.parametrize(
    "link",
    [
        "</2>; REL=Next",
        '</2>; rel="last next"',
        '</2>; title="a, b; rel=prev"; rel="next"',
        '</0>; rel="next-archive", </0>; title="rel=next"; rel=prev, </2>;rel = next',
        ["</2>; rel=next", "</0>; rel=prev"],
    ],
)
def test_link_header_spellings(link) -> None:
    pages = {"/": (200, {"link": link}, b"[1]"), "/2": (200, {}, b"[2]")}
    with serving(lambda request: pages.get(request.target, (404, {}, b""))) as server:
        assert polled(connectors.http(server.url), None)[0] == [1, 2]


@pytest.mark.parametrize(
    ("status", "content_type", "body", "expected"),
    [
        (204, "", b"", []),
        (203, "application/json", b' \n["\xc3\xa4"]', ["\xe4"]),
        (200, "application/json", '["\xe4"]'.encode("utf-8-sig"), ["\xe4"]),
        (200, "application/x-ndjson", b'{"n":1}\r\n\r\n{"n":2}\n', [{"n": 1}, {"n": 2}]),
    ],
)
def test_successful_responses(status: int, content_type: str, body: bytes, expected) -> None:
    with serving(lambda request: (status, {"content-type": content_type}, body)) as server:
        assert polled(connectors.http(server.url), None)[0] == expected


def test_other_encoding_must_be_named(cluster) -> None:
    with serving(lambda request: (200, {}, b'["\xe4"]')) as server:
        with pytest.raises(ConnectorError, match="--encoding"):
            rounds(cluster, server.url)
        assert rounds(cluster, server.url, encoding="cp1252") == ['"\xe4"'.encode()]


@pytest.mark.parametrize("id", ["id", None])
@pytest.mark.parametrize("is_newest_first", [True, False])
def test_cursor_with_link_header_reads_each_page_once(cluster, id, is_newest_first: bool) -> None:
    ids, failures = [1, 2, 3, 4, 5], [(503, {}, b"")] * is_newest_first

    def answer(request: Request) -> Answer:
        query = {name: int(value) for name, value in parse_qsl(request.target.partition("?")[2])}
        since, start = query.get("since", 0), query.get("start", 0)
        if start == 4 and failures:
            return failures.pop()
        rest = sorted((number for number in ids if number > since), reverse=is_newest_first)[start:]
        link = {"link": f'</?since={since}&start={start + 2}>; rel="next"'} if len(rest) > 2 else {}
        return answering([{"id": number} for number in rest[:2]], **link)(request)

    options = {"id": id, "cursor": {"since": "0.id" if is_newest_first else "-1.id"}}
    with serving(answer) as server:
        if failures:
            with pytest.raises(ConnectorError, match="503"):
                rounds(cluster, server.url, **options)
        rounds(cluster, server.url, **options)
        ids += [6, 7, 8]
        assert sorted(json.loads(value)["id"] for value in rounds(cluster, server.url, 2, **options)) == ids


@pytest.mark.parametrize(("id", "last", "count"), [("id", 4, 4), (None, 2, 2), (None, 4, 2)])
def test_page_that_links_to_itself(cluster, id, last: int, count: int) -> None:
    def answer(request: Request) -> Answer:
        return answering([{"id": min(len(server.requests), last)}], link='</?scroll=a>; rel="next"')(request)

    with serving(answer) as server, fails_if(count < last, "--id"):
        rounds(cluster, server.url, id=id)
    assert [json.loads(value)["id"] for value in values(cluster, "t")] == [1, 2, 3, 4][:count]


@pytest.mark.parametrize("kind", ["text/plain", "application/json", "application/x-jsonlines"])
def test_json_lines_of_any_content_type(cluster, kind: str) -> None:
    with serving(lambda request: (200, {"content-type": kind}, b'{"a": 1}\r\n\n[2]\n')) as server:
        assert rounds(cluster, server.url) == [b'{"a": 1}', b"[2]"]
        server.answer = lambda request: (200, {"content-type": kind}, b'{"a": 1\n"b": 2}')
        with pytest.raises(ConnectorError, match="invalid JSON"):
            rounds(cluster, server.url)


@pytest.mark.parametrize("end", [False, {}])
def test_false_or_empty_cursor_is_not_sent(cluster, end: object) -> None:
    pages = {"/": {"items": [1], "next": "a"}, "/?after=a": {"items": [2], "next": end}}
    with serving(lambda request: answering(pages[request.target])(request)) as server:
        assert rounds(cluster, server.url, 2, items="items", cursor={"after": "next"}) == [b"1", b"2"]


def query_of(request: Request) -> dict[str, str]:
    return dict(parse_qsl(request.target.partition("?")[2]))


def by_time(
    times: list[int], *, is_inclusive: bool, is_newest_first: bool = False, links: bool = True
) -> Any:
    """Serve the items from a time, three to a page."""

    def answer(request: Request) -> Answer:
        since, start = (int(query_of(request).get(name, 0)) for name in ("since", "start"))
        rows = [{"id": number, "at": at} for number, at in enumerate(times) if at + is_inclusive > since]
        rest = rows[:: -1 if is_newest_first else 1][start:]
        link = f'</?since={since}&start={start + 3}>; rel="next"' if links and rest[3:] else ""
        return answering(rest[:3], link=link)(request)

    return answer


@pytest.mark.parametrize("is_newest_first", [True, False])
@pytest.mark.parametrize(("is_inclusive", "id"), [(True, "id"), (False, "id"), (False, None)])
def test_tied_cursor_values_lose_no_linked_items(id, is_inclusive: bool, is_newest_first: bool) -> None:
    generator, times, position = random.Random(0), [], None
    with serving(by_time(times, is_inclusive=is_inclusive, is_newest_first=is_newest_first)) as server:
        source = connectors.http(server.url, id=id, cursor={"since": "0.at" if is_newest_first else "-1.at"})
        for poll in range(1, 20):
            known, span = len(times), generator.choice([1, 4, 20])
            times += sorted(poll * 20 + generator.randrange(span) for _ in range(generator.randrange(20)))
            items, position = polled(source, position)
            assert sorted(item["id"] for item in items) == list(range(known, len(times)))
            assert position["cursor"] == {"since": times[-1]}
    assert len(server.requests) < 2 * len(times)


@pytest.mark.parametrize(("times", "count"), [([1, 2, 3, 3, 3, 4], 5), ([1, 2, 3, 4, 4], 5), ([5, 5], 2)])
def test_cursor_that_is_stuck_on_a_full_page_fails(cluster, times: list[int], count: int) -> None:
    with serving(by_time(times, is_inclusive=True, links=False)) as server:
        for _ in range(2):
            with fails_if(count < len(times), "full page"):
                rounds(cluster, server.url, id="id", cursor={"since": "-1.at"})
            assert len(values(cluster, "t")) == count


@pytest.mark.parametrize(
    ("stored", "content", "expected"),
    [
        ({"page": "p"}, {"page": None, "sync": "s"}, {"sync": "s"}),
        ({"page": "p", "sync": "s"}, {"sync": "s"}, {"sync": "s"}),
        ({"page": "p", "since": 7}, {}, {"since": 7}),
        ({"sync": "s"}, {}, {"sync": "s"}),
    ],
)
def test_finished_cursor_parameter_is_no_longer_sent(stored, content, expected) -> None:
    with serving(answering({"rows": [], **content})) as server:
        cursor = {"page": "page", "sync": "sync", "since": "rows.-1.at"}
        _, position = polled(connectors.http(server.url, items="rows", cursor=cursor), {"cursor": stored})
    assert position["cursor"] == expected and query_of(server.requests[-1]).keys() == expected.keys()


def test_cursor_on_the_last_linked_page_is_used() -> None:
    pages = {
        "/": answering({"rows": []}, link="</2>; rel=next"),
        "/2": answering({"rows": [1], "sync": "a"}),
        "/?sync=a": answering({"rows": [2], "sync": "a"}),
    }
    with serving(lambda request: pages[request.target](request)) as server:
        assert polled(connectors.http(server.url, items="rows", cursor={"sync": "sync"}), None)[0] == [1, 2]


@pytest.mark.parametrize("name", ["p[a b]", "p%5ba%20b%5d", "%70%5Ba+b%5D"])
def test_cursor_replaces_a_parameter_in_any_spelling(name: str) -> None:
    with serving(answering([])) as server:
        polled(connectors.http(f"{server.url}/?{name}=0", cursor={"p[a b]": "-1"}), {"cursor": {"p[a b]": 1}})
    assert [request.target for request in server.requests] == ["/?p%5Ba%20b%5D=1"]


@pytest.mark.parametrize("options", [{}, {"id": "id"}, {"cursor": {"since": "0.id"}}])
def test_failing_later_page_ends_at_the_retry_timeout(cluster, options: dict[str, Any]) -> None:
    def answer(request: Request) -> Answer:
        if request.target == "/3":
            return 500, {}, b""
        link = {"/": "</2>; rel=next", "/2": "</3>; rel=next"}.get(request.target, "")
        return answering([{"id": len(server.requests)}], link=link)(request)

    with serving(answer) as server, connectors.Worker(cluster) as worker:
        source = connectors.http(server.url, **options)
        worker.source("s", source, to="t", errors_retry_timeout=50, errors_retry_delay_max_ms=10)
        waiting.until(lambda: worker.status()[0].state == "FAILED")
        assert "500" in worker.status()[0].error


@pytest.mark.parametrize("next_page", [None, "next"])
def test_fresh_tokens_do_not_make_a_page_new(next_page: str | None) -> None:
    def answer(request: Request) -> Answer:
        link = "" if query_of(request) else f"/?token={len(server.requests)}"
        content = {"rows": [1], "next": link if next_page else None}
        return answering(content, etag='W/"a"', link=link and f"<{link}>; rel=next")(request)

    with serving(answer) as server:
        source = connectors.http(server.url, items="rows", next_page=next_page)
        items, position = polled(source, None)
        assert items == [1, 1] and polled(source, position)[0] == []


def test_stored_page_digests_with_targets_resume() -> None:
    with serving(paged([1, 2, 3], 2)) as server:
        source, position = connectors.http(server.url), {"seen": [seen_items.digest(b"/[1, 2]")]}
        items, position = polled(source, position)
        assert items == [3] and polled(source, position)[0] == []


def test_first_page_under_another_url_is_not_written_again() -> None:
    def answer(request: Request) -> Answer:
        page = int(query_of(request).get("page", 1))
        return answering([page], link=f"</?page={3 - page}>; rel=next")(request)

    with serving(answer) as server:
        assert polled(connectors.http(server.url), None)[0] == [1, 2]


ITEMS = [{"id": number} for number in range(1, 26)]


def api(parameter: str, start_of: Any, fields_of: Any, past_end: int = 200, **headers: str) -> Any:
    """Serve `ITEMS`, ten to a page. The functions get the parameter's value, and the index of the next item."""

    def answer(request: Request) -> Answer:
        start = start_of(query_of(request).get(parameter))
        content = {"rows": ITEMS[start : start + 10], **fields_of(start + 10)}
        return 200 if content["rows"] else past_end, headers, json.dumps(content).encode()

    return answer


def from_one(page: str | None) -> int:
    return 10 * int(page or 1) - 10


def at(offset: str | None) -> int:
    return int(offset or 0)


BY_PAGE, BY_OFFSET = {"page_parameter": "p"}, {"offset_parameter": "skip"}
# Each server, the options that read all of it, and whether it tells a source without them of the other pages.
APIS = {
    "silent": (api("p", from_one, lambda end: {}), BY_PAGE, False),
    "from_zero": (api("p", lambda page: 10 * int(page or 0), lambda end: {}), BY_PAGE, False),
    "clamped": (api("p", lambda page: min(20, from_one(page)), lambda end: {}), BY_PAGE, False),
    "not_found": (api("p", from_one, lambda end: {"count": 25}, 404), BY_PAGE, True),
    "pages": (api("p", from_one, lambda end: {"page": end // 10, "pages": 3}, 400), BY_PAGE, True),
    "total": (api("skip", at, lambda end: {"meta": {"count": 10, "total": 25}}), BY_OFFSET, True),
    "has_more": (api("skip", at, lambda end: {"hasMore": end < 25}, 400), BY_OFFSET, True),
    "page_header": (api("p", from_one, lambda end: {}, 400, **{"X-WP-TotalPages": "3"}), BY_PAGE, True),
    "page_header_from_zero": (
        api("p", lambda page: 10 * int(page or 0), lambda end: {}, 422, **{"X-Total-Pages": "3"}),
        BY_PAGE,
        True,
    ),
    "total_header": (api("skip", at, lambda end: {}, 416, **{"X-Total-Count": "25"}), BY_OFFSET, True),
    "total_size": (api("skip", at, lambda end: {"totalSize": 25, "done": end > 25}, 400), BY_OFFSET, True),
    "records_url": (
        lambda request: api("skip", at, lambda end: {"nextRecordsUrl": f"/q/{end}"} if end < 25 else {})(
            replace(request, target=request.target.replace("/q/", "/?skip="))
        ),
        {},
        False,
    ),
    "offset_token": (
        api(
            "offset", lambda token: at(token and token[4:]), lambda end: {"offset": f"itr/{end}" * (end < 25)}
        ),
        {},
        False,
    ),
    "unknown_token": (
        api("after", at, lambda end: {"next_cursor": end if end < 25 else None}),
        {"cursor": {"after": "next_cursor"}},
        True,
    ),
    "cursor": (api("cursor", at, lambda end: {"meta": {"next_cursor": str(end) * (end < 25)}}), {}, False),
    "token": (api("pageToken", at, lambda end: {"nextPageToken": end} if end < 25 else {}), {}, False),
    "link": (
        api("skip", at, lambda end: {"_links": {"next": {"href": f"?skip={end}" * (end < 25)}}}),
        {},
        False,
    ),
}


@pytest.mark.parametrize("id", ["id", None])
@pytest.mark.parametrize("name", APIS)
def test_all_pages_are_read_once_or_the_poll_fails(cluster, name: str, id: str | None) -> None:
    answer, options, tells = APIS[name]
    with serving(answer) as server:
        if tells:
            assert len(polled(connectors.http(server.url, items="rows", next_page=""), None)[0]) == 10
            with pytest.raises(ConnectorError, match="not all pages can be read"):
                rounds(cluster, server.url, items="rows", id=id)
        assert list(map(json.loads, rounds(cluster, server.url, items="rows", id=id, **options))) == ITEMS


PAGED = [
    {"data": {"total": 25, "page": 1}},
    {"a": {"b": {"c": {"hits": {"total": {"value": "25"}}}}}},
    {"response": {"numFound": 25}},
    {"nbPages": 3},
    {"meta": {"last_page": 3}},
    {"more": True},
    {"IsTruncated": True},
    {"exceededTransferLimit": True},
    {"isLast": False},
    {"done": False},
    {"data": {"after": "t3_x"}},
    {"metadata": {"continue": "x"}},
    {"cursor": "x", "count": 10, "limit": 50},
    {"LastEvaluatedKey": {"id": {"N": "10"}}},
    {"links": [{"rel": "self"}, {"rel": "next", "href": "/2"}]},
    {"older": "/?before=10"},
    {"next": None, "available": 25},
    {"page": 1},
    {"offset": 0, "limit": 10, "count": 10},
    {"X-Total": "25"},
    {"X-Next-Page": "2"},
    {"X-Ms-Continuation": "x"},
    {"Content-Range": "items 0-9/25"},
    {"Link": '</?page=3>; rel="last"'},
]
COMPLETE = [
    {"status": 200, "success": True, "took": 31, "last_updated": "2026-01-05", "country": 49, "account": 77},
    {"data": {"total": 10, "page": 1, "per_page": 10}},
    {"page": 1, "pages": 1},
    {"offset": 0, "limit": 50},
    {"count": 10, "next": None, "previous": None, "links": {"self": "/?page=1"}},
    {"pageInfo": {"hasNextPage": False, "endCursor": "x"}},
    {"isLast": True, "startAt": 0, "maxResults": 50},
    {"cursor": "", "more": False, "remaining": 0, "quota_remaining": 99},
    {"X-Total": "10", "X-Next-Page": "", "X-Page": "1", "X-RateLimit-Remaining": "59", "X-Cache-Hits": "12"},
    {"Content-Range": "items 0-9/10", "Accept-Ranges": "bytes", "X-Nextjs-Prerender": "1"},
]


@pytest.mark.parametrize("others", PAGED + COMPLETE, ids=str)
def test_sign_of_further_pages_fails_before_anything_is_written(cluster, others: dict[str, Any]) -> None:
    headers = {name: value for name, value in others.items() if "-" in name or name == "Link"}
    rows = [{"next": number, "total": 99} for number in range(10)]
    with serving(answering({"rows": rows} | ({} if headers else others), **headers)) as server:
        with fails_if(others in PAGED, '--page-parameter.*next_page=""'):
            rounds(cluster, server.url, items="rows")
        assert len(values(cluster, "t")) == (0 if others in PAGED else 10)
        if others in PAGED and not headers.keys() & {"Link"}:
            assert len(rounds(cluster, server.url, items="rows", next_page="")) == 10


def test_sign_is_found_next_to_a_list_in_a_list(cluster) -> None:
    with serving(answering([{"pages": 3}, [1, 2]])) as server, fails_if(True, "'0.pages'"):
        rounds(cluster, server.url, items="1")


@pytest.mark.parametrize("last", [{"total": 25}, {"has_more": True}])
def test_error_after_a_followed_page_does_not_advise_to_read_only_the_first(cluster, last) -> None:
    answer = api("skip", at, lambda end: {"next": "?skip=10"} if end == 10 else last)
    with serving(answer) as server, pytest.raises(ConnectorError, match="not all pages") as raised:
        rounds(cluster, server.url, items="rows")
    assert 'next_page=""' not in str(raised.value)


def test_ignored_page_parameter_fails(cluster) -> None:
    with (
        serving(APIS["silent"][0]) as server,
        pytest.raises(ConnectorError, match="ignores the parameter 'page'"),
    ):
        rounds(cluster, server.url, items="rows", page_parameter="page")


def test_numbers_of_the_data_are_no_totals(cluster) -> None:
    with serving(answering({"rows": [1], "total": 1})) as server:
        assert rounds(cluster, server.url, items="rows") == [b"1"]
        server.answer = answering({"total": 59, "has_more": True})
        assert len(rounds(cluster, server.url)) == 2
        server.answer = answering({"total": 59, "next": "Tuesday", "lines": [1]})
        assert len(rounds(cluster, server.url)) == 3
        for number, offset in enumerate(["+02:00", "UTC+2"], 2):
            server.answer = answering({"rows": [number], "offset": offset})
            assert len(rounds(cluster, server.url, items="rows")) == number + 2


@pytest.mark.parametrize(("pages", "fails"), [("1", False), ("2", True)])
def test_error_ends_the_list_only_after_the_stated_pages(cluster, pages: str, fails: bool) -> None:
    def answer(request: Request) -> Answer:
        status = 400 if query_of(request).get("p") == "2" else 200
        return status, {"x-wp-totalpages": pages}, b'{"rows": [1], "count": 1}'

    with serving(answer) as server, fails_if(fails, "400"):
        rounds(cluster, server.url, items="rows", **BY_PAGE)
    assert values(cluster, "t") == [b"1"]


@pytest.mark.parametrize("id", ["id", None])
@pytest.mark.parametrize("name", ["link", "token", "records_url", "has_more"])
def test_page_without_items_option_is_no_record(cluster, name: str, id: str | None) -> None:
    answer, options, _ = APIS[name]
    with serving(answer) as server:
        assert len(polled(connectors.http(server.url, next_page=""), None)[0]) == 1
        with pytest.raises(ConnectorError, match="--items rows"):
            rounds(cluster, server.url, id=id)
        assert list(map(json.loads, rounds(cluster, server.url, items="rows", id=id, **options))) == ITEMS


@pytest.mark.parametrize("failing_page", [None, "2"])
@pytest.mark.parametrize(
    ("content", "fails"),
    [
        ({"rows": None, "errors": [{"message": "timeout"}]}, True),
        ({"rows": None, "error": "timeout"}, True),
        ({"rows": [], "errors": ["timeout"]}, True),
        ({"rows": [], "success": False}, True),
        ({"rows": None, "errors": [], "error": None}, False),
        ({"rows": [], "error": {"code": "ok"}}, False),
    ],
)
def test_reported_error_is_not_the_end(cluster, content, fails: bool, failing_page: str | None) -> None:
    working = APIS["silent"][0]

    def answer(request: Request) -> Answer:
        return (answering(content) if query_of(request).get("p") == failing_page else working)(request)

    with serving(answer) as server:
        with fails_if(fails, "reports an error"):
            rounds(cluster, server.url, items="rows", id="id", **BY_PAGE)
        server.answer = working
        assert list(map(json.loads, rounds(cluster, server.url, items="rows", id="id", **BY_PAGE))) == ITEMS


def after_token(items: list[Any], name: str, path: str, is_on_last_page: bool) -> Any:
    """Serve the items after the ID in the parameter `name`, two to a page, with the last ID in the field `path`."""

    def answer(request: Request) -> Answer:
        after = query_of(request).get(name)
        rest = items[[str(item["id"]) for item in items].index(after) + 1 :] if after else items
        has_token = rest if is_on_last_page else rest[2:]
        return answering({"rows": rest[:2], path: rest[:2][-1]["id"] if has_token else None})(request)

    return answer


def written_ids(cluster: Any, url: str, **options: Any) -> list[int]:
    return sorted(json.loads(value)["id"] for value in rounds(cluster, url, items="rows", **options))


@pytest.mark.parametrize("id", ["id", None])
@pytest.mark.parametrize("history", ["short", "long", "interrupted"])
@pytest.mark.parametrize(
    ("name", "path", "is_on_last_page"),
    [("after", "token", False), ("after", "endCursor", True), ("starting_after", "rows.-1.id", True)],
)
def test_page_token_starts_over(cluster, monkeypatch, id, history: str, name, path, is_on_last_page) -> None:
    monkeypatch.setattr(seen_items, "UNLISTED_MIN", 1)
    items = [{"id": number} for number in range(1 if history == "short" else 9)]
    working, options = after_token(items, name, path, is_on_last_page), {"id": id, "cursor": {name: path}}
    with serving(lambda request: (500, {}, b"") if "=5" in request.target else working(request)) as server:
        if history == "interrupted":
            with pytest.raises(ConnectorError, match="500"):
                written_ids(cluster, server.url, **options)
        server.answer = working
        for index in (0, 0, 2, 99):
            items.insert(index, {"id": len(items)})
            assert written_ids(cluster, server.url, **options) == list(range(len(items)))
        assert written_ids(cluster, server.url, id="id", cursor={name: path}) == list(range(len(items)))


@pytest.mark.parametrize("id", ["id", None])
@pytest.mark.parametrize(
    ("name", "path", "is_on_last_page"),
    [
        ("since_id", "next", True),
        ("since_id", "next", False),
        ("after", "cursor", True),
        ("after", "rows.-1.id", True),
    ],
)
def test_other_cursor_resumes(cluster, id, name: str, path: str, is_on_last_page: bool) -> None:
    items = [{"id": number} for number in range(5)]
    with serving(after_token(items, name, path, is_on_last_page)) as server:
        for _ in range(3):
            items.append({"id": len(items)})
            assert written_ids(cluster, server.url, id=id, cursor={name: path}) == list(range(len(items)))
    assert [request.target for request in server.requests].count("/") == 1


@pytest.mark.parametrize(("id", "is_expired"), [("id", False), ("id", True), (None, False)])
def test_stored_page_token_is_dropped_if_the_topic_has_all_ids(cluster, id, is_expired: bool) -> None:
    items = [{"id": number} for number in (9, 0, 1, 2, 3, 4)]
    topic = cluster.create_topic("t", partitions=2)
    for number in range(4):
        topic.write(b'{"id": %d, "old": true}' % number, key=b"%d" % number, partition=0)
    if is_expired:
        topic[0].delete_records(1)
    with internal_producer(cluster) as producer:
        wait_until_stable(cluster, "s")
        producer.send("connect-offsets", b'{"after": 3}', key=key_of("s", "cursor", topic.topic_id))
    working, options = after_token(items, "after", "next", False), {"id": id, "cursor": {"after": "next"}}
    starts_over = bool(id) and not is_expired
    with serving(lambda request: (500, {}, b"") if "=0" in request.target else working(request)) as server:
        with fails_if(starts_over, "500"):
            written_ids(cluster, server.url, **options)
        server.answer = working
        for _ in range(2):
            assert written_ids(cluster, server.url, **options) == [*range(is_expired, 5), *[9] * starts_over]


def test_misspelled_page_token_fails_once_there_is_a_second_page(cluster) -> None:
    items = ITEMS[:2]
    with serving(after_token(items, "after", "next_token", False)) as server:
        assert written_ids(cluster, server.url, id="id", cursor={"after": "end"}) == [1, 2]
        items.append(ITEMS[2])
        with pytest.raises(ConnectorError, match="no 'end'"):
            written_ids(cluster, server.url, id="id", cursor={"after": "end"})
        assert written_ids(cluster, server.url, id="id", cursor={"after": "next_token"}) == [1, 2, 3]


@pytest.mark.parametrize("options", [{}, {"cursor": {"since": "0.id"}}, {"cursor": {"after": "next"}}])
@pytest.mark.parametrize("stored", [None, ["open"], ["closed", "open"]])
def test_item_that_changes_back_is_written_again(options, stored: list[str] | None) -> None:
    position = stored and {"seen": [seen_items.digest(b'1\n"%b"' % status.encode()) for status in stored]}
    written = []
    with serving() as server:
        source = connectors.http(server.url, id=["id", "status"], **options)
        for status in ("open", "closed", "closed", "open", "open", "closed"):
            server.answer = answering([{"id": 1, "status": status}])
            items, position = polled(source, position)
            written += [item["status"] for item in items]
    assert written == ["open", "closed", "open", "closed"][bool(stored) :]


def test_change_back_is_noticed_after_an_interrupted_poll(cluster) -> None:
    with serving() as server:
        for status, link in [("open", ""), ("closed", "<http://[>; rel=next"), ("open", "")]:
            server.answer = answering([{"id": 1, "status": status}], link=link)
            with fails_if(bool(link), "invalid URL"):
                rounds(cluster, server.url, id=["id", "status"])
    assert [json.loads(value)["status"] for value in values(cluster, "t")] == ["open", "closed", "open"]


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ({"id": "id"}, [1, 2, 3]),
        ({"cursor": {"since": "-1.id"}}, [1, 2, 3]),
        ({"append": True}, [1, 2, 1, 2, 3]),
    ],
)
def test_poll_stops_before_it_repeats_items(cluster, options: dict[str, Any], expected: list[int]) -> None:
    def answer(request: Request) -> Answer:
        return answering(ITEMS[at(query_of(request).get("since")) : count])(request)

    count = 2
    with serving(answer) as server:
        rounds(cluster, server.url)
        count = 3
        with pytest.raises(ConnectorError, match=r"--id.*cursor.*--append"):
            rounds(cluster, server.url)
        found = rounds(cluster, server.url, 1 if "append" in options else 2, **options)
    assert [json.loads(value)["id"] for value in found] == expected
