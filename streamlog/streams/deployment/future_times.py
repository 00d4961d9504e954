"""Move stream times back after a rebuild has left out a record from a wrong clock.

Stream times are committed with the offsets, so they would outlast the state that the record has spoiled.
"""

from __future__ import annotations

from typing import TYPE_CHECKING

from msgspec.structs import replace

from streamlog.client.cluster.internals import backend_of, runtime_of
from streamlog.record import OffsetAndMetadata, TopicPartition
from streamlog.streams.rows.topology import SourceNode, repartition_topic
from streamlog.streams.tasks.progress import decode_progress
from streamlog.streams.tasks.stream_time import UNLIMITED
from streamlog.streams.tasks.watermarks import clock_key

if TYPE_CHECKING:
    from streamlog.streams.program import Program


def last_valid_ms(program: Program) -> int:
    """Return the latest event time that the `max_ahead` of a program's sources allows now."""
    rules = [node.time_rule for node in program.topology.nodes if isinstance(node, SourceNode)]
    limits = [rule.max_ahead_ms for rule in rules if rule and rule.max_ahead_ms is not None]
    return runtime_of(program.cluster).clock.wall_ms() + max(limits) if limits else UNLIMITED


def corrected_times(program: Program, replay: Program) -> dict[TopicPartition, OffsetAndMetadata]:
    """Return commits in which each time that `max_ahead` rules out is replaced by the one that a replay has reached."""
    if (last_ms := last_valid_ms(replay)) == UNLIMITED:
        return {}
    topics = {topic: topic for topic in replay.topology.inputs} | {
        repartition_topic(program.name, name): repartition_topic(replay.name, name)
        for name in replay.topology.move_names
    }
    own_keys = {clock_key(other): clock_key(own) for own, other in topics.items() if own != other}
    coordinator, offsets = backend_of(program.cluster).coordinator, {}
    replayed = coordinator.committed(replay.name, None)
    for tp, commit in coordinator.committed(program.name, None).items():
        old = decode_progress(commit.metadata, False)
        valid = {
            key: saved for key, saved in old.clocks.items() if max(saved.now_ms, saved.newest_ms) <= last_ms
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
