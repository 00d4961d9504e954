"""The demo's input: generated log lines of a fictional shop, or the user's files, keyed by component."""

import os
import random
from hashlib import sha256
from typing import Final, NamedTuple

from streamlog.cli.failures import CommandError
from streamlog.cli.records.input_lines import unreadable
from streamlog.cli.records.key_pattern import KeyPattern

KEY_WITHIN_BYTES: Final = 500
"""The number of bytes at the start of each line that are searched for a key.

Component names appear early in a line, and a bad pattern can take quadratic time.
"""

KEY_PATTERNS: Final = tuple(
    KeyPattern(pattern)
    for pattern in (  # common log formats, such as "2024-05-01 ... INFO payments ...", tried in order
        r"[:\[]([A-Za-z_][\w.$]*)@\d+\]",
        r"(?:TRACE|DEBUG|INFO|WARN|WARNING|ERROR|FATAL|CRITICAL)\s+\[?([A-Za-z_][\w.$-]*)",
        r"\s([A-Za-z_][\w.$-]*)\[\d+\]: ",
        r"^\[[^\]]*\] \[([a-z]+)\]",
        r"\s([A-Za-z_][\w.$]*): ",
    )
)

_MESSAGES: Final = (
    "INFO  gateway 10.0.3.{small} GET /items?page={small} 200 {n}ms",
    "WARN  gateway 10.0.3.{small} POST /cart 429 rate limit of {n} requests/min reached",
    "INFO  auth session {n} opened for user={user}",
    "WARN  auth failed password for {user} from 10.0.1.{small}",
    "INFO  orders order {n} placed by {user}: {small} x {item}",
    "INFO  payments charge {n} of {small}.99 EUR captured",
    "ERROR payments charge {n} refused by the bank\nTraceback (most recent call last):\n"
    '  File "payments/bank.py", line {small}, in capture\npayments.bank.Refused: {n}',
    "DEBUG inventory recount\tshelf={small}\titem={item}\tcount={n}",
    'INFO  search q="{item}" hits={n}',
    'INFO  mailer mail to {user} sent: "Your {item} is on its way"',
    "ERROR scheduler job nightly-{item} missed its slot by {n}ms",
)
_USERS: Final = ("Ada", "Björn", "Chloé", "Fatima", "Íñigo", "Jürgen", "Keiko", "Łukasz")
_ITEMS: Final = ("teapot", "lamp", "kite", "novel", "radio", "bicycle bell")


class Line(NamedTuple):
    """A log line: the component that wrote it, and its bytes without the newline."""

    key: bytes
    value: bytes


class LogFile(NamedTuple):
    """An input file: its name, line count, whether it ends with a newline, and its checksum."""

    name: str
    lines: int
    ends_with_newline: bool
    sha256: str


def generate_log(count: int, seed: int) -> bytes:
    """Generate a log of `count` lines. The same seed produces the same bytes on every platform."""
    rng, lines = random.Random(seed), list[str]()
    while len(lines) < count:
        minutes, seconds = divmod(len(lines) // 20, 60)
        message = rng.choice(_MESSAGES).format(
            n=rng.randrange(10, 9000),
            small=rng.randrange(1, 40),
            user=rng.choice(_USERS),
            item=rng.choice(_ITEMS),
        )
        lines += f"2024-05-01 {9 + minutes // 60:02}:{minutes % 60:02}:{seconds:02} {message}".split("\n")
    return "".join(line + "\n" for line in lines[:count]).encode()


def read_input(paths: list[str], key_regex: str | None) -> tuple[list[Line], list[LogFile]]:
    """Read the lines of the files in order.

    A line without a component name, such as part of a stack trace, gets the key of the previous line.
    """
    lines, sources = list[Line](), list[LogFile]()
    patterns = KEY_PATTERNS if key_regex is None else (KeyPattern(key_regex),)
    for path in paths:
        try:
            with open(path, "rb") as file:
                data = file.read()
        except OSError as error:
            raise unreadable(path, error) from error
        values = data.split(b"\n")
        ends_with_newline = values[-1] == b""
        if ends_with_newline:
            values.pop()
        sources.append(
            LogFile(path, len(values), ends_with_newline and bool(values), sha256(data).hexdigest())
        )
        pattern, key = _best_pattern(patterns, values[:200]), os.path.basename(path).encode()
        for value in values:
            key = pattern.find(value[:KEY_WITHIN_BYTES]) or key
            lines.append(Line(key, value))
    if not lines:
        raise CommandError("the input files contain no lines")
    return lines, sources


def _best_pattern(patterns: tuple[KeyPattern, ...], sample: list[bytes]) -> KeyPattern:
    """Return the first pattern that matches over half of the sample, or else the best-matching one."""
    hits = [
        sum(pattern.find(value[:KEY_WITHIN_BYTES]) is not None for value in sample) for pattern in patterns
    ]
    return patterns[
        next((n for n, found in enumerate(hits) if found * 2 > len(sample)), hits.index(max(hits)))
    ]
