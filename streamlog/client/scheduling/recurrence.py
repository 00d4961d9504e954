"""The times at which a periodic job is due."""

from collections.abc import Iterator
from datetime import UTC, timedelta, tzinfo
from itertools import islice
from typing import Final
lazy from zoneinfo import ZoneInfo

import msgspec
lazy from cronsim import CronSim, CronSimError

from streamlog.client.groups.error_policy import reject_argument, seconds_of
from streamlog.dates import datetime

EPOCH: Final = datetime.fromtimestamp(0, UTC)
MICROSECOND: Final = timedelta(microseconds=1)
ALIASES: Final = {
    "@hourly": "0 * * * *",
    "@daily": "0 0 * * *",
    "@midnight": "0 0 * * *",
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    "@yearly": "0 0 1 1 *",
    "@annually": "0 0 1 1 *",
}


class Recurrence(msgspec.Struct, frozen=True, array_like=True):
    """A cron expression with its time zone, or an interval. It is part of the stored format."""

    cron: str = ""
    timezone: str = ""
    every_ms: int = 0

    def next_us(self, after_us: int, anchor_us: int) -> int:
        """Return the first occurrence after a time. Intervals are counted from `anchor_us`.

        Raises:
            ConfigError: The expression or the time zone is invalid.
        """
        if self.every_ms:
            return after_us + 1000 * self.every_ms - (after_us - anchor_us) % (1000 * self.every_ms)
        if (cron := ALIASES.get(self.cron.lower(), self.cron)).startswith("@"):
            reject_argument(
                "cron", self.cron, f"an expression such as '0 3 * * *', or one of {', '.join(ALIASES)}"
            )
        reason = "it never matches"
        try:
            # In the hour that is repeated when daylight saving time ends, the first match can be in the past.
            for due_us in _matches_us(cron, datetime_of(after_us), _zone(self.timezone)):
                if due_us > after_us:
                    return due_us
        except CronSimError as error:
            reason = str(error).lower()
        reject_argument("cron", self.cron, "an expression such as '0 3 * * *'", f" ({reason})")


def _matches_us(cron: str, start: datetime, zone: tzinfo) -> Iterator[int]:
    """Yield the matches of an expression from the minute of `start` on.

    cronsim runs a fixed time once when the clocks change, but only with five fields, so seconds are added here.
    """
    fields, seconds = cron.split(), {0}
    if len(fields) == 6:
        seconds = {match.second for match in islice(CronSim(f"{fields.pop(0)} * * * * *", EPOCH), 60)}
    for match in CronSim(" ".join(fields), (start - timedelta(minutes=1)).astimezone(zone)):
        yield from (microseconds_of(match) + 1_000_000 * second for second in sorted(seconds))


def recurrence_of(cron: object, zone: object, every: object) -> Recurrence | None:
    """Convert the arguments of `schedule`. Return None for a job that runs once."""
    if cron is None:
        if zone is not None:
            reject_argument("timezone", zone, "None, unless cron is given")
        if every is None:
            return None
        if (every_ms := round(1000 * seconds_of(every, "every"))) < 1:
            reject_argument("every", every, "an interval of at least 1 ms")
        return Recurrence(every_ms=every_ms)
    if not isinstance(cron, str):
        reject_argument("cron", cron, "an expression such as '0 3 * * *'")
    name = "UTC" if zone is None or zone is UTC else getattr(zone, "key", zone)
    if not isinstance(name, str):
        reject_argument("timezone", zone, "a name such as 'Europe/Berlin', or a ZoneInfo")
    return Recurrence(" ".join(cron.split()), name)


def datetime_of(time_us: int) -> datetime:
    """Convert microseconds since the epoch to a time in UTC, or to the latest one that `datetime` has."""
    return EPOCH + min(time_us * MICROSECOND, datetime.max.replace(tzinfo=UTC) - EPOCH)


def microseconds_of(time: datetime) -> int:
    """Return the microseconds since the epoch. A naive time is local."""
    return ((time.astimezone() if time.utcoffset() is None else time) - EPOCH) // MICROSECOND


def _zone(name: str) -> tzinfo:
    try:
        return UTC if name == "UTC" else ZoneInfo(name)
    except KeyError, ValueError, OSError:
        hint = "; if this system has no time zone database, run pip install tzdata"
        reject_argument("timezone", name, "a name such as 'Europe/Berlin'", hint)
