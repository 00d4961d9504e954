"""Read input files, which may be compressed or have another encoding than UTF-8.

A file is decompressed if its name ends in `.gz`, `.bz2`, `.xz` or `.zst`. Text is converted to UTF-8 if an encoding
is given, and a byte order mark is dropped. Nothing is guessed, so compressed content under another name is rejected,
and so is UTF-16 without its encoding.

Example:
    ```python
    with files.open_text("ticks.csv.gz", newline="") as file:
        rows = list(csv.DictReader(file))
    ```
"""

import io
import os
from collections.abc import Buffer, Callable, Iterable, Iterator
from functools import partial
from importlib import import_module
from typing import BinaryIO, Final, TextIO, cast
lazy import re
lazy from codecs import iterdecode

lazy from zstandard import ZstdDecompressor

from streamlog.errors import ConfigError, DamagedFileError
from streamlog.runtime import platform
lazy from streamlog.errors.redacting import without_passwords
lazy from streamlog.files.binary_files import ENCODED, reject_encoded

type FilePath = str | os.PathLike[str]
type Report = Callable[[str, str], None]
"""A function that is called with a file's name and a description of the conversions applied to it."""

COMPRESSIONS: Final = {
    ".gz": "gzip", ".gzip": "gzip", ".bz2": "bzip2", ".xz": "xz", ".zst": "zstd", ".zstd": "zstd",
}  # fmt: skip
MODULES: Final = {"gzip": "gzip", "bzip2": "bz2", "xz": "lzma", "zstd": "zstandard"}
_BYTE_ORDER_MARK: Final = b"\xef\xbb\xbf"
_CHUNK_BYTES: Final = 1 << 18
_ZSTD_STEP_BYTES: Final = 1 << 9
"""The compressed bytes processed per step. For highly repetitive data, they expand to a few megabytes."""


def local_path(path: FilePath, option: str, allowed: str = "a local path") -> str:
    """Return a path as a string. Raise ConfigError if it is a URL, which would be taken for a relative path.

    `pathlib` turns `s3://bucket` into `s3:/bucket`, so that counts as a URL too.
    """
    text = os.fsdecode(path)
    if "://" not in text and not re.match(r"[A-Za-z][A-Za-z0-9+.-]+:/", text):
        return text
    shown = without_passwords(re.sub(":/+", "://", text, count=1))
    hint = "" if "://" in text else ". Pass a URL as a string, and begin a local path of this form with ./"
    raise ConfigError(
        f"{shown}: this URL is not supported here; allowed: {allowed}{hint}", option=option, allowed=allowed
    )


def compression_of(path: str) -> str | None:
    """Return the compression that the ending of a name states."""
    return COMPRESSIONS.get(os.path.splitext(path)[1].lower())


def extends_ascii(encoding: str) -> bool:
    """Return whether text in an encoding can be split into lines before it is decoded, unlike UTF-16."""
    return "\n".encode(encoding).removeprefix(_BYTE_ORDER_MARK) == b"\n"


def open_binary(path: FilePath, report: Report | None = None, *, encoding: str | None = None) -> BinaryIO:
    """Open a file for reading as bytes, and decompress it if its name ends in `.gz`, `.bz2`, `.xz` or `.zst`.

    Positions refer to the converted content. In a converted file, `seek` can only move forward, and does so
    by reading.

    Args:
        path: The file to open.
        report: A function that is called once, before the first content is returned, with the file name and a
            description of the conversions. It is not called if there are none.
        encoding: The encoding of the file, from which it is converted to UTF-8.

    Returns:
        A binary file object.

    Raises:
        OSError: The file cannot be opened.
        DamagedFileError: The file is corrupt or truncated. This is raised during reading.
        UnsupportedOperationError: The file is compressed under another name, or is UTF-16 and has no `encoding`.
            This may be raised during reading.
    """
    name = os.fspath(path)
    # On Windows, this opener lets the writer of a log rotate it meanwhile.
    file = open(path, "rb", opener=platform.open_descriptor)  # noqa: SIM115
    if file.seekable():
        head = file.read(16)
        file.seek(0)
        if not head or not (
            encoding or compression_of(name) or head.startswith(_BYTE_ORDER_MARK) or ENCODED.match(head)
        ):
            return file
    chunks = content_of(iter(partial(file.read1, _CHUNK_BYTES), b""), name, report, encoding)
    return cast(BinaryIO, io.BufferedReader(_Content(chunks, name, file.close), _CHUNK_BYTES))


def open_text(
    path: FilePath,
    report: Report | None = None,
    *,
    encoding: str | None = None,
    errors: str = "strict",
    newline: str | None = None,
) -> TextIO:
    """Open a file like `open_binary`, but for reading as text.

    Args:
        path: The file to open.
        report: A function that is notified of conversions, as in `open_binary`.
        encoding: The encoding of the file. Defaults to UTF-8.
        errors: As in the built-in `open`. Use `"replace"` to tolerate invalid UTF-8.
        newline: As in the built-in `open`. Use `""` with the `csv` module.

    Returns:
        A text file object.

    Raises:
        OSError: The file cannot be opened. Reading can raise the same errors as with `open_binary`.
    """
    return io.TextIOWrapper(open_binary(path, report, encoding=encoding), "utf-8", errors, newline)


def content_of(
    chunks: Iterable[bytes], name: str, report: Report | None = None, encoding: str | None = None
) -> Iterator[bytes]:
    """Decompress and convert the chunks of the file `name` as they arrive, as `open_binary` does."""
    conversions = []
    if compression := compression_of(name):
        conversions.append(f"{compression} decompressed")
        chunks = _decompressed(iter(chunks), compression, name)
    if encoding:
        conversions.append(f"{encoding} decoded")
        chunks = _decoded(chunks, encoding, name)
    rest = filter(None, chunks)
    first = next(rest, b"")
    reject_encoded(first, name)
    if first.startswith(_BYTE_ORDER_MARK):
        conversions.append("byte order mark dropped")
    if conversions and report is not None:
        report(name, ", ".join(conversions))
    yield from filter(None, [first.removeprefix(_BYTE_ORDER_MARK)])
    yield from rest


def _decompressed(chunks: Iterator[bytes], compression: str, name: str) -> Iterator[bytes]:
    try:
        if compression == "zstd":
            yield from _zstd_frames(chunks)
        else:
            with import_module(MODULES[compression]).open(io.BufferedReader(_Content(chunks, name))) as file:
                yield from iter(partial(file.read1, _CHUNK_BYTES), b"")
    except EOFError:
        message = f"{name} is truncated: its {compression} data ends unexpectedly"
        raise DamagedFileError(message, path=name) from None
    except Exception as error:  # each library has its own class
        if getattr(error, "errno", None):
            raise
        message = f"{name} is corrupt: its {compression} data cannot be decompressed ({error})"
        raise DamagedFileError(message, path=name) from error


def _zstd_frames(chunks: Iterable[bytes]) -> Iterator[bytes]:
    """Decompress zstd data. `zstandard.open` would take a truncated frame for the end of the file."""
    frame = None
    for chunk in chunks:
        for start in range(0, len(chunk), _ZSTD_STEP_BYTES):
            compressed = chunk[start : start + _ZSTD_STEP_BYTES]
            while compressed:
                frame = frame or ZstdDecompressor().decompressobj()
                yield frame.decompress(compressed)
                compressed = frame.unused_data
                frame = None if frame.eof else frame
    if frame is not None:
        raise EOFError


def _decoded(chunks: Iterable[bytes], encoding: str, name: str) -> Iterator[bytes]:
    """Convert text to UTF-8. A stray byte is passed on, unless the encoding has no single bytes."""
    try:
        for text in iterdecode(chunks, encoding, "surrogateescape" if extends_ascii(encoding) else "strict"):
            yield text.encode(errors="surrogateescape")
    except UnicodeError as error:
        message = f"{name} is not valid {encoding} ({error}); check --encoding (encoding=)"
        raise DamagedFileError(message, path=name) from error


class _Content(io.RawIOBase):
    """A raw file object over a sequence of chunks."""

    def __init__(self, chunks: Iterator[bytes], name: str, close: Callable[[], None] | None = None) -> None:
        self._chunks = chunks
        self._close = close
        self._chunk = memoryview(b"")
        self._position = 0
        self.name = name

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def readinto(self, buffer: Buffer) -> int:
        if not self._chunk:
            self._chunk = memoryview(next(self._chunks, b""))
        target = memoryview(buffer)
        count = min(len(target), len(self._chunk))
        target[:count] = self._chunk[:count]
        self._chunk = self._chunk[count:]
        self._position += count
        return count

    def seek(self, offset: int, whence: int = os.SEEK_SET) -> int:
        target = offset + (self._position if whence == os.SEEK_CUR else 0)
        if whence == os.SEEK_END or target < self._position:
            raise io.UnsupportedOperation(
                f"can only seek forward in {self.name}, because it is decompressed or decoded as it is read"
            )
        while self._position < target and self.read(min(target - self._position, _CHUNK_BYTES)):
            pass
        return self._position

    def close(self) -> None:
        if self._close is not None:
            self._close()
        super().close()
