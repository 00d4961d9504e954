"""Read lines from files and stdin, preserving every byte.

Files are decompressed and decoded as in `files`, and other input is left unchanged. Only the newline
byte ends a line: `\\r`, NUL and invalid UTF-8 are part of it. A last line without a newline is marked with
the LINE_END header, so that writing the values out again reproduces the input exactly.
"""

import os
import sys
from collections.abc import Callable, Iterable, Iterator
from functools import partial
from glob import glob
from typing import BinaryIO, Final

from streamlog.cli.failures import CommandError
from streamlog.cli.interrupts import SLICE_SECONDS, Interrupts
from streamlog.errors import DamagedFileError, UnsupportedOperationError
from streamlog.files import Report, content_of, open_binary
from streamlog.record import Record
from streamlog.runtime import platform

LINE_END: Final = "streamlog.line-end"
"""The header that marks a value without a trailing newline. Its value is the line ending, which is empty."""

UNTERMINATED: Final = ((LINE_END, b""),)
STDIN: Final = "-"
_CHUNK_BYTES: Final = 1 << 18


def expand_patterns(names: Iterable[str]) -> list[str]:
    """Replace each pattern with its sorted matches, as Unix shells do but the Command Prompt does not.

    The name of an existing file is never a pattern. A pattern without matches is kept, for the error message.
    """
    return [
        path for name in names for path in ([name] if os.path.lexists(name) else sorted(glob(name)) or [name])
    ]


class LineSource:
    """One input: a file, or stdin."""

    def __init__(
        self, name: str, *, is_raw: bool = False, report: Report | None = None, encoding: str | None = None
    ) -> None:
        """Create a source. `is_raw` disables decompression and decoding. For `report`, see `files`."""
        self.name = name
        self.is_stdin = name == STDIN
        self._is_raw = is_raw
        self._report = report
        self._encoding = encoding
        self._file: BinaryIO | None = None

    @property
    def title(self) -> str:
        """The name to show in messages."""
        return "stdin" if self.is_stdin else self.name

    def size_bytes(self) -> int | None:
        """Return the size of the input, or None if it is unknown."""
        if self.is_stdin:
            return None
        try:
            found = os.stat(self.name)
        except OSError as error:
            raise unreadable(self.name, error) from error
        return found.st_size or None

    def chunks(self, interrupts: Interrupts, advance: Callable[[int], object] = bool) -> Iterator[bytes]:
        """Yield the content as it arrives, until the input ends or a signal is received.

        `advance` is called with the number of bytes read. Failures raise CommandError.
        """
        try:
            if self.is_stdin:
                self._file = sys.stdin.buffer
                yield from self._content(_chunks(self._file, interrupts, advance))
            else:
                with open(self.name, "rb", buffering=0) as file:
                    self._file = file
                    yield from self._content(_chunks(file, interrupts, advance))
        except DamagedFileError as error:
            if interrupts.requested is None:  # otherwise the interrupt truncated the input
                raise CommandError(str(error)) from error
        except UnsupportedOperationError as error:
            raise CommandError(str(error)) from error
        except OSError as error:
            raise unreadable(self.title, error) from error

    def reread(self) -> Iterator[bytes]:
        """Yield the whole content of a regular file again."""
        with open_binary(self.name, encoding=self._encoding) as file:
            yield from iter(partial(file.read, _CHUNK_BYTES), b"")

    def is_idle(self) -> bool:
        """Return whether the input is a pipe or terminal that delivers nothing for a short while."""
        try:
            return self._file is not None and not platform.is_readable(self._file.fileno(), SLICE_SECONDS)
        except OSError, ValueError:
            return False

    def _content(self, chunks: Iterator[bytes]) -> Iterator[bytes]:
        return chunks if self._is_raw else content_of(chunks, self.title, self._report, self._encoding)


def unreadable(name: str, error: OSError) -> CommandError:
    """Return the error for an input that cannot be read."""
    return CommandError(f"cannot read {name}: {error.strerror or error}")


def _chunks(file: BinaryIO, interrupts: Interrupts, advance: Callable[[int], object]) -> Iterator[bytes]:
    read = _reader(file)
    while interrupts.requested is None:
        chunk = read()
        if chunk is None:
            continue
        if not chunk:
            return
        advance(len(chunk))
        yield chunk


def _reader(file: BinaryIO) -> Callable[[], bytes | None]:
    """Return a function that returns the next bytes, b"" at the end of the file, or None on a timeout."""
    try:
        descriptor = file.fileno()
    except OSError, ValueError:
        return lambda: file.read(_CHUNK_BYTES)
    # A Windows console delivers UTF-8 only through its file object.
    is_console = platform.IS_WINDOWS and file.isatty()
    read = getattr(file, "read1", file.read) if is_console else partial(os.read, descriptor)
    return lambda: read(_CHUNK_BYTES) if platform.is_readable(descriptor, SLICE_SECONDS) else None


class LineTooLong(Exception):
    """A line exceeded the limit before its end was reached."""


def split_lines(
    chunks: Iterator[bytes], interrupts: Interrupts, bytes_max: int = sys.maxsize
) -> Iterator[tuple[list[bytes], bool]]:
    """Yield `(lines, is_unterminated)` as chunks arrive. The lines have no trailing newlines.

    `is_unterminated` is true only for a final line without a newline, which is yielded alone. After an
    interrupt, the incomplete remainder is dropped. An incomplete line of more than `bytes_max` raises `LineTooLong`.
    """
    rest: list[bytes] = []  # joined only once, because a line may span thousands of chunks
    size = 0
    for chunk in chunks:
        rest.append(chunk)
        size += len(chunk)
        if b"\n" in chunk:
            lines = b"".join(rest).split(b"\n")
            rest = [last] if (last := lines.pop()) else []
            size = len(last)
            yield lines, False
        elif size > bytes_max:
            raise LineTooLong
    if any(rest) and interrupts.requested is None:
        yield [b"".join(rest)], True


def terminator(record: Record) -> bytes:
    """Return the line ending to write after a value: a newline, unless the input had none."""
    for name, value in record.headers:
        if name == LINE_END:
            return value or b""
    return b"\n"
