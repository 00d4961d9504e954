"""Read the header `__op`, with which table imports and change data capture mark each record."""

from contextlib import suppress

import msgspec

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


def table_of(record: Record) -> str | None:
    """Return the table named in a record's key, if any."""
    if record.key is None or b"__table" not in record.key:
        return None
    with suppress(msgspec.DecodeError, UnicodeDecodeError):
        table = msgspec.json.decode(record.key, type=dict[str, msgspec.Raw]).get("__table")
        return None if table is None else msgspec.json.decode(table, type=str)
    return None
