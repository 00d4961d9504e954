"""Find the time, level and message of a log line by their form, without knowing its format.

    [2026-01-05 10:00:01 +0000] [31] [ERROR] shop.pay: no reply
     time                             level  component message

Both must be in the line's header: the part in which everything else is bracketed, set off by separators or
written like an identifier. So the `ERROR` in `10:00:01 retrying after ERROR 7` is not a level.

One line cannot show whether `10:00:01 shop ERROR no reply` has a level and `10:00:01 got ERROR from db` has
none. Such headers, which read like a sentence, are accepted only with `loose`, and their fields then include
`SENTENCE`. `client/reading/log_layouts.py` decides whether they are the rule in a log.

A level that is a word is returned as written. Single letters, symbols and syslog priorities are spelled out.
"""

import re
from collections import Counter
from collections.abc import Mapping
from typing import Final

lazy from streamlog.files.log_times import TIMESTAMP

type Fields = dict[str, str | None]
"""The strings in a line, by column name. The key `time` is present if the header has a time of day."""

SENTENCE: Final = "(sentence)"
"""The key in the `Fields` of a header that only `loose` accepts."""
HEADER_CHARACTERS_MAX: Final = 300
HEADER_FIELDS_MAX: Final = 6

LEVEL_WORDS: Final = (
    "TRACE|DEBUG|INFO|INFORMATION|NOTICE|SUCCESS|WARN|WARNING|ERROR|FATAL|CRITICAL|CRIT|SEVERE|PANIC|EMERG|"
    "EMERGENCY|ALERT|VERBOSE|ERR"
)
_UPPER_CASE_LEVELS: Final = (
    "FINE|FINER|FINEST|CONFIG|TRC|VRB|DBG|INF|WRN|FTL|DEBU|ERRO|FATA|DPANIC|WARNI|CRITI"
)
_LETTERS: Final = {
    "V": "VERBOSE", "T": "TRACE", "D": "DEBUG", "I": "INFO", "N": "NOTICE", "W": "WARNING",
    "E": "ERROR", "C": "CRITICAL", "F": "FATAL",
}  # fmt: skip
_REDIS_LEVELS: Final = {".": "DEBUG", "-": "VERBOSE", "*": "NOTICE", "#": "WARNING"}
_PRIORITIES: Final = {
    str(priority): ("EMERG", "ALERT", "CRIT", "ERROR", "WARNING", "NOTICE", "INFO", "DEBUG")[priority % 8]
    for priority in range(192)
}
_ANY_CASE: Final = f"(?i:{LEVEL_WORDS})"
_LEVEL: Final = re.compile(
    rf"[\[<(|\t] *(?:\w+:)?(?P<enclosed>{_ANY_CASE}|{_UPPER_CASE_LEVELS}|Note|System|DEPRECATION) *[\]>)|\t]"
    rf"|\[(?P<letter>[{''.join(_LETTERS)}])\]"
    rf"|(?<![\w=/'\"])(?P<upper>{LEVEL_WORDS}|{_UPPER_CASE_LEVELS})(?![\w=]|\.\w)(?:/[\w-]+(?=\]))?"
    r"|(?<![^ ])(?P<postgres>LOG|DETAIL|HINT|STATEMENT|CONTEXT|QUERY|DEBUG[1-5])(?=:  )"
    rf"|(?<![^ \t\]])(?P<labelled>{_ANY_CASE}|fail|dbug|trce|Deprecated)(?: error)?(?=: | - |  |\t)"
    rf"|(?<![^ ])(?P<bare>{LEVEL_WORDS.lower()})(?= )",
    re.ASCII,
)
_LEVELS: Final = frozenset(LEVEL_WORDS.split("|"))
_FIELDS_MAX: Final = 10
_CLOCK: Final = re.compile(r"\d:\d|\d-\d\d\.\d\d\.\d\d", re.ASCII)
_DATE: Final = re.compile(r"(?<![^ ])\d{4}[-./]\d\d[-./]\d\d(?= )", re.ASCII)
_WITHOUT_YEAR: Final = re.compile(r"[A-Za-z]{3} +\d\d? (\d\d:\d\d:\d\d)", re.ASCII)
_BASIC_CONFIG: Final = re.compile(rf"(?:{LEVEL_WORDS}):[\w.]+:\[?")
"""The default header of Python's `logging`, which has no time."""
_NEXT_LEVEL: Final = re.compile(rf"\| *({LEVEL_WORDS}) *\||\] ?\[({LEVEL_WORDS}) *\]|\w ({LEVEL_WORDS}) ")
_DATE_CHARACTERS_MAX: Final = 36
_CLOCK_ONLY: Final = re.compile(r"\[?\d\d?:\d\d:\d\d(?:[.,]\d+)?", re.ASCII)
_EPOCH: Final = re.compile(r"(?<=\[)1\d{9}(?:\.\d+)?(?=\])|^1\d{9}\.\d+(?= )", re.ASCII)
_AFTER_TIME: Final = re.compile(r"""[\])>"]?[:,]?(?:\s+|\Z|(?=[\[|]))(?:[-|] +|\|)?""")
_BRACKETED: Final = re.compile(
    r"\[[^\[\]]*\]|\([^()]*\)|\{[^{}]*\}|<[^<>]*>|(?<=[|\t])[^|\t]*(?=[|\t])| - [\w.]+(?= - )"
    r"|\bstd(?:out|err) [FP](?= )"  # added by container runtimes
)
_WORD: Final = re.compile(r"[^\s|\[\]]*\w[^\s|\[\]]*")
_PLAIN_WORD: Final = re.compile(r"(?:[A-Z]?[a-z]+|[A-Z]+|[^\x00-\x7f]\w*)[,;:.!]?")
_AFTER_LEVEL: Final = re.compile(
    r"(?:[:|](?P<glued>[\w.$]+)[:|](?![ /])|[\]>)]?(?:\s+-->?)?\s*(?:-(?=\s)|[:|,;])?\s*"
    r"(?:(?P<component>[a-z_][\w.$]*(?:::\w+)*|\w+\.[\w.$]+)(?:: | +- |\] | ?\| ?))?)"
)
_PAIRS_START: Final = re.compile(r"[\w.@-]+=")
_PAIR: Final = re.compile(r'(?<![^ \t])([\w.@-]+)=(?:"((?:[^"\\]|\\.)*)"|(\S*))')
PAIR_KEYS: Final = {
    "time": ("time", "ts", "t", "timestamp", "@timestamp"),
    "level": ("level", "lvl", "severity", "loglevel", "log.level"),
    "component": ("logger", "component"),
    "message": ("msg", "message", "event"),
}
_ESCAPE: Final = re.compile(r'\\(["\\])')

_CODED: Final[tuple[tuple[re.Pattern[str], Mapping[str, str]], ...]] = tuple(
    (re.compile(pattern + "(?P<message>.*)", re.DOTALL), levels)
    for pattern, levels in (
        # glog and Kubernetes
        (
            r"(?P<level>[IWEF])(?P<time>\d{4}(?:\d{4})? [\d:.]{8,18}) +\w+ (?P<component>[^\s\]]+)\] ?",
            _LETTERS,
        ),
        # Jupyter and Tornado
        (r"\[(?P<level>[DIWEC]) (?P<time>[\d-]{6,10} [\d:.]{8,12}) (?P<component>[^\s\]]+)\] ", _LETTERS),
        # MongoDB before 4.4
        (r"(?P<time>\d{4}-\S+) (?P<level>[DIWEF])\d? +(?P<component>[A-Z_-]+) +(?=\[)", _LETTERS),
        # Android's logcat
        (
            r"(?P<time>(?:\d{4}-)?\d\d-\d\d [\d:.]{12}) +(?:\d+ +\d+ )?(?P<level>[VDIWEF])[ /]"
            r"(?P<component>[^:(\n]{0,80}[^:(\s]) *(?:\( *\d+\))?: ?",
            _LETTERS,
        ),
        (r"\d+:[A-Z] (?P<time>\d\d? \w{3} \d{4} [\d:.]+) (?P<level>[-.*#]) ", _REDIS_LEVELS),
        # RFC 5424 and RFC 3164
        (
            r"<(?P<level>\d{1,3})>1 (?P<time>\S+) \S+ (?P<component>\S+) \S+ \S+ (?:- )?",
            _PRIORITIES,
        ),
        (r"<(?P<level>\d{1,3})>(?P<time>\w{3} [ \d]\d [\d:]{8}|\d{4}-\S+) ", _PRIORITIES),
    )
)
"""Layouts that encode the level, each with the names of its levels."""
_SECOND_LINE: Final = re.compile(rf"\n({LEVEL_WORDS}|{_UPPER_CASE_LEVELS}): ")
"""java.util.logging writes the level on the line after the time."""


def fields_of(record: str, loose: bool = False) -> Fields | None:
    """Return the `time`, `level`, `component` and `message` of a record, or None if it has no header."""
    if not record or record[0] in ' \t{"':
        return None
    for pattern, levels in _CODED:
        if found := pattern.match(record):
            return {**found.groupdict(), "level": levels.get(found["level"])}
    if _PAIRS_START.match(record):
        return _pairs(record)
    head = record[:HEADER_CHARACTERS_MAX].partition("\n")[0]
    time = _find_time(head, loose)
    if time is None:
        clock = _CLOCK_ONLY.match(head)
        fields = _with_level(record, clock.end() if clock else 0, loose, is_after_time=clock is not None)
        return {**fields, "time": None} if fields and clock else fields
    before, written = head[: time.start()], time[0]
    if (day := _DATE.search(before)) and (clock := _WITHOUT_YEAR.fullmatch(written)):
        written = f"{day[0]} {clock[1]}"
    dated: Fields = {"time": written}
    if loose and time.start() > 1 and _find_time(head, loose=False) is None:
        dated[SENTENCE] = None
    if before and (level := _find_level(before, 0, loose, allows_word=True)):
        return {**dated, **level[0], **_after_level(record, time.end())}
    if fields := _with_level(record, time.end(), loose, is_after_time=True):
        return {**fields, **dated}
    after = _AFTER_TIME.match(record, time.end())
    if after is None or before.endswith((",", ";", ',"', ';"')):  # a row of CSV
        return None
    message = record[after.end() :]
    if _PAIRS_START.match(message) and (fields := _pairs(message)):
        return {**fields, **dated}
    if written[0].isalpha() and (second := _SECOND_LINE.match(record, len(head))):
        return {**dated, "level": second[1], "message": record[second.end() :]}
    return {**dated, "message": record if _WORD.search(before) else message}


def level_indexes(record: str) -> list[int]:
    """Return the indexes of the space-separated fields at the start of a record that are level words."""
    words = record.split(None, _FIELDS_MAX)[:_FIELDS_MAX]
    return [index for index, word in enumerate(words) if word.upper() in _LEVELS]


def level_field(counts: Counter[int], records: int) -> int | None:
    """Return the index of the field that is a level in nearly all records, given their `level_indexes`.

    This finds levels that follow several plain words, which a single record cannot tell from its message.
    """
    return next((index for index, count in counts.items() if count >= max(2, 0.9 * records)), None)


def is_loose(headers: int, sentences: int, without_level: int) -> bool:
    """Return whether headers that read like a sentence are a layout, and not the odd message.

    They are if most lines have one. In a mix of layouts, a good share is enough if few lines lack a level.

    Args:
        headers: The number of lines that have a header.
        sentences: The number of those that have `SENTENCE`.
        without_level: The number of those that have no level.
    """
    return sentences > max(1, 0.75 * headers) or sentences >= max(5, 0.2 * headers, 9 * without_level)


def is_unmistakable(record: str) -> bool:
    """Return whether a header without a time cannot be a line of a stack trace, as `ERROR: no reply` can."""
    return bool(_BASIC_CONFIG.match(record) or _PAIRS_START.match(record))


def level_at(record: str, index: int) -> Fields:
    """Return the `level` and `message` of a record whose field at `index` is a level, or else nothing."""
    words = record.split(None, index + 1)[index:]
    if words and words[0].upper() in _LEVELS:
        return {"level": words[0], "message": "".join(words[1:])}
    return {}


def _with_level(record: str, start: int, loose: bool, is_after_time: bool) -> Fields | None:
    """Return the `level`, `component` and `message` of a record whose header from `start` has a level."""
    head = record[: start + HEADER_CHARACTERS_MAX].partition("\n")[0]
    level = _find_level(head, start, loose, allows_word=is_after_time)
    return level and {**level[0], **_after_level(record, level[1])}


def _find_time(head: str, loose: bool) -> re.Match[str] | None:
    if epoch := _EPOCH.match(head, 1 if head.startswith("[") else 0):
        return epoch
    clock = _CLOCK.search(head)
    if clock is None:
        return _EPOCH.search(head, 0, _DATE_CHARACTERS_MAX)
    found = TIMESTAMP.search(head, max(0, clock.start() - _DATE_CHARACTERS_MAX))
    if found is None:
        return None
    if found.start() <= 1:
        return found
    if basic := _BASIC_CONFIG.match(head):
        return found if basic.end() == found.start() else None
    before, levels = _LEVEL.subn(" ", head[: found.start()])
    return found if _plain_words(before) <= (1 if loose or not levels else 0) else None


def _find_level(head: str, start: int, loose: bool, allows_word: bool) -> tuple[Fields, int] | None:
    """Return the `level` and its end, if only header fields are between `start` and it.

    With `allows_word`, a plain word among those fields does not by itself make the header a sentence.
    """
    found = _LEVEL.search(head, start)
    if found is None:
        return None
    kind, gap = found.lastgroup or "", head[start : found.start()]
    if kind == "bare" and (not start or _WORD.search(gap)):
        return None
    plain_words_max = 1
    if kind == "labelled" and not gap.rstrip().endswith("PHP"):
        plain_words_max = 0
    if kind == "enclosed":
        gap += found[0][0]
        plain_words_max = 2
    plain_words = _plain_words(gap)
    if plain_words > plain_words_max or (not start and ("," in gap or ";" in gap) and " " not in gap):
        return None
    is_sentence = kind == "bare" or (plain_words > 0 and (not allows_word or _is_in_sentence(found)))
    if is_sentence and not loose:
        return None
    level = _LETTERS[found[kind]] if kind == "letter" else found[kind]
    end = found.end()
    # In `| trace | INFO |`, the first field is the name of a logger.
    if level.islower() and kind != "labelled" and (other := _NEXT_LEVEL.match(head, end - 1)):
        level = other[other.lastindex or 0]
        end = other.end()
    return ({"level": level, SENTENCE: None} if is_sentence else {"level": level}), end


def _is_in_sentence(level: re.Match[str]) -> bool:
    """Return whether a level follows a word and one space, with no padding or brackets to mark it as a field."""
    before, after = level.string[: level.start()], level.string[level.end() :]
    return (
        (level.lastgroup == "upper" or level[0][0] == "(")
        and before.endswith(" ")
        and not before.endswith(("  ", " - ", "| "))
        and not after.startswith(("  ", ":  ", "\t"))
    )


def _plain_words(text: str) -> int:
    """Count the words that look like prose. Text with too many fields for a header counts as prose entirely."""
    if len(text) < 2:
        return 0
    words = _WORD.findall(_BRACKETED.sub(" ", text))
    if len(words) > HEADER_FIELDS_MAX:
        return len(words)
    return sum(_PLAIN_WORD.fullmatch(word) is not None for word in words)


def _after_level(record: str, start: int) -> Fields:
    if record.startswith(":  ", start):  # PostgreSQL, where `duration: 12 ms` is the message
        return {"component": None, "message": record[start + 1 :].lstrip(" ")}
    found = _AFTER_LEVEL.match(record, start)
    assert found is not None
    return {"component": found["glued"] or found["component"], "message": record[found.end() :]}


def _pairs(record: str) -> Fields | None:
    """Parse logfmt: `time=2026-01-05T10:00:01Z level=error msg="no reply"`."""
    line, newline, rest = record.partition("\n")
    pairs = {key.lower(): quoted or plain for key, quoted, plain in reversed(_PAIR.findall(line))}
    fields: Fields = {}
    for name, keys in PAIR_KEYS.items():
        if (key := next((key for key in keys if key in pairs), None)) is not None:
            fields[name] = _ESCAPE.sub(r"\1", pairs[key])
    if not TIMESTAMP.match(fields.get("time") or "") and not (fields.get("level") or "").isalpha():
        return None
    return {**fields, "message": f"{fields.get('message', line)}{newline}{rest}"}
