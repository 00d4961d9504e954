"""Append to a file exactly once, without ever removing data that another program wrote.

    report.jsonl                      the records
    report.jsonl.position             {"size": 4711, "positions": {...}, "end": "9f2c...", ...}     the last commit
    report.jsonl.position.pending     the size of the file and the bytes that are being appended to it

    write the pending file --> append --> replace the position file --> delete the pending file

Invariant: bytes are truncated only if they are a prefix of the pending write, or of the data that is about to
replace them. Anything else was put there by someone else, and new records are appended after it. If an
interrupted write cannot be separated from such changes, `OutputChangedError` is raised and nothing is modified.
"""

from __future__ import annotations

import os
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from hashlib import blake2b
from typing import Any, BinaryIO, Final

import msgspec

from streamlog import pitfalls
from streamlog.connectors.files.output_formats import OutputFormat
from streamlog.files import open_binary
from streamlog.runtime import platform

POSITION: Final = ".position"
PENDING: Final = f"{POSITION}.pending"
END_BYTES: Final = 256


class OutputChangedError(RuntimeError):
    """The output file or its position is in a state from which the sink cannot safely continue."""


class Commit(msgspec.Struct, frozen=True):
    """The content of the position file."""

    size: int
    positions: dict[str, int]
    end: str
    """A digest of the bytes before `size`."""
    plain_format: str = ""
    """The format of an uncompressed file that was started in another one than its name has."""
    is_open: bool = False
    """Whether the data after `size` may be an interrupted write that has no pending file."""
    version: int = 1


class OutputFile:
    """A file and its committed positions. Use `recover` and `append` within `locked`."""

    def __init__(self, path: str, old_format: str) -> None:
        """Create the object. `old_format` is the `plain_format` for a position file that does not record one."""
        self.path = path
        self._old_format = old_format
        self.plain_format = ""
        """The value of `Commit.plain_format`, as of the last call of `positions` or `recover`."""

    def positions(self) -> dict[str, int]:
        """Return the committed positions. They are discarded if the file was deleted."""
        commit = self._read_commit()
        if commit is not None and not os.path.exists(self.path):
            self._delete(PENDING)
            self._delete(POSITION)
            commit = None
        self.plain_format = commit.plain_format if commit and os.path.getsize(self.path) else ""
        return {} if commit is None else commit.positions

    @contextmanager
    def locked(self) -> Iterator[BinaryIO]:
        """Open or create the file, and exclude other sinks that write to it."""
        with open(self.path, "a+b") as file:
            with suppress(OSError):  # not every file system has locks
                platform.flock(file.fileno(), platform.LOCK_EX)
            yield file

    def recover(self, file: BinaryIO) -> int:
        """Undo an interrupted write. Return the size of the content that is known to be complete."""
        commit = self._read_commit()
        size = _size(file) if commit is None else self._undo_pending(file, commit)
        self._delete(PENDING)
        self.plain_format = commit.plain_format if commit and size else ""
        if commit is None or not (commit.size or commit.is_open) or not _is_intact(file, commit):
            return size
        return min(size, commit.size)

    def append(
        self, file: BinaryIO, start: int, content: bytes, positions: Mapping[str, int], format: OutputFormat
    ) -> None:
        """Compress and append `content`, and commit `positions`. `start` is the result of `recover`."""
        commit, content = self._read_commit(), format.compress(content)
        stored = {} if commit is None else commit.positions
        is_open = commit is not None and commit.is_open
        size = _size(file)
        extra = _read(file, start, min(size - start, len(content)))
        if size > start and content.startswith(extra):  # an earlier attempt has written this much already
            end = start + len(content)
            if end <= size:
                self._commit(file, end, {**stored, **positions}, is_open and end < size)
                return
            size = file.truncate(start)
        elif size > start and is_open:
            size = self._undo_open_write(file, start, content)
        if commit is not None and size and (size != commit.size or not _is_intact(file, commit)):
            subject = f"{self.path} was changed by another program"
            pitfalls.warn("output-file-changed", subject, "new records are appended after its current end")
        is_changed = commit != Commit(size, stored, _digest(file, size), self.plain_format)
        if format.compression:
            lacks_newline = (is_changed or not stored) and _last_decompressed_byte(self.path) not in b"\n"
        else:
            lacks_newline = bool(size and content) and _read(file, size - 1, 1) != b"\n"
        if lacks_newline:
            content = format.compress(b"\n") + content
        if is_changed:
            self._commit(file, size, stored)
        _write_durably(self.path + PENDING, b"%d\n%b" % (size, content))
        file.write(content)
        file.flush()
        os.fsync(file.fileno())
        self._commit(file, size + len(content), {**stored, **positions})
        self._delete(PENDING)

    def _undo_pending(self, file: BinaryIO, commit: Commit) -> int:
        """Truncate the part of the pending write that reached the file, and return the file size."""
        size = _size(file)
        try:
            with open(self.path + PENDING, "rb") as pending:
                start, content = pending.readline(), pending.read()
        except FileNotFoundError:
            return size
        if start != b"%d\n" % commit.size or not content or not size:
            return size  # the write was committed or never began
        written = _read(file, commit.size, len(content) + 1)
        if _is_intact(file, commit) and _is_torn_copy(written, content):
            return file.truncate(commit.size)
        raise OutputChangedError(
            f"{self.path} was changed after a write to it was interrupted, and has been left as it is. Remove "
            f"any records from that write, which {self.path}{PENDING} lists, then delete that file"
        )

    def _undo_open_write(self, file: BinaryIO, start: int, content: bytes) -> int:
        """Truncate the uncommitted lines if `content` has them all, in any order."""
        *complete, partial = _read(file, start, _size(file) - start).rstrip(b"\0").split(b"\n")
        lines = content.split(b"\n")
        if set(complete) <= set(lines) and any(line.startswith(partial) for line in lines):
            return file.truncate(start)
        raise OutputChangedError(
            f"{self.path} has data after byte {start} that is either from an interrupted write or from another "
            f"program, and has been left as it is. To discard it, run `truncate -s {start} {self.path}`. To "
            f'keep it, set "size" to {_size(file)} in {self.path}{POSITION}'
        )

    def _read_commit(self) -> Commit | None:
        try:
            with open(self.path + POSITION, "rb") as file:
                fields = msgspec.json.decode(file.read(), type=dict[str, Any])
            return msgspec.convert(fields, Commit) if "version" in fields else self._upgraded(fields)
        except FileNotFoundError:
            return None
        except msgspec.DecodeError as error:
            raise OutputChangedError(
                f"{self.path}{POSITION} is not a position file ({error}); restore it, or move it away to "
                "append all records again"
            ) from error

    def _upgraded(self, fields: dict[str, Any]) -> Commit:
        """Convert a position file without a version. The next commit stores the result."""
        plain_format = "" if fields.get("follows_name") else self._old_format
        commit = msgspec.convert(
            {**fields, "end": fields.get("end") or "", "plain_format": plain_format}, Commit
        )
        if commit.end or not os.path.exists(self.path):
            return commit
        with open(self.path, "rb") as file:
            # Without a digest, only a missing line ending shows that another program has changed the file.
            if commit.size and _read(file, commit.size - 1, 1) != b"\n":
                return commit
            return msgspec.structs.replace(
                commit, end=_digest(file, commit.size), is_open=_size(file) > commit.size
            )

    def _commit(self, file: BinaryIO, size: int, positions: dict[str, int], is_open: bool = False) -> None:
        """Replace the position file."""
        draft = f"{self.path}{POSITION}.new"
        commit = Commit(size, positions, _digest(file, size), self.plain_format, is_open)
        _write_durably(draft, msgspec.json.encode(commit))
        platform.replace(draft, self.path + POSITION)

    def _delete(self, suffix: str) -> None:
        with suppress(FileNotFoundError):
            os.unlink(self.path + suffix)


def _is_intact(file: BinaryIO, commit: Commit) -> bool:
    """Return whether the committed content still ends at the committed size."""
    return _digest(file, commit.size) == commit.end


def _is_torn_copy(written: bytes, content: bytes) -> bool:
    """Return whether `written` is a prefix of `content`. After a power failure, parts may read as zeros."""
    return content.startswith(written) or (
        len(written) <= len(content)
        and all(actual in (expected, 0) for actual, expected in zip(written, content, strict=False))
    )


def _last_decompressed_byte(path: str) -> bytes:
    """Read a whole file. Raise `DamagedFileError` if it is truncated, which would hide whatever is appended."""
    last = b""
    with open_binary(path) as file:
        while chunk := file.read(1 << 20):
            last = chunk[-1:]
    return last


def _size(file: BinaryIO) -> int:
    return os.fstat(file.fileno()).st_size


def _read(file: BinaryIO, offset: int, size: int) -> bytes:
    return platform.pread(file.fileno(), size, offset)


def _digest(file: BinaryIO, size: int) -> str:
    count = min(size, END_BYTES)
    return blake2b(_read(file, size - count, count), digest_size=8).hexdigest()


def _write_durably(path: str, content: bytes) -> None:
    with open(path, "wb") as file:
        file.write(content)
        file.flush()
        os.fsync(file.fileno())
