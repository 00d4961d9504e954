"""The HTTP server that the web console and the schema registry share."""

import socket
import sys
from http.client import HTTPConnection

import pytest

from streamlog.errors import ConfigError, ListenerError, UnsupportedOperationError
from streamlog.runtime.http_server import HttpServer, foreign_request_problem, is_loopback

pytest.importorskip("waitress")


def echo(environ, start_response):
    body = environ["REQUEST_URI"].encode()
    start_response("200 OK", [("Content-Length", str(len(body)))])
    return [body]


def start(port=0):
    return HttpServer(echo, port=port, feature="the echo server", extra="ui")


def test_serves_until_closed_even_with_an_open_connection():
    closed = []
    with start() as server:
        server.on_close = lambda: closed.append(True)
        connection = HTTPConnection("127.0.0.1", server.port, timeout=60)
        connection.request("GET", "/a%2Fb")
        assert connection.getresponse().read() == b"/a%2Fb"
        assert server.url == f"http://127.0.0.1:{server.port}"
    server.close()
    assert closed == [True]
    assert connection.sock.recv(1) == b""
    connection.close()


def test_port_in_use_is_reported():
    with socket.create_server(("127.0.0.1", 0)) as taken, pytest.raises(ListenerError, match="echo server"):
        start(taken.getsockname()[1])


@pytest.mark.parametrize("port", [-1, 65536, "80", True])
def test_invalid_port_is_rejected(port):
    with pytest.raises(ConfigError, match="port"):
        start(port)


def test_missing_extra_is_named(monkeypatch):
    monkeypatch.setitem(sys.modules, "waitress", None)
    with pytest.raises(UnsupportedOperationError, match=r"streamlog-embedded\[ui\]"):
        start()


def test_only_local_names_are_loopback():
    assert [is_loopback(host) for host in ("127.0.0.1", "::1", "localhost", "", "example")] == [
        *(True, True, True, False, False)
    ]


# Waitress 3.1 rejects most of these itself, but earlier versions pass them to the application.
@pytest.mark.parametrize("host", ["", "::1", "[::1", "localhost:port", "localhost:80@other.example"])
def test_malformed_host_is_rejected(host):
    assert "accepts only localhost" in foreign_request_problem({"HTTP_HOST": host})
