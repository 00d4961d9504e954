"""An HTTP client for a single server, with URL parsing, authentication and a response size limit.

    https://ann:secret@example.org/logs
      -->  origin https://example.org, target /logs, Authorization: Basic ...

Invariants:
 1. Requests go only to the scheme, host and port of the URL, so a redirect cannot leak credentials.
 2. Errors name only the origin, because the path and query of a webhook are as secret as a password.
 3. The size of a response is limited after decompression.

Sources: urllib3 2; RFC 9110 (status codes, Retry-After); RFC 7617 (Basic authentication).
"""

from __future__ import annotations

import gzip
import re
from collections.abc import Mapping
from email.utils import parsedate_to_datetime
from functools import partial
from typing import Any, Final
from urllib.parse import unquote, urljoin, urlsplit

import msgspec

from streamlog.connectors.running.extras import library
from streamlog.connectors.running.redacting import without_passwords
from streamlog.errors import ConfigError, ConnectorError
from streamlog.runtime.clock import SystemClock
from streamlog.version import VERSION

CONNECT_SECONDS: Final = 10
READ_SECONDS: Final = 60
"""The longest time to wait for data from a server."""
ANSWER_BYTES_MAX: Final = 64 * 1024 * 1024
AWAY: Final = frozenset({408, 425, 429, 500, 502, 503, 504})
"""Status codes that indicate a transient failure."""
TOLD_CHARACTERS_MAX: Final = 300
COMPRESSION_LEVEL: Final = 1


class AwayError(ConnectionError):
    """The server is unreachable or temporarily unavailable.

    Attributes:
        retry_after_ms: The delay that the server requested before a retry.
    """

    def __init__(self, message: str, retry_after_ms: int = 0) -> None:
        super().__init__(message)
        self.retry_after_ms = retry_after_ms


class Answer(msgspec.Struct, frozen=True):
    """An HTTP response. Header names are lowercase, as they are in requests."""

    status: int
    headers: Mapping[str, str]
    body: bytes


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
        self._library = urllib3 = library(
            "urllib3", "connectors to HTTP servers need urllib3", "connect", "url"
        )
        self.origin, self.target, user = _parsed(url)
        self._headers = {
            "user-agent": f"streamlog/{VERSION}",
            "accept-encoding": "gzip",
            **user,
            **_checked(headers or {}),
        }
        self._compression = compression
        tls: dict[str, Any] = {}
        if self.origin.startswith("https:"):
            tls = {
                "ca_certs": ssl_ca_location,
                "cert_file": ssl_certificate_location,
                "key_file": ssl_key_location,
            }
        self._connect = partial(
            urllib3.connection_from_url,
            self.origin,
            timeout=urllib3.Timeout(connect=CONNECT_SECONDS, read=READ_SECONDS),
            **{name: value for name, value in tls.items() if value is not None},
        )
        self._pool: Any = None

    def close(self) -> None:
        """Close the connections. They are reopened on demand."""
        if self._pool is not None:
            self._pool.close()
            self._pool = None

    def within(self, target: str, base: str | None = None) -> str:
        """Resolve a link to a request target on this server.

        Raises:
            ConnectorError: The link points to a different origin.
        """
        url = urljoin(self.origin + (base or self.target), target)
        origin, found, _ = _parsed(url)
        if origin != self.origin:
            raise ConnectorError(
                f"{self.origin} sends us on to {origin}. Nothing is sent there: give the URL that is meant"
            )
        return found

    def request(
        self, method: str, target: str, body: bytes | None = None, headers: Mapping[str, str] | None = None
    ) -> Answer:
        """Send a request and return the response, regardless of its status.

        Raises:
            AwayError: The server did not respond.
            ConnectorError: The response is too large.
        """
        sent = {**self._headers, **(headers or {})}
        if body is not None and self._compression:
            body = gzip.compress(body, COMPRESSION_LEVEL)
            sent["content-encoding"] = "gzip"
        errors = self._library.exceptions
        self._pool = self._pool or self._connect()
        try:
            response = self._pool.urlopen(
                method, target, body, sent, retries=False, redirect=False, preload_content=False
            )
            try:
                content = response.read(ANSWER_BYTES_MAX + 1, decode_content=True)
                if len(content) > ANSWER_BYTES_MAX:
                    raise ConnectorError(f"{self.origin} answers with more than {ANSWER_BYTES_MAX} bytes")
                response.release_conn()
            finally:
                if response.connection is not None:  # the body was not fully read
                    response.close()
        except (errors.HTTPError, OSError) as error:
            raise AwayError(f"{self.origin}: {_cause(error)}") from None
        told = {name.lower(): value for name, value in response.headers.items()}
        return Answer(response.status, told, content)

    def failure(self, answer: Answer) -> Exception:
        """Return the exception for a failed response: `AwayError` if transient, else `ConnectorError`."""
        said = " ".join(answer.body[: 4 * TOLD_CHARACTERS_MAX].decode("utf-8", "replace").split())
        said = said.replace(self.target, "/...") if len(self.target) > 1 else said
        text = f"{self.origin} answers {answer.status}: {said[:TOLD_CHARACTERS_MAX]}".removesuffix(": ")
        if answer.status in AWAY:
            return AwayError(text, _retry_after_ms(answer.headers.get("retry-after", "")))
        if 300 <= answer.status < 400 and "location" in answer.headers:
            try:
                self.within(answer.headers["location"])
            except (ConfigError, ConnectorError) as error:
                return error
        return ConnectorError(text)


def _parsed(url: str) -> tuple[str, str, dict[str, str]]:
    """Split a URL into its origin, its path and query, and an Authorization header if it has a user."""
    try:
        parts = urlsplit(url)
        port = "" if parts.port is None or parts.port == PORTS.get(parts.scheme) else f":{parts.port}"
        if parts.scheme not in PORTS or not parts.hostname or re.search(r"[\x00-\x1f\x7f]", url):
            raise ValueError
    except ValueError:
        server = re.sub(r"(//[^/]*/).+", r"\1...", without_passwords(url))
        raise ConfigError(
            f"{server!r} names no server; allowed: http://HOST:PORT/PATH, https://... In a password "
            "the characters / ? # are written %2F %3F %23",
            option="url",
        ) from None
    host = f"[{parts.hostname}]" if ":" in parts.hostname else parts.hostname
    user = {}
    if parts.username is not None:
        from base64 import b64encode

        pair = f"{unquote(parts.username)}:{unquote(parts.password or '')}"
        user = {"authorization": f"Basic {b64encode(pair.encode()).decode()}"}
    query = f"?{parts.query}" if parts.query else ""
    return f"{parts.scheme}://{host}{port}", (parts.path or "/") + query, user


PORTS: Final = {"http": 80, "https": 443}


def _checked(headers: Mapping[str, str]) -> dict[str, str]:
    """Validate headers and lowercase their names. Errors omit the values, which may be secrets."""
    for name, value in headers.items():
        if not re.fullmatch(r"[!#$%&'*+.^_`|~\w-]+", name, re.ASCII):
            raise ConfigError(f"headers: {name!r:.80} is no name of a header", option="headers")
        if not isinstance(value, str) or re.search(r"[^\t\x20-\x7e\xa0-\xff]", value):
            raise ConfigError(
                f"headers: the value of {name} is no text of one line in Latin-1", option="headers"
            )
    return {name.lower(): value for name, value in headers.items()}


def _cause(error: BaseException) -> str:
    """Describe the root cause of a urllib3 error, whose own message would reveal the URL."""
    while (inner := error.__cause__ or error.__context__) is not None:
        error = inner
    text = getattr(error, "strerror", None) or str(error)
    return text if "://" not in text and "url" not in text else type(error).__name__


def _retry_after_ms(value: str) -> int:
    """Convert a Retry-After value, in seconds or as a date, to a delay in milliseconds."""
    if value.isascii() and value.isdigit():
        return int(value[:9]) * 1000
    try:
        until = parsedate_to_datetime(value)
    except ValueError:
        return 0
    return max(0, int(until.timestamp() * 1000) - SystemClock().wall_ms())
