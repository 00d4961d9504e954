"""Choose the stream times at which rebuilt stores resume.

They move back if the rebuild has left out a record from a wrong clock: they are committed with the offsets, so they
would outlast the state that the record has spoiled. They move ahead to keep windows closed under a longer grace.
"""

from msgspec.structs import replace

from streamlog.client.services.internals import backend_of, runtime_of
from streamlog.record import OffsetAndMetadata, TopicPartition
from streamlog.streams.deployment.upgrade import (
    committed_times,
    has_final_results,
    newest_changes,
    put_times,
    time_shift_ms,
)
from streamlog.streams.rows.topology import SourceNode, changelog_topic, repartition_topic
from streamlog.streams.rows.windows import TimeWindows
from streamlog.streams.tasks.progress import decode_progress
from streamlog.streams.tasks.stream_time import UNLIMITED
from streamlog.streams.tasks.watermarks import clock_key
lazy from streamlog.streams.builder import ProgramBuilder
lazy from streamlog.streams.deployment.changes import StoreChange
lazy from streamlog.streams.deployment.incomplete_windows import Cutoff
lazy from streamlog.streams.deployment.parts import Parts


def last_valid_ms(program: ProgramBuilder, store: str | None = None) -> int:
    """Return the latest event time that the `max_ahead` of a program's sources allows now.

    The stream time of a `store` can be ahead of that by its grace period, if that has grown.
    """
    windows = None if store is None else program.topology.stores[store][0].windows
    grace_ms = 0 if windows is None else windows.grace_ms
    rules = [node.time_rule for node in program.topology.nodes if isinstance(node, SourceNode)]
    limits = [rule.max_ahead_ms for rule in rules if rule and rule.max_ahead_ms is not None]
    return runtime_of(program.cluster).clock.wall_ms() + max(limits) + grace_ms if limits else UNLIMITED


def corrected_times(
    program: ProgramBuilder, replay: ProgramBuilder
) -> dict[TopicPartition, OffsetAndMetadata]:
    """Return commits in which each time that `max_ahead` rules out is replaced by the one that a replay has reached."""
    if (last_ms := last_valid_ms(replay)) == UNLIMITED:
        return {}
    topics = {topic: topic for topic in replay.topology.inputs} | {
        repartition_topic(program.name, name): repartition_topic(replay.name, name)
        for name in replay.topology.move_names
    }
    own_keys = {clock_key(other): clock_key(own) for own, other in topics.items() if own != other}
    limits = {clock_key(name): last_valid_ms(replay, name) for name in replay.topology.stores}
    coordinator, offsets = backend_of(program.cluster).coordinator, {}
    replayed = coordinator.committed(replay.name, None)
    for tp, commit in coordinator.committed(program.name, None).items():
        old = decode_progress(commit.metadata, False)
        valid = {
            key: saved
            for key, saved in old.clocks.items()
            if max(saved.now_ms, saved.newest_ms) <= limits.get(key, last_ms)
        }
        if tp.topic in topics and (valid != old.clocks or max(old.time_ms, old.watermark_ms) > last_ms):
            other = replayed.get(TopicPartition(topics[tp.topic], tp.partition))
            new = decode_progress(other.metadata if other else "", False)
            clocks = {own_keys.get(key, key): saved for key, saved in new.clocks.items()} | valid
            progress = replace(
                old, time_ms=new.time_ms, bound_ms=new.bound_ms, watermark_ms=new.watermark_ms, clocks=clocks
            )
            offsets[tp] = OffsetAndMetadata(commit.offset, progress.encode())
    return offsets


def keep_closed(
    program: ProgramBuilder,
    parts: Parts,
    name: str,
    change: StoreChange | None,
    cutoff: Cutoff | None,
    offsets: dict[TopicPartition, OffsetAndMetadata],
) -> dict[int, int]:
    """Return stream times at which no window reopens that has a final result, or was evicted and is not rebuilt.

    Those that differ from the application's are also put into `offsets`.
    """
    cluster, windows = program.cluster, program.topology.stores[name][0].windows
    was, shift_ms = (name, 0) if change is None else (change.was, time_shift_ms(program, name, change))
    is_final, last_ms = has_final_results(program, name), last_valid_ms(program, name)
    if not (cutoff or (is_final and shift_ms)) or changelog_topic(program.name, was) not in cluster.topics:
        return {}
    limit_ms = UNLIMITED
    if cutoff and not is_final and isinstance(windows, TimeWindows):
        limit_ms = windows.closes_ms(cutoff.end_ms)
    old = newest_changes(cluster, program.name, was) | committed_times(cluster, program.name, was)
    times = {
        number: max(-1, min(ms + shift_ms, limit_ms)) for number, ms in old.items() if 0 <= ms <= last_ms
    }
    moved = {number: ms for number, ms in times.items() if ms > old[number] or shift_ms < 0}
    put_times(program, cluster, parts, name, moved, offsets)
    return {number: ms for number, ms in times.items() if ms >= 0}
