"""Validate request headers and parse the response headers that HTTP connectors use.

Sources: RFC 9110 (Retry-After, dates, Content-Type); RFC 8288 (Link); GitHub's REST API (X-RateLimit-*).
"""

import re
from collections.abc import Mapping
from typing import Final

from streamlog.config.durations import http_date_ms
from streamlog.errors import ConfigError
from streamlog.runtime.clock import SystemClock

RETRY_AFTER_MS_MAX: Final = 86_400_000
_LINK: Final = re.compile(r'<([^<>]*)>((?:[^,"<]|"(?:[^"\\]|\\.)*")*)')
_PARAMETER: Final = re.compile(r';\s*([^\s;=]+)\s*=\s*(?:"((?:[^"\\]|\\.)*)"|([^\s;]*))')


def validated(headers: Mapping[str, str]) -> dict[str, str]:
    """Validate request headers and lowercase their names. Errors omit the values, which may be secrets."""
    for name, value in headers.items():
        if not re.fullmatch(r"[!#$%&'*+.^_`|~\w-]+", name, re.ASCII):
            raise ConfigError(f"headers: {name!r:.80} is not a valid header name", option="headers")
        if not isinstance(value, str) or re.search(r"[^\t\x20-\x7e\xa0-\xff]", value):
            raise ConfigError(
                f"headers: the value of {name} must be a single-line Latin-1 string", option="headers"
            )
    return {name.lower(): value for name, value in headers.items()}


def _parameter(value: str, name: str) -> str | None:
    """Return the first parameter called `name` in a header value such as `</2>; rel=next`."""
    found = _PARAMETER.findall(value)
    return next((quoted or bare for key, quoted, bare in found if key.lower() == name), None)


def media_type(headers: Mapping[str, str]) -> str:
    """Return the lowercase Content-Type without its parameters."""
    return headers.get("content-type", "").partition(";")[0].strip().lower()


def next_link(headers: Mapping[str, str]) -> str | None:
    """Return the URL of the link whose relation types include `next`."""
    for url, parameters in _LINK.findall(headers.get("link", "")):
        if "next" in (_parameter(parameters, "rel") or "").lower().split():
            return str(url).strip()
    return None


def retry_after_ms(headers: Mapping[str, str]) -> int | None:
    """Return the delay that a response requests before a retry, or `None` if it requests none.

    Absolute times are compared with the response's Date header, so the local clock does not matter.
    """
    value = headers.get("retry-after", "").strip()
    reset = headers.get("x-ratelimit-reset", "").strip()
    now_ms = http_date_ms(headers.get("date", "")) or SystemClock().wall_ms()
    if re.fullmatch(r"[0-9]+(\.[0-9]+)?", value):
        delay_ms = float(value) * 1000
    elif (until_ms := http_date_ms(value)) is not None:
        delay_ms = until_ms - now_ms
    elif headers.get("x-ratelimit-remaining") == "0" and re.fullmatch(r"[0-9]{1,10}", reset):
        delay_ms = int(reset) * 1000 - (now_ms if len(reset) == 10 else 0)  # a Unix time, or a delay
    else:
        return None
    return int(min(max(delay_ms, 0), RETRY_AFTER_MS_MAX))
