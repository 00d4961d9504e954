"""Partitioned sources, whose partitions (such as tables or buckets) are distributed among workers.

    partitions() --> {"orders": function, "users": function, ...}    distributed by name to `tasks_max` tasks
    topic connect-NAME-tasks: one empty partition per task <-- members of the group connect-NAME

Tasks are assigned to workers by ordinary consumer group assignment. Each task is a separate source connector
that polls its functions in round-robin order. Each function has its own position, stored as `NAME/PARTITION`
in `connect-offsets`.

Invariant: a partition has only one reader. When it is reassigned, the new owner fences the old task, which
then ends.
"""

from collections.abc import Iterable, Mapping
from typing import Any, Final

from streamlog.client.handles import Handle, name_of
from streamlog.client.services.derived_topics import DerivedTopics
from streamlog.connectors.running.connector import (
    FAILED,
    PAUSED,
    RETRYING,
    RUNNING,
    Connector,
    has_assignment,
)
from streamlog.connectors.running.positions import Position, Positions
from streamlog.connectors.running.source_connector import SourceConnector
from streamlog.connectors.running.source_part import PREFIX, SourcePart
from streamlog.errors import CommitFailedError
from streamlog.record import TopicPartition
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.client.groups.consumer_group import ConsumerGroup
lazy from streamlog.connectors.running.options import Options

POLL_SECONDS: Final = 0.25
PARTITIONS_CHECK_MS: Final = 60_000
"""The interval at which a source is checked for changed partitions."""


class TaskFailedError(RuntimeError):
    """A task failed, which also fails its connector."""


class SharedSourceConnector(Connector):
    """A connector that runs the source tasks that the consumer group assigns to this worker."""

    kind = "source"

    def __init__(
        self, cluster: Cluster, name: str, options: Options, source: Any, topic: str | Handle
    ) -> None:
        super().__init__(cluster, name, options, source, [name_of(topic)])
        self._destination = topic
        self._tasks_topic = f"{PREFIX}{name}-tasks"
        self._tasks: dict[int, SourceConnector] = {}
        self._checked_ms = 0
        self._ended_records = 0
        self._ended_refusals = 0

    def offsets(self) -> dict[str, Position | None]:
        """Return the stored position of each partition."""
        [topic] = self.topics
        return {
            name: Positions(self.cluster, self._place(name), topic).read()
            for name in self.subject.partitions()
        }

    def alter_offsets(self, positions: Mapping[str, Position | None] | None) -> None:
        """Replace the positions of the given partitions. `None` resets all partitions to the beginning."""
        changed = dict.fromkeys(self.subject.partitions()) if positions is None else positions
        for name, position in changed.items():
            place = self._place(name)
            with SourcePart(self.cluster, place, self.topics[0], self.refusals, lambda _: ()) as part:
                part.replace_position(position)

    def _place(self, partition: str) -> str:
        return f"{self.name}/{partition}"

    # -- connector thread ------------------------------------------------------------------------------------

    def _work(self) -> None:
        group = self.cluster.consumer_group(PREFIX + self.name, [self._tasks_topic])
        self._make_topic(group)
        try:
            with group.consumer(
                enable_auto_commit=False, on_revoked=self._end, on_lost=self._end
            ) as consumer:
                while not self.is_stopping:
                    consumer.poll(POLL_SECONDS)
                    self._begin(consumer)
                    if self._supervise() and has_assignment(consumer) and group.state == "Stable":
                        return
        finally:
            self._end([TopicPartition(self._tasks_topic, number) for number in self._tasks])

    def _make_topic(self, group: ConsumerGroup) -> None:
        """Create or resize the tasks topic.

        Its partition count is the task count for all workers, so it shrinks only while the group is empty.
        """
        name, count = self._tasks_topic, self._options.tasks_max
        if name in self.cluster.topics and len(self.cluster.topic(name)) > count and not group.members():
            self.cluster.delete_topic(name)
        if name not in self.cluster.topics:
            DerivedTopics(self.cluster).create(name, None, {})
        if len(self.cluster.topic(name)) < count:
            self.cluster.topic(name).add_partitions(count)

    def _begin(self, consumer: Consumer) -> None:
        """Start newly assigned tasks, and restart tasks whose source partitions have changed."""
        numbers = {tp.partition for tp in consumer.assignment}
        now_ms = self._runtime.clock.monotonic_ms()
        if numbers == self._tasks.keys() and now_ms - self._checked_ms < PARTITIONS_CHECK_MS:
            return
        self._checked_ms = now_ms
        sources = self.subject.partitions()
        count = len(self.cluster.topic(self._tasks_topic))
        for number in numbers:
            own = {self._place(name): sources[name] for name in sorted(sources)[number::count]}
            task = self._tasks.get(number)
            if task is not None and task.sources.keys() == own.keys():
                continue
            self._end([TopicPartition(self._tasks_topic, number)])
            task = SourceConnector(
                self.cluster, self.name, self._options, self.subject, self._destination, own
            )
            self._tasks[number] = task
            task.is_paused, task.reports_events = self.is_paused, False
            task.start()

    def _end(self, tasks: Iterable[TopicPartition]) -> None:
        """Stop each task after its current batch, so that another worker can take it over."""
        ended = [task for tp in tasks if (task := self._tasks.pop(tp.partition, None)) is not None]
        for task in ended:
            task.ask_to_stop()
        for task in ended:
            task.stop()
            self._ended_records += task.records
            self._ended_refusals += task.refusals.count
        self._count()

    def _count(self) -> None:
        self.records = self._ended_records + sum(task.records for task in self._tasks.values())
        refused = sum(task.refusals.count for task in self._tasks.values())
        self.refusals.count = self._ended_refusals + refused

    def _supervise(self) -> bool:
        """Pass pause and end requests to the tasks and collect their states. Return whether all are done."""
        tasks = list(self._tasks.values())
        for task in tasks:
            task.is_ending = self.is_ending
            if task.is_paused != self.is_paused:
                task.pause() if self.is_paused else task.resume()
        # The tasks keep running, so the order matters: the state of an ended task is final, and so is the
        # count of a paused one.
        have_ended = all(task.has_ended for task in tasks)
        states = {task.state for task in tasks}
        self._count()
        if FAILED in states:
            failed = next(task for task in tasks if task.state == FAILED)
            if failed.is_fenced:
                raise CommitFailedError(f"another worker has taken over partitions of {self.name!r}")
            raise TaskFailedError(failed.error)
        retrying = next((task for task in tasks if task.state == RETRYING), None)
        self.error = retrying.error if retrying else None
        self.refusals.failed_calls = 0
        self.state = RETRYING if retrying else PAUSED if self.is_paused and RUNNING not in states else RUNNING
        return have_ended if tasks else self.is_ending
