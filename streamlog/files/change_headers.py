"""Read the header `__op`, with which table imports and change data capture mark each record."""

from __future__ import annotations

from streamlog.record import Headers


def is_change(headers: Headers) -> bool:
    """Return whether a record is a row of a database table, or a change to one."""
    return bool(headers) and "__op" in dict(headers)


def is_truncation(headers: Headers) -> bool:
    """Return whether a record removes all rows of a table."""
    return ("__op", b"t") in headers


def replaces_rows(headers: Headers) -> bool:
    """Return whether a record is an update, a delete or a truncation."""
    return ("__op", b"u") in headers or ("__op", b"d") in headers or is_truncation(headers)
