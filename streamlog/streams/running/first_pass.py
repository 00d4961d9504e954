"""Process the records that exist at an application's first start as a backfill, so that none of them is late.

The event times are read in advance. The steps with a default limit then get a grace period as long as the largest
delay among those records, until they have passed (see `time_lags.py`). Input that is in order needs none.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from operator import sub

from streamlog.client.services.internals import runtime_of
from streamlog.record import TopicPartition
from streamlog.streams.deployment.backfills import Backfills
from streamlog.streams.deployment.manifest import FIRST_PASS, write_recorded
from streamlog.streams.rows.batch import running_max
from streamlog.streams.rows.lateness import ENDLESS_MS
from streamlog.streams.rows.topology import PROCESS, Node, SourceNode, reached
from streamlog.streams.running.input_times import input_times
from streamlog.streams.running.time_lags import BackfillMarker, TimeLags, lags_of
from streamlog.streams.running.topics import all_partitions
from streamlog.streams.tasks.store_signatures import stored_entries
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.streams.deployment.parts import Parts
lazy from streamlog.streams.running.reader import InputReader
lazy from streamlog.streams.running.runnable import RunnableProgram


def first_pass(
    program: RunnableProgram, cluster: Cluster, parts: Parts, reader: InputReader
) -> TimeLags | None:
    """Record the backfill of an application that has not run yet. Return the lags that remain of it, if any."""
    if not any(_can_wait(node) for node in program.topology.nodes):
        return None
    ends = reader.end_offsets(all_partitions(cluster, program.topology.inputs))
    backfills = Backfills(cluster, program.name, parts, ends)
    if not any(cluster.consumer_group(program.name).offsets().values()):
        add_existing(program, cluster, backfills, program.topology.stores, reader.consumer.note_alive)
        if any(map(backfills.extra_grace_ms, backfills.entries)):
            backfills.save()
            write_recorded(cluster, program.name, {FIRST_PASS: "true"})
    if backfills.entries and FIRST_PASS in stored_entries(cluster, program.name):
        return backfill_lags(program, cluster, backfills, ends)
    return None


def _can_wait(node: Node) -> bool:
    return node.store is not None and node.drops_late and node.can_wait and not node.has_grace


def add_existing(
    program: RunnableProgram,
    cluster: Cluster,
    backfills: Backfills,
    stores: Collection[str],
    note_alive: Callable[[], None],
) -> None:
    """Add the backfills with which new stores accept all existing records, unless they have a grace period."""
    last_ms = runtime_of(cluster).clock.wall_ms() + program.ahead_ms
    delays: dict[Node, int] = {}
    for name in sorted(stores):
        _, node = program.topology.stores[name]
        steps = reached([node], lambda step: step.time_parents) if _can_wait(node) else set()
        if any(step.kind == PROCESS for step in steps):  # it can assign any timestamps
            delay_ms = ENDLESS_MS
        else:
            for source in (step for step in steps - delays.keys() if isinstance(step, SourceNode)):
                delays[source] = _largest_delay_ms(input_times(program, cluster, source, note_alive), last_ms)
            delay_ms = max((delays[step] for step in steps & delays.keys()), default=0)
            delay_ms += sum(step.shift_ms for step in steps) if delay_ms else 0
        if delay_ms:
            backfills.add(None if program.hooks.rebuilds_whole else name, delay_ms)


def _largest_delay_ms(runs: Iterable[tuple[TopicPartition, list[int]]], last_ms: int) -> int:
    """Return how far a record is at most behind an earlier one of its partition. Times after `last_ms` do not count."""
    delay_ms = 0
    newest_ms: dict[TopicPartition, int] = {}
    for tp, times in runs:
        ordered = sorted(times)
        if ordered and ordered[-1] > last_ms:
            times = [time for time in times if time <= last_ms]
            ordered = ordered[: len(times)]
        if times:
            if ordered != times or times[0] < newest_ms.get(tp, -1):
                delay_ms = max(delay_ms, *map(sub, running_max(times, newest_ms.get(tp, -1)), times))
            newest_ms[tp] = max(ordered[-1], newest_ms.get(tp, -1))
    return delay_ms


def backfill_lags(
    program: RunnableProgram, cluster: Cluster, backfills: Backfills, until: Mapping[TopicPartition, int]
) -> TimeLags:
    """Return the lags that make a run accept the records of all backfills, up to some offsets that can be read."""
    nodes = program.topology.nodes
    topic_ids = {topic: cluster.topic(topic).topic_id for topic in program.topology.inputs}
    markers = []
    for entry in backfills.entries:
        ends = {
            tp: min(end, entry.ends.get(topic_ids[tp.topic], {}).get(tp.partition, 0))
            for tp, end in until.items()
        }
        markers.append(BackfillMarker(lags_of(nodes, backfills.extra_grace_ms(entry)), ends))
    return TimeLags(nodes, markers)
