"""The record headers with which the file source completes the times of log lines: their zone and date order.

The zone's header also names the topic of the import, as in `Europe/Paris logs`.
A machine whose local time is UTC adds no zone. A time without a zone and without that header is taken as written.
"""

import os
from collections.abc import Iterator, Sequence
from contextlib import suppress
from datetime import UTC
from functools import lru_cache
from itertools import groupby
from typing import Final
lazy from zoneinfo import ZoneInfo, available_timezones

from streamlog.dates import datetime
from streamlog.record import Headers
from streamlog.values.calendars import DAY_MS
from streamlog.values.times import epoch_ms
from streamlog.values.zones import to_utc

ZONE_HEADER: Final = "streamlog.time-zone"
ORDER_HEADER: Final = "streamlog.date-order"
_COMPARED_DAYS: Final = 730
_DELAY_MS_MAX: Final = 900_000
"""The time within which a line counts as copied right after it was logged."""


def header_values(headers: Sequence[Headers] | None, name: str, count: int) -> list[bytes | None]:
    """Return one header of each of `count` records."""
    values: list[bytes | None] = []
    for common, run in groupby(headers or ()):
        values += [dict(common).get(name)] * len(list(run))
    return values or [None] * count


def zones_of(
    topic: str, values: Sequence[bytes | None], headers: Sequence[Headers] | None
) -> list[bytes | None]:
    """Return the zone header of each record.

    That of JSON counts only in the topic of the import. The results of a query inherit it, but are already in UTC.
    """
    zones = header_values(headers, ZONE_HEADER, len(values))
    inherited = {zone for zone in set(zones) if zone and zone.partition(b" ")[2] != topic.encode()}
    if not inherited:
        return zones
    pairs = zip(zones, values, strict=True)
    return [
        None if zone in inherited and (value or b"").lstrip()[:1] == b"{" else zone for zone, value in pairs
    ]


def local_zone(now_ms: int) -> str | None:
    """Return the name of this process's time zone, or None if that is UTC."""
    today = now_ms // DAY_MS * 86_400
    offsets = _local_time(today).utcoffset(), _local_time(today - 182 * 86_400).utcoffset()
    return _zone_name(os.environ.get("TZ"), today, offsets) if any(offsets) else None


def _local_time(seconds: int) -> datetime:
    return datetime.fromtimestamp(seconds, UTC).astimezone()


@lru_cache(1)
def _zone_name(setting: str | None, now: int, offsets: object) -> str:
    """Find a zone with the local offsets. Windows, a copied /etc/localtime and a rule in TZ do not name one."""
    local = {at: _local_time(at).utcoffset() for at in range(now, now - _COMPARED_DAYS * 86_400, -86_400)}

    def candidates() -> Iterator[str]:
        yield (setting or os.path.realpath("/etc/localtime")).lstrip(":").rpartition("zoneinfo/")[2]
        if len(set(local.values())) > 1:
            yield from sorted(available_timezones())

    def has_local_offsets(zone: ZoneInfo) -> bool:
        return all(datetime.fromtimestamp(at, zone).utcoffset() == local[at] for at in local)

    for name in candidates():
        with suppress(KeyError, ValueError, OSError):
            if has_local_offsets(ZoneInfo(name)):
                return name
    return _local_time(now).strftime("%z")


def local_to_utc(local: datetime, zone: bytes, record_ms: int) -> datetime:
    """Convert a line's time. When daylight saving time ends, its record's timestamp selects one of the two hours."""
    name = zone.partition(b" ")[0].decode()
    try:
        second = to_utc(local.replace(fold=1), name).replace(fold=0)
        return second if 0 <= record_ms - epoch_ms(second) < _DELAY_MS_MAX else to_utc(local, name)
    except OverflowError:  # the first or last day of the calendar
        return local
