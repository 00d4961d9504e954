"""Interpret a `datetime` without a time zone for a field that stores an instant."""

from __future__ import annotations

from datetime import datetime, timezone

from streamlog import pitfalls
from streamlog.runtime.clock import is_local_time_utc


def as_instant(value: datetime) -> datetime:
    """Return an aware `datetime`. A naive one counts as UTC, with a warning if local time differs from that."""
    if value.tzinfo is not None:
        return value
    if not is_local_time_utc():
        message = "it is stored as UTC, although this machine has another time zone"
        pitfalls.warn("naive-datetime", "a datetime without a time zone", message, count=0)
    return value.replace(tzinfo=timezone.utc)
