"""Named locks in a cluster's directory, with which several processes agree on the one that does a job.

A lock is a file in `locks/` whose text identifies its holder. The operating system releases it when the
holder dies, so there are no timeouts. The files are never deleted, because a process could lock a deleted
file while another locks its successor.
"""

import os
from contextlib import suppress
from typing import Final
lazy from hashlib import blake2b

from streamlog.client.cluster_core import backend_of, check_open
from streamlog.errors import UnsupportedOperationError
from streamlog.storage.directory import LOCKS, ClusterDirectory
from streamlog.storage.file_locks import FileLock, is_locked
from streamlog.storage.ownership import Owner, parse_owner, read_text, write_owner
lazy from streamlog.client.backend import Backend
lazy from streamlog.client.cluster_core import ClusterCore

POLL_MS_MAX: Final = 32
NAME_LENGTH_MAX: Final = 48
"""A longer name ends in a digest instead, because Windows limits a whole path to 259 characters."""
_PLAIN: Final = frozenset(b"abcdefghijklmnopqrstuvwxyz0123456789-_")


class NamedLock:
    """A lock that one object in one process holds at a time. It is not reentrant."""

    def __init__(self, backend: Backend, name: str) -> None:
        self.name = name
        self._backend = backend
        self._lock = FileLock(_path(backend.directory.location, name))

    def __enter__(self) -> NamedLock:
        self.acquire(None)
        return self

    def __exit__(self, *_: object) -> None:
        self.release()

    @property
    def is_held(self) -> bool:
        """Whether this object holds the lock. False in a forked child."""
        return self._lock.descriptor >= 0

    def acquire(self, timeout_ms: int | None = 0) -> bool:
        """Acquire the lock, waiting up to `timeout_ms` (None for no limit). Return whether it is held."""
        self._backend.check_may_write("taking a lock")
        runtime, pause_ms = self._backend.runtime, 1
        begun_ms = runtime.clock.monotonic_ms()
        while not self._lock.acquire():
            if timeout_ms is not None and runtime.clock.monotonic_ms() - begun_ms >= timeout_ms:
                return False
            self._backend.check_usable()
            runtime.waiter().wait(pause_ms)
            pause_ms = min(2 * pause_ms, POLL_MS_MAX)
        with suppress(OSError):  # on a full disk, the holder is unknown
            write_owner(self._lock.descriptor)
        return True

    def release(self) -> None:
        """Release the lock. Idempotent."""
        self._lock.release()

    def holder(self) -> Owner | None:
        """Return the process that holds the lock, or None if it is free."""
        return lock_holder(self._backend.directory.location, self.name)


def named_lock(cluster: ClusterCore, name: str) -> NamedLock:
    """Return a lock in the cluster's directory, without acquiring it."""
    check_open(cluster)
    backend = backend_of(cluster)
    if not isinstance(backend.directory, ClusterDirectory):
        raise UnsupportedOperationError(f"locks require a directory, not {backend.directory.location}")
    return NamedLock(backend, name)


def lock_holder(location: str | os.PathLike[str], name: str) -> Owner | None:
    """Return the process that holds a named lock in a cluster directory, or None if it is free."""
    path = _path(os.fspath(location), name)
    if not is_locked(path):
        return None
    try:
        return parse_owner(read_text(path))
    except OSError:
        return Owner()


def _path(location: str, name: str) -> str:
    """Return the lock's file. Upper-case letters are escaped too, as a file system may ignore case."""
    encoded = name.encode("utf-8", "surrogatepass")
    escaped = "".join(chr(byte) if byte in _PLAIN else f"%{byte:02x}" for byte in encoded)
    if len(escaped) > NAME_LENGTH_MAX:
        suffix = f".{blake2b(encoded, digest_size=10).hexdigest()}"
        escaped = escaped[: NAME_LENGTH_MAX - len(suffix)] + suffix
    return os.path.join(location, LOCKS, f"{escaped}.lock")
