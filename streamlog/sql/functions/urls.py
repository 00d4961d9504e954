"""SQL functions on URLs."""

from typing import Final
lazy from urllib.parse import parse_qs, quote_plus, unquote, unquote_plus, urlsplit

from streamlog.sql.functions.signatures import Definitions, Implementation
from streamlog.sql.functions.types import INTEGER, STRING


def _part(name: str) -> Implementation:
    return lambda url: getattr(urlsplit(url), name) or None


FUNCTIONS: Final[Definitions] = {
    "URL_ENCODE_PARAM": (lambda text: quote_plus(text), STRING),
    "URL_DECODE_PARAM": (lambda text: unquote_plus(text), STRING),
    "URL_EXTRACT_HOST": (_part("hostname"), STRING),
    "URL_EXTRACT_PATH": (_part("path"), STRING),
    "URL_EXTRACT_PORT": (_part("port"), INTEGER),
    "URL_EXTRACT_PROTOCOL": (_part("scheme"), STRING),
    "URL_EXTRACT_QUERY": (_part("query"), STRING),
    "URL_EXTRACT_FRAGMENT": (_part("fragment"), STRING),
    "URL_EXTRACT_PARAMETER": (lambda url, name: parse_qs(urlsplit(url).query).get(name, [None])[0], STRING),
}
KSQL_FORMS: Final[dict[str, Implementation]] = {
    "URL_EXTRACT_PATH": lambda url: unquote(urlsplit(url).path),
    "URL_EXTRACT_QUERY": lambda url: unquote(urlsplit(url).query) or None,
    "URL_EXTRACT_FRAGMENT": lambda url: unquote(urlsplit(url).fragment) or None,
}
"""ksqlDB decodes percent escapes, and returns an empty path as an empty string."""
