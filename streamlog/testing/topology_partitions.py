"""The partitions of an application's real topics, and what `TopologyDriver` hides by giving each topic one."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from typing import TYPE_CHECKING

from streamlog import pitfalls
from streamlog.backends.local.opening import open_cluster
from streamlog.client.producing.partitioner import Crc32Partitioner
from streamlog.client.services.internals import images_of, is_remote
from streamlog.errors import ConfigError
from streamlog.streams.rows.topology import SourceNode, origins_of, topics_of
from streamlog.streams.rows.windows import TimeWindows
from streamlog.streams.running.topics import input_topics

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.columns import Columns
    from streamlog.streams.rows.topology import Node
    from streamlog.streams.running.runnable import RunnableProgram
    from streamlog.streams.tasks.task import Task


def declared_partitions(program: RunnableProgram) -> dict[str, int]:
    """Return the partition counts of an application's topics. Raise ConfigError if an input does not exist."""
    topics = [*input_topics(program), *program.outputs]
    if program.has_unopened_directory:
        with open_cluster(str(program.directory), mode="r") as reader:  # the application may be running
            counts = _counts(reader, topics)
    else:
        counts = _counts(program.cluster, topics)
    if missing := sorted(set(topics) - counts.keys() - program.outputs.keys()):
        raise ConfigError(
            f"partitions='declared' needs the topic {missing[0]!r} in the application's cluster; declare it, or "
            f"pass counts, as in partitions={{{missing[0]!r}: 4}}",
            option="partitions",
        )
    return counts


def _counts(cluster: Cluster, topics: Iterable[str]) -> dict[str, int]:
    return {name: len(image.partitions) for name, image in images_of(cluster, topics).items()}


class HiddenPartitions:
    """Warns if a test succeeds only because its inputs have one partition each."""

    def __init__(self, program: RunnableProgram, chosen: Mapping[str, int]) -> None:
        """Check the joins. `chosen` has the counts that the test has stated. The engine must not exist yet."""
        self._program = program
        self._counts: dict[str, int] = {}
        self._times: dict[Node, dict[int, int]] = {}
        """For each step that holds results, the stream time that each of its real partitions would have."""
        if program.has_cluster and not (
            program.has_unopened_directory or program.run.engine or program.cluster.closed
        ):
            sources = [node for node in program.topology.nodes if node.topic and node.topic not in chosen]
            if is_remote(program.cluster):  # only a declaration shows that the test can reach the brokers
                sources = [node for node in sources if node.key_format and node.key_format.is_declared]
            self._counts = _counts(program.cluster, topics_of(sources)) if sources else {}
        if self._counts and (counts := {**self._counts, **chosen}).keys() >= set(program.topology.inputs):
            try:
                program.topology.plan(program.name, counts)
            except ConfigError as error:
                self._warn(program.subject, f"it cannot start on its real topics: {error}")

    def _held(self) -> Iterator[tuple[Node, list[Node]]]:
        """Yield each step whose results wait for the time of their own input partition, with its sources."""
        for node in () if self._program.options.skip_idle_partitions else self._program.topology.nodes:
            if node.holds_results and node.idle_ms is None:
                sources = origins_of(node)
                if all(self._counts.get(source.topic or "", 1) > 1 for source in sources):
                    yield node, sources

    def observe(self, record: Columns, wall_ms: int) -> None:
        """Note the time of a record that the test has sent."""
        if not record.keys or (key := record.keys[0]) is None:
            return
        for node, sources in self._held():
            for source in sources:
                if source.topic == record.topic and isinstance(source, SourceNode):
                    rule, times = source.time_rule, self._times.setdefault(node, {})
                    time = max(rule.extract(record, wall_ms).times if rule else record.timestamps or ())
                    number = Crc32Partitioner.hash(key) % self._counts[record.topic]
                    if time > times.get(number, -1):
                        times[number] = time

    def after_run(self, tasks: Iterable[Task]) -> None:
        """Discard the times of records that have left no result waiting, because they matched or were filtered."""
        for task in tasks:
            for node, next_result_ms in task.next_results.items():
                if node in self._times and next_result_ms() is None and not self._has_closed_early(node):
                    del self._times[node]

    def check_windows(self) -> None:
        """Warn if the latest record has closed a window that belongs to another of the real partitions."""
        for node in filter(self._has_closed_early, self._times):
            topic = str(origins_of(node)[0].topic)
            message = f"one key has closed the window of another, which stays open with {self._counts[topic]} partitions"
            self._warn(f"{self._program.subject}, topic {topic!r}", message)

    def _has_closed_early(self, node: Node) -> bool:
        times, spec = self._times[node].values(), node.store or node.parents[0].store
        if len(times) < 2 or spec is None:
            return False
        if spec.windows is None:  # a join
            return max(times) > min(times) + node.delay_ms
        if isinstance(spec.windows, TimeWindows):
            return any(
                max(times) >= spec.windows.close_of(start) for start in spec.windows.starts(min(times))
            )
        # A session or sliding window ends at its last record, but a sliding one never starts before 0.
        first_end_ms = 0 if spec.windows.merges else spec.windows.size_ms
        return max(times) >= spec.windows.closes_ms(max(min(times), first_end_ms))

    def _warn(self, subject: str, message: str) -> None:
        pitfalls.warn("driver-hides-partitions", subject, message, count=0)
