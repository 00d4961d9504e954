"""Resolve the time zone names that SQL and windows accept: regions, offsets and common abbreviations."""

import re
from datetime import UTC, timedelta, timezone, tzinfo
from functools import lru_cache
from typing import Final
lazy from zoneinfo import ZoneInfo

from streamlog.dates import datetime

_OFFSET: Final = re.compile(r"(?:UTC|GMT|UT)?([+-])(\d\d?)(?::?([0-5]\d)(?::?([0-5]\d))?)?")
_REGIONS: Final = {
    abbreviation: region
    for region, abbreviations in {
        "America/Los_Angeles": "PST PDT", "America/Denver": "MST MDT", "America/Chicago": "CST CDT",
        "America/New_York": "EST EDT", "America/Anchorage": "AKST AKDT", "Pacific/Honolulu": "HST",
        "Europe/London": "BST", "Europe/Lisbon": "WET WEST", "Europe/Paris": "CET CEST",
        "Europe/Helsinki": "EET EEST", "Europe/Moscow": "MSK", "Africa/Johannesburg": "SAST", "Asia/Kolkata": "IST",
        "Asia/Hong_Kong": "HKT", "Asia/Tokyo": "JST", "Asia/Seoul": "KST", "Australia/Sydney": "AEST AEDT",
        "Pacific/Auckland": "NZST NZDT", "America/St_Johns": "NST NDT", "America/Halifax": "AST ADT",
        "Australia/Adelaide": "ACST ACDT", "Australia/Perth": "AWST", "Asia/Singapore": "SGT", "Asia/Jakarta": "WIB",
        "Asia/Karachi": "PKT", "Africa/Lagos": "WAT", "Africa/Maputo": "CAT", "Africa/Nairobi": "EAT",
    }.items()
    for abbreviation in abbreviations.split()
}  # fmt: skip
"""As in Java, an abbreviation means its region, so PST in July is daylight saving time."""


@lru_cache(256)
def zone_of(name: str) -> tzinfo:
    """Return the zone for a name such as `Europe/Helsinki`, `+02:00`, `GMT+2` or `PST`.

    Raises:
        ValueError: There is no such zone.
    """
    upper = name.upper()
    if upper in ("UTC", "Z", "UT"):
        return UTC
    if (offset := _OFFSET.fullmatch(upper)) and int(offset[2]) < 24:
        size = timedelta(hours=int(offset[2]), minutes=int(offset[3] or 0), seconds=int(offset[4] or 0))
        return timezone(-size if offset[1] == "-" else size)
    for key in (name, _REGIONS.get(upper, upper)):
        try:
            return ZoneInfo(key)
        except KeyError, ValueError, OSError:
            continue
    raise ValueError(f"unknown time zone {name!r:.80}; expected a name such as 'Europe/Helsinki' or '+02:00'")


def to_local(timestamp: datetime, zone: str) -> datetime:
    """Convert a naive UTC timestamp to an aware one in `zone`."""
    return timestamp.replace(tzinfo=UTC).astimezone(zone_of(zone))


def to_utc(local: datetime, zone: str) -> datetime:
    """Convert a naive local time in `zone` to a naive UTC timestamp. A repeated hour is taken the first time."""
    return local - (zone_of(zone).utcoffset(local) or timedelta())


def written_to_utc(local: datetime, zone: str, preferred: str = "UTC") -> datetime:
    """Convert a local time that was written with its zone. An abbreviation resolves a repeated hour.

    Abbreviations are ambiguous: CST is used in Chicago and in Shanghai. The zone `preferred` is tried first.
    """
    second = local.replace(fold=1)
    is_preferred = zone.upper() in map(zone_of(preferred).tzname, (local, second))
    region = preferred if is_preferred else _REGIONS.get(zone.upper(), zone)
    return to_utc(second if zone_of(region).tzname(second) == zone.upper() else local, region).replace(fold=0)
