"""Make a directory with a damaged journal usable again, keeping as much as can be trusted.

A store whose file is intact is kept as it is, unless the journal has more. Otherwise it returns to the last commit
that the journal can replay. Then the journal is removed.

Invariant: the journal and every file that changes are first copied to a `discarded-*` folder. If any store cannot
be repaired, nothing changes.
"""

import os
import shutil
from contextlib import closing
from itertools import count
from typing import BinaryIO, Final

import msgspec

from streamlog.errors import CorruptStoreError
from streamlog.maintenance.exclusive import exclusively
from streamlog.storage import failed_syncs, filesystem
from streamlog.storage.env import Environment
from streamlog.storage.env_files import has_data, verify_file
from streamlog.storage.filesystem import DATA_FILE, METADATA, remove_files
from streamlog.storage.journal_format import JOURNAL_FILE, UNCLOSED_FILE, used_bytes
from streamlog.storage.journal_inspection import Inspection, Replay, inspect
from streamlog.storage.keys import LOG_ID_MAX
from streamlog.storage.recovery import apply_replay
from streamlog.storage.verification import check_structure, verify_environment

DISCARDED_PREFIX: Final = "discarded-"


class RepairReport(msgspec.Struct, frozen=True):
    damage: str = ""
    """A description of the damage. It is empty if nothing was changed."""
    kept: list[str] = []
    """The stores that were intact."""
    replayed: list[str] = []
    """The stores that were rebuilt from the readable part of the journal."""
    copies: str = ""
    """The folder with the files as they were."""


def repair(location: str) -> RepairReport:
    """Repair a directory if its journal is damaged. Raises ClusterLockedError, CorruptStoreError or StorageError."""
    with exclusively(location, "repair"):
        return _repair(location)


def _repair(location: str) -> RepairReport:
    found = inspect(location)
    if not found.damage:
        return RepairReport()
    names = [name for name in filesystem.store_names(location) if name != METADATA]
    names = [name for name in names if has_data(os.path.join(location, name))]
    replays = {name: replay for name in names if (replay := _needed_replay(found, name))}
    copies = _keep_copies(location, [JOURNAL_FILE, *(os.path.join(name, DATA_FILE) for name in replays)])
    for name in names:
        folder = os.path.join(location, name)
        if name in replays:
            apply_replay(folder, replays[name])
        failed_syncs.write_again(os.path.join(folder, DATA_FILE))
        failed_syncs.forget(folder)
    remove_files(location, JOURNAL_FILE, failed_syncs.SYNC_FAILED)
    filesystem.sync_directory(location)
    remove_files(location, UNCLOSED_FILE)
    filesystem.sync_directory(os.path.join(location, METADATA))
    return RepairReport(found.damage, [name for name in names if name not in replays], list(replays), copies)


def _needed_replay(found: Inspection, name: str) -> Replay | None:
    """Return the replay that a store needs, or None if its file is the best that there is."""
    replay, folder = found.replays.get(name), os.path.join(found.location, name)
    if replay is not None and replay.discarded_commits < 0:
        return replay
    problem = _first_problem(folder, checks_batches=replay is not None)
    if problem and replay is None:
        raise CorruptStoreError(
            f"{folder} cannot be repaired: {found.damage}, and the store itself is damaged ({problem}). Nothing "
            "was modified. Restore a backup with `streamlog restore`, or move that folder away if other "
            "brokers have replicas of its partitions",
            path=found.location,
        )
    return replay if problem else None


def _first_problem(folder: str, *, checks_batches: bool) -> str:
    """Without a replay to prefer, corrupt batches are no reason to give a store up. Reading them is an error."""
    problems: list[object] = [*verify_file(folder)]
    if not problems:
        with closing(Environment.open(folder, read_only=True, allow_network_fs=True)) as store:
            # Any log may be compacted. A missing batch still shows in its log's size.
            check = verify_environment if checks_batches else check_structure
            problems += check(store, compacted=range(LOG_ID_MAX + 1)).problems
    return str(problems[0]) if problems else ""


def _keep_copies(location: str, files: list[str]) -> str:
    folders = (os.path.join(location, f"{DISCARDED_PREFIX}{number}") for number in count(1))
    folder = next(folder for folder in folders if not os.path.exists(folder))
    os.mkdir(folder, filesystem.DIRECTORY_MODE)
    try:
        for file in files:
            _copy_if_present(os.path.join(location, file), os.path.join(folder, file.replace(os.sep, ".")))
        filesystem.sync_new_directory(folder)
    except BaseException:
        shutil.rmtree(folder, ignore_errors=True)
        raise
    return folder


def _copy_if_present(source: str, destination: str) -> None:
    if os.path.exists(source):
        with open(source, "rb") as original, open(destination, "wb") as copied:
            shutil.copymode(source, destination)
            _copy_used_bytes(original, copied)
            copied.flush()
            filesystem.sync_file(copied.fileno())


def _copy_used_bytes(original: BinaryIO, copied: BinaryIO) -> None:
    end = used_bytes(original.fileno())
    while copied.tell() < end and (block := original.read(1 << 20)):
        copied.write(block)
