"""Parse start and end positions: earliest, latest, an offset, a count from the end or a time."""

import argparse
import re
from typing import Final, NamedTuple

from streamlog.cli.terminal import Terminal
from streamlog.errors.wording import did_you_mean
from streamlog.files.json_records import local_time_note, time_ms

HELP: Final = (
    "earliest, latest, an OFFSET, -N (the last N records of each partition), @MS (ms since the epoch), "
    "or a time such as 2024-05-01T12:00:00 (local, or with Z or +02:00)"
)
END_HELP: Final = (
    "an OFFSET, @MS (ms since the epoch), or a time such as 2024-05-01T12:00:00 (local, or with Z or +02:00)"
)
_ALIASES: Final = {
    "beginning": "earliest",
    "smallest": "earliest",
    "start": "earliest",
    "end": "latest",
    "largest": "latest",
    "now": "latest",
}


class Start(NamedTuple):
    """A position. `kind` is earliest, latest, offset, last (a count from the end) or timestamp (in ms)."""

    kind: str
    number: int = 0
    note: str | None = None
    """The instant that was used for a time without a zone."""

    @property
    def reset(self) -> str | int:
        """The position in the form that `ConsumerGroup.reset_offsets` accepts."""
        if self.kind == "timestamp":
            return f"timestamp:{self.number}"
        return self.number if self.kind == "offset" else self.kind


def parse_start(text: str, allowed: str = HELP) -> Start:
    """Parse a start position, or raise an ArgumentTypeError that lists the `allowed` forms."""
    if text in ("earliest", "latest"):
        return Start(text)
    if text in _ALIASES:
        raise argparse.ArgumentTypeError(f"{text!r}: did you mean {_ALIASES[text]!r}?")
    if re.fullmatch(r"\d+", text):
        return Start("offset", int(text))
    if re.fullmatch(r"-\d+", text):
        return Start("last", -int(text))
    if re.fullmatch(r"@\d+", text):
        return Start("timestamp", int(text[1:]))
    if re.fullmatch(r"[se]@\d+", text):  # kcat's syntax
        raise argparse.ArgumentTypeError(
            f"{text!r}: did you mean '{'--from' if text[0] == 's' else '--to'} {text[1:]}'?"
        )
    timestamp_ms = time_ms(text)
    if timestamp_ms is None:
        hint = did_you_mean(text, ("earliest", "latest"))
        raise argparse.ArgumentTypeError(f"invalid position {text!r}: expected {allowed}{hint}")
    return Start("timestamp", timestamp_ms, local_time_note(text, timestamp_ms))


def note_local_times(terminal: Terminal, *positions: Start | None) -> None:
    """Print the instant of each position that was given as a time without a zone."""
    for position in positions:
        if position is not None and position.note is not None:
            terminal.note(f"streamlog: {position.note}")


def parse_end(text: str) -> Start:
    """Parse an end position, which is an offset or a time. Raise ArgumentTypeError if it is invalid."""
    end = parse_start(text, END_HELP)
    if end.kind not in ("offset", "timestamp"):
        raise argparse.ArgumentTypeError(f"invalid position {text!r}: expected {END_HELP}")
    return end
