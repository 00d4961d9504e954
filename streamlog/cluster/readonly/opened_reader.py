"""The backend of one `open(path, mode="r")`, which fails once the path no longer leads to its directory.

The stores belong to the process's one reader of the directory. Each opening has its own path, because a
symbolic link that is switched concerns only those that used the link.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from streamlog.cluster.readonly.reader import ClusterReader
from streamlog.runtime.clock import monotonic_seconds
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.cluster.readonly.stores import Stores
lazy from streamlog.core.cluster.cluster_image import ClusterImage
lazy from streamlog.core.replica.replica import ReplicaState

CHECK_SECONDS: Final = 0.005
"""The interval at which reads check the directory. It is real time even in a simulation, whose files are real."""


class OpenedReader(ClusterReader):
    """The reads of one read-only cluster."""

    def __init__(self, shared: ClusterReader, path: str, remembered: Mapping[str, str]) -> None:
        """Create the reader. `shared` is the process's reader of the directory, and `path` is absolute."""
        super().__init__(
            shared.directory, shared.given_config, lambda: None, shared.runtime.lock(), shared.runtime
        )
        self.shared, self.given_location = shared, path
        self.unstored_options = remembered
        self._next_check_seconds = 0.0

    def check_current(self) -> None:
        """Raise StaleDirectoryError if the directory was deleted, moved, replaced or overwritten."""
        self._next_check_seconds = 0.0  # after a failure, every read checks
        self.check_usable()
        self.shared.detect_overwriting()
        self.directory.check_in_place(self.given_location)
        self._next_check_seconds = monotonic_seconds() + CHECK_SECONDS

    def check_path(self) -> None:
        """Like `check_current`, but between two of its intervals make only one system call."""
        self.check_usable()
        if monotonic_seconds() >= self._next_check_seconds or not self.directory.is_at(self.given_location):
            self.check_current()

    def _check_if_due(self) -> None:
        if self.closed:
            self.raise_closed()
        if monotonic_seconds() >= self._next_check_seconds:
            self.check_current()

    def with_stores[ResultT](self, action: Callable[[Stores], ResultT]) -> ResultT:
        self._check_if_due()
        return self.shared.with_stores(action)

    # These two methods can answer from a cache, without `with_stores`.

    def image(self) -> ClusterImage:
        self._check_if_due()
        return super().image()

    def topic_views(self, name: str) -> tuple[str, Sequence[ReplicaState]]:
        self._check_if_due()
        return super().topic_views(name)

    def check_usable(self) -> None:
        if self.closed:
            self.raise_closed()
        self.shared.check_usable()

    def owner_here(self) -> BrokerCluster:
        return self.shared.owner_here()

    def _owned_here(self) -> str | None:
        return self.shared._owned_here()

    def close(self) -> None:
        """Reject further reads. The caller releases the shared reader."""
        self.closed = True
