"""Read input files, decompressing them and detecting their text encoding and byte order mark.

| The file starts with | Content that is read |
|---|---|
| A gzip, zstd, bzip2 or xz signature | The decompressed data of all members or frames |
| A UTF-16 or UTF-32 byte order mark | The text, converted to UTF-8 |
| A UTF-8 byte order mark | The text without the mark |
| Anything else | The bytes, unchanged |

Detection uses only the first bytes, never the file name, and the encoding of text without a byte order mark
is not guessed. Files are decompressed in small steps, so even a compression ratio of 10,000 does not exhaust
memory. Nothing is printed; pass a `report` function to learn which conversions were applied.

Archives of several files are not supported. A compressed tar archive is rejected, and zip files and
uncompressed tar archives are read as plain bytes.

The formats are specified in RFC 1952 (gzip), RFC 8878 (zstd), the .xz file format, bzip2's block header,
POSIX pax (ustar) and section 23.8 of the Unicode Standard (byte order mark).

Example:
    ```python
    with files.open_text("ticks.csv.gz", newline="") as file:
        rows = list(csv.DictReader(file))
    ```
"""

from __future__ import annotations

import io
import os
from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import chain
from typing import TYPE_CHECKING, Any, BinaryIO, Final, TextIO, cast

from streamlog.errors import ConfigError, DamagedFileError, UnsupportedOperationError
from streamlog.runtime import platform

if TYPE_CHECKING:
    from _typeshed import WriteableBuffer

FilePath = str | os.PathLike[str]
Report = Callable[[str, str], None]
"""A function that is called with a file's name and a description of the conversions applied to it."""

_BZIP2_BLOCKS: Final = (
    b"\x31\x41\x59\x26\x53\x59",
    b"\x17\x72\x45\x38\x50\x90",
)  # checked as well, because plain text can also start with "BZh9"

_COMPRESSIONS: Final[Mapping[bytes, str]] = {
    b"\x1f\x8b\x08": "gzip",
    b"\x28\xb5\x2f\xfd": "zstd",
    b"\x50\x2a\x4d\x18": "zstd",  # pzstd starts with a skippable frame
    b"\xfd7zXZ\x00": "xz",
    **{b"BZh%d" % level + block: "bzip2" for level in range(1, 10) for block in _BZIP2_BLOCKS},
}
_MARKS: Final[Mapping[bytes, str]] = {  # longest first: the UTF-16 mark is a prefix of the UTF-32 mark
    b"\xff\xfe\x00\x00": "UTF-32",
    b"\x00\x00\xfe\xff": "UTF-32",
    b"\xff\xfe": "UTF-16",
    b"\xfe\xff": "UTF-16",
    b"\xef\xbb\xbf": "UTF-8",
}
_TAR_MARK: Final = b"ustar"
_TAR_MARK_AT: Final = 257
_FIRST_BYTES: Final = max(map(len, [*_COMPRESSIONS, *_MARKS]))
_CHUNK_BYTES: Final = 1 << 18
_COMPRESSED_STEP_BYTES: Final = 1 << 9
"""The compressed bytes processed per step. For highly repetitive data, they expand to a few megabytes."""


def local_path(path: FilePath, option: str, allowed: str = "a local path") -> str:
    """Return a path as a string. Raise ConfigError if it is a URL, which would be taken for a relative path.

    `pathlib` turns `s3://bucket` into `s3:/bucket`, so that counts as a URL too.
    """
    import re

    from streamlog.errors.redacting import without_passwords

    text = os.fsdecode(path)
    if "://" not in text and not re.match(r"[A-Za-z][A-Za-z0-9+.-]+:/", text):
        return text
    shown = without_passwords(re.sub(":/+", "://", text, count=1))
    hint = "" if "://" in text else ". Pass a URL as a string, and begin a local path of this form with ./"
    raise ConfigError(
        f"{shown}: this URL is not supported here; allowed: {allowed}{hint}", option=option, allowed=allowed
    )


def open_binary(path: FilePath, report: Report | None = None) -> BinaryIO:
    """Open a file for reading as bytes, decompressing it and converting its encoding if necessary.

    Positions refer to the converted content. In a converted file, `seek` can only move forward, and does so
    by reading.

    Args:
        path: The file to open.
        report: A function that is called once, before the first content is returned, with the file name and a
            description of the conversions. It is not called if there are none.

    Returns:
        A binary file object.

    Raises:
        OSError: The file cannot be opened.
        DamagedFileError: The file is corrupt or truncated. This is raised during reading.
        UnsupportedOperationError: The file is a compressed tar archive. This is raised during reading.
    """
    # On Windows, this opener lets the writer of a log rotate it meanwhile.
    file = open(path, "rb", opener=platform.open_descriptor)  # noqa: SIM115
    if file.seekable():
        first = file.read(_FIRST_BYTES)
        file.seek(0)
        if not first.startswith((*_COMPRESSIONS, *_MARKS)):
            return file
    return cast(BinaryIO, io.BufferedReader(_Content(file, os.fspath(path), report), _CHUNK_BYTES))


def open_text(
    path: FilePath, report: Report | None = None, *, errors: str = "strict", newline: str | None = None
) -> TextIO:
    """Open a file like `open_binary`, but for reading as text. Without a byte order mark, UTF-8 is assumed.

    Args:
        path: The file to open.
        report: A function that is notified of conversions, as in `open_binary`.
        errors: As in the built-in `open`. Use `"replace"` to tolerate invalid UTF-8.
        newline: As in the built-in `open`. Use `""` with the `csv` module.

    Returns:
        A text file object.

    Raises:
        OSError: The file cannot be opened. Reading can raise the same errors as with `open_binary`.
    """
    return io.TextIOWrapper(open_binary(path, report), "utf-8", errors, newline)


def line_ending_warning(line: bytes, is_only: bool) -> str | None:
    """Check the first line of a file for Windows or classic Mac OS line endings.

    Args:
        line: The first line, without its newline.
        is_only: Whether the file ends without a newline after this line.

    Returns:
        A warning for the user, or `None` if the line endings are normal.
    """
    if is_only and b"\r" in line[:-1]:
        return (
            "has no newline and is read as one line; if its lines end with \\r, as on classic Mac OS, convert it with "
            "`tr '\\r' '\\n'`"
        )
    if line.endswith(b"\r"):
        return "has Windows line endings, so each record ends with \\r; remove it with `tr -d '\\r'`"
    return None


def content_of(chunks: Iterable[bytes], name: str, report: Report | None = None) -> Iterator[bytes]:
    """Decompress and convert a stream of chunks incrementally, as `open_binary` does for a file.

    Args:
        chunks: The raw bytes.
        name: The file name, for messages.
        report: A function that is notified of conversions, as in `open_binary`.

    Yields:
        Chunks of the converted content, as soon as they are available.

    Raises:
        DamagedFileError: The data is corrupt or truncated.
        UnsupportedOperationError: The data is a compressed tar archive.
    """
    conversions = []
    compression, chunks = _recognized(chunks, _COMPRESSIONS)
    if compression is not None:
        conversions.append(f"{compression} decompressed")
        chunks = _without_archive(_decompressed(chunks, compression, name), name)
    mark, chunks = _recognized(chunks, _MARKS)
    if mark == "UTF-8":
        conversions.append("byte order mark dropped")
        chunks = chain([next(chunks)[3:]], chunks)
    elif mark is not None:
        conversions.append(f"{mark} decoded")
        chunks = _decoded(chunks, mark, name)
    if conversions and report is not None:
        report(name, ", ".join(conversions))
    yield from filter(None, chunks)


def _recognized(
    chunks: Iterable[bytes], signatures: Mapping[bytes, str]
) -> tuple[str | None, Iterator[bytes]]:
    """Return the detected format and all chunks. Read ahead only while a signature could still match."""
    rest = iter(chunks)
    first = b""
    for chunk in rest:
        first += chunk
        if not any(signature.startswith(first) for signature in signatures):
            break
    found = next((name for signature, name in signatures.items() if first.startswith(signature)), None)
    return found, chain([first], rest)


def _decompressed(chunks: Iterable[bytes], compression: str, name: str) -> Iterator[bytes]:
    make, failure = _decompressor(compression)
    decompressor: Any = None
    for chunk in chunks:
        for start in range(0, len(chunk), _COMPRESSED_STEP_BYTES):
            compressed = chunk[start : start + _COMPRESSED_STEP_BYTES]
            while compressed:
                if decompressor is None:
                    compressed = compressed.lstrip(b"\0")  # members may be padded
                    decompressor = make() if compressed else None
                    continue
                try:
                    content = decompressor.decompress(compressed)
                except failure as error:
                    message = f"{name} is corrupt: its {compression} data cannot be decompressed ({error})"
                    raise DamagedFileError(message, path=name) from error
                yield content
                compressed = decompressor.unused_data
                if decompressor.eof:
                    decompressor = None
    if decompressor is not None:
        raise DamagedFileError(f"{name} is truncated: its {compression} data ends unexpectedly", path=name)


def _without_archive(chunks: Iterator[bytes], name: str) -> Iterator[bytes]:
    """Pass decompressed chunks through, but reject a tar archive, whose headers would be read as content."""
    first = b""
    for chunk in chunks:
        first += chunk
        if len(first) >= _TAR_MARK_AT + len(_TAR_MARK) or b"\n" in first:  # tar headers have no newline
            break
    if first.startswith(_TAR_MARK, _TAR_MARK_AT):
        raise UnsupportedOperationError(
            f"{name} is a tar archive; extract its files first: tar -xf {name}", path=name
        )
    yield first
    yield from chunks


def _decompressor(compression: str) -> tuple[Callable[[], Any], type[Exception]]:
    """Return a factory of decompressors, each for one member, and the exception type that they raise."""
    if compression == "gzip":
        import zlib

        return lambda: zlib.decompressobj(31), zlib.error  # 31: with gzip's header and checksum
    if compression == "bzip2":
        import bz2

        return bz2.BZ2Decompressor, OSError
    if compression == "xz":
        import lzma

        return lzma.LZMADecompressor, lzma.LZMAError
    import zstandard

    return zstandard.ZstdDecompressor().decompressobj, zstandard.ZstdError


def _decoded(chunks: Iterable[bytes], encoding: str, name: str) -> Iterator[bytes]:
    from codecs import getincrementaldecoder

    decoder = getincrementaldecoder(encoding)()
    try:
        for chunk in chunks:
            yield decoder.decode(chunk).encode()
        yield decoder.decode(b"", final=True).encode()
    except UnicodeDecodeError as error:
        message = f"{name} is corrupt: it has a {encoding} byte order mark but is not valid {encoding} ({error.reason})"
        raise DamagedFileError(message, path=name) from error


class _Content(io.RawIOBase):
    """A raw file object over the converted content of an open file."""

    def __init__(self, file: io.BufferedReader, name: str, report: Report | None) -> None:
        self._file = file
        self._chunks = content_of(iter(lambda: file.read1(_CHUNK_BYTES), b""), name, report)
        self._chunk = memoryview(b"")
        self._position = 0
        self.name = name

    def readable(self) -> bool:
        return True

    def seekable(self) -> bool:
        return True

    def readinto(self, buffer: WriteableBuffer) -> int:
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
        self._file.close()
        super().close()
