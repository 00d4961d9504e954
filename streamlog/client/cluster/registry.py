"""The registry of clusters that are open in this process.

Opening a path twice shares one reference-counted cluster, and the last `close` shuts it down. `":memory:"` is
never shared, and `":memory:name"` is shared by name.

Invariant: code that opens or closes a directory's LMDB environments holds `registry.lock`, so that LMDB never
opens the same file twice in one process.
"""

import os
from typing import Any, Final

from streamlog.runtime import call_all, call_in_thread, new_process_lock
from streamlog.runtime.hooks import forks, wrappers

# Their fork hooks must precede the registry's, or clearing it could finalize and release the parent's locks.
from streamlog.storage import env, file_locks, owner_lock  # noqa: F401
lazy from streamlog.client.admin import Admin, ClientFactory
lazy from streamlog.client.backend import Backend, ReadOnlyBackend
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.producing.producer import detach_after_fork

MEMORY: Final = ":memory:"


class OpenCluster:
    """A backend and the `Cluster` objects that share it. The backend closes when the last of them does."""

    __slots__ = (
        "backend",
        "admin",
        "clients",
        "key",
        "options",
        "handles",
        "closing_thread",
        "__weakref__",
    )

    def __init__(
        self, backend: Backend, admin: Admin, clients: ClientFactory, key: object, options: dict[str, Any]
    ) -> None:
        self.backend = backend
        self.admin = admin
        self.clients = clients
        self.key = key
        self.options = options
        self.handles: dict[Cluster, None] = {}
        self.closing_thread: int | None = None
        """The thread that closes a shared directory. Only it may repeat the call, after an interrupt."""

    @property
    def is_shared(self) -> bool:
        """Whether it is a shared directory, which is closed without the registry's lock."""
        return self.backend.kind == "shared"

    def close(self) -> None:
        """Close and unregister the backend.

        An interrupted close is retried once. If the retry is also interrupted, the backend stays registered,
        and the next `open` finishes closing it.
        """
        call_all((self.backend.close, self.unregister))

    def unregister(self) -> None:
        with registry.lock:
            if registry.clusters.get(self.key) is self:
                del registry.clusters[self.key]
            if not registry.clusters:
                wrappers.restore_all()


class OpenReader:
    """A directory that is open for reading, with its reference count."""

    __slots__ = ("backend", "count")

    def __init__(self, backend: ReadOnlyBackend) -> None:
        self.backend = backend
        self.count = 1


class Registry:
    """The open clusters and readers, keyed by `identity`."""

    def __init__(self) -> None:
        self.clusters: dict[object, OpenCluster] = {}
        self.readers: dict[object, OpenReader] = {}
        self.owners: dict[object, Backend] = {}
        """The brokers that this process runs for shared directories."""
        self.lock = new_process_lock()

    def add(
        self, backend: Backend, admin: Admin, clients: ClientFactory, key: object, options: dict[str, Any]
    ) -> OpenCluster:
        """Register a newly opened cluster."""
        with self.lock:
            opened = self.clusters[key] = OpenCluster(backend, admin, clients, key, options)
        return opened

    def release_reader(self, reader: object) -> None:
        """Drop a reference to a reader, and close it if that was the last. The caller holds the lock."""
        for key, opened in self.readers.copy().items():
            if opened.backend is reader:
                opened.count -= 1
                if opened.count <= 0:
                    opened.backend.close()
                    del self.readers[key]  # last, so the next open finishes an interrupted close

    def clear_after_fork(self) -> None:
        """Clear the registry in a forked child, which must not use the parent's clusters.

        `backends.local.forking` registers the shared directories again.
        """
        self.readers.clear()
        self.owners.clear()
        for opened in [cluster for cluster in self.clusters.values() if not cluster.is_shared]:
            opened.backend.closed = True  # `check_usable` reports the fork as the reason
            for producers in [cluster._producers for cluster in list(opened.handles) if cluster._producers]:
                for handle in filter(None, map(producers.handle_of, producers)):
                    detach_after_fork(handle)
        self.clusters.clear()


registry: Final = Registry()


def closes_in_thread(cluster: Cluster) -> bool:
    """Close `cluster` in a new thread if this thread holds the registry lock, and return whether it does.

    This happens when a finalizer calls `close` while the thread is opening or closing a cluster.
    """
    is_nested = registry.lock._is_owned()
    if is_nested:
        call_in_thread(cluster._backend.runtime, cluster.close)
    return is_nested


def identity(text: str) -> object | None:
    """Return the registry key: the name of an in-memory cluster, or the device and inode of a directory.

    Return None for a private in-memory cluster or a path that cannot be examined, such as a new directory.
    """
    if text.startswith(MEMORY):
        name = text[len(MEMORY) :]
        return f"{MEMORY}{name}" if name else None
    try:
        found = os.stat(text)
    except OSError:
        return None
    return (found.st_dev, found.st_ino)


forks.in_child(registry.clear_after_fork)
