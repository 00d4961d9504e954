"""Split the URLs of HTTP connectors, and choose a proxy for them as curl and urllib do.

    https://ann:secret@example.org/logs
      -->  origin https://example.org, target /logs, Authorization: Basic ...

Sources: RFC 7617 (Basic authentication); curl's manual (http_proxy, https_proxy, all_proxy, no_proxy).
"""

import re
from base64 import b64encode
from contextlib import suppress
from ipaddress import ip_address, ip_network
from typing import Final, NamedTuple
from urllib.parse import unquote, urlsplit
lazy from urllib.request import getproxies, proxy_bypass

from streamlog.errors import ConfigError
from streamlog.errors.redacting import without_passwords

PORTS: Final = {"http": 80, "https": 443}


class Url(NamedTuple):
    """The parts of a URL. Only the origin may appear in messages."""

    origin: str
    target: str
    """The path and query."""
    authorization: str | None
    """The value of an Authorization header, if the URL has a user name."""


def parse_url(url: str) -> Url:
    """Split a URL. Raise `ConfigError` if it is not an HTTP URL with a host.

    urllib3 would escape the path, and with it a search index's `%Y` and `{topic}`.
    """
    try:
        parts = urlsplit(url)
        port = "" if parts.port is None or parts.port == PORTS.get(parts.scheme) else f":{parts.port}"
        if parts.scheme not in PORTS or not parts.hostname or re.search(r"[\x00-\x1f\x7f]", url):
            raise ValueError
    except ValueError:
        server = re.sub(r"(//[^/]*/).+", r"\1...", without_passwords(url))
        raise ConfigError(
            f"{server!r} is not a valid URL; allowed: http://HOST:PORT/PATH, https://... In a password, "
            "write the characters / ? # as %2F %3F %23",
            option="url",
        ) from None
    host = f"[{parts.hostname}]" if ":" in parts.hostname else parts.hostname
    authorization = None
    if parts.username is not None:
        pair = f"{unquote(parts.username)}:{unquote(parts.password or '')}"
        authorization = f"Basic {b64encode(pair.encode()).decode()}"
    query = f"?{parts.query}" if parts.query else ""
    return Url(f"{parts.scheme}://{host}{port}", (parts.path or "/") + query, authorization)


def proxy_for(origin: str) -> Url | None:
    """Return the proxy that the environment selects for an origin, or `None` for a direct connection.

    Raises:
        ConfigError: The proxy is not an HTTP proxy.
    """
    parts, proxies = urlsplit(origin), getproxies()
    proxy = proxies.get(parts.scheme) or proxies.get("all")
    host = str(parts.hostname)
    if not proxy or proxy_bypass(f"{host}:{parts.port or PORTS[parts.scheme]}"):
        return None
    for entry in proxies.get("no", "").split(","):
        with suppress(ValueError):
            if ip_address(host) in ip_network(entry.strip(), strict=False):
                return None
    try:
        return parse_url(proxy if "://" in proxy else f"http://{proxy}")
    except ConfigError:
        raise ConfigError(
            f"{parts.scheme}_proxy or all_proxy must be an http:// or https:// URL. To connect directly, "
            f"add {host} to no_proxy",
            option=f"{parts.scheme}_proxy",
        ) from None
