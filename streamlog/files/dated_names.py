"""Read the dates in the paths of exports, such as prices-2026-01-05.csv or 2026/01/05/shop.db.

A date counts only if it begins with the year, because the order of day and month is otherwise unknown.
"""

import re
from typing import Final, NamedTuple

RANDOM_ID: Final = re.compile(r"[0-9a-f]{8}(?:-?[0-9a-f]{4}){3}-?[0-9a-f]{12}")
"""A UUID, with which Arrow and Spark name their files."""
_YEAR: Final = r"(?:19|20)\d\d"
_MONTH: Final = r"(?:0[1-9]|1[0-2])"
_DAY: Final = r"(?:0[1-9]|[12]\d|3[01])"
_TIME: Final = r"[-_T ]?[0-2]\d(?:[-_.:]?[0-5]\d){0,2}"
_DATE: Final = re.compile(rf"(?<!\d){_YEAR}(?:[-_./]?{_MONTH}[-_./]?{_DAY}(?:{_TIME})?|[-_./]{_MONTH})(?!\d)")
_YEAR_LAST: Final = re.compile(rf"(?<!\d)\d\d?([-_.])\d\d?\1{_YEAR}(?!\d|\1{_MONTH}\1{_DAY})")
"""In 31.01.2026_09, the year and the hour would otherwise be taken for a month."""
_DOWNLOAD_NUMBER: Final = re.compile(r" ?\(\d+\)(?=\.[^/]*$)")


def first_download(path: str) -> str:
    """Return a path without the number that a browser adds when it downloads a file again, as in sales (1).csv."""
    return _DOWNLOAD_NUMBER.sub("", path)


def has_date(path: str) -> bool:
    """Return whether a path has a date, even one that ends with the year and so cannot be ordered."""
    return bool(DatedName.of(path).dates or _YEAR_LAST.search(path))


class DatedName(NamedTuple):
    """A path, divided into its dates and the rest."""

    series: str
    """The path with its dates and random IDs masked, and without a download number."""
    dates: tuple[str, ...]
    """The digits of each date, including any time of day."""

    @classmethod
    def of(cls, path: str) -> DatedName:
        masked = _YEAR_LAST.sub("?", RANDOM_ID.sub("*", first_download(path)))
        dates = tuple(re.sub(r"\D", "", date) for date in _DATE.findall(masked))
        return cls(_DATE.sub("#", masked), dates)

    def precedes(self, other: DatedName) -> bool:
        """Return whether this is an earlier file of the same series."""
        return self.series == other.series and self.dates < other.dates
