"""Take a directory away from all other processes, without opening or recovering it."""

from collections.abc import Iterator
from contextlib import ExitStack, contextmanager

from streamlog.errors import ClusterLockedError
from streamlog.storage import replacement
from streamlog.storage.filesystem import translated
from streamlog.storage.owner_lock import DirectoryLock
from streamlog.storage.permissions import give_away
from streamlog.storage.recovery import alone_in


@contextmanager
def exclusively(location: str, operation: str) -> Iterator[None]:
    """Lock a cluster directory against writers and readers. Raises ClusterLockedError or StorageError."""
    with translated(f"{operation} {location}", location), ExitStack() as stack:
        stack.callback(give_away, location)
        try:
            stack.callback(DirectoryLock(location).release)
            stack.enter_context(alone_in(location))
        except ClusterLockedError as error:
            pid = error.facts.get("pid")
            raise ClusterLockedError(
                f"cannot {operation} {location} while {f'process {pid}' if pid else 'a reader'} has it open; "
                "close it in every process, including readers and the console",
                path=location,
                pid=pid,
                operation=operation,
            ) from None
        replacement.finish(location)
        yield
