"""Let a command that follows notice that its directory or topics were deleted or replaced."""

from collections.abc import Callable, Iterable, Iterator
from contextlib import contextmanager
from typing import Final

from streamlog.client.services.staleness import CheckSchedule, check_directory, check_topics, topic_ids
from streamlog.errors import StaleDirectoryError, StreamlogError
from streamlog.runtime import Service, ThreadedRuntime
lazy from streamlog import Cluster
lazy from streamlog.cli.interrupts import Interrupts
lazy from streamlog.cli.terminal import Terminal

CHECK_MS: Final = 250


class FollowedTopics:
    """The topics that a command reads, with the ids that they had when it began."""

    def __init__(self, cluster: Cluster, names: Iterable[str]) -> None:
        self._cluster, self._schedule = cluster, CheckSchedule(cluster)
        self._ids = topic_ids(cluster, names)

    def check(self, has_records: bool) -> None:
        """Raise an error if the directory or a topic was deleted or replaced. Call it after each poll."""
        if self._schedule.is_due(has_records):
            check_directory(self._cluster)
            check_topics(self._cluster, self._ids)

    def report_changes(self, names: Iterable[str], has_records: bool, terminal: Terminal) -> None:
        """Like `check`, but only warn about topics, for a command that continues with a recreated one.

        Args:
            names: The topics that the command uses now, which may include new ones.
        """
        if not self._schedule.is_due(has_records):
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


@contextmanager
def watching_directory(
    cluster: Cluster, stop: Callable[[], object], interrupts: Interrupts | None = None
) -> Iterator[None]:
    """Call `stop` from another thread once the directory is deleted or replaced, and raise that after the block.

    `stop` is also called once `interrupts` has received a signal.
    """
    found: list[StaleDirectoryError] = []

    def check(now_ms: int) -> int:
        try:
            check_directory(cluster)
        except StaleDirectoryError as error:
            found[:] = [error]
        if found or (interrupts is not None and interrupts.requested):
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
