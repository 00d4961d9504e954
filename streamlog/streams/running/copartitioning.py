"""Bring equal keys to the same task, whichever partitioners wrote an application's inputs.

For each group of topics that must be co-partitioned (see `copartition_groups`):

 1. At the start, sample the keys of the inputs.
 2. Repartition the inputs that do not match the others, or whose keys were split by added partitions (see
    `input_repartition`).
 3. Write the repartition topics with the partitioner of the remaining inputs. If the inputs do not reveal it
    yet, choose when the first record is repartitioned.
 4. Keep checking a sample of the records that are read. If one is misplaced, start again with that evidence, which
    either repartitions its input or stops the application.

Invariants:
 1. State never changes partition. An origin is *pinned* once its records have reached a store. A pinned input
    is repartitioned only to keep its keys in place (see `added_partitions`), and a pinned
    repartition topic keeps its partitioner, by default CRC-32.
 2. Every choice that state or the set of topics depends on is recorded before it takes effect (see
    `decisions`), so all processes and later runs make the same choice.
"""

from functools import cached_property
from typing import Final
lazy from collections.abc import Iterable

import msgspec

from streamlog.client.services.internals import backend_of, runtime_of
from streamlog.columns import Columns
from streamlog.errors import TopologyChangedError
from streamlog.record import TopicPartition
from streamlog.streams.deployment.manifest import GROWN
from streamlog.streams.rows.topology import Node, RepartitionNode, changelog_topic, repartition_topic
from streamlog.streams.running.copartition_groups import CopartitionGroup, all_groups, copartition_groups
from streamlog.streams.running.decisions import Decisions
from streamlog.streams.running.input_repartition import input_move_names, set_input_moves
from streamlog.streams.running.key_placement import (
    CRC32,
    HASHES,
    MURMUR2,
    SAMPLE_OFFSETS,
    has_moved_keys,
    sample_keys,
    split_by_murmur2,
)
from streamlog.streams.running.topics import partition_counts
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.streams.rows.records import OutputRecords
lazy from streamlog.streams.running.runnable import RunnableProgram

INPUTS: Final = "inputs:"
PARTITIONER: Final = "partitioner:"
POSTPONED: Final = "postponed:"
"""The key prefixes of decisions: a group's `InputDecision`, a step's partitioner, or its absence."""
CHECKED_KEYS: Final = 16
"""The number of keys that are checked in each set of columns that the engine reads."""
JOINING_MS: Final = 60_000
"""The time within which a starting process is assumed to join the consumer group."""


class InputDecision(msgspec.Struct, frozen=True):
    """The inputs of a group that are repartitioned.

    A decision to repartition is permanent. A decision not to repartition only binds other processes that
    start before its author is visible as a member of the consumer group.
    """

    partitions: dict[str, int]
    """The partition count of each inserted step."""
    author: str
    at_ms: int


def restore_input_moves(program: RunnableProgram, cluster: Cluster) -> Decisions:
    """Insert the repartition steps that earlier runs decided on, and return all recorded decisions."""
    decisions = Decisions(program, cluster)
    apply_input_moves(program, decisions)
    return decisions


def apply_input_moves(program: RunnableProgram, decisions: Decisions) -> None:
    """Insert the repartition steps that some decisions name."""
    partitions: dict[str, int] = {}
    for key, value in decisions.values.items():
        if key.startswith(INPUTS):
            partitions |= msgspec.json.decode(value, type=InputDecision).partitions
    set_input_moves(program, partitions)


class Copartitioning:
    """The partitioning of one running application. Creating it may insert steps into the topology."""

    def __init__(self, program: RunnableProgram, cluster: Cluster, evidence: Iterable[Columns] = ()) -> None:
        """Sample the inputs, and add the `evidence` of an earlier instance.

        Raises:
            TopologyChangedError: Keys are misplaced, and the input cannot be repartitioned.
        """
        self._program, self._cluster = program, cluster
        self._earlier = list(evidence)
        self.evidence: list[Columns] = []
        """The keys that have been checked, once they show that some are misplaced."""
        self._samples: dict[str, list[Columns]] = {}
        self._next_offsets: dict[TopicPartition, int] = {}
        """The offset up to which each input partition has been sampled or checked."""
        self._decisions = restore_input_moves(program, cluster)
        self._topics = set(cluster.topics)
        groups = self._find_groups()
        if proposals := self._grown_proposals() or self._input_proposals(groups):
            if cluster.consumer_group(program.name).members():  # all members must run the same topology
                self._decisions.catch_up()
            else:
                self._decisions.propose(proposals)
            apply_input_moves(program, self._decisions)
            groups = self._find_groups()
        self._samples.clear()
        self._groups_of_input: dict[str, list[CopartitionGroup]] = {}
        self._routes: dict[str, tuple[RepartitionNode, CopartitionGroup]] = {}
        self._record(groups)
        for group in groups:
            self._check_placement(group)
            for topic in group.placements:
                self._groups_of_input.setdefault(topic, []).append(group)
            self._routes |= {
                repartition_topic(program.name, move.name): (move, group) for move in group.moves
            }

    def on_joined(self) -> None:
        """Withdraw this process's decisions not to repartition, because others now see it in the consumer group."""
        author, ended = (
            backend_of(self._cluster).own_name,
            msgspec.json.encode(InputDecision({}, "", 0)).decode(),
        )
        for key, value in self._decisions.values.items() if author else ():
            decision = msgspec.json.decode(value, type=InputDecision) if key.startswith(INPUTS) else None
            if decision is not None and decision.author == author and not decision.partitions:
                self._decisions.set(key, ended)

    def share_with(self, application: str) -> None:
        """Also route the repartition topics of the temporary application that rebuilds a store."""
        self._routes |= {
            repartition_topic(application, route[0].name): route for route in self._routes.values()
        }

    def observe(self, columns: Columns) -> None:
        """Check a sample of records that were read."""
        for group in self._groups_of_input.get(columns.topic, ()):
            if columns.keys:
                stride = (len(columns) - 1) // CHECKED_KEYS + 1
                group.add(columns.topic, columns.partition, columns.keys[::stride])
                self._next_offsets[TopicPartition(columns.topic, columns.partition)] = columns.offsets[-1] + 1
                self._check_placement(group, columns)

    def route(self, send: OutputRecords) -> list[OutputRecords]:
        """Return records for a repartition topic, with explicit partitions if CRC-32 would misplace them."""
        if send.partition is not None or send.topic not in self._routes:
            return [send]
        move, group = self._routes[send.topic]
        if group.partitioner is None:
            self._choose_late(group)
        if self._partitioner_of(move, group) != MURMUR2:
            return [send]
        return split_by_murmur2(
            send, move.partitions, runtime_of(self._cluster).random.randrange(move.partitions)
        )

    def partition_of(self, move: RepartitionNode, key: bytes) -> int:
        """Return the partition to which a repartition step sends a key."""
        group = next((group for own, group in self._routes.values() if own is move), None)
        if group is not None and group.partitioner is None:
            self._choose_late(group)
        partitioner = None if group is None else self._partitioner_of(move, group)
        return HASHES[partitioner or CRC32](key) % move.partitions

    # -- evidence --------------------------------------------------------------------------------------------

    def _find_groups(self) -> list[CopartitionGroup]:
        """Plan the topology, and return its groups with their samples and provisional partitioners."""
        topology, name = self._program.topology, self._program.name
        partitions = self._partitions = partition_counts(self._program, self._cluster)
        topology.plan(name, partitions)
        groups = copartition_groups(topology, partitions)
        if unsampled := sorted(
            {topic for group in groups for topic in group.placements} - self._samples.keys()
        ):
            # All rows of a table matter. Of a stream's processed records, only the latest are representative.
            tables = {spec.table_topic for spec, _ in topology.stores.values()}
            self._next_offsets |= {
                tp: offset - SAMPLE_OFFSETS
                for tp, offset in self._committed.items()
                if tp.topic not in tables
            }
            self._samples |= {topic: [] for topic in unsampled}
            for columns in sample_keys(self._cluster, unsampled, self._next_offsets):
                self._samples[columns.topic].append(columns)
        for group in groups:
            for topic in group.placements:
                for columns in [
                    *self._samples[topic],
                    *(some for some in self._earlier if some.topic == topic),
                ]:
                    group.add(topic, columns.partition, columns.keys or ())
            group.partitioner = self._best_partitioner(group)
        return groups

    @cached_property
    def _committed(self) -> dict[TopicPartition, int]:
        return self._cluster.consumer_group(self._program.name).offsets()

    def _is_pinned(self, origin: Node, group: CopartitionGroup) -> bool:
        """Return whether records of an origin may have reached a store before this start."""
        name = self._program.name
        if not any(
            spec.table_topic or changelog_topic(name, spec.name) in self._topics
            for spec in group.stores[origin]
        ):
            return False
        if not isinstance(origin, RepartitionNode):
            return any(offset for tp, offset in self._committed.items() if tp.topic == origin.topic)
        topic = repartition_topic(name, origin.name)
        return topic in self._topics and any(
            partition.high_watermark for partition in self._cluster.topic(topic)
        )

    def _fixed_partitioner(self, move: RepartitionNode, group: CopartitionGroup) -> str | None:
        """Return the partitioner that a step with state must keep, or None if it is still free."""
        values = self._decisions.values
        if PARTITIONER + move.name in values:
            return values[PARTITIONER + move.name]
        return CRC32 if POSTPONED + move.name not in values and self._is_pinned(move, group) else None

    def _best_partitioner(self, group: CopartitionGroup) -> str | None:
        """Return the partitioner of the origin that is hardest to change, or None if there is no evidence."""
        for move in group.stateful_moves:
            if fixed := self._fixed_partitioner(move, group):
                return fixed
        ranked = [
            (
                self._is_pinned(source, group),
                placement.is_certain,
                len(group.stores[source]),
                placement.partitioner,
            )
            for source, topic in group.sources.items()
            if (placement := group.placements[topic]).partitioner is not None
        ]
        if ranked:
            return max(ranked, key=lambda rank: rank[:3])[3]
        return None if group.sources else CRC32

    # -- repartitioning inputs -------------------------------------------------------------------------------

    def _input_proposals(self, groups: list[CopartitionGroup]) -> dict[str, str]:
        """Return the `InputDecision` to propose for each group that is free to make one."""
        names = input_move_names(self._program.topology)
        author, now_ms = backend_of(self._cluster).own_name, runtime_of(self._cluster).clock.wall_ms()
        proposals = {}
        for group in groups:
            members = [*(names[source] for source in group.sources), *(move.name for move in group.moves)]
            key = INPUTS + ",".join(sorted(members))
            if key in self._decisions.values:
                earlier = msgspec.json.decode(self._decisions.values[key], type=InputDecision)
                if earlier.partitions or (earlier.author != author and now_ms - earlier.at_ms < JOINING_MS):
                    continue
            partitions = {names[source]: group.partitions for source in self._sources_to_repartition(group)}
            if partitions or (author and group.sources):  # only a connection can have concurrent processes
                proposals[key] = msgspec.json.encode(InputDecision(partitions, author, now_ms)).decode()
        return proposals

    def _grown_proposals(self) -> dict[str, str]:
        """Return a decision to repartition the inputs of each group without state in which a topic has grown."""
        topology, proposals = self._program.topology, {}
        names = input_move_names(topology)
        tables = self._program.table_inputs if self._program.hooks.orders_tables else set()
        for group in all_groups(topology, self._partitions):
            sources = group.sources
            is_table = not tables.isdisjoint(sources.values())
            if group.partitions == 1 or not (is_table or any(map(group.stores.get, sources))):
                continue
            if not any(self._is_pinned(origin, group) for origin in group.stores) and any(
                map(self._has_grown, sources.values())
            ):
                decision = InputDecision({names[source]: group.partitions for source in sources}, "", 0)
                key = f"{INPUTS}grown,{','.join(sorted(decision.partitions))}"
                proposals[key] = msgspec.json.encode(decision).decode()
        return proposals

    def _has_grown(self, topic: str) -> bool:
        if GROWN + self._cluster.topic(topic).topic_id in self._decisions.values:
            return True
        return has_moved_keys(sample_keys(self._cluster, [topic], {}), self._partitions[topic])

    def _sources_to_repartition(self, group: CopartitionGroup) -> list[Node]:
        """Return the inputs that do not match the group's partitioner, or that cannot be trusted to."""
        placements = {source: group.placements[topic] for source, topic in group.sources.items()}
        if group.partitioner is None:
            # State is about to be placed without evidence, on a cluster that Java clients may write to.
            is_at_risk = bool(group.stateful_moves and backend_of(self._cluster).own_name)
        else:
            # Another input is still empty, and streamlog's own producers would not match the Java client.
            is_at_risk = any(
                placement.is_certain and placement.fits(MURMUR2) for placement in placements.values()
            ) and any(not placement.keys for placement in placements.values())
        if not is_at_risk and not group.has_misplaced_keys:
            return []
        partitioner, sources = group.partitioner or CRC32, []
        for source, placement in placements.items():
            if self._is_pinned(source, group):
                if not placement.fits(partitioner):
                    return []
            elif not (placement.is_certain and placement.fits(partitioner)):
                sources.append(source)
        return sources

    # -- routing repartition topics --------------------------------------------------------------------------

    def _record(self, groups: list[CopartitionGroup]) -> None:
        """Record the partitioner of each step with state, or adopt another process's earlier choice."""
        values, proposals = self._decisions.values, {}
        for group in groups:
            for move in group.stateful_moves:
                partitioner = self._fixed_partitioner(move, group) or group.partitioner
                proposals[(PARTITIONER if partitioner else POSTPONED) + move.name] = partitioner or ""
        self._decisions.propose({key: value for key, value in proposals.items() if key not in values})
        for group in groups:
            for move in group.stateful_moves[:1]:
                group.partitioner = self._partitioner_of(move, group)

    def _choose_late(self, group: CopartitionGroup) -> None:
        """Sample the inputs again, including the partitions of other processes, and choose if possible.

        Without evidence, a group with state falls back to CRC-32. Any other group can wait, because both
        partitioners agree on all keys that its inputs have so far.
        """
        for columns in sample_keys(self._cluster, group.placements, self._next_offsets):
            for affected in self._groups_of_input[columns.topic]:
                affected.add(columns.topic, columns.partition, columns.keys or ())
        group.partitioner = self._best_partitioner(group) or (CRC32 if group.stateful_moves else None)
        try:
            self._record([group])
        except BaseException:
            group.partitioner = None  # the batch is retried, and must not use an unrecorded choice
            raise
        self._check_placement(group)

    def _partitioner_of(self, move: RepartitionNode, group: CopartitionGroup) -> str | None:
        recorded = self._decisions.values.get(PARTITIONER + move.name) if group.stores[move] else None
        return recorded or group.partitioner

    def _check_placement(self, group: CopartitionGroup, *read: Columns) -> None:
        routes = {(self._partitioner_of(move, group), move.partitions) for move in group.moves}
        if routes <= {(group.partitioner, group.partitions)} and not group.has_misplaced_keys:
            return
        if any(len(self._cluster.topic(topic)) != self._partitions[topic] for topic in group.placements):
            return  # the engine is about to notice the added partitions
        self.evidence = [*read] + [
            Columns(topic, partition, [0], keys=[key])
            for topic, placement in group.placements.items()
            for key, partition in placement.keys.items()
        ]
        name = self._program.name
        topics = [f"{topic!r} by {placement}" for topic, placement in group.placements.items()]
        topics += [
            f"{repartition_topic(name, move.name)!r} by {self._partitioner_of(move, group) or CRC32} "
            f"over {move.partitions} partitions"
            for move in group.moves
        ]
        count = group.partitions
        remedy = self._program.hooks.reset_advice or (
            f"Add .repartition({count}) after each input (for a table: app.stream(topic).repartition({count})"
            ".to_table()). Alternatively, call app.reset(); the next run then repartitions the inputs that need it "
            "and recomputes all results from the input that remains"
        )
        raise TopologyChangedError(
            f"{self._program.subject} would miss join matches or split the state of a key, because topics that must "
            f"be co-partitioned place their keys differently: {'; '.join(topics)}. {remedy}"
        )
