"""Escape the NUL characters that PostgreSQL cannot store in text, so that one log line does not stop a sink."""

from typing import Any

import msgspec

from streamlog.connectors.databases.row_changes import Change
from streamlog.connectors.databases.sql_types import sa, without_domains
from streamlog.record import Record


def may_have_nul(record: Record) -> bool:
    """Return whether a record has a NUL or its JSON escape sequence. This is much cheaper than checking its row."""
    parts = (record.value, record.key, *(content for _, content in record.headers))
    return any(part and (b"\0" in part or rb"\u0000" in part) for part in parts)


def without_nuls(change: Change) -> Change:
    """Return a change with an escape sequence for each NUL, as SQL shows undecodable bytes."""
    target = change.target
    replaced = {
        name: cleaned
        for name, value in change.row.items()
        if not _stores_escapes(target.table.columns[name].type) and (cleaned := _replaced(value)) is not value
    }
    return msgspec.structs.replace(change, row={**change.row, **replaced})


def _stores_escapes(kind: Any) -> bool:
    """Return whether a column has the type `json`, which keeps the escape sequence of a NUL, unlike `jsonb`."""
    base = without_domains(kind)
    return isinstance(base, sa.JSON) and type(base).__name__ != "JSONB"


def _replaced(value: Any) -> Any:
    """Return a value without NULs in its strings, or the same object if it has none."""
    cleaned: Any
    if isinstance(value, str):
        cleaned = value.replace("\0", r"\x00")
    elif isinstance(value, list):
        cleaned = list(map(_replaced, value))
    elif isinstance(value, dict):
        cleaned = {_replaced(name): _replaced(item) for name, item in value.items()}
    else:
        return value
    return value if cleaned == value else cleaned
