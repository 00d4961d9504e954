"""The part of `settle` that checks job queues.

A job that changes its state during a check is not missed:

 1. Scheduled jobs are counted before enqueued ones. In between, a job is in an open transaction.
 2. Retries are checked last, together with the jobs that have become due or started since the count.
 3. A job that a handler adds is a write to a topic or a schedule, after which `settle` checks again.
"""

from collections.abc import Iterator
from functools import partial
from typing import Final

from streamlog.backends.local.share_groups import LocalShareGroups
from streamlog.broker.partitions.reading import settled_view_of
from streamlog.client.queues.share_group import unfinished_status
from streamlog.client.scheduling.index import find_topic
from streamlog.client.services.internals import admin_of, backend_of, runtime_of
from streamlog.client.services.queue_names import call_within, queue_names
from streamlog.core.share.schedule_topic import schedule_name
from streamlog.errors import StreamlogError, UnsupportedOperationError
from streamlog.errors.wording import plural
from streamlog.testing.observing import observing
lazy from streamlog.backends.kafka.share_copies import retries_of
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.core.replica.replica import ReplicaState

RETRY_SHARE: Final = 0.9
"""The part of the timeout in which retries are awaited. The rest is left for their handlers."""
CHECK_MS_MIN: Final = 2_000


class QueueCheck:
    """The checks of one call of `settle`."""

    def __init__(self, cluster: Cluster, groups: list[str] | None, timeout_ms: int) -> None:
        self._cluster, self._groups, self._clock = cluster, groups, runtime_of(cluster).clock
        self._deadline_ms = self._clock.monotonic_ms() + timeout_ms
        self._retries_until_ms = self._clock.wall_ms() + RETRY_SHARE * timeout_ms
        self._finished: dict[str, int] = {}
        """For each queue, the highest number of its records that a check has found to be neither waiting nor running."""
        self._reported = 0

    @property
    def _left_ms(self) -> int:
        return max(CHECK_MS_MIN, self._deadline_ms - self._clock.monotonic_ms())

    def names(self) -> list[str]:
        """Return the queues to wait for."""
        try:
            names = queue_names(self._cluster, self._left_ms)
        except UnsupportedOperationError:
            return []
        return [name for name in names if self._groups is None or name in self._groups]

    def written(self, names: list[str]) -> int:
        """Return a number that increases with every scheduled job."""
        return sum(view.high_watermark for name in names for view in self._views(schedule_name(name)))

    def stuck(self, names: list[str]) -> Iterator[tuple[str, str]]:
        """Yield each unfinished queue with the reason."""
        calls = {name: partial(self._reason, name) for name in names}
        for name, why in call_within(self._cluster, calls, self._left_ms).items():
            if isinstance(why, StreamlogError):
                yield name, f"cannot be inspected: {why}"
            elif why:
                yield name, why

    def has_advanced(self) -> bool:
        """Return whether the checks since the last call have found more finished jobs."""
        before, self._reported = self._reported, sum(self._finished.copy().values())
        return self._reported > before

    def _reason(self, name: str) -> str:
        group = self._cluster.share_group(name)
        topics = group.topics
        enqueued = sum(view.high_watermark for topic in topics for view in self._views(topic))
        with observing():
            status = unfinished_status(group)
        finished = enqueued - status.waiting - (status.running or 0)
        self._finished[name] = max(finished, self._finished.get(name, 0))
        for topic in [schedule_name(name), *topics]:
            if any(view.last_stable_offset < view.high_watermark for view in self._views(topic)):
                return f"waits for an open transaction in topic {topic!r}"
        if status.waiting or status.running:
            running = f", {status.running} running" if status.running else ""
            return (
                f"has {plural(status.waiting, 'waiting job')}{running} and {plural(status.members, 'member')}"
            )
        if status.members and self._retries_soon(name):
            return "has a job that is about to be retried, or has just started"
        return ""

    def _retries_soon(self, name: str) -> bool:
        groups = admin_of(self._cluster).share_groups()
        if not isinstance(groups, LocalShareGroups):
            return self._is_soon(retries_of(self._cluster, name).status().next_due_ms)
        return any(
            view.released or view.running or self._is_soon(view.next_due_ms)
            for view in groups.describe(name).partitions.values()
        )

    def _is_soon(self, due_ms: int | None) -> bool:
        return due_ms is not None and due_ms <= self._retries_until_ms

    def _views(self, topic: str) -> Iterator[ReplicaState]:
        image = find_topic(self._cluster, topic)
        for number in range(0 if image is None else len(image.partitions)):
            yield settled_view_of(backend_of(self._cluster).partition(topic, number))
