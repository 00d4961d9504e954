"""Run a WSGI application on Waitress in background threads, for the web console and the schema registry."""

import os
from collections.abc import Callable, Mapping
from importlib import import_module
from types import SimpleNamespace
from typing import Any, Final, Self
lazy import re
lazy import socket
lazy from ipaddress import ip_address

from streamlog.errors import ConfigError, ListenerError, UnsupportedOperationError
from streamlog.runtime import ThreadTask, new_lock, platform
from streamlog.runtime.hooks import forks
from streamlog.runtime.platform.sockets import SOCKETS_MAX

BODY_BYTES_MAX: Final = 16 * 1024 * 1024
CONNECTIONS_MAX: Final = SOCKETS_MAX or 500
_POLL_SECONDS: Final = 1


def require(module: str, feature: str, extra: str) -> Any:
    """Import and return a module that an optional extra installs.

    Raises:
        UnsupportedOperationError: The module is missing. The message names `feature` and the extra.
    """
    try:
        return import_module(module)
    except ImportError as error:
        raise UnsupportedOperationError(
            f"{feature} requires the {extra!r} extra: pip install 'streamlog-embedded[{extra}]'", extra=extra
        ) from error


def is_loopback(host: str) -> bool:
    """Return whether only this machine can reach a host name or address."""
    try:
        return ip_address(host).is_loopback
    except ValueError:
        return host.lower() == "localhost"


def foreign_request_problem(environ: Mapping[str, Any]) -> str | None:
    """Explain why a server on a loopback address must reject a WSGI request, or return None.

    A web page can reach such a server through the user's browser. Its requests then have another `Origin`
    or, after DNS rebinding, another `Host`.
    """
    host, origin = environ.get("HTTP_HOST", "").lower(), environ.get("HTTP_ORIGIN")
    found = re.fullmatch(r"(?:\[([^]]+)\]|([^:]+))(?::\d+)?", host)
    if found is None or not is_loopback(found[1] or found[2]):
        return "accepts only localhost or a loopback address, such as 127.0.0.1, as its host name"
    # A page that sends no referrer posts its own forms with the origin "null". Pages cannot set Sec-Fetch-Site.
    if (
        origin is None
        or origin.lower() == f"http://{host}"
        or environ.get("HTTP_SEC_FETCH_SITE") == "same-origin"
    ):
        return None
    return "accepts no requests from web pages of another origin"


class HttpServer:
    """A running HTTP server. It stops when a `with` block exits.

    Attributes:
        url: The server's address, such as `http://127.0.0.1:8081`.
        port: The port that the server listens on.
        on_close: An optional function that is called once, after the server has stopped.
    """

    def __init__(
        self,
        application: Callable[..., Any],
        host: str = "127.0.0.1",
        port: int = 0,
        *,
        feature: str,
        extra: str,
        threads: int = 4,
        body_bytes_max: int = BODY_BYTES_MAX,
    ) -> None:
        """Start the server. It accepts connections as soon as this returns.

        Args:
            application: A WSGI application, such as a Flask object.
            host: The address to listen on.
            port: The port to listen on, or 0 for a free one.
            feature: The name of the server in error messages, such as "the web console".
            extra: The extra to recommend if Waitress is missing.
            threads: The number of requests that can be handled concurrently.
            body_bytes_max: The size above which a request is rejected with status 413.

        Raises:
            ListenerError: The address is unavailable.
            ConfigError: `port` is not a port number.
            UnsupportedOperationError: Waitress is not installed.
        """
        waitress = require("waitress", feature, extra)
        self._socket = _bound(host, port, feature)
        self.port: int = self._socket.getsockname()[1]
        self.url = f"http://[{host}]:{self.port}" if ":" in host else f"http://{host}:{self.port}"
        self.on_close: Callable[[], object] | None = None
        self._channels: dict[int, Any] = {}
        self._server = waitress.create_server(
            application,
            map=self._channels,
            sockets=[self._socket],
            threads=threads,
            ident="streamlog",
            connection_limit=CONNECTIONS_MAX,
            max_request_body_size=body_bytes_max,
            log_socket_errors=False,
        )
        # Waitress logs a warning whenever a request has to wait for a thread, which is normal here.
        self._server.task_dispatcher.queue_logger = SimpleNamespace(warning=lambda *_: None)
        self._loop = import_module("waitress.wasyncore")
        self._pid, self._closing, self._is_stopping = os.getpid(), new_lock(), False
        self._thread = ThreadTask(f"streamlog-http-{self.port}", self._serve)

    def __repr__(self) -> str:
        return f"<HttpServer {self.url}{' closed' if self._is_stopping else ''}>"

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _serve(self) -> None:
        while not self._is_stopping:
            self._loop.loop(timeout=_POLL_SECONDS, use_poll=True, map=self._channels, count=1)

    def close(self) -> None:
        """Wait up to five seconds for running requests, then release the port. This method is idempotent."""
        if os.getpid() != self._pid:  # a forked child has none of the threads
            return
        with self._closing:
            if self._is_stopping:
                return
            server = self._server
            server.task_dispatcher.shutdown()
            self._is_stopping = True
            server.pull_trigger()
            self._thread.join()
            server.pull_trigger = lambda: None  # a request that is still running must not use the closed pipe
            self._loop.close_all(self._channels, ignore_all=True)
        if self.on_close is not None:
            self.on_close()


def _bound(host: str, port: int, feature: str) -> socket.socket:
    """Return a socket that listens on the address."""
    if isinstance(port, bool) or not isinstance(port, int) or not 0 <= port <= 65535:
        raise ConfigError(
            f"invalid port={port!r} for {feature}: expected an integer from 0 to 65535",
            option="port",
            value=port,
            allowed="0 to 65535",
        )
    try:
        bound = socket.create_server((host, port), family=socket.AF_INET6 if ":" in host else socket.AF_INET)
        forks.keep_from_children(bound)
        return bound
    except OSError as error:
        reason = os.strerror(code) if (code := platform.errno_of(error.errno or 0)) > 0 else error
        raise ListenerError(
            f"cannot start {feature} on {host}:{port}: {reason}; choose another port, or 0 for any free one"
        ) from error
