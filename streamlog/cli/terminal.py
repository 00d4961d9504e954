"""Command output: results on stdout and status messages on stderr, as formatted text, plain text or JSON.

`rich` (the `cli` extra) is used if it is installed and the stream is a terminal. Otherwise tables and
progress bars are plain text. All text passes through `readable`, because names and values come from other programs.
"""

import errno
import os
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from datetime import UTC
from itertools import chain, islice
from typing import IO, Any, BinaryIO
lazy from shutil import get_terminal_size

import msgspec

from streamlog.cli.failures import about
from streamlog.dates import datetime
from streamlog.errors.wording import readable, readable_lines
from streamlog.runtime import platform
lazy from streamlog.cli.progress import ProgressBar, make_progress

_DIGITS = frozenset("0123456789")
_LAYOUT_ROWS_MAX = 1_000
_PADDED_CHARACTERS_MAX = 200
"""A longer cell is printed whole, but the other rows are not padded to its width."""


class Terminal:
    """The stdout and stderr of one command."""

    def __init__(self, *, json: bool = False, quiet: bool = False) -> None:
        self.json = json
        self.quiet = quiet
        self._stdout: IO[str] = sys.stdout
        self._stderr: IO[str] = sys.stderr
        self.out = Stdout(sys.stdout.buffer)
        self.is_terminal = self._stdout.isatty()
        # `cli.running` replaces a closed stdout with a file named os.devnull. A stdout that the shell
        # redirected to /dev/null is still named "<stdout>", so it does not count as closed.
        self.is_closed = getattr(self._stdout, "name", None) == os.devnull
        self.shows_progress = not quiet and not json and self._stderr.isatty()

    @property
    def width(self) -> int | None:
        """The terminal's width in characters, or None if stdout is not a terminal."""
        return get_terminal_size().columns if self.is_terminal else None

    # -- results -----------------------------------------------------------------------------------

    def line(self, text: str = "") -> None:
        """Print one line to stdout."""
        self.lines(readable(text))

    def lines(self, text: str) -> None:
        """Print text that has line breaks of its own."""
        self.out.write(readable_lines(text).encode() + b"\n")

    def data(self, data: bytes) -> None:
        """Print text that another program may read, such as CSV. It is escaped only on a terminal."""
        self.out.write(readable_lines(data).encode() if self.is_terminal else data)

    def json_text(self, encoded: bytes) -> None:
        """Like `data`, for a JSON document, which remains valid. A newline is added."""
        self.out.write(
            (readable_lines(encoded, _json_escape).encode() if self.is_terminal else encoded) + b"\n"
        )

    def document(self, document: Any) -> None:
        """Print a JSON document, indented on a terminal and on one line otherwise."""
        encoded = msgspec.json.encode(document)
        self.json_text(msgspec.json.format(encoded, indent=2) if self.is_terminal else encoded)

    def documents(self, documents: Iterable[Any]) -> None:
        """Print a JSON array. Except on a terminal, each item is printed as soon as it is known."""
        if self.is_terminal:
            return self.document(list(documents))
        self.out.write(b"[")
        for number, document in enumerate(documents):
            self.out.write(b"," * bool(number) + msgspec.json.encode(document))
        self.out.write(b"]\n")

    def table(self, columns: Sequence[str], rows: Iterable[Sequence[object]], title: str = "") -> None:
        """Print a table. Columns that hold only numbers are right-aligned.

        The layout for an iterator depends only on its first rows, so that the others need not be in memory.
        """
        columns, title = list(map(readable, columns)), readable(title)
        rest = ([readable(show(cell)) for cell in row] for row in rows)
        cells = list(islice(rest, _LAYOUT_ROWS_MAX if isinstance(rows, Iterator) else None))
        is_whole = len(cells) < _LAYOUT_ROWS_MAX or not isinstance(rows, Iterator)
        right = [bool(cells) and all(is_number(row[i]) for row in cells) for i in range(len(columns))]
        if self.is_terminal and is_whole and self._rich_table(columns, cells, right, title):
            return
        if title:
            self.line(title)
        widths = [max(len(column), *(len(row[i]) for row in cells), 0) for i, column in enumerate(columns)]
        widths = [min(width, _PADDED_CHARACTERS_MAX) for width in widths]
        for row in chain([list(columns)], cells, rest):
            padded = [
                cell.rjust(width) if to_right else cell.ljust(width)
                for cell, width, to_right in zip(row, widths, right, strict=True)
            ]
            self.line("  ".join(padded).rstrip())

    def _rich_table(
        self, columns: Sequence[str], cells: list[list[str]], right: list[bool], title: str
    ) -> bool:
        try:
            from rich import box
            from rich.console import Console
            from rich.table import Table
            from rich.text import Text
        except ImportError:
            return False
        table = Table(
            box=box.SIMPLE_HEAD,
            title=Text(title) if title else None,
            title_justify="left",
            title_style="bold",
        )
        for column, to_right in zip(columns, right, strict=True):
            table.add_column(Text(column), justify="right" if to_right else "left", overflow="fold")
        for row in cells:
            table.add_row(*[Text(cell) for cell in row])
        self.flush()
        Console(file=self._stdout).print(table)
        return True

    def flush(self) -> None:
        """Flush stdout. Raise BrokenPipeError if the reader has closed the pipe."""
        self.out.flush()

    # -- status messages ---------------------------------------------------------------------------

    def note(self, text: str) -> None:
        """Print a message to stderr, except with --quiet."""
        if not self.quiet:
            self.warn(text)

    def warn(self, text: str) -> None:
        """Print a message of one line to stderr, even with --quiet."""
        print_error(readable(text), self._stderr)

    def progress(self, title: str, total: int | None, unit: str) -> ProgressBar:
        """Return a progress bar as a context manager. It is shown on stderr if that is a terminal."""
        return make_progress(self._stderr, self.shows_progress, readable(title), total, unit)


class Stdout:
    """Binary stdout whose `write` writes all the data or raises an error that names stdout.

    With PYTHONUNBUFFERED=1, stdout is a raw file. If a pipe's reader exits or the disk fills up, a raw write
    can be partial, which only its return value shows.
    """

    def __init__(self, stream: BinaryIO) -> None:
        self._stream = stream

    def write(self, data: bytes) -> None:
        with _writing_stdout():
            remaining = memoryview(data)
            while remaining:
                written = self._stream.write(remaining)
                if written is None:  # non-blocking; a buffered stdout raises the same error
                    raise BlockingIOError(errno.EAGAIN, "write could not complete without blocking")
                remaining = remaining[written:]

    def flush(self) -> None:
        with _writing_stdout():
            self._stream.flush()


@contextmanager
def _writing_stdout() -> Iterator[None]:
    try:
        yield
    except OSError as error:
        with about("stdout"):
            if platform.is_broken_pipe(error):
                raise BrokenPipeError(errno.EPIPE, os.strerror(errno.EPIPE)) from error
            raise


def print_error(text: str, stream: IO[str] | None = None, end: str = "\n") -> None:
    """Print lines to stderr. Characters that it cannot encode are escaped too."""
    stream = stream or sys.stderr
    encoding = getattr(stream, "encoding", None) or "utf-8"
    try:
        stream.write(
            readable_lines(text).encode(encoding, "backslashreplace").decode(encoding, "replace") + end
        )
        stream.flush()
    except OSError, ValueError:
        pass  # stderr is closed or broken


def _json_escape(character: str) -> str:
    digits = character.encode("utf-16-be").hex()
    return "".join(f"\\u{digits[at : at + 4]}" for at in range(0, len(digits), 4))


def show(cell: object) -> str:
    """Format a table cell: numbers with thousands separators, None as a dash and lists with commas."""
    match cell:
        case None:
            return "-"
        case bool():
            return "yes" if cell else "no"
        case int():
            return f"{cell:,}"
        case float():
            return f"{cell:,.2f}"
        case list() | tuple():
            return ",".join(str(item) for item in cell) or "-"
        case _:
            return str(cell)


def is_number(cell: str) -> bool:
    """Return whether a cell should be right-aligned: a number with an optional unit, or a dash."""
    return cell == "-" or (
        cell.lstrip("-")[:1] in _DIGITS and len(cell.split()) <= 2 and not any(c in cell for c in ":T/")
    )


def size(count: float) -> str:
    """Format a number of bytes, for example as 171.2 kB."""
    for unit in ("B", "kB", "MB", "GB"):
        if abs(count) < 1000:
            return f"{count:.0f} {unit}" if unit == "B" else f"{count:.1f} {unit}"
        count /= 1000
    return f"{count:.1f} TB"


def duration(milliseconds: float) -> str:
    """Format a duration, for example as 4 ms, 1.25 s or 3:05 min."""
    if milliseconds < 1000:
        return f"{milliseconds:.0f} ms"
    seconds = milliseconds / 1000
    return f"{seconds:.2f} s" if seconds < 100 else f"{int(seconds // 60)}:{int(seconds % 60):02d} min"


def when(timestamp_ms: int) -> str:
    """Format a record's timestamp in local time, or as a dash if it has none."""
    if timestamp_ms < 0:
        return "-"
    try:
        local_time = datetime.fromtimestamp(timestamp_ms / 1000, UTC).astimezone()
    except OverflowError, OSError, ValueError:
        return f"{timestamp_ms} ms"
    return local_time.strftime("%Y-%m-%d %H:%M:%S.") + f"{timestamp_ms % 1000:03d}"
