"""Keep the windows that a rebuild cannot compute, because their input is partly or wholly deleted.

The times of deleted records are not known. They are estimated from the first remaining records of their partition,
on the assumption that the input was no more out of order there than it is afterwards.
"""

import re
from itertools import groupby
from operator import sub
from typing import Final, NamedTuple
lazy from collections.abc import Iterable, Iterator, Mapping

from streamlog import pitfalls
from streamlog.client.services.internals import backend_of, internal_producer, runtime_of
from streamlog.client.services.record_sizes import any_size
from streamlog.columns import Columns
from streamlog.streams.deployment.changes import StoreChange, has_other_windows, tumbling_windows
from streamlog.streams.deployment.comparison import Facts, known_manifest, rebuild_changes
from streamlog.streams.deployment.rewriting import Changelog, Entries
from streamlog.streams.deployment.upgrade import TIME_KEY, newest_changes, rearranged
from streamlog.streams.rows.batch import running_max
from streamlog.streams.rows.event_time import format_time
from streamlog.streams.rows.topology import SourceNode, changelog_topic, reached
from streamlog.streams.rows.windows import TimeWindows
from streamlog.streams.steps.sessions import session
from streamlog.streams.tasks.progress import decode_progress
lazy from streamlog.streams.builder import ProgramBuilder
lazy from streamlog.streams.deployment.manifest import Manifest, StorePart
lazy from streamlog.streams.deployment.parts import Parts

SAMPLED_RECORDS: Final = 10_000
_WINDOW_START: Final = re.compile(rb"@(\d+)(?:-\d+)?\Z")


class Cutoff(NamedTuple):
    """The latest start that an incomplete window of a store can have, and the end of that window."""

    start_ms: int
    end_ms: int

    def covers(self, key: bytes, timestamp: int) -> bool:
        """Return whether a result belongs to an incomplete window. Its timestamp decides if its key has none."""
        start_ms = window_start(key)
        return timestamp < self.end_ms if start_ms is None else start_ms <= self.start_ms


def window_start(key: bytes) -> int | None:
    """Return the start time in a key that names a window."""
    return int(match[1]) if (match := _WINDOW_START.search(key)) else None


def find_cutoffs(
    program: ProgramBuilder,
    parts: Parts,
    manifest: Manifest,
    stores: Iterable[str],
    changes: Mapping[str, StoreChange],
) -> dict[str, Cutoff]:
    """Return the cutoff of each windowed store that has results from deleted input, and warn of it."""
    cutoffs = {name: _find_cutoff(program, parts, manifest, name, changes.get(name)) for name in stores}
    return {name: cutoff for name, cutoff in cutoffs.items() if cutoff is not None}


def _find_cutoff(
    program: ProgramBuilder, parts: Parts, manifest: Manifest, store: str, change: StoreChange | None
) -> Cutoff | None:
    windows = program.topology.stores[store][0].windows
    was = store if change is None else change.was
    if windows is None or was not in manifest.stores:
        return None
    misfit = _find_misfit(manifest, store, change)
    names = {was, misfit or was}
    last_ms = max(_last_deleted_times(program, manifest, store, names, windows.grace_ms), default=-1)
    if last_ms < 0:
        return None
    if isinstance(windows, TimeWindows):
        cutoff = Cutoff(last_ms, windows.end_ms(windows.starts(last_ms)[-1]))
    else:  # a session that starts within the gap may continue a deleted one
        cutoff = Cutoff(
            last_ms + windows.size_ms * isinstance(windows, session), last_ms + windows.size_ms + 1
        )
    reported_ms = cutoff.start_ms
    if isinstance(windows, TimeWindows) and windows.advance_ms == windows.size_ms:
        cutoff = _at_common_boundary(cutoff, windows, tumbling_windows(manifest.stores[misfit or was]))
        reported_ms = max(reported_ms, windows.starts(cutoff.start_ms)[0])
    message = (
        f"the windows that start up to {format_time(reported_ms)} are not rebuilt, because input was deleted"
    )
    if misfit is not None:
        message += f". {_describe_misfit(manifest.stores[misfit], parts.stores[store])}"
    pitfalls.warn("windows-not-rebuilt", f"{program.subject}, store {store!r}", message, count=0)
    return cutoff


def _at_common_boundary(cutoff: Cutoff, windows: TimeWindows, earlier: TimeWindows | None) -> Cutoff:
    """Extend the cutoff of tumbling windows, so that no record counts both in an earlier window and in a new one.

    Shorter earlier windows are kept up to the end of the last incomplete new one. A longer one is kept whole, and
    the new windows follow it if one of them starts at its end. Otherwise they overlap it, rather than leave a gap.
    """
    end_ms = cutoff.end_ms
    if earlier is not None:
        earlier_end_ms = earlier.end_ms(earlier.starts(cutoff.start_ms)[0])
        if windows.starts(earlier_end_ms)[0] == earlier_end_ms:
            end_ms = earlier_end_ms
    return Cutoff(end_ms - 1, end_ms)


def _find_misfit(manifest: Manifest, store: str, change: StoreChange | None) -> str | None:
    """Return the recorded store whose results a rebuild would keep without taking over its state, if any."""
    if change is not None and not change.can_accept:
        return change.was
    # The store may have run already, starting empty, in the place of another that had filled its output.
    outputs = [output for output in manifest.outputs.values() if output.store == store]
    earlier = (name for output in outputs for name in output.earlier_stores if name in manifest.stores)
    return next(earlier, None)


def _describe_misfit(before: StorePart, store: StorePart) -> str:
    """Describe the effect of keeping old windows whose state a store cannot take over."""
    effect = "A further record for such a window replaces its result with a partial one"
    if has_other_windows(before, store):
        effect += ". An output also mixes old and new windows, which can overlap and count records twice"
    return effect


def announce_misfit(program: ProgramBuilder, parts: Parts, facts: Facts, stores: Iterable[str]) -> str | None:
    """Describe in advance how a rebuild of some stores would keep old windows that do not fit them, if it would."""
    manifest, changes = known_manifest(parts, facts), rebuild_changes(parts, facts)
    shortened = {
        topic
        for topic, known in manifest.inputs.items()
        if topic in parts.inputs
        and (first_offsets := facts.topics[topic].as_input().first_offsets)
        and (known.may_be_compacted or first_offsets != known.first_offsets)
    }
    for name in sorted(stores):
        misfit, store = _find_misfit(manifest, name, changes.get(name)), parts.stores[name]
        has_windows = program.topology.stores[name][0].windows is not None
        if has_windows and misfit is not None and shortened.intersection(store.inputs):
            return (
                "A rebuild keeps the old results of the windows whose input was deleted. "
                f"{_describe_misfit(manifest.stores[misfit], store)}. "
                f"To keep old and new results apart, {program.hooks.rename_advice}"
            )
    return None


def _last_deleted_times(
    program: ProgramBuilder, manifest: Manifest, store: str, names: Iterable[str], grace_ms: int
) -> Iterator[int]:
    """Estimate the highest deleted event time in each partition whose loss the user has accepted.

    `names` are those under which the store has processed the deleted records.
    """
    cluster = program.cluster
    committed = backend_of(cluster).coordinator.committed(program.name, None)
    stored = [name for name in names if changelog_topic(program.name, name) in cluster.topics]
    for source in reached([program.topology.stores[store][1]], lambda node: node.time_parents):
        known = manifest.inputs.get(topic := source.topic or "")
        if not isinstance(source, SourceNode) or known is None or not known.may_be_compacted:
            continue
        for number, first in known.first_offsets.items():
            partition = cluster.topic(topic)[number]
            if (commit := committed.get(partition.topic_partition)) is None:
                continue
            records = [
                each for each in partition.read(0, SAMPLED_RECORDS) if first <= each.offset < commit.offset
            ]
            times = [record.timestamp for record in records]
            if records and source.time_rule is not None:
                keys, values, headers = (
                    [getattr(record, name) for record in records] for name in ("key", "value", "headers")
                )
                columns = Columns(topic, number, range(len(records)), times, keys, values, headers)
                times = source.time_rule.extract(columns, runtime_of(cluster).clock.wall_ms()).times
            if times := [time for time in times if time >= 0]:
                yield _highest_time_before(times, grace_ms)
            elif (time_ms := decode_progress(commit.metadata, False).time_ms) >= 0:
                yield time_ms
            else:  # a task that commits no time has the store's partition with the same number
                yield from (newest_changes(cluster, program.name, name).get(number, -1) for name in stored)


def _highest_time_before(times: list[int], grace_ms: int) -> int:
    """Estimate the highest event time that preceded some records.

    The longest delay limits how far the first record is behind that time. The longest run of delayed records
    limits how many of them can be behind it, so a single very late record has little effect.
    """
    delays = list(map(sub, running_max(times, -1), times))
    longest_run = max((len(list(run)) for is_delayed, run in groupby(delays, bool) if is_delayed), default=0)
    return min(times[0] + min(grace_ms, max(delays)), max(times[: longest_run + 1]))


def keep_old_windows(
    program: ProgramBuilder,
    store: str,
    change: StoreChange | None,
    cutoff: Cutoff,
    target: str,
    stream_times: Mapping[int, int],
) -> None:
    """Replace the incomplete windows in the rebuilt changelog `target` by the old ones, if those can be read.

    The changelog also gets `stream_times`, so that an evicted window does not open again without its state.
    """
    cluster, source = program.cluster, changelog_topic(program.name, store if change is None else change.was)
    if source not in cluster.topics or (change is not None and not change.can_accept):
        return
    changelog = Changelog(cluster, target)
    old, new = Changelog(cluster, source).read(), changelog.read()
    with internal_producer(cluster, **any_size(cluster)) as producer:
        for partition in sorted(old.keys() | new.keys()):
            rebuilt, kept = new.get(partition, {}), old.get(partition, {})
            if change is not None and change.rearrangement is not None:
                kept = rearranged(program, store, kept, change.rearrangement)
            entries: Entries = {key: (None, time) for key, (_, time) in rebuilt.items()}
            entries = {key: entry for key, entry in (entries | kept).items() if cutoff.covers(key, entry[1])}
            if partition in stream_times:
                entries.setdefault(TIME_KEY, (None, stream_times[partition]))
            changelog.append(producer, partition, entries)
        producer.flush()
