"""Replay a compacted log to compute the latest value of each key. The result is called the log's "fold".

    checkpoint, if any --> later records, read in chunks ------------------------------> `latest`
                           records of open transactions --> `held` --commit marker-----> `latest`
                                                                   --abort marker------> discarded

Coordinators' partitions are read this way. Their state machines, their checkpoints and the state that readers
see are all built from this fold.

Invariant: `latest` reflects exactly the committed records below `offset`, unless `only_markers` was
used to skip some.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Final

import msgspec

from streamlog.storage import log
from streamlog.storage.fold_checkpoints import PIECE_BYTES_MAX
lazy from streamlog.core.group.held_records import HeldRecords, committed_records
lazy from streamlog.storage.env import Environment
lazy from streamlog.storage.log import Reader

PIECE_KEYS_MAX: Final = 2048
READ_BYTES: Final = 4 * 1024 * 1024

type Latest = dict[bytes, bytes]


def no_pause() -> None:
    """Do nothing. This is the default `pause` callback, for work that should not yield to other threads."""


class LogFold:
    """The latest value of each key in one log. `offset` is the next offset to read."""

    __slots__ = ("held", "latest", "log_id", "offset")

    def __init__(self, log_id: int) -> None:
        self.log_id = log_id
        self.offset = 0
        self.latest: Latest = {}
        self.held = HeldRecords()

    def __repr__(self) -> str:
        return f"{type(self).__name__}({len(self.latest)} keys, at offset {self.offset})"

    def start(self, pieces: Sequence[bytes] | None, pause: Callable[[], object] = no_pause) -> bool:
        """Start from a checkpoint returned by `load_fold`.

        Return False if it is missing or unreadable. That is not an error, since a checkpoint is a cache.
        """
        if pieces is None:
            return False
        try:
            self.offset, self.latest = decode_fold(pieces, pause)
        except msgspec.DecodeError:
            return False
        return True

    def put(self, key: bytes, value: bytes | None) -> None:
        """Apply a committed record. A value of None deletes the key."""
        if value is None:
            self.latest.pop(key, None)
        else:
            self.latest[key] = value

    def advance(
        self, reader: Reader, end_offset: int, bytes_max: int = READ_BYTES, *, only_markers: bool = False
    ) -> bool:
        """Apply the next chunk of records below `end_offset`, and return whether any remain.

        Args:
            only_markers: Process only transaction markers, which commit or abort the held records.

        Raises:
            CorruptRecordError: A batch is corrupt.
        """
        if self.offset >= end_offset:
            return False
        found = log.read(reader, self.log_id, self.offset, end_offset, bytes_max)
        for batch in found:
            if batch.is_control or not only_markers:
                for key, value in committed_records(self.held, batch, self.offset):
                    self.put(key, value)
            self.offset = batch.next_offset
        if not found:
            self.offset = end_offset
        return self.offset < end_offset

    def follow(
        self, environment: Environment, end_offset: int, bytes_max: int = READ_BYTES
    ) -> Iterator[None]:
        """Apply all records below `end_offset`, yielding after each chunk, with its snapshot closed."""
        is_behind = True
        while is_behind:
            with environment.snapshot() as snapshot:
                is_behind = self.advance(snapshot, end_offset, bytes_max)
            yield


def decode_fold(pieces: Sequence[bytes], pause: Callable[[], object] = no_pause) -> tuple[int, Latest]:
    """Decode a checkpoint into its offset and the latest value of each live key.

    `pause` is called between pieces. Raises msgspec.DecodeError.
    """
    offsets: set[int] = set()
    latest: Latest = {}
    for piece in pieces:
        offset, some = msgspec.msgpack.decode(piece, type=tuple[int, Latest])
        offsets.add(offset)
        latest.update(some)
        pause()
    if len(offsets) != 1:
        raise msgspec.DecodeError(f"the pieces belong to different checkpoints, at offsets {sorted(offsets)}")
    return offsets.pop(), latest


def encode_fold(offset: int, latest: Latest, pause: Callable[[], object] = no_pause) -> list[bytes]:
    """Encode a checkpoint in pieces, so that no call to the encoder or decoder holds the GIL for long."""
    pieces: list[bytes] = []
    some: Latest = {}
    size_bytes = 0
    for key, value in latest.items():
        size_bytes += len(key) + len(value) + 10
        if some and (len(some) >= PIECE_KEYS_MAX or size_bytes > PIECE_BYTES_MAX):
            pieces.append(msgspec.msgpack.encode((offset, some)))
            some = {}
            size_bytes = len(key) + len(value) + 10
            pause()
        some[key] = value
    pieces.append(msgspec.msgpack.encode((offset, some)))
    return pieces
