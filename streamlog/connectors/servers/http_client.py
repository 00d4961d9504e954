"""An HTTP client for a single server, with authentication, redirects, proxies and limits.

Invariants:
 1. Requests go only to the scheme, host and port of the URL, so a redirect cannot leak credentials.
 2. Errors name only the origin, because the path and query of a webhook are as secret as a password.
 3. A response is limited in time, and in size after decompression.
 4. An unresponsive server cannot keep a connector from stopping. Each request runs in its own thread, which
    the connector can abandon.

Sources: urllib3 2; RFC 9110 (status codes, redirects).
"""

import re
from collections.abc import Mapping
from contextlib import suppress
from typing import Any, Final
lazy import gzip
lazy from urllib.parse import urljoin

import msgspec

from streamlog.connectors.running.connector import IS_STOPPING
from streamlog.connectors.running.sink import Sink
from streamlog.errors import ConfigError, ConnectorError
from streamlog.record import Record
from streamlog.runtime import ThreadTask
from streamlog.runtime.clock import SystemClock
from streamlog.version import VERSION
lazy from streamlog.connectors.running.extras import library
lazy from streamlog.connectors.servers.http_headers import media_type, retry_after_ms, validated
lazy from streamlog.connectors.servers.http_urls import parse_url, proxy_for

CONNECT_SECONDS: Final = 10
READ_SECONDS: Final = 60
"""The longest time to wait for data from a server."""
RESPONSE_SECONDS_MAX: Final = 300
RESPONSE_BYTES_MAX: Final = 64 * 1024 * 1024
STOP_CHECK_MS: Final = 100
WRITE_GRACE_MS: Final = 5_000
"""The time that a stopping connector waits for the response to a write, which it must otherwise repeat."""
TRANSIENT: Final = frozenset({408, 421, 425, 429, *range(500, 600)})
"""Status codes that indicate a transient failure."""
REDIRECTS: Final = frozenset({301, 302, 303, 307, 308})
METHOD_PRESERVING_REDIRECTS: Final = frozenset({307, 308})
REDIRECTS_MAX: Final = 10
QUOTED_CHARACTERS_MAX: Final = 300
COMPRESSION_LEVEL: Final = 1
_SETUP_ERROR: Final = re.compile(
    r"CERTIFICATE_VERIFY_FAILED|ALERT_(CERTIFICATE|BAD_CERTIFICATE|UNKNOWN_CA)|WRONG_VERSION_NUMBER"
    r"|Tunnel connection failed: 40[37]|No such file or directory"
)
"""Matches connection errors that indicate wrong certificates, wrong proxy credentials or a wrong scheme."""


class AwayError(ConnectionError):
    """The server is unreachable or temporarily unavailable.

    Attributes:
        retry_after_ms: The delay that the server requested before a retry.
        is_rejected: Whether the server is known not to have executed the request.
    """

    def __init__(self, message: str, retry_after_ms: int = 0, *, is_rejected: bool = False) -> None:
        super().__init__(message)
        self.is_rejected = is_rejected
        self.retry_after_ms = retry_after_ms


class Response(msgspec.Struct, frozen=True):
    """An HTTP response. Header names are lowercase, and repeated headers are joined with commas."""

    status: int
    headers: Mapping[str, str]
    body: bytes
    target: str
    """The request target that produced the response, after any redirects."""


class HttpClient:
    """A client for one server that adds the configured headers to every request."""

    def __init__(
        self,
        url: str,
        headers: Mapping[str, str] | None = None,
        *,
        compression: bool = False,
        ssl_ca_location: str | None = None,
        ssl_certificate_location: str | None = None,
        ssl_key_location: str | None = None,
    ) -> None:
        self._urllib3 = library("urllib3", "connectors to HTTP servers need urllib3", "connect", "url")
        self.origin, self.target, authorization = parse_url(url)
        self._headers = {
            "user-agent": f"streamlog/{VERSION}",
            "accept-encoding": "gzip",
            **({"authorization": authorization} if authorization else {}),
            **validated(headers or {}),
        }
        self._compression = compression
        tls = {
            "ca_certs": ssl_ca_location,
            "cert_file": ssl_certificate_location,
            "key_file": ssl_key_location,
        }
        self._tls = {name: value for name, value in tls.items() if value is not None}
        self._proxy = proxy_for(self.origin)
        self._route = self.origin + (f" (through the proxy {self._proxy.origin})" if self._proxy else "")
        self._pools: Any = None
        self._has_responded = False

    def close(self) -> None:
        """Close the connections. They are reopened on demand."""
        if self._pools is not None:
            self._pools.connection_from_url(self.origin).close()
            self._pools = None

    def resolve(self, link: str, base: str) -> str:
        """Resolve a link in the response to `base`, and return its request target on this server.

        Raises:
            ConnectorError: The link points to a different origin.
        """
        try:
            origin, target, _ = parse_url(urljoin(self.origin + base, link))
        except ConfigError, ValueError:
            raise ConnectorError(f"{self.origin} links or redirects to an invalid URL") from None
        if origin != self.origin:
            raise ConnectorError(
                f"{self.origin} links or redirects to {origin}. Requests go only to the configured server; "
                "if the other one is intended, configure its URL"
            )
        return target

    def request(
        self, method: str, target: str, body: bytes | None = None, headers: Mapping[str, str] | None = None
    ) -> Response:
        """Send a request, follow redirects, and return the response regardless of its status.

        A write follows only 307 and 308. The other redirects would turn it into a GET and lose its body.

        Raises:
            AwayError: The server did not respond, or the connector is stopping.
            ConnectorError: The response is too large, or a redirect or the TLS or proxy setup is invalid.
        """
        sent = {**self._headers, **(headers or {})}
        if body is not None and self._compression:
            body = gzip.compress(body, COMPRESSION_LEVEL)
            sent["content-encoding"] = "gzip"
        followed = REDIRECTS if method == "GET" else METHOD_PRESERVING_REDIRECTS
        for _ in range(REDIRECTS_MAX + 1):
            response = self._exchange(method, target, body, sent)
            if response.status not in followed or "location" not in response.headers:
                return response
            target = self.resolve(response.headers["location"], target)
        raise ConnectorError(f"{self.origin} redirected a request more than {REDIRECTS_MAX} times")

    def failure(self, response: Response) -> Exception:
        """Return the exception for a failed response: `AwayError` if transient, else `ConnectorError`."""
        quoted = " ".join(response.body[: 4 * QUOTED_CHARACTERS_MAX].decode("utf-8", "replace").split())
        for target in (response.target, self.target):
            quoted = quoted.replace(target, "/...") if len(target) > 1 else quoted
        message = f"{self._route} responded with {response.status}: {quoted[:QUOTED_CHARACTERS_MAX]}"
        message = message.removesuffix(": ")
        delay_ms = retry_after_ms(response.headers)
        # Some APIs report a rate limit with 403. Their rate limit headers also accompany unrelated errors.
        is_postponed = response.status == 403 or ("retry-after" in response.headers and response.status > 403)
        if response.status in TRANSIENT or (is_postponed and delay_ms is not None):
            return AwayError(
                message, delay_ms or 0, is_rejected=response.status < 500 or response.status == 503
            )
        if response.status in REDIRECTS and "location" in response.headers:
            try:
                self.resolve(response.headers["location"], response.target)
            except ConnectorError as error:
                return error
            return ConnectorError(f"{message}; this redirect would drop the request's body, so use its URL")
        return ConnectorError(message)

    def _connect(self) -> Any:
        urllib3 = self._urllib3
        options = {"timeout": urllib3.Timeout(connect=CONNECT_SECONDS, read=READ_SECONDS), **self._tls}
        if self._proxy is None:
            return urllib3.PoolManager(**options)
        headers = {"proxy-authorization": self._proxy.authorization} if self._proxy.authorization else {}
        return urllib3.ProxyManager(self._proxy.origin, proxy_headers=headers, **options)

    def _exchange(self, method: str, target: str, body: bytes | None, headers: dict[str, str]) -> Response:
        if self._pools is None:
            self._pools = self._connect()
        exchange = _Exchange(self._pools, method, self.origin + target, body, headers)
        try:
            exchange.wait(0 if method == "GET" else WRITE_GRACE_MS)
        except (self._urllib3.exceptions.HTTPError, OSError) as error:
            cause = _cause(error)
            # Once the setup has worked, such an error is more likely to be a passing problem of the server.
            is_permanent = not self._has_responded and _SETUP_ERROR.search(cause)
            raise (ConnectorError if is_permanent else AwayError)(f"{self._route}: {cause}") from None
        self._has_responded = True
        if exchange.is_event_stream:
            raise ConnectorError(f"{self.origin} responds with server-sent events, which are not supported")
        if len(exchange.body) > RESPONSE_BYTES_MAX:
            raise ConnectorError(f"{self.origin} responded with more than {RESPONSE_BYTES_MAX} bytes")
        return Response(exchange.response.status, exchange.headers, exchange.body, target)


class _Exchange:
    """One request and its response, transferred in a background thread."""

    def __init__(
        self, pools: Any, method: str, url: str, body: bytes | None, headers: dict[str, str]
    ) -> None:
        self.response: Any = None
        self.headers: dict[str, str] = {}
        self.body = b""
        self._error: Exception | None = None
        self._is_abandoned = False
        options = {"body": body, "headers": headers, "retries": False, "preload_content": False}
        self._thread = ThreadTask("streamlog-http", lambda: self._transfer(pools, method, url, options))

    @property
    def is_event_stream(self) -> bool:
        return media_type(self.headers) == "text/event-stream"

    def wait(self, grace_ms: int) -> None:
        """Wait for the whole response, but at most `grace_ms` after the connector was asked to stop."""
        clock, is_stopping = SystemClock(), IS_STOPPING.get()
        deadline_ms = clock.monotonic_ms() + RESPONSE_SECONDS_MAX * 1000
        reason = f"the response did not end within {RESPONSE_SECONDS_MAX} s; streaming is not supported"
        while not self._thread.join(STOP_CHECK_MS):
            now_ms = clock.monotonic_ms()
            if is_stopping():
                deadline_ms, reason = min(deadline_ms, now_ms + grace_ms), "the connector was stopped"
            if now_ms >= deadline_ms:
                self._is_abandoned = True
                if self.response is not None:
                    with suppress(OSError, RuntimeError, ValueError):  # the transfer may just have ended
                        self.response.shutdown()
                raise TimeoutError(reason)
        if self._error is not None:
            raise self._error

    def _transfer(self, pools: Any, method: str, url: str, options: dict[str, Any]) -> None:
        try:
            self.response = response = pools.urlopen(method, url, redirect=False, **options)
            try:
                self.headers = {name.lower(): value for name, value in response.headers.itermerged()}
                if not self._is_abandoned and not self.is_event_stream:
                    self.body = response.read(RESPONSE_BYTES_MAX + 1, decode_content=True)
                    if len(self.body) <= RESPONSE_BYTES_MAX:
                        response.release_conn()
            finally:
                if response.connection is not None:  # the body was not fully read
                    response.close()
        except Exception as error:
            self._error = error


class HttpSink(Sink):
    """A sink that sends requests. It can also be called like a function, without a connector."""

    _client: HttpClient

    def __call__(self, records: list[Record]) -> None:
        self.write_from(records, [f"{record.topic}-{record.partition}" for record in records])

    def close(self) -> None:
        self._client.close()


def _cause(error: BaseException) -> str:
    """Describe the root cause of a urllib3 error, whose own message would reveal the URL."""
    while (inner := error.__cause__ or error.__context__) is not None:
        error = inner
    text = getattr(error, "strerror", None) or str(error)
    return text if "://" not in text and "url" not in text else type(error).__name__
