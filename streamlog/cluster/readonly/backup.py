"""Online backup of a cluster.

    data/ --simultaneous snapshots of all environments--> copy.partial-PID/ --rename when complete--> copy/

The copy is what the process would have left if it had been killed at that instant, so opening it runs normal
crash recovery: decided transactions are completed, open ones are aborted, and orphaned logs are deleted.

Invariants:
 1. The copy appears under its final name complete, or not at all.
 2. It includes every broker's store, even those of brokers that are down.
 3. A directory with a missing, stale, foreign or unreadable store is not copied.
"""

import os
from collections.abc import Mapping
from pathlib import Path
lazy from glob import escape
lazy from shutil import rmtree

from streamlog.cluster.readonly.owned_stores import with_owned_stores
from streamlog.cluster.readonly.stores import audit_snapshots
from streamlog.errors import ClosedError, CorruptStoreError, StorageError
from streamlog.runtime import platform
from streamlog.storage.backup import consistent_snapshots
from streamlog.storage.directory import ClusterDirectory
from streamlog.storage.env import Environment
from streamlog.storage.env_files import has_data
from streamlog.storage.filesystem import failed, is_new, sync_directory
from streamlog.storage.format_file import overwrite_format, read_existing_format, read_format
from streamlog.storage.timelines import new_timeline, read_timelines, write_timelines
lazy from streamlog.broker.controller.store_audit import Fault
lazy from streamlog.cluster.cluster import BrokerCluster


def backup_owned(cluster: BrokerCluster, path: Path) -> None:
    """Back up a cluster owned by this process. Raises StorageError or ClosedError, leaving no copy."""
    directory, metadata = cluster.directory, cluster.metadata.environment
    with_owned_stores(
        cluster, lambda stores, faults: backup_environments(directory, stores, faults, metadata, path)
    )


def backup_environments(
    directory: ClusterDirectory,
    brokers: Mapping[int, Environment],
    faults: Mapping[int, Fault],
    metadata: Environment,
    path: Path,
) -> None:
    """Copy the cluster into the new or empty `path`. Raises StorageError or ClosedError, leaving no copy."""
    path = Path(path).absolute()
    if path.is_relative_to(directory.path):
        raise StorageError(
            f"cannot back up into {path}: it is inside the cluster directory {directory.path}", path=str(path)
        )
    if not is_new(path):
        raise StorageError(
            f"cannot back up into {path}: it is not empty; choose an empty or new directory", path=str(path)
        )
    if os.path.ismount(path) or path.is_symlink():
        # The final rename would fail, so report that before copying.
        raise StorageError(
            f"cannot back up into {path}: it is a mount point or a symbolic link, which the finished backup "
            f"cannot be renamed to; choose a new directory inside it, such as {path / 'copy'}",
            path=str(path),
        )
    _sweep(path)
    partial = path.with_name(f"{path.name}.partial-{os.getpid()}")
    # Outside the try block: this fails if another backup is writing there, and that copy must be kept.
    copy = ClusterDirectory.open(partial, allow_network_fs=True)
    try:
        try:
            copy_stores(directory, brokers, faults, metadata, copy.location)
            copied = read_existing_format(directory.location)  # now, since a writer may have upgraded it
            overwrite_format(copy.location, copied.written_by, copied.number)
        finally:
            copy.close()
        (partial / "LOCK").unlink(missing_ok=True)
        sync_directory(partial)
        if platform.IS_WINDOWS and path.exists():
            path.rmdir()  # a rename cannot replace even an empty directory there
        platform.replace(partial, path)
        sync_directory(path.parent)
    except BaseException as error:
        rmtree(partial, ignore_errors=True)
        if isinstance(error, OSError) and not isinstance(error, StorageError):
            raise failed(f"back up into {path}", path, error) from error
        raise


def _sweep(path: Path) -> None:
    """Remove partial copies of `path` left by killed processes. Locked copies are in use and are kept."""
    for left in path.parent.glob(f"{escape(path.name)}.partial-[0-9]*"):
        try:
            if read_format(left) is None:
                continue
            abandoned = ClusterDirectory.open(left, allow_network_fs=True)
        except StorageError:
            continue
        rmtree(left, ignore_errors=True)
        abandoned.close()
        if platform.IS_WINDOWS:
            rmtree(left, ignore_errors=True)  # its open files may have kept their names until now


def _brokers_with_data(directory: ClusterDirectory) -> set[int]:
    return {broker for broker in directory.brokers() if has_data(directory.broker_path(broker))}


def copy_stores(
    directory: ClusterDirectory,
    stores: Mapping[int, Environment],
    faults: Mapping[int, Fault],
    metadata: Environment,
    folder: str,
) -> None:
    """Copy all stores into `folder`, as they are at one instant, and start a timeline there.

    Raises StorageError or ClosedError.
    """
    brokers = sorted(stores)
    environments = [*(stores[number] for number in brokers), metadata]
    snapshots = consistent_snapshots(environments)
    try:
        audit = audit_snapshots(directory, brokers, snapshots, faults)
        if audit.faults:
            raise CorruptStoreError(f"{audit.describe()}; no backup was created", path=directory.location)
        missing = _brokers_with_data(directory) - set(brokers)
        if missing:
            raise ClosedError(
                f"brokers {sorted(missing)} were added to {directory.location} while the backup was starting"
            )
        timelines = [*read_timelines(directory.location), new_timeline(snapshots[:-1])]
        for environment, snapshot in zip(environments, snapshots, strict=True):
            environment.backup(os.path.join(folder, os.path.basename(environment.location)), snapshot)
            snapshot.close()  # close it early, since an open snapshot prevents reuse of freed pages
        write_timelines(folder, timelines)
    finally:
        for snapshot in snapshots:
            snapshot.close()
