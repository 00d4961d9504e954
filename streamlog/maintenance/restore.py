"""Replace the contents of a directory with those of a backup."""

import os
from contextlib import suppress
from pathlib import Path

from streamlog.cluster.readonly.backup import copy_stores
from streamlog.cluster.readonly.verification import DirectoryReport, private_reader, verify_cluster
from streamlog.errors import CorruptStoreError, StorageError
from streamlog.files import local_path
from streamlog.maintenance.exclusive import exclusively
from streamlog.runtime import platform
from streamlog.storage import replacement
from streamlog.storage.directory import ClusterDirectory, absolute
from streamlog.storage.env_files import has_data
from streamlog.storage.filesystem import FILE_MODE, FORMAT_FILE, store_names, translated
from streamlog.storage.format_file import overwrite_format, read_existing_format, read_format
from streamlog.version import VERSION


def restore(copy: str, path: str, *, force: bool = False) -> DirectoryReport:
    """Verify the backup `copy`, and make `path` hold the same data. Return the report of the verification.

    Raises:
        ClusterLockedError: The directory is in use.
        CorruptStoreError: The backup is damaged.
        StorageError: The directory has data and `force` is false, or the copy failed.
    """
    location = absolute(local_path(path, "path"))
    source, target = Path(local_path(copy, "copy")).resolve(), Path(location).resolve()
    if source.is_relative_to(target) or target.is_relative_to(source):
        raise StorageError(
            f"cannot restore {copy} into {path}: one of them contains the other", path=location
        )
    if not force:
        _check_no_data(location)
    with private_reader(copy) as reader:
        report = verify_cluster(reader)
        if report.problems:
            raise CorruptStoreError(
                f"the backup {copy} is damaged ({report.problems[0]}), so {path} was not modified. To use its intact "
                "records all the same, move the directory away and put the backup in its place",
                path=copy,
            )
        _make_cluster_directory(location)
        with exclusively(location, "restore"):
            if not force:
                _check_no_data(location)
            with replacement.staged(location) as folder:
                reader.with_stores(
                    lambda stores: copy_stores(
                        reader.directory, stores.brokers, stores.unopened, stores.metadata, folder
                    )
                )
                # A kill can leave the old stores or the new ones, and only the current format covers both.
                overwrite_format(location, VERSION)
            restored = read_existing_format(reader.directory.location)
            overwrite_format(location, restored.written_by, restored.number)
    return report


def _has_stores(location: str) -> bool:
    return os.path.isdir(location) and any(
        has_data(os.path.join(location, name)) for name in store_names(location)
    )


def _check_no_data(location: str) -> None:
    if _has_stores(location):
        raise StorageError(
            f"{location} has data, which a restore deletes; add --force to replace it, or choose another --dir",
            path=location,
        )


def _make_cluster_directory(location: str) -> None:
    """Create the directory, unless it has stores. In that case it only needs a FORMAT file, even a damaged one."""
    if not _has_stores(location) and not os.path.exists(os.path.join(location, FORMAT_FILE)):
        ClusterDirectory.open(location, written_by=VERSION).close()
        return
    with suppress(CorruptStoreError):
        read_format(location)  # rejects the format of a later release
    with translated(f"restore {location}", location):
        os.close(
            platform.open_descriptor(os.path.join(location, FORMAT_FILE), os.O_RDONLY | os.O_CREAT, FILE_MODE)
        )
