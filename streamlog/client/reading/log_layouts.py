"""Decide, for each layout of a topic, the questions that a single line leaves open.

    05/01/2026 10:00:01 [INFO] up             Is the day or the month first?
    2026-01-05 10:00:01 shop ERROR no reply   Is `ERROR` the level, or part of a sentence?
    2026-01-05 10:00:01 login failed: ann     Are `login` and `failed` the host and program of syslog?
    ERROR: no reply                           Is it a line of a log without times, or of a stack trace?

Lines have the same `Layout` if their times have the same form, and they have the same named format or set off their
levels in the same way. The first lines of that layout in the line's own file decide. If those are inconclusive, as in
a short file, the first lines of that layout in the topic decide. The records without a `file` header count as one
file.

Lines of other layouts have no say, so a log is read in the same way alone and in a shared topic. Most lines raise no
question. The topic is read for a layout only when one of its lines does.
"""

import re
import string
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping
from functools import lru_cache
from itertools import groupby, islice
from typing import Final, NamedTuple

from streamlog.files.container_logs import unwrapped
from streamlog.files.generic_logs import (
    SENTENCE,
    Fields,
    is_loose,
    is_unmistakable,
    level_field,
    level_indexes,
)
from streamlog.files.log_lines import (
    FORMAT,
    FORMATS,
    GENERIC,
    LEVEL_SHARE_MIN,
    LOOSE,
    format_of,
    header_of,
    is_continuation,
    line_of,
)
from streamlog.files.log_times import date_orders, numeric_date
from streamlog.record import TopicPartition
lazy from streamlog.columns import Columns

type File = bytes | None
"""The `file` header of a record."""
type ReadTopic = Callable[[Mapping[TopicPartition, int]], Iterable["Columns"]]
"""Yields the values and headers of a topic's records, from the given offsets or else from the start."""

SAMPLE_LINES: Final = 1_000
"""The number of lines of a layout that are examined in each file."""
PLAIN: Final = "plain"
"""The style of the lines in which nothing but words sets off a level, if they have one."""
_CONCLUSIVE_LINES: Final = 5
_FIRST_LINES: Final = 50
"""The number of lines that show whether a file is a log with times."""
_ROUTINE_LEVELS: Final = ("INF", "DEBU", "DBG", "TRACE")
"""The beginnings of the levels that stack traces and error messages do not contain."""
_CLASSES: Final = dict.fromkeys(string.digits, "9") | dict.fromkeys(string.ascii_letters, "a")
_BYTE_CLASSES: Final = bytes.maketrans("".join(_CLASSES).encode(), "".join(_CLASSES.values()).encode())
_DATE_PART: Final = re.compile(rb"9{4}|9{1,2}|a+")

Layout = tuple[str, bytes | None, str]
"""The form of a line's header, in which `9` stands for a digit and `a` for a letter. It has three parts:

* the first character;
* the form of the time, or None if the header has no time of day;
* the style, which is the name of the format, or else the character before the level, or `PLAIN`.
"""


def layout_of(line: str, fields: Fields) -> Layout:
    """Return the layout of a line, given its loose `header_of`."""
    time = _time_form((fields["time"] or "").encode().translate(_BYTE_CLASSES)) if "time" in fields else None
    if FORMAT in fields:
        style = PLAIN if may_be_sentence(fields) else fields[FORMAT] or ""
    elif SENTENCE in fields or not (level := fields.get("level")):
        style = PLAIN
    else:
        before = line[: max(0, line.find(level))].rstrip()[-1:]
        style = _CLASSES.get(before, before)
    return _CLASSES.get(line[0], line[0]), time, style


def may_be_sentence(fields: Fields) -> bool:
    """Return whether a line has only the words after an ordinary time to show that it is from syslog."""
    return fields.get(FORMAT) == "syslog" and (fields["time"] or "")[:1].isdigit()


@lru_cache(256)
def _time_form(classes: bytes) -> bytes:
    """Reduce a time to what is the same on all days: the separators and the place of a year of four digits."""
    form = _DATE_PART.sub(lambda part: b"y" if part[0] == b"9999" else b"n", b" ".join(classes.split()))
    # Some loggers omit a fraction of zero.
    return re.sub(rb"(?<=:n)[.,][ny]+", b"", form).replace(b"+", b"-")


class _Evidence:
    """Counts of the lines that have one form of time."""

    def __init__(self, parts: Iterable[_Evidence] = ()) -> None:
        """Create the sum of `parts`."""
        self.counts: Counter[str] = Counter()
        self.level_indexes: Counter[int] = Counter()
        self.dates: set[str] = set()
        for part in parts:
            self.counts += part.counts
            self.level_indexes += part.level_indexes
            self.dates |= part.dates

    @property
    def lines(self) -> int:
        return self.counts["lines"]

    def add(self, line: str, fields: Fields) -> None:
        level = fields.get("level")
        counts = self.counts
        counts["lines"] += 1
        counts["sentences"] += SENTENCE in fields
        counts["named"] += FORMAT in fields
        if level is None or SENTENCE in fields:
            self.level_indexes.update(level_indexes(line))
        if level is None:
            counts["without level"] += 1
        else:
            counts["routine"] += level.upper().startswith(_ROUTINE_LEVELS)
        if date := numeric_date(fields.get("time") or ""):
            self.dates.add(date)

    @property
    def is_loose(self) -> bool:
        return is_loose(self.lines, self.counts["sentences"], self.counts["without level"])


class Rules(NamedTuple):
    """The decisions for one layout in one file."""

    order: str
    """The order of day, month and year, or an empty string if it is unknown."""
    is_year_first_by_default: bool
    is_loose: bool
    level_index: int | None
    is_syslog: bool
    has_levels: bool
    """Whether enough lines have a level for the layout to have that column."""
    has_routine_levels: bool


class _Survey:
    """A resumable pass over a topic, which examines the first lines of each file."""

    def __init__(self) -> None:
        self._positions: dict[TopicPartition, int] = {}
        self._has_reached_end = False

    def is_complete(self, file: File) -> bool:
        raise NotImplementedError

    def _add(self, file: File, values: list[bytes | None]) -> None:
        raise NotImplementedError

    def update(self, read: ReadTopic, part: Columns, file: File) -> bool:
        """Read on if a file's sample may lack the records of `part`, and return whether that was so."""
        position = self._positions.get(TopicPartition(part.topic, part.partition), 0)
        if self.is_complete(file) or (self._has_reached_end and part.offsets[-1] < position):
            return False
        self._has_reached_end = False
        for batch in read(dict(self._positions)):
            values = unwrapped(batch.values or [])
            start = 0
            for headers, run in groupby(batch.headers or [()] * len(batch)):
                end = start + len(list(run))
                if not self.is_complete(name := dict(headers).get("file")):
                    self._add(name, values[start:end])
                start = end
            self._positions[TopicPartition(batch.topic, batch.partition)] = batch.offsets[-1] + 1
            if self.is_complete(file):
                return True
        self._has_reached_end = True
        return True


class _LayoutSurvey(_Survey):
    """The evidence for one layout, including the lines that differ from it only in their style."""

    def __init__(self, layout: Layout) -> None:
        super().__init__()
        start, self._time, self._style = layout
        self._start = start
        first_bytes = [character for character, kind in _CLASSES.items() if kind == start] or [start]
        self._first_bytes = {0x1B, *(character.encode()[0] for character in first_bytes)}
        """The bytes with which such a line can begin. A color code may come first."""
        self.files: dict[File, dict[str, _Evidence]] = defaultdict(lambda: defaultdict(_Evidence))
        """The evidence by file and style."""
        self.topic: dict[str, _Evidence] = defaultdict(_Evidence)
        """The evidence from the topic's first lines, by style."""

    def is_complete(self, file: File) -> bool:
        return self.files[file][self._style].lines >= SAMPLE_LINES

    def _add(self, file: File, values: list[bytes | None]) -> None:
        first_bytes = self._first_bytes
        for line in map(line_of, [value for value in values if value and value[0] in first_bytes]):
            fields = header_of(line, loose=True)
            if fields is None:
                continue
            start, time, style = layout_of(line, fields)
            if (start, time) == (self._start, self._time):
                self.files[file][style].add(line, fields)
                if self.topic[self._style].lines < SAMPLE_LINES:
                    self.topic[style].add(line, fields)
                if self.is_complete(file):
                    return


class _FormatSurvey(_Survey):
    """The first lines of each file."""

    def __init__(self) -> None:
        super().__init__()
        self.lines: dict[File, list[str]] = defaultdict(list)

    def is_complete(self, file: File) -> bool:
        return len(self.lines[file]) >= _FIRST_LINES

    def _add(self, file: File, values: list[bytes | None]) -> None:
        others = (line for line in map(line_of, filter(None, values)) if not is_continuation(line))
        self.lines[file] += islice(others, _FIRST_LINES - len(self.lines[file]))


class TopicLayouts:
    """The rules of the layouts in one topic. Each method takes the batch that contains the line in question."""

    def __init__(self, read: ReadTopic, format: str | None, expired_format: str = "") -> None:
        """Create the layouts, without reading the topic.

        Args:
            read: The function that reads the topic.
            format: The topic's `format_of`.
            expired_format: The format that a stored query has kept, if the topic's first lines no longer show it.
                Its suffixes decide what the remaining lines cannot.
        """
        self._read = read
        self._format = format
        self._kept_name, *self._kept = expired_format.split("+")
        self._surveys: dict[Layout, _LayoutSurvey] = {}
        self._rules: dict[Layout, dict[File, Rules]] = {}
        self._first_lines = _FormatSurvey()
        self._file_formats: dict[File, str | None] = {}

    def rules(self, layout: Layout, file: File, part: Columns) -> Rules:
        """Return the rules for the lines of one layout in one file."""
        if layout not in self._surveys:
            self._surveys[layout] = _LayoutSurvey(layout)
        survey = self._surveys[layout]
        if survey.update(self._read, part, file) or layout not in self._rules:
            self._rules[layout] = {}
        if file not in self._rules[layout]:
            self._rules[layout][file] = self._decide(layout, file, survey)
        return self._rules[layout][file]

    def _decide(self, layout: Layout, file: File, survey: _LayoutSurvey) -> Rules:
        _, _, style = layout
        own = survey.files[file][style]
        all_styles = _Evidence(survey.files[file].values())
        # The styles of one file belong to one log. Without a file, that is only likely for lines that have none.
        related = all_styles if file is not None or style == PLAIN else own
        name = style if style in FORMATS else GENERIC
        kept = self._kept if name == self._kept_name or style == PLAIN else []

        sources = [own, related, survey.topic[style]]
        if style == PLAIN:
            sources.append(_Evidence(survey.topic.values()))
        orders = date_orders(own.dates)
        settled = [found[0] for source in sources if len(found := date_orders(source.dates)) == 1]
        order = next((order for order in (*settled, *kept) if order in orders), "")
        is_named = 2 * related.counts["named"] >= related.lines

        if all_styles.lines < _CONCLUSIVE_LINES:
            own = survey.topic[style]
            all_styles = _Evidence(survey.topic.values())
        if all_styles.lines >= _CONCLUSIVE_LINES:
            kept = []
        has_routine_levels = own.counts["routine"] > 0
        index = level_field(own.level_indexes, own.lines)
        return Rules(
            order=order,
            is_year_first_by_default=is_named and not order and "ymd" in orders,
            is_loose=all_styles.is_loose or (has_routine_levels and own.is_loose) or LOOSE in kept,
            level_index=int(kept[-1]) if kept and kept[-1].isdecimal() else index,
            is_syslog=2 * own.counts["named"]
            >= (own if own.lines >= _CONCLUSIVE_LINES else all_styles).lines,
            has_levels=own.lines - own.counts["without level"] >= LEVEL_SHARE_MIN * own.lines,
            has_routine_levels=has_routine_levels,
        )

    def file_format(self, file: File, part: Columns) -> str | None:
        """Return the format of a file's first lines, or else that of the topic."""
        if file is None and self._format is not None:
            return self._format
        if self._first_lines.update(self._read, part, file):
            self._file_formats.clear()
        if file not in self._file_formats:
            self._file_formats[file] = format_of(self._first_lines.lines[file]) or self._format
        return self._file_formats[file]


def is_header_without_time(line: str, level: str, format: str | None) -> bool:
    """Return whether a line without a time starts an entry in a log of a format, judging by that line alone.

    Among lines with a time, it is usually a continuation, such as `Error: timeout`. The exception is an upper-case
    level in the generic format.
    """
    name, *suffixes = (format or f"{GENERIC}+time").split("+")
    return (name == GENERIC and ("time" not in suffixes or level.isupper())) or is_unmistakable(line)
