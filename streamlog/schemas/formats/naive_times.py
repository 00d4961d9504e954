"""Interpret a `datetime` without a time zone for a field that stores an instant."""

from datetime import UTC

from streamlog.dates import datetime
from streamlog.errors import SerializationError
from streamlog.runtime.clock import is_local_time_utc


def as_instant(value: datetime) -> datetime:
    """Return an aware `datetime`. Raise `SerializationError` for a naive one, unless local time is UTC."""
    if value.tzinfo is not None:
        return value
    if not is_local_time_utc():
        raise SerializationError(
            f"{value} has no time zone, and this machine is not in UTC. Pass value.astimezone() for a local time, or "
            "value.replace(tzinfo=timezone.utc) for one in UTC, or use Avro's local-timestamp-micros"
        )
    return value.replace(tzinfo=UTC)
