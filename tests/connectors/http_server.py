"""An HTTP server for tests, which listens on a free loopback port and records its requests."""

import gzip
import ssl
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer


@dataclass
class Request:
    """A received request. The body is decompressed."""

    method: str
    target: str
    headers: dict[str, str]
    body: bytes


Answer = tuple[int, dict[str, str | list[str]], bytes | Iterator[bytes]]
"""A status, headers and a body. A list repeats a header, and an iterator streams the body."""


class Server:
    """A running server. `answer` creates the response to a request, and may be replaced at any time."""

    def __init__(self, url: str, answer: Callable[[Request], Answer]) -> None:
        self.url = url
        self.answer = answer
        self.requests: list[Request] = []

    @property
    def bodies(self) -> list[bytes]:
        return [request.body for request in self.requests]


def fine(request: Request) -> Answer:
    return 200, {}, b""


@contextmanager
def serving(
    answer: Callable[[Request], Answer] = fine, context: ssl.SSLContext | None = None
) -> Iterator[Server]:
    class Handler(BaseHTTPRequestHandler):
        protocol_version = "HTTP/1.1"
        disable_nagle_algorithm = True

        def handle_one_request(self) -> None:
            try:
                super().handle_one_request()
            except ConnectionError, ssl.SSLError:
                self.close_connection = True

        def do_any(self) -> None:
            body = self.rfile.read(int(self.headers.get("content-length", 0)))
            if self.headers.get("content-encoding") == "gzip":
                body = gzip.decompress(body)
            headers = {name.lower(): value for name, value in self.headers.items()}
            request = Request(self.command, self.path, headers, body)
            server.requests.append(request)
            status, sent, content = server.answer(request)
            self.send_response_only(status)
            length = {"content-length": str(len(content))} if isinstance(content, bytes) else {}
            for name, values in {**length, **sent}.items():
                for value in [values] if isinstance(values, str) else values:
                    self.send_header(name, value)
            self.end_headers()
            for chunk in [content] if isinstance(content, bytes) else content:
                self.wfile.write(chunk)
            self.close_connection = not length

        do_GET = do_POST = do_PUT = do_CONNECT = do_any

        def log_message(self, *_: object) -> None:
            pass

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as listener:
        listener.daemon_threads = True
        if context is not None:
            listener.socket = context.wrap_socket(listener.socket, server_side=True)
        scheme = "http" if context is None else "https"
        server = Server(f"{scheme}://127.0.0.1:{listener.server_port}", answer)
        thread = threading.Thread(target=listener.serve_forever, args=(0.01,), daemon=True)
        thread.start()
        try:
            yield server
        finally:
            listener.shutdown()
            thread.join()
