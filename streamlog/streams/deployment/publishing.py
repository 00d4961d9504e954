"""Write the results of a rebuild to the outputs that hold tables.

The rebuild runs the steps up to those outputs too, and keeps the latest result of each key in memory. Only what
differs from the topic is then written, so readers see no history, and publishing twice writes nothing more.
"""

from collections.abc import Callable, Collection, Mapping
from typing import Any

from streamlog.errors import AuthorizationError, TopologyChangedError
from streamlog.record import Record
from streamlog.streams.deployment.changes import has_windows
from streamlog.streams.deployment.incomplete_windows import Cutoff, window_start
from streamlog.streams.deployment.outdated_outputs import other_writer
from streamlog.streams.deployment.parts import tables_written_by
from streamlog.streams.deployment.rewriting import Changelog
from streamlog.streams.deployment.table_outputs import holds_rows, latest_rows, records_of, send_records
from streamlog.streams.deployment.window_events import WindowEvents
from streamlog.streams.rows.topology import (
    Node,
    Operate,
    changelog_topic,
    children_of,
    reached,
    topics_of,
    upstream_of,
)
from streamlog.streams.tasks.key_window_store import ENTRY_MARK
from streamlog.streams.tasks.stream_time import UNLIMITED
from streamlog.values.keys import text_of
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.streams.builder import ProgramBuilder
lazy from streamlog.streams.deployment.manifest import Manifest
lazy from streamlog.streams.tasks.task import Task


class Publication:
    """The latest results that the sinks of rebuilt tables have produced.

    Attributes:
        sinks: The sinks that are corrected.
        uncorrected: For each output that keeps records of the earlier version, the reason.
    """

    def __init__(
        self, program: ProgramBuilder, stores: Collection[str], is_wanted: bool, repeats_events: bool = True
    ) -> None:
        """Choose the sinks after some stores.

        Without `repeats_events`, final results and streams of changes are left out, because their readers may expect
        each record once.
        """
        self._program, topology, is_whole = program, program.topology, program.hooks.rebuilds_whole
        later = reached(
            (topology.stores[name][1] for name in stores), children_of(topology.nodes).__getitem__
        )
        sinks = [node for node in topology.nodes if node.kind == "to" and (is_whole or node in later)]
        self.sinks = [
            sink for sink in sinks if is_wanted and (is_whole or set(tables_written_by(sink)) & set(stores))
        ]
        self.sinks = [sink for sink in self.sinks if repeats_events or holds_rows(sink)]
        self.uncorrected = {
            sink.detail: "its records are events, which cannot be replaced"
            for sink in sinks
            if is_wanted and repeats_events and sink not in self.sinks
        }
        self._steps = {
            sink: reached([sink], lambda node: () if node.store else node.time_parents) for sink in self.sinks
        }
        """The steps from the nearest stores to each sink."""
        self.writers = {
            topic: own
            for topic in program.outputs
            if (own := {sink for sink in self.sinks if sink.detail == repr(topic)})
        }
        """The sinks that write each topic."""
        self._results: dict[str, dict[bytes, Record]] = {}
        self._window_events = WindowEvents()

    def check_writers(self) -> None:
        """Raise TopologyChangedError if publishing windows would delete those of another application."""
        program = self._program
        for sink, steps in self._steps.items() if not program.hooks.owns_outputs else ():
            windowed = [node.store.name for node in steps if node.store and node.store.windows]
            if windowed and (other := other_writer(program, program.cluster, sink)):
                raise TopologyChangedError(
                    f"cannot correct the output {sink.detail} of {program.subject}, because that would delete the "
                    f"windows of application {other!r}. To rebuild the store without correcting its outputs, call "
                    f"app.reset({windowed[0]!r}, publish=False), or pass --no-publish",
                    store=windowed[0],
                )

    def keep_tables(self) -> bool:
        """Leave out the outputs that are missing or have events, for a full reset. Return whether any remain."""
        existing = set(self._program.cluster.topics)
        self.uncorrected = {}
        self.writers = {
            topic: sinks
            for topic, sinks in self.writers.items()
            if topic in existing and not self._has_step(sinks, "to_stream")
        }
        return bool(self.writers)

    def opens(self) -> dict[Node, Callable[[Task], Operate]]:
        """Return replacements for the `open` of the steps that collect the results."""
        converters = [node for steps in self._steps.values() for node in steps if node.kind == "to_stream"]
        return {node: self._window_events.marking(node) for node in converters} | {
            sink: self._collecting(sink) for sink in self.sinks
        }

    def _has_step(self, sinks: Collection[Node], *kinds: str) -> bool:
        return any(node.kind in kinds for sink in sinks for node in self._steps[sink])

    def _collecting(self, sink: Node) -> Callable[[Task], Operate]:
        open_sink, has_window_events = sink.open, self._has_step([sink], "to_stream")

        def collect(record: Record) -> None:
            if not has_window_events and record.key is not None:
                self._results.setdefault(record.topic, {})[record.key] = record
            elif not self._window_events.add(sink, record):
                self.uncorrected[repr(record.topic)] = "its records do not show which row they belong to"

        def open(task: Task) -> Operate:
            write = open_sink(task)

            def operate(rows: Any) -> None:
                count = len(task.sends)
                write(rows)
                for record in records_of(task.sends[count:]):
                    self.writers.setdefault(record.topic, set()).add(sink)
                    collect(record)

            return operate

        return open

    def write(self, manifest: Manifest, cutoffs: Mapping[str, Cutoff]) -> None:
        """Make the topics agree with the results. `cutoffs` has the windows of each store that are left alone."""
        program, cluster = self._program, self._program.cluster
        if self.writers:
            program.hooks.on_publish()
        shared = {
            node.detail for node in program.topology.nodes if node.kind == "to" and node not in self.sinks
        }
        for topic, sinks in sorted(self.writers.items()):
            stores = [node.store.name for node in upstream_of(sinks) if node.store]
            cutoff = max((cutoffs[name] for name in stores if name in cutoffs), default=None)
            if cutoff and not any(
                node.store and node.store.windows for sink in sinks for node in self._steps[sink]
            ):
                cutoff = cutoff._replace(end_ms=-1)  # only a key can show that such a row belongs to a window
            is_shared = repr(topic) in shared or self._has_other_writer(sinks)
            may_delete = self._deletion_rule(topic, manifest, stores, is_shared)
            try:
                records, has_stale = self._corrections(topic, may_delete, cutoff)
            except AuthorizationError:
                self.uncorrected[repr(topic)] = "the application may not read it"
                continue
            # A key that the old stores lack is another program's, unless the keys change on their way.
            converts_keys = any(sink.key_format and sink.key_format.is_binary for sink in sinks)
            has_stale = has_stale and (
                converts_keys or self._has_step(sinks, "rekey", "process", "convert_keys")
            )
            if self._has_step(sinks, "to_stream"):
                events, has_stale = self._window_events.corrections(cluster, topic, cutoff)
                records += events
            if has_stale and not is_shared:
                self.uncorrected[repr(topic)] = (
                    "the rows that no longer have a result cannot be deleted by their keys"
                )
            send_records(cluster, records)

    def _has_other_writer(self, sinks: Collection[Node]) -> bool:
        program = self._program
        return not program.hooks.owns_outputs and any(
            other_writer(program, program.cluster, sink) for sink in sinks
        )

    def _deletion_rule(
        self, topic: str, manifest: Manifest, stores: list[str], is_shared: bool
    ) -> Callable[[bytes], bool]:
        """Return whether a key without a result may be deleted. A program that owns its outputs may delete any.

        Any other deletes the keys of its old stores. Those have evicted their old windows, which are therefore
        recognized by their keys, unless another sink shares the topic or their input may have been deleted.
        """
        program, sinks = self._program, self.writers[topic]
        if program.hooks.owns_outputs or self._has_step(sinks, "to_stream"):
            return lambda key: program.hooks.owns_outputs
        # The topic may have been filled by a store with another name.
        recorded = manifest.outputs.keys() & map(repr, sinks)
        earlier = {store for sink in recorded for store in manifest.outputs[sink].writers}
        old_keys = result_keys(program.cluster, program.name, {*stores, *earlier})
        specs = (program.topology.stores[name][0] for sink in sinks for name in tables_written_by(sink))
        for source in {spec.source_topic for spec in specs if spec.source_topic}:  # it has no changelog
            old_keys.update(filter(None, latest_rows(program.cluster, source)))
        # A sink writes these to a topic that is declared with text keys.
        old_keys |= set(map(text_of, old_keys))
        tables = manifest.stores.keys() & earlier.union(*map(tables_written_by, sinks))
        is_named = any(sink.detail == repr(topic) for sink in sinks)
        if (
            is_shared
            or not is_named
            or not any(has_windows(manifest.stores[name].signature) for name in tables)
        ):
            return old_keys.__contains__
        since_ms = 0
        if any(
            manifest.inputs[name].first_offsets
            for name in manifest.inputs.keys() & topics_of(upstream_of(sinks))
        ):
            starts = map(window_start, self._results.get(topic, {}))
            since_ms = min((start_ms for start_ms in starts if start_ms is not None), default=UNLIMITED)
        return lambda key: (
            key in old_keys or ((start_ms := window_start(key)) is not None and start_ms >= since_ms)
        )

    def _corrections(
        self, topic: str, may_delete: Callable[[bytes], bool], cutoff: Cutoff | None
    ) -> tuple[list[Record], bool]:
        """Return the records that make a topic agree with the results, and whether it keeps keys without one."""
        results = self._results.get(topic, {})
        written = latest_rows(self._program.cluster, topic)
        records = [
            Record(topic, timestamp=timestamp, key=key)  # a later timestamp would advance readers' time
            for key, (value, timestamp) in written.items()
            if value is not None and key is not None and key not in results
        ]
        records += [
            record for key, record in results.items() if record.value != written.get(key, (None, 0))[0]
        ]
        records = [
            record for record in records if not (cutoff and cutoff.covers(record.key, record.timestamp))
        ]
        allowed = [record for record in records if record.key in results or may_delete(record.key)]
        return allowed, len(allowed) < len(records)


def result_keys(cluster: Cluster, application: str, stores: Collection[str]) -> set[bytes]:
    """Return the keys under which the rows of some stores are written to outputs."""
    topics = {changelog_topic(application, name) for name in stores}.intersection(cluster.topics)
    return {
        key.replace(ENTRY_MARK, b"@")
        for topic in topics
        for entries in Changelog(cluster, topic).read().values()
        for key in entries
    }
