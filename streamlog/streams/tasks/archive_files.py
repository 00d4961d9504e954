"""The files that hold old windows (see `window_archive.py`), each archive under a number of its own.

An application's file is the state store `<application>~windows~<number>`. A clean stop *seals* its archives with a
random token, which the checkpoints then hold instead of the old windows. A run unseals an archive before it changes it,
so after a crash the checkpoint is void. An archive is deleted once it is neither sealed nor used by a store.

Without a directory for that file, and for replicas, a process has one file that has no name.
"""

import os
from collections import deque
from collections.abc import Collection, Iterator
from contextlib import suppress
from itertools import count
from typing import Final
from weakref import WeakValueDictionary, finalize

import msgspec

from streamlog.client.services.internals import admin_of, runtime_of
from streamlog.client.state_store import StateStore, file_name, is_closed, is_in_memory, temporary_store
from streamlog.errors import (
    ClosedError,
    ClusterLockedError,
    ConfigError,
    StorageError,
    UnsupportedOperationError,
)
from streamlog.runtime import ThreadedRuntime
from streamlog.runtime.hooks import forks
lazy from streamlog.client.cluster.cluster import Cluster

WINDOWS: Final = "~windows"
"""The suffix of the application name for its files."""
_SEALS_KEY: Final = bytes(9)
"""This has the number 0, which no archive has."""


class _Seals(msgspec.Struct):
    opening: int = 0
    """A random number that changes whenever a run opens the file."""
    token: int = 0
    numbers: set[int] = set()


class Lease:
    """Keeps an archive in its file for as long as any store refers to this object."""

    def __init__(self, file: ArchiveFile, number: int) -> None:
        self.file, self.number = file, number


class ArchiveFile:
    """A file of archives. The stores of a process share it, because each file takes descriptors and address space.

    Attributes:
        location: The directory of a file that has a name, and so can be sealed.
    """

    def __init__(self, store: StateStore, location: str | None = None, opening: int = 0) -> None:
        """Delete the archives that are not sealed."""
        self.location = location
        self._use(store)
        self._seals = self._stored_seals()
        self._seals.opening = opening
        self._numbers = count(max(self._seals.numbers, default=0) + 1)
        self._leases: WeakValueDictionary[int, Lease] = WeakValueDictionary()
        self._unused: deque[int] = deque()
        """The archives whose leases have ended. A finalizer must not write, so `sweep` deletes them."""
        if location is not None:
            self._write_seals()
            kept = sorted(self._seals.numbers)
            for last, following in zip([0, *kept], [*kept, None], strict=True):
                store.delete_range(_prefix(last + 1), None if following is None else _prefix(following))

    def _use(self, store: StateStore) -> None:
        self._store = store
        finalize(self, store.close).atexit = False

    @property
    def is_closed(self) -> bool:
        return is_closed(self._store)

    @property
    def store(self) -> StateStore:
        """The open file. One that was closed with its cluster is opened again, for the stores of a finished run."""
        if is_closed(self._store) and self.location is not None and os.path.isdir(self.location):
            with suppress(ClusterLockedError):
                self._use(
                    StateStore(self._store.name, self.location, ThreadedRuntime(), lambda _: None, True)
                )
                if self._stored_seals().opening != self._seals.opening:
                    self._store.close()
        if is_closed(self._store):
            raise ClosedError("the cluster of this store was closed, and its old windows have changed since")
        return self._store

    def _stored_seals(self) -> _Seals:
        data = self._store.get(_SEALS_KEY)
        return _Seals() if data is None else msgspec.msgpack.decode(data, type=_Seals)

    def _write_seals(self) -> None:
        self._store.write([(_SEALS_KEY, msgspec.msgpack.encode(self._seals))])

    def lease(self, number: int | None = None) -> Lease:
        """Return the lease of an archive, by default of a new one."""
        number = next(self._numbers) if number is None else number
        if (lease := self._leases.get(number)) is None:
            lease = self._leases[number] = Lease(self, number)
            finalize(lease, self._unused.append, number)
        return lease

    def seal(self, token: int, numbers: Collection[int]) -> None:
        """Keep exactly these archives for the next run. They must not change until `unseal` has returned them."""
        self._unused += self._seals.numbers
        self._seals.token, self._seals.numbers = token, set(numbers)
        self._write_seals()
        self.sweep()

    def unseal(self, token: int, numbers: Collection[int]) -> list[Lease] | None:
        """Return the leases of some archives, or None unless they are still as they were sealed with a token."""
        if token != self._seals.token or not self._seals.numbers.issuperset(numbers):
            return None
        leases = list(map(self.lease, numbers))
        self._seals.numbers.difference_update(numbers)
        self._write_seals()
        return leases

    def sweep(self) -> None:
        """Delete the archives that are no longer needed."""
        for number in _drained(self._unused):
            if number not in self._seals.numbers and number not in self._leases:
                self._store.delete_range(_prefix(number), _prefix(number + 1))


def _prefix(number: int) -> bytes:
    return number.to_bytes(8, "big")


def _drained(numbers: deque[int]) -> Iterator[int]:
    try:
        while True:
            yield numbers.popleft()
    except IndexError:  # other threads take from it too
        return


_files: Final[WeakValueDictionary[str | None, ArchiveFile]] = WeakValueDictionary()
"""The files of this process: one with a name by its location, and one without by the directory around it."""
forks.in_child(_files.clear)


def _directory(cluster: Cluster, state_dir: str | None) -> str | None:
    with suppress(ConfigError, UnsupportedOperationError):  # the cluster is remote or read-only
        return state_dir or admin_of(cluster).streams_path()
    return None


def temporary_file(cluster: Cluster, state_dir: str | None) -> ArchiveFile:
    """Return the unnamed file in `state_dir`, or else in the cluster's directory, or else in the temporary directory."""
    directory = _directory(cluster, state_dir)
    return _files.get(directory) or _files.setdefault(
        directory, ArchiveFile(temporary_store("windows", ThreadedRuntime(), directory))
    )


def application_file(cluster: Cluster, application: str, number: int, state_dir: str | None) -> ArchiveFile:
    """Return the file that belongs to the checkpoints with this number, or an unnamed one if it is not available."""
    name, directory = f"{application}{WINDOWS}~{number}", _directory(cluster, state_dir)
    if directory is None or is_in_memory(directory):
        return temporary_file(cluster, state_dir)
    location = os.path.abspath(os.path.join(directory, file_name(name)))
    if (file := _files.get(location)) is not None and not file.is_closed:
        return file  # the stores of an earlier run use it
    with suppress(ClusterLockedError, StorageError):  # they may be in another process
        opening = runtime_of(cluster).random.getrandbits(63)
        file = _files[location] = ArchiveFile(cluster.state_store(name, state_dir), location, opening)
        return file
    return temporary_file(cluster, state_dir)
