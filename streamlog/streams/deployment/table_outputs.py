"""Keep the outputs that hold tables in agreement with their stores, after an edit or the loss of a topic.

The stores topic records, for each such sink, the ID of the topic that it has filled and the digests of its stores'
aggregates and of the steps after them. If either differs at a start, the steps are applied to the stores' current rows,
and the rows that differ from the topic are written. The entry changes last, so an interrupted correction is repeated.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from contextlib import suppress
from itertools import product
from typing import Any, Final

import msgspec

from streamlog.client.services.internals import internal_producer
from streamlog.client.services.record_sizes import any_size
from streamlog.errors import AuthorizationError
from streamlog.record import Record
from streamlog.streams.deployment.changes import aggregates_in
from streamlog.streams.deployment.code_digests import checksum
from streamlog.streams.deployment.comparison import Facts, edited_steps, other_version
from streamlog.streams.deployment.findings import ACCEPT, REBUILD, Finding, Kind
from streamlog.streams.deployment.manifest import OUTPUTS, FilledOutput
from streamlog.streams.deployment.outdated_outputs import other_writer
from streamlog.streams.deployment.parts import output_code, tables_written_by
from streamlog.streams.deployment.survey import read_committed
from streamlog.streams.rows.batch import RowBatch
from streamlog.streams.rows.topology import Node, handed_on, reached, stores_topic, topics_of, upstream_of
from streamlog.streams.rows.windows import TimeWindows
from streamlog.streams.tasks.key_window_store import ENTRY_MARK, KeyWindowStore
from streamlog.streams.tasks.store import MEMBER_MARK, WINDOW_MARK, times_of, windowed_keys
from streamlog.streams.tasks.store_signatures import meanings_of, note_meanings, stored_entries
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.streams.builder import ProgramBuilder
lazy from streamlog.streams.rows.records import OutputRecords
lazy from streamlog.streams.tasks.task import Task

CHUNK_ROWS: Final = 1_000


class TableOutputs:
    """The sinks of one program that write the rows of tables.

    Attributes:
        outdated: The sinks whose topics must be corrected, and whether other steps have filled them before.
        missing_events: The other outputs that do not exist although the program has run.
    """

    def __init__(self, program: ProgramBuilder, cluster: Cluster, facts: Facts) -> None:
        self._program, self._cluster, self._facts = program, cluster, facts
        self._topics = {repr(topic): topic for topic in program.outputs}
        sinks = [node for node in program.topology.nodes if node.kind == "to"]
        if program.hooks.owns_outputs:
            sinks = [sink for sink in sinks if sink.detail == repr(program.hooks.table_output)]
        else:
            sinks = list(filter(holds_rows, sinks))
        self._text = stored_entries(cluster, program.name).get(OUTPUTS)
        self._filled = {sink: self._recorded(sink) for sink in sinks}
        accepted = facts.recorded.manifest.accepted if facts.recorded.manifest else ()
        self.outdated = {
            sink: before is not None and self._is_edited(sink, before)
            for sink, before in self._filled.items()
            if facts.offsets_of(tuple(topics_of(upstream_of([sink]))))
            and (_has_stored_rows(sink) or self._name(sink) not in accepted)
            and (before is None or self._is_edited(sink, before) or before.topic_id != self._topic_id(sink))
        }
        others = program.output_descriptions.keys() - {self._topics.get(sink.detail) for sink in sinks}
        self.missing_events = sorted(others.difference(cluster.topics)) if facts.committed else []

    def _recorded(self, sink: Node) -> FilledOutput | None:
        """Return the version that has filled a sink's topic, or None if the sink is new."""
        current = self._current(sink)
        if self._text is not None:
            entries = msgspec.json.decode(self._text, type=list[FilledOutput])
            same = [entry for entry in entries if entry.sink == current.sink]
            return min(
                same, key=lambda entry: (entry.stores != current.stores, entry != current), default=None
            )
        # Releases before storage format 5 have recorded only the code, and only for stores with a changelog.
        topic = self._topics.get(sink.detail)
        is_empty = topic is not None and not (
            current.topic_id and any(part.high_watermark for part in self._cluster.topic(topic))
        )
        if not (current.topic_id or topic is None) or (is_empty and not self._facts.members and current.code):
            return None
        manifest = self._facts.recorded.manifest
        known = manifest.outputs.get(current.sink) if manifest else None
        code = current.code if known is None else known.code
        stores = [known.store] if known and len(current.stores) == 1 else current.stores
        aggregates = _aggregate_digests(stores, self._facts.recorded.signatures) if current.code else {}
        return msgspec.structs.replace(current, code=code | aggregates)

    def _current(self, sink: Node) -> FilledOutput:
        if self._program.hooks.owns_outputs:  # the statement that edits a query decides about its rows
            return FilledOutput(repr(sink), [], self._topic_id(sink), {})
        stores = tables_written_by(sink)
        code = output_code(self._program, sink) | _aggregate_digests(stores, meanings_of(self._program))
        return FilledOutput(repr(sink), stores, self._topic_id(sink), code)

    def _name(self, sink: Node) -> str:
        """Return the name for a finding about a sink, which is that of the store to rebuild if it has one."""
        return next(iter(tables_written_by(sink)), self._program.name)

    def _topic_id(self, sink: Node) -> str:
        topic = self._topics.get(sink.detail)
        return self._cluster.topic(topic).topic_id if topic and topic in self._cluster.topics else ""

    def _is_edited(self, sink: Node, before: FilledOutput) -> bool:
        current = self._current(sink)
        return before.stores != current.stores or bool(edited_steps(before.code, current.code))

    def findings(self) -> list[Finding]:
        """Return a finding for each output that the next start corrects."""
        if self.outdated and self._facts.members:
            return [other_version(self._program.name, "outputs")]
        findings = []
        for sink, is_edited in self.outdated.items():
            store = self._name(sink)
            problem = (
                f"the output {sink.detail} lacks the {'edited' if is_edited else 'current'} rows of {store!r}"
            )
            if _has_stored_rows(sink):
                findings.append(
                    Finding(Kind.OUTDATED, store, f"{problem}; the next start writes them", is_safe=True)
                )
            else:
                findings.append(Finding(Kind.UNFILLED, store, problem, (REBUILD, ACCEPT)))
        return list(dict.fromkeys(findings))

    def record(self) -> None:
        """Store the version that has filled each output. Call this once the topics exist."""
        entries = [
            before if sink in self.outdated else self._current(sink) for sink, before in self._filled.items()
        ]
        text = msgspec.json.encode(list(filter(None, entries))).decode()
        has_topic = self._text is not None or stores_topic(self._program.name) in self._cluster.topics
        # Without state, only an application that copies a table needs the topic for this.
        is_needed = has_topic or (entries and not self._program.hooks.owns_outputs)
        if text != self._text and is_needed and (entries or not self._program.hooks.owns_outputs):
            with suppress(AuthorizationError):  # such a program need not be allowed to create it
                note_meanings(
                    self._cluster, self._program.name, {OUTPUTS: text}, self._program.topology.inputs
                )
                self._text = text

    def record_rebuilt(self, stores: Collection[str], published: Collection[Node]) -> None:
        """Record the outputs that a rebuild has corrected, and those that it was asked to leave alone."""
        for sink, is_edited in list(self.outdated.items()):
            is_rebuilt = not set(tables_written_by(sink)).isdisjoint(stores)
            if sink in published or (is_rebuilt and (is_edited or not _has_stored_rows(sink))):
                del self.outdated[sink]
        self.record()

    def correct(self, tasks: Collection[Task], create: Callable[[set[str]], None]) -> None:
        """Correct the outdated outputs from the stores of all tasks. `create` creates missing topics."""
        program, cluster = self._program, self._cluster
        for name in dict.fromkeys(map(repr, self.outdated)):
            sinks = [node for node in program.topology.nodes if repr(node) == name]
            records: dict[str, dict[bytes | None, Record]] = {}
            tables = [sink for sink in sinks if sink in self._filled and _has_stored_rows(sink)]
            # The keys of a new output, or of one with other writers, may have rows that this program did not write.
            deletes = any(map(self.outdated.get, sinks)) and tables == sinks
            deletes = deletes and not other_writer(program, cluster, sinks[0])
            for as_tombstones, sink in product((True, False) if deletes else (False,), tables):
                for record in self._results(tasks, sink, as_tombstones):
                    if as_tombstones or record.value is not None:
                        records.setdefault(record.topic, {})[record.key] = record
            create(set(records))
            for topic, results in records.items():
                with suppress(AuthorizationError):  # an application that may only write to it writes all rows
                    written = latest_rows(cluster, topic)
                    results = {
                        key: new for key, new in results.items() if new.value != written.get(key, (None,))[0]
                    }
                send_records(cluster, results.values())
        self.outdated = {}
        self.record()

    def _results(self, tasks: Collection[Task], sink: Node, as_tombstones: bool) -> Iterator[Record]:
        """Yield the records that a sink writes for the current rows of its stores, or for their deletion."""
        nodes = _steps_from_stores(sink)
        for task in (task for task in tasks if sink in task.plan.nodes):
            steps = [node for node in task.plan.nodes if node in nodes and node.store is None]
            for origin in (node for node in task.plan.nodes if node in nodes and node.store):
                for rows in _stored_rows(self._program, task, origin):
                    if as_tombstones:
                        rows = RowBatch(rows.keys, [None] * len(rows), None, rows.timestamps, rows.order)
                    results: dict[Node, Any] = {origin: rows}
                    for step in steps:
                        if any(inputs := [results.get(parent) for parent in step.parents]):
                            is_skipped = as_tombstones and step is not sink
                            results[step] = (
                                next(filter(None, inputs)) if is_skipped else task.operator(step)(*inputs)
                            )
                    sends, task.sends = task.sends, []
                    yield from records_of(sends)


def _aggregate_digests(stores: list[str], signatures: Mapping[str, str]) -> dict[str, str]:
    """Return a digest of the aggregates of each store that has some, because they are the fields of its rows."""
    return {
        f"aggregates {number}": checksum(", ".join(aggregates))
        for number, store in enumerate(stores)
        if (aggregates := aggregates_in(signatures.get(store, "")))
    }


def _steps_from_stores(sink: Node) -> set[Node]:
    return reached([sink], lambda step: () if step.store else step.parents)


def holds_rows(sink: Node) -> bool:
    """Return whether a sink writes the rows of a table, unlike events and final results."""
    return all(step is sink or (step.is_table and step.kind != "final") for step in _steps_from_stores(sink))


def _has_stored_rows(sink: Node) -> bool:
    """Return whether the stores before a sink have the rows of their tables. Sliding windows and a top-N do not."""
    steps = _steps_from_stores(sink)
    if not tables_written_by(sink) or any(step.kind in ("final", "move") for step in steps):
        return False
    return not any(
        spec.is_internal
        or (spec.windows and not isinstance(spec.windows, TimeWindows) and not spec.windows.merges)
        for spec in (step.store for step in steps if step.store)
    )


def _stored_rows(program: ProgramBuilder, task: Task, node: Node) -> Iterator[RowBatch]:
    """Yield the rows of a store as if they had just been added to its table."""
    assert node.store is not None
    spec, store = node.store, task.store(node.store)
    for part in store.records(CHUNK_ROWS):
        keys: list[Any] = windowed_keys(part.keys, part.start_ms)
        if not keys or keys[0].startswith(MEMBER_MARK):
            continue
        if isinstance(store, KeyWindowStore):
            keys = [key.replace(ENTRY_MARK, WINDOW_MARK) for key in keys]
            states = spec.format.exact.decode([(box or b"")[1:-1] or None for box in part.values])
        else:
            states = spec.format.exact.decode(part.values)
        values = program.results.get(spec.name, handed_on)(states)
        aggregates = program.aggregates.get(spec.name)
        encoded = aggregates.encoded_results(states) if aggregates else None
        yield RowBatch(keys, values, encoded, times_of([part]), range(len(keys)), [None] * len(keys))


def records_of(sends: Iterable[OutputRecords]) -> Iterator[Record]:
    """Yield the output of a task as single records."""
    for topic, keys, values, times, _, headers in sends:
        timestamps = [times] * len(keys) if isinstance(times, int) else times
        for key, value, time, own in zip(keys, values, timestamps, headers or [()] * len(keys), strict=True):
            yield Record(topic, timestamp=time, key=key, value=value, headers=tuple(own or ()))


def latest_rows(cluster: Cluster, topic: str) -> dict[bytes | None, tuple[bytes | None, int]]:
    """Return the latest value and timestamp of each key in a topic."""
    rows: dict[bytes | None, tuple[bytes | None, int]] = {}
    for part in read_committed(cluster, topic, {}, ("key", "value", "timestamp")):
        rows.update(
            zip(part.keys or (), zip(part.values or (), part.timestamps or (), strict=True), strict=True)
        )
    return rows


def send_records(cluster: Cluster, records: Iterable[Record]) -> None:
    """Write records, and wait until they are stored."""
    with internal_producer(cluster, **any_size(cluster)) as producer:
        for each in records:
            producer.send(each.topic, each.value, each.key, headers=each.headers, timestamp=each.timestamp)
        producer.flush()
