"""Format and parse timestamps with Java date patterns such as `yyyy-MM-dd HH:mm:ss.SSS`, as ksqlDB does.

Names are in English, whatever the locale. Parsing ignores case, accepts numbers without their leading zeros,
and takes missing fields from 1970-01-01 00:00:00.
"""

import re
from collections.abc import Callable, Sequence
from datetime import UTC, timedelta
from functools import lru_cache
from typing import Any, Final, NamedTuple

from streamlog.dates import datetime
from streamlog.values.zones import to_utc, written_to_utc

DAY_NAMES: Final = ("Monday", "Tuesday", "Wednesday", "Thursday", "Friday", "Saturday", "Sunday")
MONTH_NAMES: Final = (
    *("January", "February", "March", "April", "May", "June", "July"),
    *("August", "September", "October", "November", "December"),
)
_PARSED_FIELDS_MAX: Final = 24
"""The maximum number of fields and optional sections in a pattern for parsing. It bounds backtracking."""
_TOKENS: Final = re.compile(r"'(?P<quoted>(?:[^']|'')*)'|(?P<letter>[A-Za-z])(?P=letter)*|[^A-Za-z'\[\]]+|.")
_STRFTIME_DIRECTIVE: Final = re.compile(r"%([YymdHMSbBFT])(?!\1)")
_UP_TO_12: Final = r"1[0-2]|0?\d"
_UP_TO_24: Final = r"2[0-4]|[01]?\d"
_UP_TO_59: Final = r"[0-5]?\d"
_OFFSET: Final = r"Z|(?:GMT|UTC)?[+-]\d\d?(?::?\d\d){0,2}|GMT|UTC"
_RESOLUTIONS: Final = {
    "Sn": timedelta(microseconds=1),
    "s": timedelta(seconds=1),
    "m": timedelta(minutes=1),
    "HhKka": timedelta(hours=1),
}


class _Field(NamedTuple):
    """A run of one pattern letter."""

    format: Callable[[datetime], str]
    regex: str
    name: str
    """The component that the field sets when it is parsed."""
    parse: Callable[[str], Any] = int


def _week_date(at: datetime) -> tuple[int, int]:
    """Return the week-based year and the week. As in Java's US locale, weeks run from Sunday to Saturday."""
    saturday = at + timedelta(days=(5 - at.weekday()) % 7)
    return saturday.year, (saturday.timetuple().tm_yday + 6) // 7


_NUMBERS: Final[dict[str, tuple[Callable[[datetime], int], str, str, Callable[[str], int]]]] = {
    **dict.fromkeys("yu", (lambda at: at.year, r"\d{4}", "year", int)),
    **dict.fromkeys("ML", (lambda at: at.month, _UP_TO_12, "month", int)),
    "Y": (lambda at: _week_date(at)[0], r"\d{4}", "year", int),
    "w": (lambda at: _week_date(at)[1], "", "", int),
    "Q": (lambda at: (at.month + 2) // 3, "", "", int),
    "d": (lambda at: at.day, r"3[01]|[0-2 ]?\d", "day", int),
    "D": (lambda at: at.timetuple().tm_yday, r"\d{1,3}", "day_of_year", int),
    "H": (lambda at: at.hour, _UP_TO_24, "hour", int),
    "k": (lambda at: at.hour or 24, _UP_TO_24, "hour", lambda text: int(text) % 24),
    "h": (lambda at: at.hour % 12 or 12, _UP_TO_12, "hour_of_half", lambda text: int(text) % 12),
    "K": (lambda at: at.hour % 12, _UP_TO_12, "hour_of_half", lambda text: int(text) % 12),
    "m": (lambda at: at.minute, _UP_TO_59, "minute", int),
    "s": (lambda at: at.second, _UP_TO_59, "second", int),
    "n": (lambda at: at.microsecond * 1000, r"\d{1,9}", "microsecond", lambda text: int(text) // 1000),
}
"""The value, regular expression, component and parser of each numeric letter."""


def _field(letter: str, count: int) -> _Field:
    """Return the field for `count` repetitions of a letter, or raise `KeyError`."""
    if letter in "ML" and count >= 3:
        return _named(MONTH_NAMES, lambda at: at.month - 1, count, "month")
    if letter == "E":
        return _named(DAY_NAMES, datetime.weekday, count, "weekday")
    if letter == "a":
        return _named(("AM", "PM"), lambda at: at.hour // 12, 3, "half")
    if letter == "S":
        return _Field(
            lambda at: f"{at.microsecond:06d}".ljust(count, "0")[:count],
            rf"\d{{1,{max(count, 9)}}}",
            "microsecond",
            lambda text: int(text[:6].ljust(6, "0")),
        )
    if letter in "XxZO":
        return _Field(lambda at: _offset(at, letter, count), _OFFSET, "zone", str)
    if letter in "zV":
        name = (lambda at: at.tzname() or "") if letter == "z" else (lambda at: str(at.tzinfo))
        return _Field(name, rf"{_OFFSET}|[A-Z]+(?:/[\w+-]+){{0,2}}", "zone", str)
    value, regex, component, parse = _NUMBERS[letter]
    if component == "year" and count == 2:  # 69 to 99 are in the 20th century, as in POSIX.
        return _Field(
            lambda at: f"{value(at) % 100:02d}", r"\d\d", "year", lambda t: (int(t) + 31) % 100 + 1969
        )
    return _Field(lambda at: str(value(at)).zfill(count), regex, component, parse)


def _named(names: Sequence[str], index: Callable[[datetime], int], count: int, component: str) -> _Field:
    """Return a field that is written as a name and parsed to the name's 1-based number."""
    length = {4: None, 5: 1}.get(count, 3)
    numbers = {name[:end].lower(): number for number, name in enumerate(names, 1) for end in (None, 3)}
    return _Field(
        lambda at: names[index(at)][:length], "|".join(numbers), component, lambda t: numbers[t.lower()]
    )


def _offset(at: datetime, letter: str, count: int) -> str:
    total = (at.utcoffset() or timedelta()) // timedelta(minutes=1)
    sign, (hours, minutes) = "-" if total < 0 else "+", divmod(abs(total), 60)
    if letter == "O" and count == 1 and total:
        return f"GMT{sign}{hours}" + (f":{minutes:02d}" if minutes else "")
    if letter == "O" or (letter, count) == ("Z", 4):
        return "GMT" + (f"{sign}{hours:02d}:{minutes:02d}" if total else "")
    if not total and (letter == "X" or (letter, count) == ("Z", 5)):
        return "Z"
    if letter != "Z" and count == 1 and not minutes:
        return f"{sign}{hours:02d}"
    has_colon = count == 5 or (count == 3 and letter != "Z")
    return f"{sign}{hours:02d}{':' * has_colon}{minutes:02d}"


class _Literal(NamedTuple):
    text: str
    is_quoted: bool


@lru_cache(256)
def _parts(pattern: str) -> tuple[_Field | _Literal, ...]:
    parts: list[_Field | _Literal] = []
    for token in _TOKENS.finditer(pattern):
        if token["quoted"] is not None:
            parts.append(_Literal(token["quoted"].replace("''", "'") or "'", True))
        elif token["letter"]:
            try:
                parts.append(_field(token["letter"], len(token[0])))
            except KeyError:
                raise ValueError(
                    f"unsupported letter {token['letter']!r} in the date pattern {pattern!r:.80}; put literal "
                    "text in single quotes, as in 'yyyy-MM-dd''T''HH:mm:ss'"
                ) from None
        elif token[0] != "'":
            parts.append(_Literal(token[0], False))
    return tuple(parts)


def check_pattern(pattern: str) -> None:
    """Raise `ValueError` if a date pattern is invalid."""
    if _STRFTIME_DIRECTIVE.search(re.sub(r"'[^']*'", " ", pattern)):
        raise ValueError(
            f"{pattern!r:.80} is not a Java date pattern such as 'yyyy-MM-dd'; use STRFTIME or STRPTIME for it"
        )
    _parts(pattern)


def resolution(pattern: str) -> timedelta:
    """Return a span such that all times from one multiple of it to the next are formatted alike, in UTC."""
    letters = {token["letter"] for token in _TOKENS.finditer(pattern)}
    return next(
        (span for some, span in _RESOLUTIONS.items() if letters.intersection(some)), timedelta(days=1)
    )


def java_format(timestamp: datetime, pattern: str) -> str:
    """Format a timestamp with a Java date pattern. A naive timestamp is in UTC.

    Raises:
        ValueError: The pattern is invalid.
    """
    at = timestamp if timestamp.tzinfo else timestamp.replace(tzinfo=UTC)
    return "".join([part.text if isinstance(part, _Literal) else part.format(at) for part in _parts(pattern)])


@lru_cache(256)
def _parser(pattern: str) -> tuple[re.Pattern[str], list[_Field]]:
    """Compile a pattern to a regular expression with one group for each of the returned fields."""
    regex, fields, depth = "", [], 0
    for part in _parts(pattern):
        if isinstance(part, _Field):
            if not part.name:
                raise ValueError("weeks and quarters cannot be parsed")
            regex += f"({part.regex})"
            fields.append(part)
        elif part == ("[", False):  # Brackets mark an optional section, and may also occur in the string.
            regex, depth = regex + r"\[?(?:", depth + 1
        elif part == ("]", False) and depth:
            regex, depth = regex + r")?\]?", depth - 1
        else:
            regex += r"\s+(?!\s)".join(map(re.escape, re.split(r"\s+", part.text)))
    if len(fields) + pattern.count("[") > _PARSED_FIELDS_MAX:
        raise ValueError(f"a date pattern can have at most {_PARSED_FIELDS_MAX} fields")
    return re.compile(regex + ")?" * depth, re.IGNORECASE), fields


def java_parse(text: str, pattern: str, zone: str = "UTC") -> datetime:
    """Parse a string with a Java date pattern, and return a naive timestamp in UTC.

    `zone` applies if the string has no offset or zone of its own, or has an abbreviation of `zone`.

    Raises:
        ValueError: The pattern is invalid or the string does not match it.
    """
    local, written_zone = parse_local(text, pattern)
    return to_utc(local, zone) if written_zone is None else written_to_utc(local, written_zone, zone)


def parse_local(text: str, pattern: str) -> tuple[datetime, str | None]:
    """Parse a string with a Java date pattern, and return the time as written and its zone, if it has one.

    Raises:
        ValueError: The pattern is invalid or the string does not match it.
    """
    regex, fields = _parser(pattern)
    match = regex.fullmatch(text)
    if match is None or not match.lastindex:
        raise ValueError(f"{text!r:.80} does not match the date pattern {pattern!r:.80}")
    found = {
        field.name: field.parse(group) for field, group in zip(fields, match.groups(), strict=True) if group
    }
    get = found.get
    hour = get("hour", get("hour_of_half", 0) + 12 * (get("half") == 2))
    if get("half", hour // 12 + 1) != hour // 12 + 1:
        raise ValueError(f"the hour of {text!r:.80} contradicts its AM or PM; the 12-hour clock is hh")
    local = datetime(
        *(get("year", 1970), get("month", 1), get("day", 1)),
        *(hour, get("minute", 0), get("second", 0), get("microsecond", 0)),
    )
    if "day_of_year" in found:
        day = local.replace(month=1, day=1) + timedelta(days=found["day_of_year"] - 1)
        if day.year != local.year or (get("month", day.month), get("day", day.day)) != (day.month, day.day):
            raise ValueError(f"{text!r:.80} has an invalid day of the year; the day of the month is dd")
        local = day
    return local, get("zone")
