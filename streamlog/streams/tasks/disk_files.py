"""The files of disk stores, which are state stores named `<application>~<number>`.

All stores of one run share a file, because each file takes descriptors and address space. A run takes the first
file that is not in use. The file stays open after the run, so that its stores remain readable.

Invariant: a file keeps its contents for the next run only if it has a summary (see `disk_reuse.py`). The summary is
the last write of a clean stop, and deleting it is the first write of the next run.
"""

import os
from collections.abc import Iterable
from contextlib import suppress
from itertools import count
from typing import Final
from weakref import WeakKeyDictionary, ref

import msgspec

from streamlog.client.services.internals import admin_of
from streamlog.client.state_store import StateStore, delete_store, file_name
from streamlog.errors import ClusterLockedError, ConfigError, StorageError, UnsupportedOperationError
from streamlog.runtime.hooks import forks
from streamlog.streams.tasks.archive_files import WINDOWS
from streamlog.streams.tasks.disk import DiskRegion
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.streams.running.runnable import RunnableProgram

REPLICAS: Final = "~replicas"
"""The suffix of the application name for the files of readers, which must not replace those of a stopped run."""
_SUMMARY_KEY: Final = bytes(9)
"""This is in region 0, which no store has."""

_stopped: Final[WeakKeyDictionary[StateStore, tuple[str, ref[RunnableProgram]]]] = WeakKeyDictionary()
"""The files that this process keeps open after a run, each with the path of its application's first file."""

forks.in_child(_stopped.clear)


class _Summary(msgspec.Struct):
    """The first unused number of a file, and the region number and description of each saved store."""

    next_number: int = 1
    stores: dict[str, tuple[int, bytes]] = {}


class Disks:
    """The regions that hold the entries of an application's tasks. Their file is open while any exists."""

    def __init__(self, cluster: Cluster, application: str, directory: str | None) -> None:
        self._cluster, self._application, self._directory = cluster, application, directory
        self._store: StateStore | None = None
        self._regions: set[DiskRegion] = set()
        self._numbers = count(1)
        self.saved: dict[str, tuple[DiskRegion, bytes]] = {}
        """The argument of the previous run's call to `save`, until `keep` is called."""

    def open(self) -> DiskRegion:
        """Create an empty region.

        Raises:
            ConfigError: The cluster has no local directory, and no `state_dir` was given.
        """
        self._store = self._store or self._open_file()
        region = DiskRegion(self._store, next(self._numbers), self._numbers)
        self._regions.add(region)
        return region

    def _open_file(self) -> StateStore:
        self._close_stopped()
        store = self._free_store()
        found = store.get(_SUMMARY_KEY)
        summary = _Summary() if found is None else msgspec.msgpack.decode(found, type=_Summary)
        self._numbers, first = count(summary.next_number), 0
        for name, (number, description) in sorted(summary.stores.items(), key=lambda item: item[1]):
            store.delete_range(first.to_bytes(8, "big"), number.to_bytes(8, "big"))  # the summary comes first
            self.saved[name], first = (DiskRegion(store, number), description), number + 1
        store.delete_range(first.to_bytes(8, "big"), None)
        self._regions.update(region for region, _ in self.saved.values())
        return store

    def _free_store(self) -> StateStore:
        for number in count():
            with suppress(ClusterLockedError):  # another process or reader uses it
                return self._cluster.state_store(f"{self._application}~{number}", self._directory)
        raise AssertionError("unreachable")

    def keep(self, regions: Iterable[DiskRegion | None]) -> None:
        """Release all regions except these."""
        self.saved = {}
        for region in self._regions.difference(regions):
            self._regions.remove(region)
            region.release()
        if not self._regions:
            self.close()

    def save(self, stores: dict[str, tuple[DiskRegion, bytes]]) -> None:
        """Keep regions for the next run, each with a name and a description. They must not change afterwards."""
        assert self._store is not None
        numbered = {name: (region.number, description) for name, (region, description) in stores.items()}
        self._store.write([(_SUMMARY_KEY, msgspec.msgpack.encode(_Summary(next(self._numbers), numbered)))])

    def stop(self, program: RunnableProgram) -> None:
        """Let a later run in this process take the file. The stopped program then reads replicas of its stores."""
        if self._store is not None:
            _stopped[self._store] = self._path(0), ref(program)

    def close(self) -> None:
        """Close the file, and leave its contents."""
        store, self._store = self._store, None
        if store is not None:
            _stopped.pop(store, None)
            store.close()

    def _close_stopped(self) -> None:
        for reference in _stopped.keyrefs():  # a copy, because other threads add to it
            store = reference()
            if store is not None and (found := _stopped.get(store)) and found[0] == self._path(0):
                _stopped.pop(store, None)
                if (program := found[1]()) is not None:
                    program.run.last_engine = None
                store.close()

    def delete_unused(self) -> None:
        """Delete the data of all files that no run or reader is using."""
        self._close_stopped()
        number = 0
        while os.path.isdir(path := self._path(number)):
            with suppress(ClusterLockedError, StorageError):
                delete_store(path)
            number += 1

    def _path(self, number: int) -> str:
        parent = admin_of(self._cluster).streams_path() if self._directory is None else self._directory
        return os.path.abspath(os.path.join(parent, file_name(f"{self._application}~{number}")))


def delete_unused_files(program: RunnableProgram, cluster: Cluster) -> None:
    """Delete the disk stores and old windows of an application's stopped runs and readers."""
    with suppress(ConfigError, UnsupportedOperationError):  # the cluster has no local directory
        for name in (program.name, program.name + REPLICAS, program.name + WINDOWS):
            Disks(cluster, name, program.options.state_dir).delete_unused()


def is_disk_store(name: str, store: StateStore) -> bool:
    """Return whether a state store has both the name and the keys of an application's disk store or old windows."""
    key, _ = next(store.items(), (b"", b""))
    return (
        name.rpartition("~")[2].isdecimal()
        and "~" in name
        and key[:2] == bytes(2)
        and key[8:9] in (b"\0", b"0", b"h", b"k", b"v")  # the letters are from releases without regions
    )
