"""Carry the state of stores over to their changed definitions, as `changes.py` has described them.

    other aggregates    each state is written again, with its parts at their new positions. The partials that wait in
                        the repartition topic stay as they are, and the manifest says how to read them
    another name        the changelog is copied, and the old one is deleted afterwards
    another grace       the store's stream time moves by the same amount. The windows that have closed therefore stay
                        closed, and those that a shorter grace period would have closed are emitted next
    a longer retention  the windows that were evicted are deleted, because the changelog can lack their last changes

All of this is one transaction with the new manifest. A second one converts the entries that an earlier release has stored
in other forms.
"""

from collections.abc import Callable, Mapping
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from streamlog.client.services.derived_topics import DerivedTopics
from streamlog.client.services.internals import backend_of
from streamlog.record import OffsetAndMetadata, TopicPartition
from streamlog.streams.deployment.backfills import Backfills
from streamlog.streams.deployment.manifest import (
    BACKFILLS,
    EVICTED,
    MANIFEST,
    EarlierPartials,
    Manifest,
    read_evictions,
    read_recorded,
    write_recorded,
)
from streamlog.streams.deployment.old_forms import old_forms_of, without_lists
from streamlog.streams.deployment.rewriting import Changelog, Commits, Entries, rewrite_once
from streamlog.streams.deployment.survey import count_records, read_committed
from streamlog.streams.rows.lateness import ENDLESS_MS
from streamlog.streams.rows.topology import changelog_topic, stores_topic
from streamlog.streams.rows.windows import FinalWindows
from streamlog.streams.steps.aggregates.members import rearranged_members
from streamlog.streams.steps.sessions import KeyWindows
from streamlog.streams.tasks.key_window_store import ENTRY_MARK
from streamlog.streams.tasks.progress import SavedTime, decode_progress
from streamlog.streams.tasks.store import MEMBER_MARK, WINDOW_MARK, split_key, windowed_key
from streamlog.streams.tasks.watermarks import clock_key
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.producing.producer import Producer
lazy from streamlog.streams.builder import ProgramBuilder
lazy from streamlog.streams.deployment.changes import StoreChange
lazy from streamlog.streams.deployment.parts import Parts
lazy from streamlog.streams.rows.topology import StoreSpec
lazy from streamlog.streams.rows.typedefs import AggregateState
lazy from streamlog.streams.steps.aggregates.rearrangement import Rearrangement

TIME_KEY: Final = windowed_key(b"", 0)
"""The key of a tombstone that only carries a stream time."""


def upgrade(
    program: ProgramBuilder,
    cluster: Cluster,
    parts: Parts,
    changes: Mapping[str, StoreChange],
    manifest: Manifest,
) -> None:
    """Apply changes to stores, and record a manifest that has their new definitions."""
    application = program.name
    renamed = [change.was for name, change in changes.items() if change.was != name]

    def write(producer: Producer, offsets: Commits) -> None:
        committed = cluster.consumer_group(application).offsets()
        backfills = Backfills(cluster, application, parts, committed)
        backfills.follow(changes)
        partials = dict(manifest.partials)
        entries: dict[str, bytes | None] = {}
        for name, change in changes.items():
            times = stream_times(program, cluster, parts, name, change, offsets)
            if evicted := evicted_starts(program, cluster, name, change.was, change.evicted_ms):
                entries[EVICTED + name] = msgspec.json.encode(evicted)
            _rewrite_changelog(program, cluster, producer, name, change, times, evicted)
            topic = parts.partial_moves.get(name, "")
            if change.rearrangement and topic in cluster.topics and count_records(cluster, topic, committed):
                move = cluster.topic(topic)
                waiting = EarlierPartials([part.high_watermark for part in move], change.rearrangement)
                partials[move.topic_id] = [*partials.get(move.topic_id, ()), waiting]
        stores = {name: store for name, store in manifest.stores.items() if name not in renamed}
        new_names = {change.was: name for name, change in changes.items()}
        without_none = [new_names.get(name, name) for name in manifest.without_none or ()]
        entries[MANIFEST] = msgspec.json.encode(
            replace(manifest, stores=stores, partials=partials, without_none=without_none)
        )
        entries |= {name: parts.stores[name].signature.encode() for name in changes} | dict.fromkeys(renamed)
        if backfills.entries:
            entries[BACKFILLS] = msgspec.json.encode(backfills.entries)
        for key, value in entries.items():
            producer.send(stores_topic(application), value, key=key.encode())

    if rewrite_once(
        cluster, application, lambda: not _is_upgraded(cluster, application, parts, changes), write
    ):
        for was in renamed:
            cluster.delete_topic(changelog_topic(application, was))


def _is_upgraded(
    cluster: Cluster, application: str, parts: Parts, changes: Mapping[str, StoreChange]
) -> bool:
    signatures, manifest, *_ = read_recorded(cluster, application)
    return manifest is not None and all(
        name in manifest.active
        and (signatures.get(name), *manifest.stores[name].definition[1:]) == parts.stores[name].definition
        and (change.was == name or change.was not in manifest.stores)
        for name, change in changes.items()
    )


def upgrade_forms(
    program: ProgramBuilder, cluster: Cluster, parts: Parts, recorded: Manifest | None
) -> list[str]:
    """Convert the entries that have an old form. Return the topic IDs of the changelogs, for `Manifest.upgraded`.

    The step can be repeated, because it finds nothing to convert the second time.
    """
    topic_ids = {name: cluster.topic(changelog_topic(program.name, name)).topic_id for name in parts.stores}
    forms = {
        changelog_topic(program.name, name): old
        for name in topic_ids
        if recorded and topic_ids[name] not in recorded.upgraded and (old := old_forms_of(program, name))
    }

    def is_needed() -> bool:
        # An open transaction may be that of an upgrade that was killed, which only the next one ends.
        reads = (Changelog(cluster, topic).read(old.is_old, waits=False) for topic, old in forms.items())
        return any(entries for partitions in reads for entries in partitions.values())

    def write(producer: Producer, _: Commits) -> None:
        for topic, old in forms.items():
            changelog = Changelog(cluster, topic)
            for number, entries in changelog.read(old.is_old).items():
                changelog.append(producer, number, old.converted(entries))

    rewrite_once(cluster, program.name, is_needed, write)
    if recorded and not recorded.upgraded and program.hooks.kind == "application":
        # Without a grace period, 0.4.0 retained the records of a join only for its window.
        evictions: dict[str, object] = {
            EVICTED + name: newest_changes(cluster, program.name, name)
            for name, (spec, node) in program.topology.stores.items()
            if spec.join_ms is not None and not node.has_grace
            if topic_ids[name] in recorded.changelogs.get(name, ())
        }
        write_recorded(cluster, program.name, evictions)
    return sorted(topic_ids.values())


def stream_times(
    program: ProgramBuilder,
    cluster: Cluster,
    parts: Parts,
    name: str,
    change: StoreChange,
    offsets: Commits,
) -> dict[int, int]:
    """Return the stream time at which each partition of a store must resume, and put it into `offsets`."""
    shift_ms = time_shift_ms(program, name, change)
    if not shift_ms and change.was == name:
        return {}
    times = committed_times(cluster, program.name, change.was)
    if shift_ms:
        times = newest_changes(cluster, program.name, change.was) | times
    times = {partition: max(-1, time + shift_ms) for partition, time in times.items() if time >= 0}
    put_times(program, cluster, parts, name, times, offsets)
    return times if shift_ms else {}


def has_final_results(program: ProgramBuilder, name: str) -> bool:
    node = program.topology.stores[name][1]
    return any(other.kind == "final" and node in other.parents for other in program.topology.nodes)


def time_shift_ms(program: ProgramBuilder, name: str, change: StoreChange) -> int:
    """Return how far a store's stream time must move because its grace period has changed."""
    windows = program.topology.stores[name][0].windows
    if windows is None or not change.grace_ms or isinstance(windows, FinalWindows):
        return 0
    # Without final results, windows may open again as long as the store still has them.
    reopened_ms = max(0, windows.closes_ms(windows.size_ms) - change.kept_ms)
    return change.grace_ms if has_final_results(program, name) else reopened_ms


def put_times(
    program: ProgramBuilder,
    cluster: Cluster,
    parts: Parts,
    name: str,
    times: Mapping[int, int],
    offsets: Commits,
) -> None:
    """Put the stream time of each partition of a store into `offsets`."""
    committed = backend_of(cluster).coordinator.committed(program.name, None)
    for topic in parts.sources[name].intersection(cluster.topics):
        for partition, time in times.items():
            tp = TopicPartition(topic, partition)
            if tp in committed or topic in parts.moves:
                before = offsets.get(tp) or committed.get(tp) or OffsetAndMetadata(0, "")
                progress = decode_progress(before.metadata, False)
                clocks = {**progress.clocks, clock_key(name): SavedTime(time)}
                offsets[tp] = OffsetAndMetadata(before.offset, replace(progress, clocks=clocks).encode())


def committed_times(cluster: Cluster, application: str, store: str) -> dict[int, int]:
    """Return the stream time of each partition of a store that commits it with the offsets."""
    times: dict[int, int] = {}
    for (_, partition), commit in backend_of(cluster).coordinator.committed(application, None).items():
        if saved := decode_progress(commit.metadata, False).clocks.get(clock_key(store)):
            times[partition] = max(saved.now_ms, times.get(partition, -1))
    return times


def newest_changes(cluster: Cluster, application: str, store: str) -> dict[int, int]:
    """Return the highest timestamp in each partition of a store's changelog."""
    newest: dict[int, int] = {}
    for part in read_committed(cluster, changelog_topic(application, store), {}, ("timestamp",)):
        newest[part.partition] = max(newest.get(part.partition, -1), *part.timestamps or [-1])
    return newest


def evicted_starts(
    program: ProgramBuilder, cluster: Cluster, name: str, was: str, kept_ms: int
) -> dict[int, int]:
    """Return the last window start that each partition has evicted under a shorter retention, `kept_ms`."""
    spec, _ = program.topology.stores[name]
    evictions = read_evictions(cluster, program.name)
    starts = evictions.get(was, {})
    if spec.windows is None or not 0 < kept_ms < (ENDLESS_MS if spec.is_lasting else spec.windows.keep_ms):
        return starts
    times = newest_changes(cluster, program.name, was) | committed_times(cluster, program.name, was)
    last_starts = {number: time - kept_ms for number, time in times.items()}
    changelog = changelog_topic(program.name, was)
    if spec.is_lasting and was not in evictions and not _has_had_windows(cluster, changelog, last_starts):
        return starts
    return starts | {number: ms for number, ms in last_starts.items() if ms > starts.get(number, -1)}


def _has_had_windows(cluster: Cluster, changelog: str, last_starts: Mapping[int, int]) -> bool:
    """Return whether a changelog shows that it has had windows up to some starts. Not every release recorded that."""
    return any(partition.log_start_offset for partition in cluster.topic(changelog)) or any(
        int(start) <= last_starts.get(part.partition, -1)
        for part in read_committed(cluster, changelog, {}, ("key",))
        for key in part.keys or ()
        if key and key != TIME_KEY and (start := key.rpartition(WINDOW_MARK)[2]).isdigit()
    )


def _rewrite_changelog(
    program: ProgramBuilder,
    cluster: Cluster,
    producer: Producer,
    name: str,
    change: StoreChange,
    times: Mapping[int, int],
    evicted: Mapping[int, int],
) -> None:
    """Append the changed entries to each partition of a store's changelog."""
    spec, _ = program.topology.stores[name]
    source = cluster.topic(changelog_topic(program.name, change.was))
    target = changelog_topic(program.name, name)
    if target not in cluster.topics:
        DerivedTopics(cluster, [source.name]).create(target, len(source), source.config_overrides)
    if isinstance(spec.windows, KeyWindows):  # their entries are right, and the store hides partial windows
        evicted = {}
    is_rewritten = change.rearrangement is not None or change.was != name
    changelog = Changelog(cluster, target)
    earlier = changelog if change.was == name else Changelog(cluster, source.name)
    stored = earlier.read() if is_rewritten or evicted else {}
    if change.grace_ms > 0:
        # A task that commits no stream time takes it from the changelog.
        for partition, time in times.items():
            changelog.append(producer, partition, {TIME_KEY: (None, time)})
    for partition, entries in stored.items():
        if change.rearrangement is not None:
            entries = rearranged(program, name, entries, change.rearrangement)
        tombstones: Entries = {
            key: (None, time)
            for key, (_, time) in entries.items()
            if partition in evicted and split_key(key)[1] <= evicted[partition]
        }
        changelog.append(producer, partition, entries | tombstones if is_rewritten else tombstones)


def rearranged(program: ProgramBuilder, name: str, entries: Entries, rearrange: Rearrangement) -> Entries:
    """Convert the entries of an aggregation. Those that are no longer needed get the value None."""
    members: dict[bytes, Any] = {key: entry for key, entry in entries.items() if key.startswith(MEMBER_MARK)}
    return {
        **with_states(program.topology.stores[name][0], entries, lambda _, state: rearrange(state)),
        **{key: (None, time) for key, (_, time) in members.items()},
        **rearranged_members(members, rearrange.sources, program.aggregates[name].parts),
    }


def with_states(
    spec: StoreSpec, entries: Entries, convert: Callable[[bytes, AggregateState], AggregateState]
) -> Entries:
    """Return the entries of an aggregation after converting each state, given its group. Members stay as they are."""
    format, has_boxes = spec.format.exact, isinstance(spec.windows, KeyWindows)

    def of_state(group: bytes, data: bytes) -> bytes | None:
        return format.encode_one(convert(group, format.decode_one(data))) if data else None

    def of_entry(key: bytes, data: bytes) -> bytes | None:
        if has_boxes:
            return b"[%b]" % (of_state(key.partition(ENTRY_MARK)[0], data[1:-1]) or b"")
        return of_state(key if spec.windows is None else split_key(key)[0], data)

    return {
        key: (data if data is None or key.startswith(MEMBER_MARK) else of_entry(key, data), time)
        for key, (data, time) in (without_lists(entries) if has_boxes else entries).items()
    }
