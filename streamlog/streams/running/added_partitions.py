"""Keep an application's state after an input has gained partitions.

    input (4 partitions) --> | move | --> stores (2 partitions, as before)

The input is repartitioned to its old count, with the partitioner that has placed the stored keys. If no known
partitioner explains those, nothing is inserted, and the application refuses to run.

While no process runs, one transaction hands over what was tied to the input's partitions: the stream times and timers
in its offsets, and the rows of the tables that were restored from it. The decision is recorded after that.
"""

from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import chain
from typing import Final, NamedTuple

import msgspec

from streamlog.client.services.derived_topics import DerivedTopics
from streamlog.client.services.internals import backend_of, runtime_of
from streamlog.columns import FIELDS
from streamlog.errors import ProducerFencedError
from streamlog.record import OffsetAndMetadata, TopicPartition
from streamlog.streams.deployment.findings import Finding, Kind
from streamlog.streams.deployment.manifest import MANIFEST, Manifest
from streamlog.streams.deployment.refusal import refusal
from streamlog.streams.deployment.rewriting import upgrading
from streamlog.streams.deployment.survey import count_records, read_committed
from streamlog.streams.rows.topology import (
    StoreSpec,
    changelog_topic,
    repartition_topic,
)
from streamlog.streams.running.copartition_groups import all_groups
from streamlog.streams.running.copartitioning import (
    INPUTS,
    PARTITIONER,
    InputDecision,
    apply_input_moves,
    restore_input_moves,
)
from streamlog.streams.running.decisions import Decisions
from streamlog.streams.running.input_repartition import input_move_names
from streamlog.streams.running.key_placement import HASHES, KeyPlacement
from streamlog.streams.running.topics import CHANGELOG, REPARTITION
from streamlog.streams.tasks.checkpoint import BLOCK_RECORDS
from streamlog.streams.tasks.key_window_store import ENTRY_MARK
from streamlog.streams.tasks.large_values import entry_key
from streamlog.streams.tasks.progress import TimeProgress, decode_progress
from streamlog.streams.tasks.restoration import take_rows
from streamlog.streams.tasks.store import MEMBER_MARK, WINDOW_MARK, Store
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.streams.running.runnable import RunnableProgram

CHECKED_OFFSETS: Final = 1_000
"""The number of the last processed records whose keys are checked in each partition."""
WAIT_MS: Final = 50
_KEYED_STEPS: Final = ("aggregate", "table", "to_table")
"""The kinds of steps whose stores have the keys of their records."""


class GrownInput(NamedTuple):
    """A source whose topic has gained partitions, and the step to insert after it."""

    topic: str
    move: str
    partitions: int
    partitioner: str
    tables: list[StoreSpec]


def preview_kept_state(program: RunnableProgram, cluster: Cluster) -> None:
    """Insert the repartition steps that the next run will have, without changing the cluster."""
    decisions = restore_input_moves(program, cluster)
    if inputs := _grown_inputs(program, cluster, decisions):
        decisions.values |= _proposals(inputs)
        apply_input_moves(program, decisions)


def keep_state(program: RunnableProgram, cluster: Cluster) -> None:
    """Repartition the inputs that have gained partitions from now on.

    Raises:
        TopologyChangedError: Another process keeps running with the old partition count.
    """
    runtime = runtime_of(cluster)
    deadline_ms = runtime.clock.monotonic_ms() + 2 * program.options.session_timeout_ms
    while inputs := _grown_inputs(program, cluster, decisions := restore_input_moves(program, cluster)):
        if not cluster.consumer_group(program.name).members():
            with suppress(ProducerFencedError):  # another process is doing the same
                _hand_over(program, cluster, inputs)
                decisions.propose(_proposals(inputs))
                continue
        elif runtime.clock.monotonic_ms() > deadline_ms:
            problem = (
                f"topic {inputs[0].topic!r} has gained partitions while other processes run; stop them first"
            )
            raise refusal(program, [Finding(Kind.RUNNING, program.name, problem)])
        runtime.waiter().wait(1 + runtime.random.randrange(2 * WAIT_MS))  # the others leave at the rebalance


def _proposals(inputs: list[GrownInput]) -> dict[str, str]:
    proposals = {}
    for grown in inputs:
        decision = InputDecision({grown.move: grown.partitions}, "", 0)
        proposals[PARTITIONER + grown.move] = grown.partitioner
        proposals[f"{INPUTS}kept,{grown.move}"] = msgspec.json.encode(decision).decode()
    return proposals


def _grown_inputs(program: RunnableProgram, cluster: Cluster, decisions: Decisions) -> list[GrownInput]:
    """Return the grown inputs that reach a store directly, or none unless all of their state can be kept."""
    known = msgspec.json.decode(decisions.values.get(MANIFEST, "{}"), type=Manifest).inputs
    topology, existing = program.topology, set(cluster.topics)
    counts = {
        topic.name: known[topic.name].partitions
        for topic in map(cluster.topic, known.keys() & topology.inputs & existing)
        if topic.topic_id == known[topic.name].topic_id and len(topic) > known[topic.name].partitions
    }
    if not counts or not existing.issuperset(topology.inputs):
        return []
    inputs, names = [], input_move_names(topology)
    committed = cluster.consumer_group(program.name).offsets()
    for group in all_groups(topology, dict.fromkeys(topology.inputs, 1)):
        stores = {spec for specs in group.stores.values() for spec in specs}
        has_state = any(
            spec.table_topic or changelog_topic(program.name, spec.name) in existing for spec in stores
        )
        for source, topic in group.sources.items():
            if topic not in counts or not has_state:
                continue
            placement = KeyPlacement(counts[topic])
            for partition, keys in chain(
                _processed_keys(cluster, group.sources.values(), committed),
                _stored_keys(program, cluster, stores),
            ):
                placement.add(partition, keys)
            fixed = {decisions.values.get(PARTITIONER + move.name) for move in group.moves} - {None}
            partitioner = next((name for name in HASHES if placement.fits(name) and fixed <= {name}), None)
            if partitioner is None:
                return []
            tables = [
                node.store
                for node in topology.nodes
                if source in node.parents and node.store and node.store.table_topic
            ]
            inputs.append(GrownInput(topic, names[source], counts[topic], partitioner, tables))
    return inputs


def _processed_keys(
    cluster: Cluster, topics: Iterable[str], committed: Mapping[TopicPartition, int]
) -> Iterator[tuple[int, list[bytes]]]:
    """Yield the keys that were processed last. A process may have got some before it noticed the new partitions."""
    for partition in (partition for topic in topics for partition in cluster.topic(topic)):
        end = min(committed.get(partition.topic_partition, 0), partition.high_watermark)
        if (start := max(partition.log_start_offset, end - CHECKED_OFFSETS)) < end:
            records = partition.read(start, end - start)
            yield partition.number, [record.key for record in records if record.key and record.offset < end]


def _stored_keys(
    program: RunnableProgram, cluster: Cluster, stores: Iterable[StoreSpec]
) -> Iterator[tuple[int, list[bytes]]]:
    """Yield the record keys in the changelogs of some stores, which outlast the input."""
    for spec in stores:
        changelog, (_, node) = changelog_topic(program.name, spec.name), program.topology.stores[spec.name]
        if node.kind in _KEYED_STEPS and node.parents[0].kind != "group_by" and changelog in cluster.topics:
            for part in read_committed(cluster, changelog, {}, ("key",)):
                keys = [entry_key(key) for key in set(part.keys or ()) if key and MEMBER_MARK not in key]
                if spec.windows is not None:
                    keys = [key.replace(ENTRY_MARK, WINDOW_MARK).rpartition(WINDOW_MARK)[0] for key in keys]
                yield part.partition, list(filter(None, keys))


def _hand_over(program: RunnableProgram, cluster: Cluster, inputs: list[GrownInput]) -> None:
    """Give the inserted steps the progress of their inputs, and the tables a changelog. This is idempotent."""
    name, topics = program.name, DerivedTopics(cluster, program.topology.inputs)
    with upgrading(cluster, name) as (producer, offsets):
        committed = backend_of(cluster).coordinator.committed(name, None)
        for grown in inputs:
            if TopicPartition(move := repartition_topic(name, grown.move), 0) in committed:
                continue
            topics.ensure(move, grown.partitions, REPARTITION)
            commits = [
                committed.get(TopicPartition(grown.topic, number), OffsetAndMetadata(0, ""))
                for number in range(grown.partitions)
            ]
            for number, commit in enumerate(commits):
                old = decode_progress(commit.metadata, False)
                progress = TimeProgress(old.time_ms, clocks=old.clocks, timers=old.timers)
                offsets[TopicPartition(move, number)] = OffsetAndMetadata(0, progress.encode())
            for spec in grown.tables:
                topics.ensure(changelog := changelog_topic(name, spec.name), grown.partitions, CHANGELOG)
                if spec.source_topic is None and count_records(cluster, changelog, {}):
                    continue
                for number, store in enumerate(
                    _table_rows(name, cluster, spec, [commit.offset for commit in commits])
                ):
                    for keys, values, timestamps, _ in store.records(BLOCK_RECORDS):
                        producer.send_columns(
                            changelog, values, keys, timestamps=timestamps, partition=number
                        )


def _table_rows(application: str, cluster: Cluster, spec: StoreSpec, ends: list[int]) -> list[Store]:
    """Return the partitions of a table as they are at some offsets of its topic."""
    stores = [Store(spec.name, spec.format) for _ in ends]
    for store in stores:
        store.keep_timestamps()
    for part in read_committed(cluster, str(spec.table_topic), {}, FIELDS):
        if part.partition < len(ends):
            processed = part.between(0, bisect_left(part.offsets, ends[part.partition]))
            take_rows(application, stores[part.partition], processed)
    return stores
