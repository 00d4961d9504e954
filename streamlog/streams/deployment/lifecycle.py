"""The checks and records of one run: before it starts, after each rebalance, at its first commit and at its end."""

from functools import cached_property, partial
from typing import Final
lazy from collections.abc import Collection, Iterable, Mapping

from msgspec.structs import replace

from streamlog.client.services.internals import backend_of, runtime_of
from streamlog.client.services.offset_history import OffsetHistory
from streamlog.record import TopicPartition
from streamlog.runtime import INFO, WARNING, Logger
from streamlog.streams.deployment.comparison import (
    Facts,
    compare,
    is_same_version,
    known_manifest,
    next_manifest,
    store_changes,
)
from streamlog.streams.deployment.findings import COMPUTED, FULL_RESET, REBUILD, Finding, Kind, Plan
from streamlog.streams.deployment.incomplete_windows import announce_misfit
from streamlog.streams.deployment.manifest import (
    GROWN,
    MANIFEST,
    POSITION,
    Manifest,
    Position,
    read_recorded,
    write_recorded,
)
from streamlog.streams.deployment.none_groups import has_had_none, table_groupings
from streamlog.streams.deployment.old_forms import with_decimals, with_manifest
from streamlog.streams.deployment.outdated_outputs import (
    delete_stale_rows,
    note_unknown_groups,
)
from streamlog.streams.deployment.parts import Parts, parts_of
from streamlog.streams.deployment.refusal import refusal
from streamlog.streams.deployment.replay_limits import (
    Obstacle,
    find_obstacle,
    missing_input,
    rebuilt_together,
    repeated_function,
    warn_of_compacted_streams,
)
from streamlog.streams.deployment.survey import survey
from streamlog.streams.deployment.table_outputs import TableOutputs, holds_rows
from streamlog.streams.deployment.upgrade import upgrade, upgrade_forms
from streamlog.streams.rows.topology import changelog_topic, topics_of, upstream_of
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.streams.builder import ProgramBuilder
lazy from streamlog.streams.rows.topology import Node, Subtopology

_PENDING: Final = (*COMPUTED, Kind.OUTDATED, Kind.UNFINISHED)


class PendingEdits(Exception):
    """The program cannot simply start, so `running/pending_edits.py` must prepare or refuse it."""


class Deployment:
    """One program and what the cluster holds for it, as of the creation of this object."""

    def __init__(self, program: ProgramBuilder, cluster: Cluster, plans: list[Subtopology]) -> None:
        self._program = program
        self._cluster = cluster
        self._name = program.name
        self.parts: Parts = parts_of(program, plans)
        self.facts: Facts = with_manifest(
            program, cluster, self.parts, survey(cluster, program.name, self.parts)
        )
        self.outputs = TableOutputs(program, cluster, self.facts)
        self._history = OffsetHistory(cluster, program.name)
        """Watches the offsets of a program that has no stores topic to record them in."""
        self._has_committed = False
        self._omit_none(known_manifest(self.parts, self.facts))

    def _omit_none(self, manifest: Manifest) -> None:
        """Tell each step that groups a table whether its store lacks the group of None."""
        for name, grouping in table_groupings(self._program).items():
            grouping.omits_none_in = self._name if name in (manifest.without_none or ()) else None

    @cached_property
    def _has_had_none(self) -> dict[str, bool | None]:
        """Until the first start after 0.4.0, the result of `has_had_none` for each store that lacks that group."""
        known = known_manifest(self.parts, self.facts)
        return {
            name: has_had_none(self._program, self._cluster, grouping)
            for name, grouping in table_groupings(self._program).items()
            if name in (known.without_none or ()) and not (known.upgraded or self.facts.members)
        }

    def plan(self) -> Plan:
        """Return the findings."""
        findings = compare(self.parts, self.facts)
        if self.facts.recorded.swap is None:
            findings += self.outputs.findings()
        if self._program.hooks.accepts_gaps:
            findings = [replace(each, is_safe=True) if each.kind is Kind.GAP else each for each in findings]
        findings = [
            self._with_loss(self._with_possible_remedies(self._if_computable(each))) for each in findings
        ]
        for name in (name for name, has_had in self._has_had_none.items() if has_had):
            lacking = Finding(Kind.EXTENDED, name, f"store {name!r} lacks the group of None")
            if (finding := self._if_computable(lacking)).is_safe:
                findings.append(finding)
        computed = [each.name for each in findings if each.is_safe and each.kind in COMPUTED]
        replaced = self.replaced_moves(
            {name for store in computed for name in rebuilt_together(self.parts, store)}
        )
        return Plan(
            self._name,
            tuple(each for each in findings if each.kind is not Kind.WAITING or each.name not in replaced),
        )

    def replaced_moves(self, rebuilt: Collection[str]) -> list[str]:
        """Return the repartition topics of the old version whose waiting records a rebuild makes unnecessary.

        The steps after them are unknown, so every store and output that has their inputs must be part of the rebuild.
        """
        moves = known_manifest(self.parts, self.facts).moves
        needing = [
            node
            for node in self._program.topology.nodes
            if (node.kind == "to" and not holds_rows(node))
            or (node.store and node.store.name in self.parts.stores and node.store.name not in rebuilt)
        ]
        inputs = [f"stream({topic!r}" for topic in topics_of(upstream_of(needing))]
        return [
            topic
            for topic in self.facts.waiting.keys() - self.parts.moves.keys()
            if rebuilt and moves.get(topic) and not any(source in moves[topic] for source in inputs)
        ]

    def _if_computable(self, finding: Finding) -> Finding:
        """Make a finding safe if a start can resolve it by a rebuild that loses nothing and repeats no effect."""
        if (
            finding.kind not in COMPUTED
            or self._program.hooks.rebuilds_whole
            or self.obstacle([finding.name])
        ):
            return finding
        nodes = self._steps_of([finding.name])
        inputs = known_manifest(self.parts, self.facts).inputs
        reason = repeated_function(self._program, nodes)
        for topic in sorted(inputs.keys() & topics_of(nodes)):
            if inputs[topic].may_be_compacted:  # accepting that has hidden the loss from `obstacle`
                reason = f"{topic!r} may have lost records"
        if reason is not None:
            return replace(
                finding, problem=f"{finding.problem}. It is not computed at the start, because {reason}"
            )
        problem = f"{finding.problem}; the next start computes it from the input"
        return replace(finding, problem=problem, remedies=(), is_safe=True)

    def _steps_of(self, stores: Iterable[str]) -> set[Node]:
        """Return the steps that a rebuild of some stores runs."""
        names = {name for store in stores for name in rebuilt_together(self.parts, store)}
        return upstream_of(self._program.topology.stores[name][1] for name in names)

    def obstacle(self, stores: Iterable[str]) -> Obstacle | None:
        """Return the reason why some stores cannot be rebuilt, if there is one."""
        return find_obstacle(self._program, self._cluster, self.parts, self.facts, self._steps_of(stores))

    def misfit(self, stores: Iterable[str]) -> str | None:
        """Describe the old windows that a rebuild of some stores would keep although they do not fit, if any."""
        names = {name for store in stores for name in rebuilt_together(self.parts, store)}
        return announce_misfit(self._program, self.parts, self.facts, names)

    def _with_possible_remedies(self, finding: Finding) -> Finding:
        """Replace a rebuild that would be refused by the reason."""
        others = tuple(remedy for remedy in finding.remedies if remedy != REBUILD)
        if (
            others == finding.remedies
            or self.facts.recorded.swap is not None
            or self._program.hooks.rebuilds_whole
        ):
            return finding
        misfit = self.misfit([finding.name])
        caveat = f". {misfit}" if misfit else ""
        if (obstacle := self.obstacle([finding.name])) is None:
            return replace(finding, problem=finding.problem + caveat)
        problem = (
            f"{finding.problem}. It cannot be rebuilt, because {obstacle.reason}. {obstacle.advice}{caveat}"
        )
        return replace(finding, problem=problem, remedies=others or (FULL_RESET,))

    def _with_loss(self, finding: Finding) -> Finding:
        """Add what a full reset would lose to a finding that offers one."""
        if FULL_RESET in finding.remedies and (loss := self.reset_loss()):
            return replace(finding, problem=f"{finding.problem}. A reset would lose results, because {loss}")
        return finding

    def lost_inputs(self) -> dict[str, str]:
        """Describe each input that has lost records which the stores include."""
        kept = [name for name in self.parts.stores if self.facts.has_changelog(name)]
        nodes = upstream_of(self._program.topology.stores[name][1] for name in kept)
        obstacles = missing_input(self._program, self._cluster, self.parts, self.facts, nodes)
        findings = compare(self.parts, self.facts)
        return {str(obstacle.topic): obstacle.reason for obstacle in obstacles} | {
            each.name: f"the records of the old topic {each.name!r} are gone"
            for each in findings
            if each.kind is Kind.RECREATED
        }

    def reset_loss(self) -> str | None:
        """Describe the loss that keeps a full reset from running, and the calls that accept it, if there is any."""
        accepted = known_manifest(self.parts, self.facts).accepted
        sentences = [
            f"{reason}. To start over from the records that remain, first call app.accept({topic!r}) "
            f"(streamlog streams accept PROGRAM {topic})"
            for topic, reason in self.lost_inputs().items()
            if topic not in accepted
        ]
        return "; ".join(sentences) or None

    def check(self, allows_pending: bool) -> None:
        """Raise TopologyChangedError unless the program can run. Restore its offsets if they are missing.

        Raises:
            PendingEdits: Without `allows_pending`, instead of that, or if stores or outputs must be computed first.
        """
        plan = self.plan()
        if not allows_pending and any(each.kind in _PENDING or not each.is_safe for each in plan.findings):
            raise PendingEdits
        if not plan.can_run:
            raise refusal(self._program, plan.findings)
        for finding in plan.findings:
            if finding.kind is Kind.RESTORED:
                self.restore_offsets()
                Logger("streamlog.streams").log(WARNING, "%s: %s", self._program.subject, finding.problem)
        for topic in self.outputs.missing_events:
            message = "%s creates its output %r, which starts with the next records"
            Logger("streamlog.streams").log(INFO, message, self._program.subject, topic)
        warn_of_compacted_streams(self._program, self._cluster, self.facts)
        if not self.parts.has_state:
            self._history.check(sorted(self.parts.inputs))
        # New stores must repartition the inputs that have gained partitions.
        write_recorded(self._cluster, self._name, dict.fromkeys(self.grown_inputs(), "true"))

    def restore_offsets(self) -> None:
        """Commit the missing offsets again, if the last run has stopped cleanly."""
        if self.facts.restorable:
            commit_offsets(self._cluster, self._name, self.facts.restorable)

    def grown_inputs(self) -> list[str]:
        """Return the key in the stores topic of each input that has gained partitions since the last run."""
        manifest = self.facts.recorded.manifest
        topics = self.facts.topics
        return [
            GROWN + before.topic_id
            for topic, before in (manifest.inputs if manifest else {}).items()
            if topic in self.parts.inputs
            and before.topic_id == topics[topic].topic_id
            and before.partitions != len(topics[topic].first_offsets)
        ]

    def record(self, plans: list[Subtopology]) -> None:
        """Store the manifest and the signatures, once the final plans are known and their topics exist."""
        self.parts = parts_of(self._program, plans)
        recorded = self.facts.recorded
        self.outputs.record()
        if not self.parts.has_state and recorded.manifest is None:
            return
        if not self.facts.committed:  # the output may have the rows of a dropped query
            note_unknown_groups(self._program, self._cluster)
        delete_stale_rows(self._program, self._cluster)
        manifest = next_manifest(self.parts, self.facts)
        lacking = [name for name in manifest.without_none or () if self._has_had_none.get(name) is not False]
        manifest = replace(manifest, without_none=lacking)
        for name in self.parts.stores:
            changelog = self._cluster.topic(changelog_topic(self._name, name))
            manifest.changelogs[name] = changelog.topic_id, len(changelog)
        changes = {
            name: change for name, change in store_changes(self.parts, self.facts).items() if change.is_safe
        }
        if changes:
            upgrade(self._program, self._cluster, self.parts, changes, manifest)
            recorded = read_recorded(self._cluster, self._name)
            assert recorded.manifest is not None
            renamed = {change.was for change in changes.values()} - changes.keys()
            stores = {name: store for name, store in manifest.stores.items() if name not in renamed}
            partials, without_none = recorded.manifest.partials, recorded.manifest.without_none
            manifest = replace(manifest, stores=stores, partials=partials, without_none=without_none)
        # This comes second, because it takes the states to be those of the program's aggregates.
        upgraded = upgrade_forms(self._program, self._cluster, self.parts, recorded.manifest)
        manifest = replace(manifest, upgraded=upgraded)
        self.convert_waiting_partials(manifest)
        self._omit_none(manifest)
        entries: dict[str, object] = {} if manifest == recorded.manifest else {MANIFEST: manifest}
        for name, store in self.parts.stores.items():
            if recorded.signatures.get(name) != store.signature:
                entries[name] = store.signature
        write_recorded(self._cluster, self._name, entries)

    def convert_waiting_partials(self, manifest: Manifest) -> None:
        """Tell each aggregation how to read the partials that earlier versions have left in its repartition topic."""
        for name, topic in self.parts.partial_moves.items():
            aggregates = self._program.aggregates[name]
            earlier = (
                manifest.partials.get(self._cluster.topic(topic).topic_id, []) if manifest.partials else []
            )
            conversions = [
                (each.ends, each.rearrangement or partial(with_decimals, aggregates))
                for each in sorted(earlier, key=lambda each: each.rearrangement is None)
            ]
            aggregates.earlier_partials = {
                TopicPartition(topic, number): [(ends[number], convert) for ends, convert in conversions]
                for number in range(len(earlier[0].ends) if earlier else 0)
            }

    def on_assigned(self) -> bool:
        """Check that no other version has started. Return False if an input has changed since the start.

        Raises:
            TopologyChangedError: Another version has replaced the manifest.
        """
        if not self.has_same_inputs():  # first, because other processes may already have adapted to that
            return False
        _, manifest, position, swap, _ = read_recorded(self._cluster, self._name)
        if swap is not None or (manifest is not None and not is_same_version(self.parts, manifest)):
            problem = "another version with different stores or repartition topics has been started or reset"
            raise refusal(self._program, [Finding(Kind.RUNNING, self._name, problem)])
        if position.is_final:
            write_recorded(self._cluster, self._name, {POSITION: replace(position, is_final=False)})
        return True

    def has_same_inputs(self) -> bool:
        """Return whether no input has been recreated or has gained partitions since the start."""
        known = self.facts.topics
        return all(
            (topic.topic_id, len(topic)) == (known[topic.name].topic_id, len(known[topic.name].first_offsets))
            for topic in map(self._cluster.topic, self.parts.inputs.intersection(self._cluster.topics))
        )

    def on_commit(self) -> None:
        """Record the position after the first commit of a run, so that lost offsets are noticed after a crash."""
        if not self.parts.has_state:
            self._history.on_commit()
        elif not self._has_committed:
            self._has_committed = True
            self._save_position(is_final=False)

    def on_stopped(self) -> None:
        """Record the position after this process has left the group."""
        if not self.parts.has_state:
            self._history.save()
            return
        group = self._cluster.consumer_group(self._name)
        is_last = not group.members()
        self._save_position(is_last)
        # A process that has joined meanwhile may have seen the earlier record.
        if is_last and group.members():
            self._save_position(is_final=False)

    def _save_position(self, is_final: bool) -> None:
        committed = backend_of(self._cluster).coordinator.committed(self._name, None)
        read = {topic for topic, _ in committed}.intersection(self._cluster.topics)
        topic_ids = {topic: self._cluster.topic(topic).topic_id for topic in read}
        offsets = [
            (topic, topic_ids[topic], number, commit.offset, commit.metadata)
            for (topic, number), commit in sorted(committed.items())
            if topic in read
        ]
        if offsets:
            write_recorded(
                self._cluster,
                self._name,
                {POSITION: Position(offsets, is_final, runtime_of(self._cluster).clock.wall_ms())},
            )


def commit_offsets(cluster: Cluster, application: str, offsets: Mapping[TopicPartition, object]) -> None:
    """Commit offsets for an application that is not running, as they are, even if they are outside the log."""
    with cluster.consumer(group_id=application, enable_auto_commit=False) as consumer:
        consumer.commit(offsets)
