"""A failed request of the HTTP source changes only how long a poll takes."""

import json
from collections import Counter
from urllib.parse import parse_qsl

import pytest

from streamlog import connectors
from streamlog.connectors.servers.http_source import PAGE_FAILURES_MAX
from streamlog.errors import ConnectorError
from tests.connectors import importing
from tests.connectors.conftest import values
from tests.connectors.http_server import serving
from tests.support import waiting

pytest.importorskip("urllib3")

PAGES = [0, 1, 2, 3]
SOURCES = {
    "links": {},
    "ids": {"id": "id"},
    "next_page": {"next_page": "more"},
    "cursor": {"cursor": {"page": "cursor"}},
    "cursor_and_links": {"cursor": {"since": "rows.0.id"}},
}
FAILURES = {
    "rate_limit": (429, {"retry-after": "0"}, b""),
    "gateway": (502, {}, b""),
    "truncated": (200, {}, b'{"rows": ['),
    "not_ready": (202, {}, b""),
}
UNAVAILABLE = 503, {}, b""


class Api:
    """A list with one item per page. A page first responds with each of its `failures`."""

    def __init__(self, failures=(), has_etags=False):
        self.failures = {page: list(responses) for page, responses in dict(failures).items()}
        self.has_etags = has_etags
        self.requested = []

    def __call__(self, request):
        query = dict(parse_qsl(request.target.partition("?")[2]))
        if "since" in query:
            return 200, {}, b'{"rows": []}'
        page = int(query.get("page", 0))
        self.requested.append(page)
        if self.failures.get(page):
            return self.failures[page].pop(0)
        content = {"rows": [{"id": page}]}
        headers = {"etag": f'"{page}"'} if self.has_etags else {}
        if page + 1 in PAGES:
            content.update(more=f"/?page={page + 1}", cursor=page + 1)
            headers["link"] = f"</?page={page + 1}>; rel=next"
        return 200, headers, json.dumps(content).encode()


def ids(cluster):
    return [json.loads(value)["id"] for value in values(cluster, "t")]


def poll(cluster, api, wrap=lambda source: source, retry_timeout_ms=-1, **options):
    """Run one poll, and return all IDs in the topic."""
    with serving(api) as server:
        source = wrap(connectors.http(server.url, items="rows", **options))
        importing.copy(cluster, source, errors_retry_delay_max_ms=1, errors_retry_timeout=retry_timeout_ms)
    return ids(cluster)


@pytest.mark.parametrize("failure", FAILURES.values(), ids=FAILURES)
@pytest.mark.parametrize("options", SOURCES.values(), ids=SOURCES)
def test_each_page_is_resumed(cluster, options, failure):
    api = Api({page: [failure] * (PAGE_FAILURES_MAX - 1) for page in PAGES})
    assert poll(cluster, api, **options) == PAGES
    assert api.requested == sorted(PAGES * PAGE_FAILURES_MAX)


def test_a_wrapped_source_resumes(cluster):
    def wrap(source):
        return lambda position: (batch for batch in source(position))

    assert poll(cluster, Api({2: [UNAVAILABLE]}), wrap) == PAGES


def test_the_pages_before_a_failure_are_remembered_for_the_next_poll(cluster):
    assert poll(cluster, Api({2: [UNAVAILABLE]}, has_etags=True)) == PAGES
    assert poll(cluster, Api({3: [UNAVAILABLE]}, has_etags=True)) == PAGES
    assert poll(cluster, Api(has_etags=True)) == PAGES


@pytest.mark.parametrize(
    "failures", [[UNAVAILABLE] * 5, [UNAVAILABLE, (410, {}, b"expired")]], ids=["five", "expired_link"]
)
def test_the_poll_starts_over(cluster, failures):
    api = Api({2: failures})
    assert poll(cluster, api, id="id") == PAGES
    assert api.requested == [0, 1, *[2] * len(failures), *PAGES]


def test_a_page_that_is_rejected_without_a_retry_stops_the_connector(cluster):
    api = Api({2: [UNAVAILABLE, *[(404, {}, b"")] * 2]})
    with pytest.raises(ConnectorError, match="404"):
        poll(cluster, api, id="id")
    assert api.requested == [0, 1, 2, 2, 0, 1, 2]


@pytest.mark.parametrize("has_new_items", [True, False])
def test_only_a_further_page_resets_the_retries(cluster, caplog, has_new_items):
    if not has_new_items:
        poll(cluster, Api(), id="id")
    caplog.set_level("INFO", "streamlog.connectors")
    poll(cluster, Api({1: [UNAVAILABLE], 2: [UNAVAILABLE] * 6}), id="id")
    events = [
        "recovered" if "recovered" in line else "retry" for line in caplog.messages if "connector" in line
    ]
    assert events == ["retry", "recovered", *["retry"] * 6, "recovered"]


def test_a_longer_wait_than_the_retry_timeout_fails_immediately(cluster):
    with pytest.raises(ConnectorError, match="429"):
        poll(cluster, Api({2: [(429, {"retry-after": "60"}, b"")]}), retry_timeout_ms=30_000)
    assert ids(cluster) == [0, 1]


def test_a_restart_ends_the_backoff_and_starts_at_the_first_page(cluster):
    api = Api({2: [(429, {"retry-after": "3600"}, b"")]})
    with serving(api) as server, connectors.Worker(cluster) as worker:
        worker.source("s", connectors.http(server.url, items="rows", id="id"), to="t")
        waiting.until(lambda: worker.status()[0].state == "RETRYING")
        worker.restart("s")
        waiting.until(lambda: ids(cluster) == PAGES)
    assert api.requested == [0, 1, 2, *PAGES]


def test_a_connector_that_is_paused_during_the_backoff_keeps_its_page(cluster):
    def answer(request):
        if len(api.requested) == 2:
            worker.pause("s")
        return api(request)

    api = Api({2: [UNAVAILABLE]})
    with serving(answer) as server, connectors.Worker(cluster) as worker:
        worker.source("s", connectors.http(server.url, items="rows"), to="t", errors_retry_delay_max_ms=1)
        waiting.until(lambda: worker.status()[0].state == "PAUSED" and len(api.requested) == 3)
        worker.resume("s")
        waiting.until(lambda: ids(cluster) == PAGES)
    assert api.requested == [0, 1, 2, 2, 3]


@pytest.mark.parametrize("failing_page", [1, 2, 3])
@pytest.mark.parametrize(("status", "passes"), [(429, 1), (504, 2)])
def test_a_scroll_starts_over_only_if_a_page_may_be_lost(cluster, failing_page, status, passes):
    state = Counter()

    def answer(request):
        state["passes"] += request.target == "/"
        page = 0 if request.target == "/" else state["page"] + 1
        is_failing = page == failing_page and not state["failures"]
        state["failures"] += is_failing
        if not (is_failing and status == 429):
            state["page"] = page
        rows = [{"id": page}] if page in PAGES else []
        return (
            status if is_failing else 200,
            {"link": "</?scroll>; rel=next"},
            json.dumps({"rows": rows}).encode(),
        )

    assert sorted(poll(cluster, answer, id="id")) == PAGES
    assert state["passes"] == passes
