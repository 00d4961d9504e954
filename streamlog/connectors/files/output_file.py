"""Append to a file exactly once, without ever removing data that another program wrote.

    report.jsonl                      the records
    report.jsonl.position             {"size": 4711, "positions": {...}, "end": "9f2c...", ...}     the last commit
    report.jsonl.position.pending     the size of the file and the bytes that are being appended to it
    report.jsonl.position.next        the commit for a new file, which applies once .report.jsonl.new is renamed

    write the pending file --> append --> replace the position file --> delete the pending file
    write the new file --> write the next commit --> rename the file --> rename the commit

Invariant: bytes are truncated only if they are a prefix of the pending write, or of the data that is about to
replace them. Anything else was put there by someone else, and new records are appended after it. If an
interrupted write cannot be separated from such changes, `OutputChangedError` is raised and nothing is modified.
"""

import os
import shutil
import zlib
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from hashlib import blake2b
from typing import Any, BinaryIO, Final

import msgspec

from streamlog import pitfalls
from streamlog.connectors.files.exported_keys import UNDECIDED
from streamlog.connectors.files.output_formats import Layout, OutputFormat
from streamlog.connectors.running.sink_positions import current_positions
from streamlog.files import open_binary
from streamlog.runtime import platform

POSITION: Final = ".position"
PENDING: Final = f"{POSITION}.pending"
NEXT: Final = f"{POSITION}.next"
END_BYTES: Final = 256
_CHUNK_BYTES: Final = 1 << 20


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
    checksum: int | None = None
    """The CRC-32 of all that the sink has written, or None if it has not created the file or must keep it."""
    row_counts: dict[str, int] = {}
    layout: Layout = msgspec.field(default_factory=Layout)


class OutputFile:
    """A file and its committed positions. Use `recover` and `append` within `locked`."""

    def __init__(self, path: str, old_format: str) -> None:
        """Create the object. `old_format` is the `plain_format` for a position file that does not record one."""
        self.path = path
        self._old_format = old_format
        self.plain_format = ""
        """The value of `Commit.plain_format`, as of the last call of `positions` or `recover`."""
        self.layout = Layout()
        """The layout as of the last call of `recover`. The next commit stores it."""
        self.row_counts: dict[str, int] = {}
        """The values of `Sink.row_counts`. A commit stores those of its positions."""
        self.keeps_history = False
        self._checksum: int | None = None

    def positions(self) -> dict[str, int]:
        """Return the committed positions. They are discarded if the file was deleted."""
        commit = self._read_commit()
        if commit is not None and not os.path.exists(self.path):
            for suffix in (PENDING, NEXT, POSITION):
                self._delete(suffix)
            commit = None
        self.row_counts.clear()
        self.row_counts.update({} if commit is None else commit.row_counts)
        self.plain_format = commit.plain_format if commit and os.path.getsize(self.path) else ""
        return {} if commit is None else commit.positions

    def is_taken_over(self) -> bool:
        """Return whether an earlier release or another program has started the file."""
        commit = self._read_commit()
        return (
            not (commit and commit.layout.keys)
            and os.path.exists(self.path)
            and os.path.getsize(self.path) > 0
        )

    @contextmanager
    def locked(self) -> Iterator[BinaryIO]:
        """Open or create the file, and exclude other sinks that write to it."""
        while True:
            with open(self.path, "a+b") as file:
                _lock(file)
                if os.path.samestat(os.fstat(file.fileno()), os.stat(self.path)):  # it may have been replaced
                    yield file
                    return

    def recover(self, file: BinaryIO) -> int:
        """Undo an interrupted write. Return the size of the content that is known to be complete."""
        if self._is_replaced():
            platform.replace(self.path + NEXT, self.path + POSITION)
        self._delete(NEXT)
        commit = self._read_commit()
        size = _size(file) if commit is None else self._undo_pending(file, commit)
        self._delete(PENDING)
        self.plain_format = commit.plain_format if commit and size else ""
        self.layout = Layout(UNDECIDED) if not size else commit.layout.copy() if commit else Layout()
        self._checksum = (
            None if self.keeps_history else 0 if not size else commit.checksum if commit else None
        )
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
                self._extend(content)
                self._commit(file, end, positions, is_open and end < size)
                return
            size = file.truncate(start)
        elif size > start and is_open:
            size = self._undo_open_write(file, start, content)
        if commit is not None and size and (size != commit.size or not _is_intact(file, commit)):
            subject = f"{self.path} was changed by another program"
            pitfalls.warn("output-file-changed", subject, "new records are appended after its current end")
        is_changed = (
            commit is None
            or is_open
            or (commit.size, commit.plain_format) != (size, self.plain_format)
            or not _is_intact(file, commit)
        )
        if format.compression:
            lacks_newline = (is_changed or not stored) and _last_decompressed_byte(self.path) not in b"\n"
        else:
            lacks_newline = bool(size and content) and _read(file, size - 1, 1) != b"\n"
        if lacks_newline:
            content = format.compress(b"\n") + content
        if is_changed:
            self._commit(file, size, {})
        _write_durably(self.path + PENDING, b"%d\n%b" % (size, content))
        file.write(content)
        file.flush()
        os.fsync(file.fileno())
        self._extend(content)
        self._commit(file, size + len(content), positions)
        self._delete(PENDING)

    def _extend(self, content: bytes) -> None:
        self._checksum = None if self._checksum is None else zlib.crc32(content, self._checksum)

    def obstacle_to_replacing(self, file: BinaryIO) -> str | None:
        """Return why the file is not the sink's to replace, if so. Call `recover` first."""
        if self._checksum is None:
            return f"{self.path} was started by an earlier release, by another program or with --append"
        return None if _checksum(file) == self._checksum else f"another program has changed {self.path}"

    def stored_positions(self) -> dict[str, int]:
        """Return the committed positions."""
        commit = self._read_commit()
        return {} if commit is None else commit.positions

    def replace(
        self, file: BinaryIO, write: Callable[[BinaryIO], None], positions: Mapping[str, int]
    ) -> None:
        """Replace the file with what a function writes, and commit `positions`."""
        path = os.path.realpath(self.path)
        with open(self._draft, "w+b") as draft:
            try:
                _lock(draft)
                shutil.copymode(path, self._draft)
                write(draft)
                draft.flush()
                os.fsync(draft.fileno())
                if obstacle := self.obstacle_to_replacing(file):
                    raise ConnectionError(obstacle)  # the retry reports it with advice
            except BaseException:
                draft.close()
                os.unlink(self._draft)
                raise
            self._checksum = _checksum(draft)
            platform.sync_directory(os.path.dirname(path))  # without the draft, the next commit would apply
            _write_durably(self.path + NEXT, msgspec.json.encode(self._next(draft, _size(draft), positions)))
            platform.sync_directory(os.path.dirname(os.path.abspath(self.path)))
            if platform.IS_WINDOWS:  # it cannot rename open files
                file.close()
                draft.close()
            platform.replace(self._draft, path)
            platform.replace(self.path + NEXT, self.path + POSITION)

    @property
    def _draft(self) -> str:
        folder, name = os.path.split(os.path.realpath(self.path))
        return os.path.join(folder, f".{name}.new")

    def _is_replaced(self) -> bool:
        """Return whether the file has been replaced, but not yet its commit."""
        return os.path.exists(self.path + NEXT) and not os.path.exists(self._draft)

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
            with open(self.path + (NEXT if self._is_replaced() else POSITION), "rb") as file:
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

    def _commit(self, file: BinaryIO, size: int, positions: Mapping[str, int], is_open: bool = False) -> None:
        """Replace the position file."""
        draft = f"{self.path}{POSITION}.new"
        _write_durably(draft, msgspec.json.encode(self._next(file, size, positions, is_open)))
        platform.replace(draft, self.path + POSITION)

    def _next(self, file: BinaryIO, size: int, positions: Mapping[str, int], is_open: bool = False) -> Commit:
        """Return the commit that changes some positions. Other workers may own the rest."""
        last = self._read_commit() or Commit(0, {}, "")
        places = current_positions(positions).keys() & self.row_counts.keys()
        return Commit(
            size,
            {**last.positions, **positions},
            _digest(file, size),
            self.plain_format,
            is_open,
            checksum=self._checksum,
            row_counts=last.row_counts | {place: self.row_counts[place] for place in places},
            layout=self.layout,
        )

    def _delete(self, suffix: str) -> None:
        with suppress(FileNotFoundError):
            os.unlink(self.path + suffix)


def _lock(file: BinaryIO) -> None:
    with suppress(OSError):  # not every file system has locks
        platform.flock(file.fileno(), platform.LOCK_EX)


def _checksum(file: BinaryIO) -> int:
    checksum = 0
    for offset in range(0, _size(file), _CHUNK_BYTES):
        checksum = zlib.crc32(_read(file, offset, _CHUNK_BYTES), checksum)
    return checksum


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
        while chunk := file.read(_CHUNK_BYTES):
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
