"""The file metadata/TIMELINES, which records where a backup or a restored directory branched off from its original.

    original   0 1 2 3 4 5 6        The backup was taken at offset 4. From there on, the two directories store
    copy       0 1 2 3 4'5'6'7'     different records at the same offsets of the same topic.

Each copy has the timelines of its original, followed by a new one. A directory that was never copied by
`backup` or `restore` has no such file. Modeled on PostgreSQL's timeline history files.
"""

import os
from collections.abc import Iterable
from contextlib import suppress

import msgspec

from streamlog.errors import CorruptStoreError
from streamlog.runtime import SystemRandom, platform
from streamlog.storage import log
from streamlog.storage.filesystem import (
    FILE_MODE,
    METADATA,
    TIMELINES_FILE,
    sync_directory,
    sync_file,
    translated,
)
lazy from streamlog.storage.env_transactions import Snapshot


class Timeline(msgspec.Struct, frozen=True):
    """The records that were written to a copy."""

    id: str
    starts: dict[int, int]
    """The first offset that is not shared with the original, by log ID. It is 0 for any other log."""


def read_timelines(location: str) -> list[Timeline]:
    """Return a directory's timelines, oldest first. A corrupt file counts as a missing one."""
    path = os.path.join(location, METADATA, TIMELINES_FILE)
    with (
        translated(f"read {path}", path),
        suppress(FileNotFoundError, msgspec.DecodeError),
        open(path, "rb") as file,
    ):
        return msgspec.json.decode(file.read(), type=list[Timeline])
    return []


def new_timeline(brokers: Iterable[Snapshot]) -> Timeline:
    """Return the timeline of a copy that consists of these snapshots. Raises StorageError."""
    starts: dict[int, int] = {}
    for snapshot in brokers:
        for log_id in log.log_ids(snapshot):
            with suppress(CorruptStoreError):  # a damaged log is copied too
                if checkpoint := log.load_checkpoint(snapshot, log_id):
                    end = checkpoint.log_end_offset
                    starts[log_id] = min(starts.get(log_id, end), end)  # what all replicas have
    return Timeline(f"{SystemRandom().getrandbits(32):08x}", starts)


def write_timelines(location: str, timelines: list[Timeline]) -> None:
    """Create the file in a new copy that has its metadata store. Raises StorageError."""
    path = os.path.join(location, METADATA, TIMELINES_FILE)
    with (
        translated(f"write {path}", path),
        open(platform.open_descriptor(path, os.O_WRONLY | os.O_CREAT, FILE_MODE), "wb") as file,
    ):
        file.write(msgspec.json.encode(timelines))
        file.flush()
        sync_file(file.fileno())
        sync_directory(os.path.dirname(path))
