"""Let a command that follows notice that its directory or topics were deleted or replaced."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Final

from streamlog.backends.remote import KAFKA
from streamlog.client.cluster.internals import backend_of
from streamlog.client.cluster.staleness import check_directory, check_topics, topic_ids
from streamlog.errors import StaleDirectoryError, StreamlogError
from streamlog.runtime import Service, ThreadedRuntime
from streamlog.runtime.clock import SystemClock

if TYPE_CHECKING:
    from streamlog import Cluster
    from streamlog.cli.terminal import Terminal

CHECK_MS: Final = 250
KAFKA_CHECK_MS: Final = 1_000


class FollowedTopics:
    """The topics that a command reads, with the ids that they had when it began."""

    def __init__(self, cluster: Cluster, names: Iterable[str]) -> None:
        self._cluster, self._clock = cluster, SystemClock()
        self._ids = topic_ids(cluster, names)
        self._is_kafka = backend_of(cluster).directory.location.startswith(KAFKA)
        self._has_unchecked_records = False
        self._next_check_ms = self._clock.monotonic_ms() + KAFKA_CHECK_MS

    def check(self, has_records: bool) -> None:
        """Raise an error if the directory or a topic was deleted or replaced. Call it after each poll."""
        if self._is_due(has_records):
            check_directory(self._cluster)
            check_topics(self._cluster, self._ids)

    def report_changes(self, names: Iterable[str], has_records: bool, terminal: Terminal) -> None:
        """Like `check`, but only warn about topics, for a command that continues with a recreated one.

        Args:
            names: The topics that the command uses now, which may include new ones.
        """
        if not self._is_due(has_records):
            return
        check_directory(self._cluster)
        try:
            current = topic_ids(self._cluster, {*self._ids, *names})
        except StreamlogError as error:
            if not error.retriable:
                raise
            return  # the command itself waits for the cluster
        for name, _ in sorted(self._ids.items() - current.items()):
            terminal.warn(f"streamlog: topic {name!r} was deleted{' and recreated' * (name in current)}")
        self._ids = current

    def unchanged(self) -> set[str]:
        """Return the topics that still have their first ids."""
        return {name for name, _ in topic_ids(self._cluster, self._ids).items() & self._ids.items()}

    def _is_due(self, has_records: bool) -> bool:
        """Limit the requests to Kafka. Without new records it may be unreachable, and a request would block."""
        if not self._is_kafka:
            return True
        self._has_unchecked_records |= has_records
        now_ms = self._clock.monotonic_ms()
        if not self._has_unchecked_records or now_ms < self._next_check_ms:
            return False
        self._has_unchecked_records, self._next_check_ms = False, now_ms + KAFKA_CHECK_MS
        return True


@contextmanager
def watching_directory(cluster: Cluster, stop: Callable[[], object]) -> Iterator[None]:
    """Call `stop` from another thread once the directory is deleted or replaced, and raise that after the block."""
    found: list[StaleDirectoryError] = []

    def check(now_ms: int) -> int:
        try:
            check_directory(cluster)
        except StaleDirectoryError as error:
            found[:] = [error]
            stop()  # repeated, because the block may not have begun to wait
        return now_ms + CHECK_MS

    service = Service(ThreadedRuntime(), "streamlog-directory-check", check)
    try:
        service.wake()
        yield
    finally:
        service.stop()
    if found:
        raise found[0]
