"""Compare the decoded content of files with each other, and with digests of content that was read earlier."""

import os
from codecs import getincrementaldecoder
from collections.abc import Generator, Iterable
from functools import partial
from hashlib import blake2b
from typing import BinaryIO, Final, NamedTuple
from zlib import crc32

from streamlog.connectors.files.file_listing import INODES, ListedFile
from streamlog.files import open_binary
from streamlog.files.binary_files import not_utf_8

MARK_BYTES: Final = 256
HEAD_BYTES: Final = 1024
CHUNK_BYTES: Final = 1 << 20


class Mark(NamedTuple):
    """A position in a file's content, and the digest of the `MARK_BYTES` before it."""

    position: int
    digest: str


def open_listed(file: ListedFile) -> BinaryIO:
    """Open a file's decoded content. Raise `FileNotFoundError` if another file has replaced it."""
    content = open_binary(file.path, encoding=file.encoding)
    try:
        if os.stat(file.path).st_ino != file.inode % INODES:
            raise FileNotFoundError(file.path)
    except OSError:
        content.close()
        raise
    return content


def chunks_of(file: ListedFile, encoding: str | None = None) -> Generator[bytes]:
    """Yield the whole content of a file. With an `encoding`, it is converted to UTF-8."""
    with open_listed(file._replace(encoding=file.encoding or encoding)) as content:
        yield from iter(partial(content.read, CHUNK_BYTES), b"")


def check_utf_8(chunks: Iterable[bytes]) -> None:
    """Raise `UnsupportedOperationError` unless content is UTF-8. Its last character may be incomplete."""
    decoder = getincrementaldecoder("utf-8")()
    try:
        for chunk in chunks:
            decoder.decode(chunk)
    except UnicodeDecodeError:
        raise not_utf_8() from None


def digest(before: bytes) -> str:
    """Return the digest for a mark."""
    return blake2b(before, digest_size=8).hexdigest() if before else ""


def head_of(file: ListedFile) -> bytes:
    """Return the first `HEAD_BYTES` of a file."""
    with open_listed(file) as content:
        return content.read(HEAD_BYTES)


def digests_at(file: ListedFile, positions: Iterable[int]) -> dict[int, str]:
    """Return the digest at each position that a file reaches, in one forward pass."""
    found: dict[int, str] = {}
    before, at = b"", 0
    with open_listed(file) as content:
        for position in sorted({*positions}):
            if position - MARK_BYTES > at:
                before, at = b"", position - MARK_BYTES
                if content.seek(at) != at:
                    break
            chunk = content.read(position - at)
            before, at = (before + chunk)[-MARK_BYTES:], at + len(chunk)
            if at < position:
                break
            found[position] = digest(before)
    return found


def checksum_of(file: ListedFile, size: int) -> int:
    """Return the CRC-32 of the first `size` bytes of a file."""
    checksum = 0
    with open_listed(file) as content:
        while size and (chunk := content.read(min(size, CHUNK_BYTES))):
            checksum, size = crc32(chunk, checksum), size - len(chunk)
    return checksum


def end_of(file: ListedFile) -> Mark:
    """Return the mark at the end of a file."""
    size, before = 0, b""
    for chunk in chunks_of(file):
        size, before = size + len(chunk), (before + chunk[-MARK_BYTES:])[-MARK_BYTES:]
    return Mark(size, digest(before))


def is_prefix(file: ListedFile, other: ListedFile) -> bool:
    """Return whether the whole content of a file is a prefix of another file."""
    size = HEAD_BYTES
    with open_listed(file) as content, open_listed(other) as other_content:
        while chunk := content.read(size):
            if other_content.read(len(chunk)) != chunk:
                return False
            size = min(2 * size, CHUNK_BYTES)
    return True
