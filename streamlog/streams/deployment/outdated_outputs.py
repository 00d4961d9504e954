"""Track the outputs that have rows of an earlier version of a program, because the user has chosen to keep them.

Each run reads the keys of such an output, so that `tasks/stale_rows.py` deletes only rows that exist.
"""

from collections.abc import Iterable
from contextlib import suppress
from functools import partial
from typing import Final

from streamlog.errors import AuthorizationError
from streamlog.streams.deployment.manifest import OUTDATED, read_recorded, write_recorded
from streamlog.streams.deployment.survey import read_committed
from streamlog.streams.rows.topology import HAVING, Node, reached, stores_topic, upstream_of
from streamlog.streams.tasks.stale_rows import StaleRowDeletion
from streamlog.streams.tasks.store_signatures import stored_entries
from streamlog.values.keys import text_of
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.streams.builder import ProgramBuilder

_OMITTING: Final = ("filter", "map", "join", "left_join", "outer_join", HAVING)
"""The kinds of table steps that omit the changes of rows without a result."""
_CHANGING_KEYS: Final = ("union", "process", "convert_keys", "as_declared")


def note_outdated(program: ProgramBuilder, cluster: Cluster, stores: Iterable[str]) -> None:
    """Record that the outputs after some stores may have rows that the current steps would not have written."""
    nodes = {program.topology.stores[name][1] for name in stores}
    topics = [
        topic
        for topic, sink in _table_sinks(program)
        if nodes & upstream_of([sink]) and not other_writer(program, cluster, sink)
    ]
    write_recorded(cluster, program.name, {OUTDATED + topic: "true" for topic in topics})


def note_unknown_groups(program: ProgramBuilder, cluster: Cluster) -> None:
    """Record that the state of a query with HAVING may no longer show which groups are in its output."""
    if not any(node.kind == HAVING for node in program.topology.nodes):
        return
    outputs = map(cluster.topic, program.outputs.keys() & set(cluster.topics))
    if any(partition.high_watermark for output in outputs for partition in output):
        note_outdated(program, cluster, program.topology.stores)


def note_published(program: ProgramBuilder, topics: Iterable[str]) -> None:
    """Record that some outputs agree with the current steps."""
    entries = stored_entries(program.cluster, program.name).keys() & {OUTDATED + topic for topic in topics}
    write_recorded(program.cluster, program.name, dict.fromkeys(sorted(entries)))


def delete_stale_rows(program: ProgramBuilder, cluster: Cluster) -> None:
    """Make the steps before each outdated output delete its stale rows during the next run."""
    sinks = _table_sinks(program)
    entries = stored_entries(cluster, program.name) if sinks else {}
    keys_by_step: dict[Node, set[bytes] | None] = {}
    for topic, sink in sinks:
        if OUTDATED + topic in entries:
            keys = _output_keys(cluster, topic, sink)
            for step in filter(_omits_changes, _last_steps(sink)):
                if step in keys_by_step:  # it leads to several outputs
                    others = keys_by_step[step]
                    keys_by_step[step] = None if keys is None or others is None else keys | others
                else:
                    keys_by_step[step] = keys
    for step in program.topology.nodes:
        step.wrap = (
            partial(StaleRowDeletion, output_keys=keys_by_step[step]) if step in keys_by_step else None
        )


def _table_sinks(program: ProgramBuilder) -> list[tuple[str, Node]]:
    """Return the outputs that hold tables and their sinks, if a step before a sink can omit a deletion."""
    found = []
    for topic in program.outputs:
        sinks = [node for node in program.topology.nodes if node.kind == "to" and node.detail == repr(topic)]
        # The sinks of a query have disjoint keys, and its streams carry tables. Other streams need not expect tombstones.
        if program.hooks.converts_streams_to_tables or (len(sinks) == 1 and sinks[0].parents[0].is_table):
            found += [(topic, sink) for sink in sinks if any(map(_omits_changes, _last_steps(sink)))]
    return found


def _last_steps(sink: Node) -> set[Node]:
    """Return the steps from the stores that decide the keys of a table to its sink."""
    return reached([sink], lambda step: step.time_parents if not step.store or step.kind == "kept" else ())


def _omits_changes(step: Node) -> bool:
    return step.is_table and step.store is None and step.kind in _OMITTING


def other_writer(program: ProgramBuilder, cluster: Cluster, sink: Node) -> str | None:
    """Return another application that writes a table to the same topic. Its rows would be taken for stale."""
    # The topics are searched first, because an application on Kafka may not be allowed to list groups.
    suffix = stores_topic("")
    names = {topic.removesuffix(suffix) for topic in cluster.topics if topic.endswith(suffix)}
    for name in sorted(names - {program.name}):
        with suppress(AuthorizationError):
            if not cluster.consumer_group(name).offsets():
                continue  # it is not an application, or has never written
            manifest = read_recorded(cluster, name).manifest
            if manifest is not None and repr(sink) in manifest.outputs:
                return name
    return None


def _output_keys(cluster: Cluster, topic: str, sink: Node) -> set[bytes] | None:
    """Return the keys of an output's rows, or None if they cannot be compared with those of the last steps."""
    has_binary_keys = any(step.key_format and step.key_format.is_binary for step in upstream_of([sink]))
    if has_binary_keys or any(step.kind in _CHANGING_KEYS for step in _last_steps(sink)):
        return None
    rows: set[tuple[int, bytes | None]] = set()
    try:
        for part in read_committed(cluster, topic, {}, ("key", "value")):
            for key, value in zip(part.keys or (), part.values or (), strict=True):
                (rows.discard if value is None else rows.add)((part.partition, key))
    except AuthorizationError:  # the application may only write to it
        return None
    return {text_of(key) for _, key in rows if key is not None}
