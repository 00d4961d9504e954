"""Read the event times of the records that an input has, without processing them."""

from collections.abc import Callable, Iterator

from streamlog.client.services.internals import runtime_of
from streamlog.columns import FIELDS
from streamlog.record import TopicPartition
from streamlog.streams.deployment.survey import read_committed
from streamlog.streams.rows.declared import declared_inputs
from streamlog.streams.running.reader import prepared
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.streams.rows.topology import SourceNode
lazy from streamlog.streams.running.runnable import RunnableProgram


def input_times(
    program: RunnableProgram, cluster: Cluster, source: SourceNode, note_alive: Callable[[], None]
) -> Iterator[tuple[TopicPartition, list[int]]]:
    """Yield the partition and the valid event times of each run of a source's records.

    `note_alive` is called in between, because a large topic can take longer than the group's poll interval.
    """
    rule, declared = source.time_rule, declared_inputs([source])
    wall_ms = runtime_of(cluster).clock.wall_ms()
    for part in read_committed(cluster, source.topic or "", {}, ("timestamp",) if rule is None else FIELDS):
        note_alive()
        times = part.timestamps or []
        if rule is not None and part:
            times, errors = rule.extract(prepared(program, declared, [part])[0], wall_ms)
            times = [time for time in times if time >= 0] if errors else times
        yield TopicPartition(part.topic, part.partition), times
