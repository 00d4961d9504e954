"""The days, weeks and months of a time zone."""

from datetime import timedelta
from typing import Final

import msgspec

from streamlog.dates import date, datetime
lazy from streamlog.values.zones import zone_of

DAY_MS: Final = 86_400_000
CLOCK_CHANGE_MS_MAX: Final = 3 * 3_600_000
"""The most that a change of the clocks can add to a period."""
UNITS: Final = {"DAY": 1, "WEEK": 7, "MONTH": 31}
"""The highest number of days in each kind of period."""
_EPOCH_DAY: Final = date(1970, 1, 1).toordinal()
_CYCLE_DAYS: Final = 146_097
"""The calendar repeats after 400 years."""


class Calendar(msgspec.Struct, frozen=True):
    """Consecutive periods that begin at local midnight. Weeks begin on Monday."""

    unit: str
    zone: str = "UTC"

    @property
    def longest_ms(self) -> int:
        """An upper bound for the length of a period."""
        return UNITS[self.unit] * DAY_MS + (0 if self.zone == "UTC" else CLOCK_CHANGE_MS_MAX)

    def span(self, time_ms: int) -> tuple[int, int]:
        """Return the start and the exclusive end of the period with a time. No period starts before the epoch."""
        day = _EPOCH_DAY + time_ms // DAY_MS + 1
        while self._midnight_ms(day) > time_ms:
            day -= 1
        if self.unit == "WEEK":
            day -= _midnight(day).weekday()
        elif self.unit == "MONTH":
            day -= _midnight(day).day - 1
        end = day + UNITS[self.unit]
        if self.unit == "MONTH":
            end -= _midnight(end).day - 1
        return max(0, self._midnight_ms(day)), self._midnight_ms(end)

    def _midnight_ms(self, day: int) -> int:
        """Return when a day begins. A repeated midnight counts the first time, and a skipped one at the change."""
        offset = zone_of(self.zone).utcoffset(_midnight(day)) or timedelta()
        return (day - _EPOCH_DAY) * DAY_MS - offset // timedelta(milliseconds=1)


def _midnight(day: int) -> datetime:
    """Convert an ordinal. One after the year 9999, which `datetime` lacks, gives the same day of an earlier cycle."""
    last = date.max.toordinal()
    return datetime.fromordinal(day if day <= last else last - (last - day) % _CYCLE_DAYS)
