"""The HTTP client that the connectors share: redirects, proxies, Retry-After and stopping."""

import os
import threading
from base64 import b64encode
from collections.abc import Iterator

import pytest

from streamlog import connectors
from streamlog.connectors.servers import http_client
from streamlog.connectors.servers.http_client import AwayError, HttpClient, Response
from streamlog.connectors.servers.http_urls import proxy_for
from streamlog.errors import ConfigError, ConnectorError
from tests.connectors.http_server import Answer, Request, serving
from tests.support import waiting

pytest.importorskip("urllib3")

DATE = "Wed, 01 Jan 2020 00:00:00 GMT"


@pytest.fixture(autouse=True)
def without_proxies(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)


@pytest.mark.parametrize(
    ("status", "headers", "delay_ms"),
    [
        (503, {"retry-after": " 120 "}, 120_000),
        (429, {"retry-after": "1.5"}, 1_500),
        (429, {"retry-after": "9" * 400}, 86_400_000),
        (429, {"retry-after": "soon"}, 0),
        (503, {"retry-after": "Wed, 01 Jan 2020 00:01:00 GMT", "date": DATE}, 60_000),
        (503, {"retry-after": "Wed Jan  1 00:01:00 2020", "date": DATE}, 60_000),
        (403, {"retry-after": "30"}, 30_000),
        (403, {"x-ratelimit-remaining": "0", "x-ratelimit-reset": "1577836809", "date": DATE}, 9_000),
        (403, {"x-ratelimit-remaining": "9", "x-ratelimit-reset": "1577836809"}, None),
        (404, {"x-ratelimit-remaining": "0", "x-ratelimit-reset": "5"}, None),
        (401, {"retry-after": "30"}, None),
        (407, {}, None),
    ],
)
def test_failures_and_their_retry_delays(status: int, headers: dict[str, str], delay_ms: int | None) -> None:
    error = HttpClient("http://127.0.0.1:1/").failure(Response(status, headers, b"", "/"))
    assert type(error) is (ConnectorError if delay_ms is None else AwayError)
    assert getattr(error, "retry_after_ms", None) == delay_ms


@pytest.mark.parametrize("status", [301, 302, 303, 307, 308])
def test_write_follows_only_redirects_that_keep_its_body(status: int) -> None:
    def answer(request: Request) -> Answer:
        return (status, {"location": "new"}, b"") if request.target == "/a/old" else (200, {}, b"")

    with serving(answer) as server:
        response = HttpClient(server.url).request("POST", "/a/old", b"x")
    expected = ["/a/old", "/a/new"] if status >= 307 else ["/a/old"]
    assert [(one.method, one.target, one.body) for one in server.requests] == [
        ("POST", target, b"x") for target in expected
    ]
    assert response.status == (200 if status >= 307 else status)


def test_redirect_loop_is_an_error() -> None:
    loop = 302, {"location": "/"}, b""
    with serving(lambda request: loop) as server, pytest.raises(ConnectorError, match="more than 10 times"):
        HttpClient(server.url).request("GET", "/")


def test_truncated_response_is_transient() -> None:
    with (
        serving(lambda request: (200, {"content-length": "3"}, iter([b"12"]))) as server,
        pytest.raises(AwayError),
    ):
        HttpClient(server.url).request("GET", "/")


def test_request_goes_through_the_proxy(monkeypatch: pytest.MonkeyPatch) -> None:
    with serving() as server, serving(lambda request: (407, {}, b"")) as proxy:
        monkeypatch.setenv("ALL_PROXY", proxy.url.replace("http://", "ann:geheim@"))
        client = HttpClient(server.url)
        message = str(client.failure(client.request("GET", "/a?b")))
        with pytest.raises(ConnectorError, match="407"):
            HttpClient(server.url.replace("http:", "https:")).request("GET", "/")
    assert f"through the proxy {proxy.url}" in message and "geheim" not in message
    assert [(one.method, one.target) for one in proxy.requests] == [
        ("GET", f"{server.url}/a?b"),
        ("CONNECT", server.url.removeprefix("http://")),
    ]
    credentials = f"Basic {b64encode(b'ann:geheim').decode()}"
    assert [one.headers["proxy-authorization"] for one in proxy.requests] == [credentials] * 2
    assert server.requests == []


@pytest.mark.parametrize(
    ("origin", "no_proxy", "is_direct"),
    [
        ("http://api.example.org", "example.org", True),
        ("http://api.example.org", "other, .example.org:80", True),
        ("http://badexample.org", "example.org", False),
        ("http://10.1.2.3:9200", "10.0.0.0/8", True),
        ("http://[::1]:9200", "::1", True),
        ("http://11.1.2.3", "10.0.0.0/8", False),
        ("http://example.org", "*", True),
        ("https://example.org", "other", True),  # http_proxy does not apply to HTTPS
    ],
)
def test_no_proxy(origin: str, no_proxy: str, is_direct: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("http_proxy", "http://127.0.0.1:1")
    monkeypatch.setenv("no_proxy", no_proxy)
    assert (proxy_for(origin) is None) == is_direct


def test_socks_proxy_is_rejected(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("all_proxy", "socks5://127.0.0.1:1")
    with pytest.raises(ConfigError, match="no_proxy"):
        proxy_for("http://example.org")


@pytest.fixture
def finished() -> Iterator[threading.Event]:
    event = threading.Event()
    yield event
    event.set()


def endless(ended: threading.Event) -> Iterator[bytes]:
    while not ended.wait(0.02):
        yield b" "


@pytest.mark.parametrize("sends_headers", [True, False])
@pytest.mark.parametrize("kind", ["source", "sink"])
def test_connector_stops_while_a_response_is_pending(
    cluster, kind: str, sends_headers: bool, finished, monkeypatch: pytest.MonkeyPatch
) -> None:
    def answer(request: Request) -> Answer:
        if not sends_headers:
            finished.wait()
        return 200, {}, endless(finished)

    monkeypatch.setattr(http_client, "WRITE_GRACE_MS", 10)
    cluster.create_topic("t")
    with cluster.producer() as producer:
        producer.send("t", b"1")
    with serving(answer) as server, connectors.Worker(cluster) as worker:
        if kind == "source":
            worker.source("s", connectors.http(server.url), to="t")
        else:
            worker.sink("s", connectors.webhook(server.url), "t")
        waiting.until(lambda: server.requests)
        worker.stop("s")
        assert worker.status()[0].state == "STOPPED" and not worker.offsets("s")


def test_endless_response_is_reported(finished, monkeypatch: pytest.MonkeyPatch) -> None:
    with serving(lambda request: (200, {"content-type": "text/event-stream"}, endless(finished))) as server:
        with pytest.raises(ConnectorError, match="server-sent events"):
            HttpClient(server.url).request("GET", "/")
        server.answer = lambda request: (200, {}, endless(finished))
        monkeypatch.setattr(http_client, "RESPONSE_SECONDS_MAX", 0)
        with pytest.raises(AwayError, match="did not end within"):
            HttpClient(server.url).request("GET", "/")
