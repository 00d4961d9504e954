"""Consistent backups of an LMDB environment that is in use, where `cp` would give an inconsistent copy.

A backup is written key by key, in order. It therefore has no free pages, its pages are full, and it holds nothing
that was deleted.
"""

import os
from collections.abc import Callable, Sequence
from typing import Final
lazy from pathlib import Path

from streamlog.errors import CorruptStoreError, StorageError, StreamlogTimeoutError
from streamlog.errors.wording import plural
from streamlog.runtime import WARNING, Logger
from streamlog.storage.filesystem import DIRECTORY_MODE, ENGINE_LOCK, sync_directory
from streamlog.storage.keys import is_corrupt_batch
lazy from streamlog.storage.env import Environment
lazy from streamlog.storage.env_transactions import Snapshot

COMMIT_EVERY_BYTES: Final = 16 * 1024 * 1024
SNAPSHOT_ATTEMPTS_MAX: Final = 1_000_000
"""Enough attempts for about ten seconds. No known workload keeps committing that long without a pause."""


def consistent_snapshots(environments: Sequence[Environment]) -> list[Snapshot]:
    """Return one snapshot per environment, all showing the state at the same instant.

    Writers in this and other processes are not blocked. Instead, the snapshots are renewed until no
    environment has a newer commit. Each check takes about a microsecond, so this succeeds quickly even under
    load. Raises StreamlogTimeoutError if it does not. Errors from `Environment.snapshot` propagate.
    """
    snapshots: list[Snapshot] = []
    try:
        for environment in environments:
            snapshots.append(environment.snapshot())
        _renew_until_consistent(environments, snapshots)
    except BaseException:
        for snapshot in snapshots:
            snapshot.close()
        raise
    return snapshots


def _renew_until_consistent(environments: Sequence[Environment], snapshots: list[Snapshot]) -> None:
    for _ in range(SNAPSHOT_ATTEMPTS_MAX):
        if not _renew(environments, snapshots):
            return
    raise StreamlogTimeoutError(
        f"could not take a consistent snapshot of {len(environments)} stores in {SNAPSHOT_ATTEMPTS_MAX} attempts "
        "because they are being written to continuously; nothing was copied; try again when the write load "
        "is lower"
    )


def _renew(environments: Sequence[Environment], snapshots: list[Snapshot]) -> bool:
    """Replace the snapshots that are out of date, and return whether there were any."""
    has_moved = False
    for index, environment in enumerate(environments):
        other = environment.snapshot()
        if other.transaction.id() != snapshots[index].transaction.id():
            outdated = snapshots[index]
            snapshots[index] = other
            other = outdated
            has_moved = True
        other.close()
    return has_moved


def copy_into(
    snapshot: Snapshot, path: str | os.PathLike[str], open_store: Callable[..., Environment]
) -> None:
    """Copy a snapshot into a new or empty directory, which `open_store` opens as an environment.

    On failure, the partial copy is removed.
    """
    path = Path(path)
    created = not path.exists()
    path.mkdir(mode=DIRECTORY_MODE, parents=True, exist_ok=True)
    if any(path.iterdir()):
        raise StorageError(f"cannot back up into {path}: it is not empty", path=str(path))
    try:
        copy = open_store(path, sync="off", allow_network_fs=True)
        try:
            _put_all(snapshot, copy)
        finally:
            copy.close()
        (path / ENGINE_LOCK).unlink()
        sync_directory(path)
    except BaseException:
        for file in path.iterdir():
            file.unlink()
        if created:
            path.rmdir()
        raise


def _put_all(snapshot: Snapshot, copy: Environment) -> None:
    transaction = copy.write()
    written_bytes = 0
    corrupt = 0
    for key, value in snapshot.cursor():
        corrupt += is_corrupt_batch(key, value)
        if not transaction.transaction.put(key, value, append=True):  # appending in key order fills the pages
            location = snapshot.environment.location
            raise CorruptStoreError(
                f"{location} is corrupt: its keys are out of order, so it cannot be copied; run `streamlog verify`",
                path=location,
            )
        written_bytes += len(value)
        if written_bytes >= COMMIT_EVERY_BYTES:
            transaction.commit()
            transaction = copy.write()
            written_bytes = 0
    transaction.commit()
    if corrupt:
        message = "%s has %s, and so has its copy; run `streamlog verify`, and keep your earlier backups"
        Logger().log(WARNING, message, snapshot.environment.location, plural(corrupt, "corrupt batch"))
