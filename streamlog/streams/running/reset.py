"""Resets a whole application, or rebuilds stores after the program has changed.

    app.reset()          deletes offsets, state, repartition topics and the rows of tables in their outputs; the next
                         run reads from the beginning
    app.reset("store")   runs the steps that lead to the store again, under another application name, up to
                         the application's committed offsets
    publish=False        leaves the outputs that hold tables alone; see `deployment/publishing.py`
    include_late=True    also counts the records that were late; see `deployment/backfills.py`

A rebuild includes every store that must agree with the named one: those after it, and the tables whose changes
they follow. It checks first that the input is complete, and replaces the old changelogs only at its end.
"""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from copy import copy

import msgspec

from streamlog.errors import (
    ConfigError,
    GroupIdNotFoundError,
    IllegalStateError,
    TopologyChangedError,
    UnknownTopicOrPartitionError,
)
from streamlog.record import TopicPartition
from streamlog.runtime import INFO, WARNING, Logger
from streamlog.streams.deployment.acceptance import accept
from streamlog.streams.deployment.backfills import Backfills
from streamlog.streams.deployment.changelog_swap import finish_swap, swap_changelogs
from streamlog.streams.deployment.comparison import known_manifest, rebuild_changes, retire, store_changes
from streamlog.streams.deployment.findings import REBUILD, Kind
from streamlog.streams.deployment.incomplete_windows import Cutoff, find_cutoffs, keep_old_windows
from streamlog.streams.deployment.lifecycle import Deployment
from streamlog.streams.deployment.manifest import (
    EVICTED,
    GROWN,
    OUTPUTS,
    POSITION,
    Manifest,
    Swap,
    read_evictions,
    read_recorded,
    write_recorded,
)
from streamlog.streams.deployment.outdated_outputs import note_outdated, note_published
from streamlog.streams.deployment.parts import tables_written_by
from streamlog.streams.deployment.publishing import Publication
from streamlog.streams.deployment.rebuilt_times import corrected_times, keep_closed
from streamlog.streams.deployment.refusal import refusal
from streamlog.streams.deployment.replay_limits import find_obstacle, rebuilt_together
from streamlog.streams.deployment.survey import count_records, other_owners, repartition_topics
from streamlog.streams.deployment.upgrade import evicted_starts, time_shift_ms
from streamlog.streams.rows.topology import (
    Node,
    Operate,
    changelog_topic,
    children_of,
    handed_on,
    reached,
    repartition_topic,
    stores_topic,
    topics_of,
    upstream_of,
)
from streamlog.streams.running.added_partitions import keep_state
from streamlog.streams.running.copartitioning import Copartitioning, restore_input_moves
from streamlog.streams.running.edit_lock import rebuild_lock
from streamlog.streams.running.engine import Engine
from streamlog.streams.running.final_grace import choose_final_grace
from streamlog.streams.running.first_pass import add_existing
from streamlog.streams.running.main_loop import run
from streamlog.streams.running.planning import deployment_of, plan_topology
from streamlog.streams.running.replay import (
    REBUILD_SUFFIX,
    PartialTopology,
    ReplayEngine,
    end_offsets,
    time_lags,
)
from streamlog.streams.running.run_state import RunState, open_engine
from streamlog.streams.running.table_logs import choose_table_logs
from streamlog.streams.running.topics import make_computed_outputs
from streamlog.streams.running.waiting_records import move_topics, process_waiting, waiting_ends
from streamlog.streams.tasks.checkpoint import Checkpoints
from streamlog.streams.tasks.disk_files import delete_unused_files
from streamlog.streams.tasks.replaced_rows import STORE_PREFIX
from streamlog.streams.tasks.store_signatures import UNFINISHED, meanings_of, recorded
from streamlog.streams.tasks.stream_time import UNLIMITED
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.streams.deployment.changes import StoreChange
lazy from streamlog.streams.running.runnable import RunnableProgram
lazy from streamlog.streams.tasks.task import Task


def check_stopped(program: RunnableProgram, action: str) -> None:
    """Raise IllegalStateError if any process runs the application."""
    if program.run.engine is not None or program.cluster.consumer_group(program.name).members():
        raise IllegalStateError(f"application {program.name!r} is running; stop it before you {action}")


def accept_finding(program: RunnableProgram, name: str, was: str | None) -> None:
    """Implement `app.accept`."""
    check_stopped(program, "accept a change")
    accept(program, deployment_of(program, program.cluster), name, was)


def check_include_late(store: str | None, include_late: object) -> None:
    """Raise ConfigError if this argument of `app.reset` is invalid."""
    if include_late is not None and not isinstance(include_late, bool):
        message = f"invalid include_late={include_late!r:.80}: expected True, False or None"
        raise ConfigError(message, option="include_late", value=include_late, allowed="True, False, None")
    if include_late and store is None:
        message = "include_late=True needs the name of a store to rebuild"
        raise ConfigError(message, option="include_late", value=include_late, allowed="only with a store")


def check_no_loss(program: RunnableProgram) -> None:
    """Raise TopologyChangedError if a full reset would delete results that cannot be computed again."""
    check_stopped(program, "reset it")
    with suppress(ConfigError, UnknownTopicOrPartitionError):  # a program that cannot run can still be reset
        if loss := deployment_of(program, program.cluster).reset_loss():
            raise TopologyChangedError(f"a reset of {program.subject} would lose results, because {loss}")


def reset(
    program: RunnableProgram, store: str | None, publish: bool = False, include_late: bool | None = None
) -> None:
    """Implement `app.reset()` and `app.reset("store")`."""
    cluster = program.cluster
    check_stopped(program, "reset it")
    decisions = restore_input_moves(program, cluster)
    choose_final_grace(program, cluster)
    choose_table_logs(program, cluster)
    if store is None:
        _reset_all(program, cluster, [key for key in decisions.values if key.startswith(GROWN)], publish)
        return
    if (swap := finish_interrupted_swap(program)) is not None:
        signature = meanings_of(program).get(store)
        if (
            include_late is None
            and store in swap.sources
            and signature in (None, swap.manifest.stores[store].signature)
        ):
            return
    if store not in meanings_of(program):
        known = ", ".join(sorted(meanings_of(program))) or "none"
        raise ConfigError(
            f"cannot reset {store!r}: the application computes no such store; its stores are: {known}",
            option="store",
            value=store,
            allowed=known,
        )
    if include_late and has_unread_input(program):
        deployment = deployment_of(program, cluster)
        if deployment.obstacle([store]) or any(finding.remedies for finding in deployment.plan().findings):
            _rebuild_alone(program, store, publish, True)  # raises, or lets this version run
        process_unread_input(
            program, _recovers_all(program, rebuilt_together(deployment.parts, store), publish)
        )
    _rebuild_alone(program, store, publish, include_late)


def finish_interrupted_swap(program: RunnableProgram) -> Swap | None:
    """Finish the last step of an interrupted rebuild, and return it if there was one."""
    cluster = program.cluster
    if read_recorded(cluster, program.name).swap is None:
        return None
    with rebuild_lock(program, cluster):  # another process may still be at work
        if (swap := read_recorded(cluster, program.name).swap) is not None:
            finish_swap(cluster, program.name, swap)
        return swap


def _rebuild_alone(program: RunnableProgram, store: str, publish: bool, include_late: bool | None) -> None:
    plan_topology(program, program.cluster)  # raises if the input that the lock needs is missing
    with rebuild_lock(program, program.cluster):
        check_stopped(program, "reset it")
        rebuild(program, [store], publish=publish, include_late=include_late)


def has_unread_input(program: RunnableProgram) -> bool:
    """Return whether an input has records after the application's committed offsets."""
    cluster = program.cluster
    committed = cluster.consumer_group(program.name).offsets()
    topics = set(program.topology.inputs).intersection(cluster.topics)
    return any(count_records(cluster, topic, committed) for topic in topics)


def process_unread_input(program: RunnableProgram, recovers_late: bool) -> None:
    """Run an application to the end of its input, because a rebuild stops at the committed offsets.

    If the rebuild will recover all late records, as `recovers_late` tells, they are not reported.
    """
    engine = open_engine(program)
    engine.faults.warns_of_late = not recovers_late
    try:
        run(program, stop_at_end=True)
    finally:
        engine.faults.warns_of_late = True
    if engine.stopping:
        raise KeyboardInterrupt(f"{program.subject} was stopped before its rebuild")


def _recovers_all(program: RunnableProgram, stores: list[str], publish: bool) -> bool:
    """Return whether the rebuild of some stores corrects every store and output that a late record affects."""
    nodes = program.topology.nodes
    affected = reached([node for node in nodes if node.drops_late], children_of(nodes).__getitem__)
    # The buffer of a join holds no results. The rebuild of a later store repeats the join with all records.
    repeated = upstream_of(program.topology.stores[name][1] for name in stores)
    buffers = {node for node in repeated if node.meets and not node.is_table}
    are_rebuilt = all(node.store.name in stores for node in affected - buffers if node.store)
    sinks = [node for node in affected if node.kind == "to"]
    return are_rebuilt and all(publish and set(tables_written_by(sink)) & set(stores) for sink in sinks)


def _reset_all(program: RunnableProgram, cluster: Cluster, grown: list[str], publish: bool) -> None:
    """Delete everything but the knowledge of which inputs have gained partitions."""
    with suppress(ConfigError, UnknownTopicOrPartitionError):  # a program that cannot run can still be reset
        deployment = deployment_of(program, cluster)
        grown += deployment.grown_inputs()
        if publish and (deployment.facts.committed or deployment.facts.recorded.manifest):
            _delete_rows(program, deployment)
    delete_recorded(program, cluster)
    write_recorded(cluster, program.name, dict.fromkeys(grown, "true"))


def _delete_rows(program: RunnableProgram, deployment: Deployment) -> None:
    """Delete the rows of the tables from their outputs, because the next run writes only those that it computes."""
    parts, facts, stores = deployment.parts, deployment.facts, program.topology.stores
    publication = Publication(program, stores, True)
    if not publication.keep_tables():
        return
    manifest = facts.recorded.manifest or known_manifest(parts, facts)
    cutoffs = find_cutoffs(program, parts, manifest, parts.stores, rebuild_changes(parts, facts))
    for topic, known in manifest.inputs.items():  # any window may have had records of an earlier topic
        if topic in parts.inputs and (
            not known.is_complete or known.topic_id != facts.topics[topic].topic_id
        ):
            readers = [name for name, part in parts.stores.items() if topic in part.inputs]
            cutoffs |= {name: Cutoff(UNLIMITED, UNLIMITED) for name in readers if stores[name][0].windows}
    # After an interruption, the application must not continue with outputs that lack its rows.
    write_recorded(program.cluster, program.name, {**dict.fromkeys(parts.stores, UNFINISHED), OUTPUTS: "[]"})
    publication.write(manifest, cutoffs)
    if publication.uncorrected:
        _report(f"{program.subject} was reset", publication)


def delete_recorded(program: RunnableProgram, cluster: Cluster) -> None:
    """Delete an application's offsets, internal topics and local files, including those of earlier versions."""
    manifest = read_recorded(cluster, program.name).manifest
    stores = {*recorded(cluster, program.name), *meanings_of(program)}
    if stores_topic(program.name) in cluster.topics:  # an interrupted reset must not look complete
        write_recorded(cluster, program.name, {**dict.fromkeys(stores, UNFINISHED), POSITION: None})
    delete_topics(program, cluster, stores, manifest.moves if manifest else ())
    checkpoints = Checkpoints(program, cluster)
    checkpoints.clear()
    checkpoints.close()


def rebuild(
    program: RunnableProgram,
    stores: Sequence[str],
    *,
    publish: bool = False,
    is_alone: bool = False,
    include_late: bool | None = None,
    is_automatic: bool = False,
) -> bool:
    """Rebuild stores of an application that is not running. Return False if old windows were left alone.

    Args:
        publish: Whether to correct the outputs. A SQL query has only one, and needs no store for this.
        is_alone: Whether the stores after the named ones are known to stay right.
        include_late: Whether to count all late records or none. By default, those of earlier backfills count.
        is_automatic: Whether a start has asked for it instead of the user.
    """
    cluster = program.cluster
    subject = f"store {stores[0]!r}" if stores else program.subject
    deployment = _prepare_rebuild(program, cluster)
    names, joined = _rebuilt_with_new_inputs(program, deployment, stores)
    names = sorted(stores) if is_alone else names
    lasts = [program.topology.stores[name][1] for name in names]
    publication = Publication(program, names, publish, repeats_events=not is_automatic)
    publication.check_writers()
    sinks = publication.sinks
    _check_input(program, deployment, subject, stores, [*lasts, *sinks])
    if process_waiting(program, deployment, lasts, sinks):
        deployment = deployment_of(program, cluster)
    parts, facts, committed = deployment.parts, deployment.facts, deployment.facts.committed
    manifest = known_manifest(parts, facts)
    ends = end_offsets(cluster, joined)
    changes = rebuild_changes(parts, facts)
    copartitioning = Copartitioning(program, cluster)  # first, because it can add steps
    part = PartialTopology(program, cluster, [*lasts, *sinks])
    program.topology.rebuilt = names
    again = replaying(program, part)
    copartitioning.share_with(again.name)
    moves = [*move_topics(program, part.nodes), *deployment.replaced_moves(names)]
    skipped = waiting_ends(cluster, moves, committed)  # the new state includes those records
    for tp, end in ends.items():
        skipped.setdefault(tp.topic, {})[tp.partition] = end
    graces = _continued_graces(deployment, names, publishes=bool(sinks))
    delete_topics(again, cluster, part.stores)  # left over from an interrupted reset
    backfills = Backfills(cluster, program.name, parts, until := {**committed, **ends})
    _choose_backfills(again, backfills, manifest, changes, include_late)
    with _opened_by(publication.opens()):
        engine = _replay(program, again, until, copartitioning, backfills, graces)
    if engine.stopping:
        raise KeyboardInterrupt(f"the rebuild of {subject} was stopped, and has changed nothing")
    _check_unchanged(program, committed)
    _check_lookups(program, engine, manifest, names)
    cutoffs = find_cutoffs(program, parts, manifest, names, changes)
    backfills.save()
    make_computed_outputs(program, cluster, engine.plans, set(publication.writers))
    _publish(program, deployment, publication, manifest, names, cutoffs)
    offsets = corrected_times(program, again)
    times = {
        name: keep_closed(program, parts, name, graces.get(name), cutoffs.get(name), offsets)
        for name in names
    }
    if sources := {name: changelog_topic(again.name, name) for name in names}:
        for name, cutoff in cutoffs.items():
            keep_old_windows(program, name, changes.get(name), cutoff, sources[name], times[name])
        progress = [(*tp, commit.offset, commit.metadata) for tp, commit in offsets.items()]
        swap = Swap(sources, _with_rebuilt(manifest, deployment, names), skipped, progress, is_automatic)
        evictions = _evictions(program, names, engine, cutoffs, changes)
        swap_changelogs(cluster, program.name, swap)
        write_recorded(cluster, program.name, evictions)
        delete_unused_files(program, cluster)
    delete_topics(again, cluster, part.stores)
    _report(f"{program.subject} has rebuilt {', '.join(map(repr, names)) or 'its output'}", publication)
    return not cutoffs


def _publish(
    program: RunnableProgram,
    deployment: Deployment,
    publication: Publication,
    manifest: Manifest,
    stores: list[str],
    cutoffs: Mapping[str, Cutoff],
) -> None:
    """Correct the outputs of rebuilt stores, and record which outputs agree with them."""
    if not program.hooks.owns_outputs:  # SQL's `Replacement` knows the query's own table
        note_outdated(program, program.cluster, stores)
    publication.write(manifest, cutoffs)
    note_published(program, () if cutoffs else publication.writers)
    deployment.outputs.record_rebuilt(stores, publication.sinks)
    outputs = deployment.parts.outputs
    manifest.outputs.update((name, outputs[name]) for name in outputs.keys() & map(repr, publication.sinks))


def _choose_backfills(
    again: RunnableProgram,
    backfills: Backfills,
    manifest: Manifest,
    changes: Mapping[str, StoreChange],
    include_late: bool | None,
) -> None:
    """Decide which late records a replay accepts. For a new or edited store, it is like a first start."""
    stores = again.topology.stores
    backfills.follow({name: change for name, change in changes.items() if name in stores})
    kept = manifest.stores.keys() - {name for name, change in changes.items() if not change.is_safe}
    add_existing(again, again.cluster, backfills, stores.keys() - kept, lambda: None)
    if include_late is not None:
        backfills.choose([name for name, (_, node) in stores.items() if node.drops_late], include_late)


def _report(done: str, publication: Publication) -> None:
    """Log the outcome of a rebuild or reset, as a warning if an output keeps records that no longer agree with it."""
    kept = [
        f"The output {output} keeps records of the earlier version, because {reason}"
        for output, reason in publication.uncorrected.items()
    ]
    Logger("streamlog.streams").log(WARNING if kept else INFO, "%s", ". ".join([done, *kept]))


def _continued_graces(
    deployment: Deployment, names: Sequence[str], publishes: bool
) -> dict[str, StoreChange]:
    """Return the changes of the stores that continue where the old version has emitted.

    A store does not if the windows that its shorter grace period closes are published now.
    """
    return {
        name: change
        for name, change in store_changes(deployment.parts, deployment.facts).items()
        if name in names and (change.grace_ms > 0 or not publishes)
    }


def replaying(program: RunnableProgram, part: PartialTopology) -> RunnableProgram:
    """Return a program that runs some steps under another name, without outputs or dead letters."""
    again = copy(program)
    again.name = program.name + REBUILD_SUFFIX
    again.run = RunState()
    again.topology = part
    again.outputs = {}
    if program.options.dead_letters is not None:
        again.options = msgspec.structs.replace(program.options, on_error="skip", dead_letters=None)
    return again


def _replay(
    program: RunnableProgram,
    again: RunnableProgram,
    until: Mapping[TopicPartition, int],
    copartitioning: Copartitioning,
    backfills: Backfills,
    graces: Mapping[str, StoreChange],
) -> Engine:
    """Run the copy of a program up to some offsets. `graces` has the changes that move the times of its stores."""
    # The effects of `peek` must not repeat.
    opens = {node: _open_nothing for node in again.topology.nodes if node.kind == "peek"}
    lags = time_lags(again, backfills, until)
    with (
        _opened_by(opens),
        _keeping_longer(program, {name: -change.grace_ms for name, change in graces.items()}),
    ):
        again.run.engine = engine = ReplayEngine(again, program.cluster, until, copartitioning)
        engine.lags = lags
        engine.added_grace_ms = {
            name: max(0, time_shift_ms(program, name, change)) for name, change in graces.items()
        }
        run(again, stop_at_end=True)
    return engine


def _prepare_rebuild(program: RunnableProgram, cluster: Cluster) -> Deployment:
    """Return the deployment with its offsets restored. Raise for the findings that a rebuild cannot resolve."""
    keep_state(program, cluster)
    deployment = deployment_of(program, cluster)
    blocking = (Kind.MIRRORED, Kind.OWNER, Kind.PARTITIONS, Kind.POSITION, Kind.RECREATED)
    if findings := tuple(finding for finding in deployment.plan().findings if finding.kind in blocking):
        raise refusal(program, findings)
    deployment.restore_offsets()
    return deployment


def _check_input(
    program: RunnableProgram, deployment: Deployment, subject: str, stores: Sequence[str], lasts: list[Node]
) -> None:
    """Raise TopologyChangedError if the steps that lead to some nodes would not give the same results again."""
    parts = deployment.parts
    facts = deployment.facts
    if obstacle := find_obstacle(program, program.cluster, parts, facts, upstream_of(lasts)):
        sentences = [
            f"cannot rebuild {subject}, because {obstacle.reason}",
            obstacle.advice,
            deployment.misfit(stores),
        ]
        raise TopologyChangedError(". ".join(filter(None, sentences)), store=stores[0] if stores else None)


def _evictions(
    program: RunnableProgram,
    names: list[str],
    engine: Engine,
    cutoffs: Mapping[str, Cutoff],
    changes: Mapping[str, StoreChange],
) -> dict[str, object]:
    """Return what rebuilt stores have evicted. Earlier evictions apply only to the windows that were left alone."""
    entries: dict[str, object] = {EVICTED + name: {} if name in engine.evicting else None for name in names}
    cluster = program.cluster
    for name, cutoff in cutoffs.items():
        is_changed = name in changes and changelog_topic(program.name, name) in cluster.topics
        if name in read_evictions(cluster, program.name):
            starts = evicted_starts(
                program, cluster, name, name, changes[name].evicted_ms if is_changed else 0
            )
            entries[EVICTED + name] = {number: min(ms, cutoff.start_ms) for number, ms in starts.items()}
    return entries


def has_replayable_input(program: RunnableProgram) -> bool:
    """Return whether the inputs still have any record that the application has processed."""
    cluster = program.cluster
    return any(
        tp.topic in program.topology.inputs
        and offset > cluster.topic(tp.topic)[tp.partition].log_start_offset
        for tp, offset in cluster.consumer_group(program.name).offsets().items()
    )


def _check_unchanged(program: RunnableProgram, committed: Mapping[TopicPartition, int]) -> None:
    check_stopped(program, "reset it")
    if program.cluster.consumer_group(program.name).offsets() != committed:
        raise IllegalStateError(f"application {program.name!r} ran during the rebuild; repeat the rebuild")


def _check_lookups(program: RunnableProgram, engine: Engine, manifest: Manifest, names: list[str]) -> None:
    """Raise TopologyChangedError if the results of a join in which no record found a row would replace others."""
    cluster = program.cluster
    changelogs = {changelog_topic(program.name, name): program.topology.stores[name][1] for name in names}
    for join in (node for node in program.topology.nodes if engine.faults.has_matched.get(node) is False):
        tables = [manifest.inputs.get(topic) for topic in topics_of(upstream_of(join.parents[1:]))]
        if join.kind == "left_join" and all(known and not known.may_be_compacted for known in tables):
            continue  # it has results regardless, and its table is as it was
        later = [
            topic
            for topic, node in changelogs.items()
            if join in upstream_of([node]) and topic in cluster.topics
        ]
        if any(count_records(cluster, topic, {}) for topic in later):
            raise TopologyChangedError(
                f"the rebuild of {program.subject} was stopped, and has changed nothing: no record found a row in "
                f"{join!r:.200}. A record sees a table as of its own time, and those rows may be gone. To use the "
                f"current rows, {program.hooks.current_rows_advice}"
            )


def _rebuilt_with_new_inputs(
    program: RunnableProgram, deployment: Deployment, first_names: Iterable[str]
) -> tuple[list[str], set[str]]:
    """Return the stores to rebuild, and the new inputs that they join with records that were read before.

    Those inputs are read to their ends, so all other stores that read them are rebuilt too. So are the earlier stores
    that the same edit has made unusable.
    """
    parts = deployment.parts
    stores = program.topology.stores
    known = known_manifest(parts, deployment.facts).inputs
    new = parts.inputs - known.keys() if deployment.facts.committed else set()
    refused = {
        each.name for each in deployment.plan().findings if not each.is_safe and REBUILD in each.remedies
    }
    names = set(first_names)
    while True:
        names = {name for first in names for name in rebuilt_together(parts, first)}
        joins = [node for node in upstream_of(stores[name][1] for name in names) if node.meets]
        joined = set(topics_of(upstream_of(joins))) & new
        readers = {name for name in parts.stores if joined.intersection(parts.stores[name].inputs)}
        readers |= refused & {before for name in names for before in parts.stores[name].upstream}
        if readers <= names:
            return sorted(names), joined
        names |= readers


def _with_rebuilt(manifest: Manifest, deployment: Deployment, names: list[str]) -> Manifest:
    """Return the manifest after a rebuild. Stores of other versions that follow a rebuilt one cannot resume."""
    parts = deployment.parts
    facts = deployment.facts
    stores = {
        name: retire(store, None) if name not in parts.stores and set(store.upstream) & set(names) else store
        for name, store in manifest.stores.items()
    }
    inputs = {topic: facts.topics[topic].as_input() for topic in parts.inputs} | manifest.inputs
    stores |= {name: parts.stores[name] for name in names}
    without_none = [name for name in manifest.without_none or () if name not in names]
    return msgspec.structs.replace(manifest, inputs=inputs, stores=stores, without_none=without_none)


def _open_nothing(task: Task) -> Operate:
    return handed_on


@contextmanager
def _opened_by(opens: Mapping[Node, Callable[[Task], Operate]]) -> Iterator[None]:
    """Replace the operators of some steps."""
    originals = {node: node.open for node in opens}
    try:
        for node, open in opens.items():
            node.open = open
        yield
    finally:
        for node, open in originals.items():
            node.open = open


@contextmanager
def _keeping_longer(program: RunnableProgram, extra_ms: Mapping[str, int]) -> Iterator[None]:
    """Extend the retention of stores, so that they keep the windows whose results are still to be emitted."""
    specs = {program.topology.stores[name][0]: ms for name, ms in extra_ms.items() if ms > 0}
    extended = {spec.windows: ms for spec, ms in specs.items() if spec.windows is not None}
    try:
        for windows, ms in extended.items():
            windows.keep_ms += ms
        yield
    finally:
        for windows, ms in extended.items():
            windows.keep_ms -= ms


def delete_topics(
    program: RunnableProgram, cluster: Cluster, stores: Iterable[str], moves: Iterable[str] = ()
) -> None:
    """Delete an application's offsets, then the internal topics that only it uses, and its disk stores."""
    group = cluster.consumer_group(program.name)
    topics = {
        *moves,
        *(repartition_topic(program.name, name) for name in program.topology.move_names),
        *repartition_topics(program.name, group.offsets()),
        *(changelog_topic(program.name, store) for store in stores),
    }
    with suppress(GroupIdNotFoundError):
        group.delete()
    there = set(cluster.topics)
    prefix, suffix = changelog_topic(program.name, STORE_PREFIX + "*").split("*")
    topics.update(topic for topic in there if topic.startswith(prefix) and topic.endswith(suffix))
    own = (there & topics) - other_owners(cluster, program.name, there & topics).keys()
    for topic in [*sorted(own), stores_topic(program.name)]:
        if topic in there:
            cluster.delete_topic(topic)
    delete_unused_files(program, cluster)
