"""Read the header `__op`, with which table imports and change data capture mark each record."""

from __future__ import annotations

from itertools import groupby
from operator import attrgetter

from streamlog import pitfalls
from streamlog.record import Headers, Record


def is_change(headers: Headers) -> bool:
    """Return whether a record is a row of a database table, or a change to one."""
    return bool(headers) and "__op" in dict(headers)


def is_truncation(headers: Headers) -> bool:
    """Return whether a record removes all rows of a table."""
    return ("__op", b"t") in headers


def replaces_rows(headers: Headers) -> bool:
    """Return whether a record is an update, a delete or a truncation."""
    return ("__op", b"u") in headers or ("__op", b"d") in headers or is_truncation(headers)


def warn_of_truncation(subject: str) -> None:
    """Warn that the latest rows of a table or topic include rows that a truncation has removed."""
    message = "its source was truncated, but it keeps the earlier rows"
    pitfalls.warn("table-ignores-truncation", subject, message, count=0)


def warn_of_exported_history(records: list[Record]) -> None:
    """Warn if records that are appended to files update or delete rows."""
    runs = groupby(records, attrgetter("topic", "headers"))
    for topic in {topic for (topic, headers), _ in runs if replaces_rows(headers)}:
        message = "rows were updated or deleted, but the export keeps their earlier versions"
        pitfalls.warn("export-keeps-history", f"topic {topic!r}", message, count=0)
