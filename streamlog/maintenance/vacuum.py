"""Remove everything that was deleted from a directory's files, and return the space.

    1. with the brokers running    retention and compaction, in every replica (`cluster.purging`)
    2. alone in the directory      copy each store key by key, and swap the copies in (`storage.replacement`)

The journal is not copied. Neither are the checkpoints and disk stores of streams applications, which are rebuilt
from their changelogs, or the indexes of scheduled jobs, which may still have cancelled ones.
"""

import os
from collections.abc import Mapping
from contextlib import closing
from itertools import islice
from typing import Any
from urllib.parse import unquote

import msgspec

from streamlog.backends.local.opening import open_for_vacuum
from streamlog.client.services.internals import backend_of
from streamlog.client.state_store import BLOCK_ENTRIES, StateStore
from streamlog.cluster.cluster import BrokerCluster
from streamlog.cluster.purging import purge
from streamlog.core.cluster.cluster_image import SCHEDULE_PREFIX
from streamlog.errors import CorruptStoreError, NotAStreamlogDirectoryError, StorageError
from streamlog.maintenance.exclusive import exclusively
from streamlog.maintenance.repair import DISCARDED_PREFIX
from streamlog.runtime import ThreadedRuntime
from streamlog.storage import replacement
from streamlog.storage.directory import absolute
from streamlog.storage.env import Environment
from streamlog.storage.env_files import has_data, verify_file
from streamlog.storage.filesystem import STREAMS, store_names, sync_directory
from streamlog.storage.format_file import read_format
from streamlog.storage.journal_inspection import inspect
from streamlog.streams.tasks.checkpoint import has_checkpoints
from streamlog.streams.tasks.disk_files import is_disk_store


class VacuumReport(msgspec.Struct, frozen=True):
    """The result of `streamlog.vacuum`.

    Attributes:
        bytes_before: The size of the directory's files at the start.
        bytes_after: Their size at the end.
        expired: For each topic that retention shortened, the number of offsets that it removed.
    """

    bytes_before: int
    bytes_after: int
    expired: dict[str, int]


def vacuum(
    path: str | os.PathLike[str], *, config: Mapping[str, Any] | None = None, **options: Any
) -> VacuumReport:
    """Apply retention, compact every compacted topic up to its end, and rewrite a directory's files.

    Afterwards no file in the directory holds a deleted value, and the free space is returned. No process may have
    the directory open. The call needs free space for a copy of the remaining data, and is safe to kill.

    Args:
        path: The directory.
        config: Cluster options under Kafka's names.
        **options: Cluster options as keywords. For this call, they replace those that the directory has
            stored, such as `log_retention_ms`.

    Returns:
        A report with the directory's size before and after (`bytes_before`, `bytes_after`), and the number of
        offsets that retention removed from each topic (`expired`).

    Raises:
        ClusterLockedError: The directory is open in some process.
        StorageError: The directory is damaged, has copies from a repair, or could not be rewritten.
    """
    location = absolute(path)
    if not os.path.isdir(location) or read_format(location) is None:
        raise NotAStreamlogDirectoryError(f"{location} is not a streamlog directory", path=location)
    with exclusively(location, "vacuum"):
        _check_no_copies(location)
        bytes_before = _size(location)
    options["disk_bytes_max"] = None  # a full store needs space to be compacted
    with open_for_vacuum(location, config, options) as cluster:
        brokers = backend_of(cluster)
        assert isinstance(brokers, BrokerCluster)
        expired = purge(brokers)
    with exclusively(location, "vacuum"):
        if inspect(location).needs_recovery:
            raise StorageError(
                f"another process wrote to {location} during the vacuum; run it again", path=location
            )
        with replacement.staged(location) as folder:
            for name in store_names(location):
                _copy_store(os.path.join(location, name), os.path.join(folder, name))
            _copy_state_stores(os.path.join(location, STREAMS), os.path.join(folder, STREAMS))
        return VacuumReport(bytes_before, _size(location), expired)


def _check_no_copies(location: str) -> None:
    if copies := sorted(name for name in os.listdir(location) if name.startswith(DISCARDED_PREFIX)):
        raise StorageError(
            f"{os.path.join(location, copies[0])} has copies from a repair, which may hold deleted values; "
            "delete that folder or move it away first",
            path=location,
        )


def _copy_store(source: str, target: str) -> None:
    if not has_data(source):
        return
    if problems := verify_file(source):
        raise CorruptStoreError(f"{source} is corrupt ({problems[0]}), so it was not rewritten", path=source)
    with closing(Environment.open(source, read_only=True, allow_network_fs=True)) as store:
        store.backup(target)


def _copy_state_stores(source: str, target: str) -> None:
    """Copy the state stores that programs have created with `Cluster.state_store`."""
    for folder in sorted(os.listdir(source)) if os.path.isdir(source) else ():
        if unquote(folder).startswith(SCHEDULE_PREFIX) or not has_data(os.path.join(source, folder)):
            continue
        with _state_store(source, folder) as store:
            if has_checkpoints(store) or is_disk_store(unquote(folder), store):
                continue
            with _state_store(target, folder) as copy:
                _copy_entries(store, copy)
        sync_directory(os.path.join(target, folder))


def _copy_entries(store: StateStore, copy: StateStore) -> None:
    entries = store.items()
    while block := list(islice(entries, BLOCK_ENTRIES)):
        copy.write(block)


def _state_store(parent: str, folder: str) -> StateStore:
    return StateStore(
        folder, os.path.join(parent, folder), ThreadedRuntime(), lambda _: None, allow_network_fs=True
    )


def _size(location: str) -> int:
    paths = (os.path.join(parent, name) for parent, _, names in os.walk(location) for name in names)
    return sum(os.lstat(path).st_size for path in paths)
