"""Convert the state of a program whose steps compute differently than when they built it. Its input is not read.

    an aggregation                 each state, and each partial that waits in its repartition topic, is converted
    a store that follows tables    if its contents could differ, it is computed from the stored rows of those tables,
                                   because it must retract exactly what it has added

All of this is one transaction with the new signatures and a marker in the stores topic. A store that can be neither
converted nor computed keeps its signature, so the program refuses to run until it is rebuilt.
"""

from collections.abc import Callable, Iterator, Mapping
from typing import Any, Final, NamedTuple, Protocol

import msgspec
from msgspec.structs import replace

from streamlog.backends.local.opening import open as open_cluster
from streamlog.client.services.internals import backend_of, internal_producer, runtime_of
from streamlog.client.services.record_sizes import RECORD_BYTES_MAX
from streamlog.streams.app import HookedStreams, Streams
from streamlog.streams.deployment.changelog_swap import finish_swap
from streamlog.streams.deployment.comparison import known_manifest, store_changes
from streamlog.streams.deployment.manifest import MANIFEST, Manifest, read_recorded
from streamlog.streams.deployment.old_forms import old_forms_of, with_decimals
from streamlog.streams.deployment.rewriting import (
    Changelog,
    Commits,
    Entries,
    as_records,
    rewrite_once,
    skip_to,
)
from streamlog.streams.deployment.survey import read_committed
from streamlog.streams.deployment.upgrade import with_states
from streamlog.streams.rows.records import ChangelogRecords
from streamlog.streams.rows.topology import (
    THEN,
    VALUES,
    Node,
    RepartitionNode,
    changelog_topic,
    reached,
    repartition_topic,
    stores_topic,
)
from streamlog.streams.running.planning import deployment_of
from streamlog.streams.steps.aggregates.members import Members, OfSorted, sorted_members
from streamlog.streams.steps.aggregates.partial_codec import PartialCodec
from streamlog.streams.steps.materialize import kept
from streamlog.streams.tasks.store import MEMBER_MARK, Store, split_key, windowed_keys
from streamlog.streams.tasks.store_signatures import UNFINISHED, stored_entries
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.producing.producer import Producer
lazy from streamlog.streams.rows.batch import RowBatch
lazy from streamlog.streams.rows.typedefs import AggregateState
lazy from streamlog.streams.running.runnable import RunnableProgram
lazy from streamlog.streams.steps.aggregates import Aggregates

CONVERTED: Final = "converted:"
"""The key of the marker in the stores topic."""

type Contents = dict[int, Entries]
"""The entries of each partition of a compacted topic."""


class Converter(Protocol):
    """The difference between the stored states of one aggregation and those of its current aggregates."""

    is_possible: bool
    """Whether `converted` gives the right states."""
    may_change_values: bool
    """Whether it can change them although the signature is the same."""
    of_members: dict[int, Callable[[Any], Any]]
    """The conversion of the values of some aggregates over a table, by position. `converted` leaves those alone."""

    def converted(self, key: bytes, state: AggregateState) -> AggregateState:
        """Return the current form of a group's state or partial."""

    def emptied(self, key: bytes, state: AggregateState) -> AggregateState:
        """Return the current form of a state if its group has no rows, or else None."""


class Conversion(NamedTuple):
    """The description of one conversion.

    Attributes:
        version: The value of the marker.
        build: A function that returns a new instance of the program.
        converter: A function that compares aggregates with the last step of their recorded signature.
        changes_rows: Whether the steps can give other results for the same stored rows.
        may_recompute: Whether the program is the only writer of its output, and none of its state expires.
        on_error: The policy for a stored row that a step fails on.
    """

    version: str
    build: "Callable[[], RunnableProgram]"
    converter: "Callable[[Aggregates, str], Converter]"
    changes_rows: bool
    may_recompute: bool
    on_error: str


def is_converted(cluster: Cluster, application: str, version: str) -> bool:
    """Return whether an application's state has been converted to a version."""
    return stored_entries(cluster, application).get(CONVERTED) == version


def convert_state(conversion: Conversion) -> None:
    """Convert a program's state, unless that has been done. Processes of an earlier version must have stopped."""
    program = conversion.build()
    cluster = program.cluster
    if (swap := read_recorded(cluster, program.name).swap) is not None:
        finish_swap(cluster, program.name, swap)
    rewrite_once(
        cluster,
        program.name,
        lambda: (
            not is_converted(cluster, program.name, conversion.version)
            and _Step(conversion, program).is_needed
        ),
        lambda producer, offsets: _Step(conversion, program).apply(producer, offsets),
    )


class _Step:
    """One attempt at a conversion."""

    def __init__(self, conversion: Conversion, program: RunnableProgram) -> None:
        self._conversion, self._program = conversion, program
        self._cluster = program.cluster
        self._deployment = deployment_of(program, program.cluster)
        self._parts = parts = self._deployment.parts
        facts = self._deployment.facts
        self._manifest = known_manifest(parts, facts)
        stored = {name: store for name, store in self._manifest.active.items() if facts.has_changelog(name)}
        self._converters = {
            name: conversion.converter(aggregates, stored[name].signature.rpartition(THEN)[2])
            for name, aggregates in program.aggregates.items()
            if name in stored and stored[name].signature != UNFINISHED
        }
        changes = store_changes(parts, facts)
        # The start of any program applies the other changes, such as a longer retention.
        self._changed = {
            name
            for name, change in changes.items()
            if change.was == name and (not change.is_safe or change.rearrangement is not None)
        }
        unreadable = {
            name
            for name in self._changed
            if not (
                self._converters[name].is_possible if name in self._converters else changes[name].can_accept
            )
        }
        steps = _from_stored_rows(program, parts.tables) if conversion.may_recompute else set()
        self._roots = {node.store.name for node in steps if node.store and not parts.tables[node.store.name]}
        self._followers = {node.store.name for node in steps if node.store} - self._roots
        is_whole = (
            all(store.signature != UNFINISHED for store in stored.values()) and self._roots <= stored.keys()
        )
        if (
            not (is_whole and (conversion.changes_rows or unreadable & self._followers))
            or unreadable & self._roots
        ):
            self._followers = set()
        self._skipped = {
            repartition_topic(program.name, node.name)
            for node in steps
            if self._followers and isinstance(node, RepartitionNode) and not node.is_inline
        }
        """The repartition topics whose waiting records the computed stores include."""
        self._changed |= {
            name for name, each in self._converters.items() if each.may_change_values and name not in changes
        }
        self._changed -= unreadable | self._followers
        self.is_needed = bool(self._changed or self._followers)

    def apply(self, producer: Producer, offsets: Commits) -> None:
        """Write the new state. All reading comes first, because it waits for open transactions, including this one."""
        application, cluster = self._program.name, self._cluster
        self._deployment.restore_offsets()
        names = self._changed & self._converters.keys()
        used = names | (self._roots | self._followers if self._followers else set())
        changelogs = {name: Changelog(cluster, changelog_topic(application, name)) for name in sorted(used)}
        old = {name: changelog.read() for name, changelog in changelogs.items()}
        new = {name: self._converted(name, old[name]) if name in names else old[name] for name in old}
        rows = self._recompute(old, new) if self._followers else []
        resent = {
            topic: self._waiting_partials(name, topic)
            for name, topic in self._parts.partial_moves.items()
            if name in names and topic in cluster.topics
        }
        committed = backend_of(cluster).coordinator.committed(application, None)
        for topic in sorted({*self._skipped, *resent}.intersection(cluster.topics)):
            for partition in cluster.topic(topic):
                skip_to(offsets, committed, partition.topic_partition, partition.high_watermark)
        for name, changelog in changelogs.items():
            for number, changes in _differences(old[name], new[name]):
                changelog.append(producer, number, changes)
        for topic, number, (keys, values, times, _) in [
            *rows,
            *(one for some in resent.values() for one in some),
        ]:
            producer.send_columns(topic, values, keys, timestamps=times, partition=number)
        entries = {
            name: self._parts.stores[name].signature for name in sorted(self._changed | self._followers)
        }
        entries |= {MANIFEST: msgspec.json.encode(self._next_manifest(set(resent))).decode()}
        for key, text in (entries | {CONVERTED: self._conversion.version}).items():
            producer.send(stores_topic(application), text.encode(), key=key.encode())

    def _next_manifest(self, resent: set[str]) -> Manifest:
        parts, manifest = self._parts, self._manifest
        stores = {name: parts.stores[name] for name in self._changed | self._followers}
        is_complete = all(
            (stores.get(name) or manifest.stores.get(name, store)).signature == store.signature
            for name, store in parts.stores.items()
        )
        moves = {
            topic: parts.moves[topic] for topic in (parts.moves if is_complete else resent | self._skipped)
        }
        return replace(manifest, stores=manifest.stores | stores, moves=manifest.moves | moves)

    # -- aggregations ----------------------------------------------------------------------------------------

    def _converted(self, name: str, contents: Contents) -> Contents:
        """Return the entries of an aggregation in their current form."""
        spec, convert = self._program.topology.stores[name][0], self._converters[name].converted
        converted = {
            number: _live(with_states(spec, entries, convert)) for number, entries in contents.items()
        }
        for entries in converted.values():
            for position in self._converters[name].of_members:
                self._convert_members(name, position, entries)
        return converted

    def _convert_members(self, name: str, position: int, entries: Entries) -> None:
        """Replace the sorted values of one aggregate over a table, and the results that are read from them."""
        spec, part = self._program.topology.stores[name][0], self._program.aggregates[name].parts[position]
        assert isinstance(part, OfSorted)
        format, member_format = spec.format.exact, Store(name, spec.format).members.format
        stored = {
            key: member_format.decode_one(data or b"")
            for key, (data, _) in entries.items()
            if key.startswith(MEMBER_MARK)
        }
        groups: dict[tuple[bytes, int | None], list[Any]] = {}
        for key, group, values in sorted_members(stored, position):
            del entries[key]
            start_ms = None if spec.windows is None else split_key(key)[1]
            groups.setdefault((group, start_ms), []).extend(
                map(self._converters[name].of_members[position], values)
            )
        for (group, start_ms), values in groups.items():
            (key,) = windowed_keys([group], start_ms)
            data, time = entries[key]
            state, members = list(format.decode_one(data or b"")), Members(Store(name, format), None, [group])
            (state[position],) = part.updated(members, position, [None], [values], None)
            entries[key] = format.encode_one(state), time
            for own, member in zip(
                windowed_keys(list(members.changed), start_ms), members.changed.values(), strict=True
            ):
                entries[own] = member_format.encode_one(member), time

    def _waiting_partials(self, name: str, topic: str) -> list[tuple[str, int, ChangelogRecords]]:
        """Return the unprocessed records of an aggregation's repartition topic in their current form."""
        aggregates = self._program.aggregates[name]
        codec = PartialCodec(aggregates)

        def convert(key: bytes, partial: AggregateState) -> AggregateState:
            partial = self._converters[name].converted(key, partial)
            for position, of_value in self._converters[name].of_members.items():
                partial[position] = partial[position] and list(map(of_value, partial[position]))
            return with_decimals(aggregates, partial)

        earlier = self._manifest.partials.get(self._cluster.topic(topic).topic_id, [])
        batches = []
        fields = ("key", "value", "timestamp")
        for part in read_committed(self._cluster, topic, self._deployment.facts.committed, fields):
            values: list[bytes | None] = []
            for key, data, offset in zip(part.keys or (), part.values or (), part.offsets, strict=True):
                starts, added, removed, record = msgspec.msgpack.decode(data or b"")
                edits = [each.rearrangement for each in earlier if offset < each.ends[part.partition]]
                sides = [codec.unpacked(side, list(filter(None, edits))) for side in (added, removed)]
                sides = [None if side is None else codec.packed(convert(key or b"", side)) for side in sides]
                values.append(msgspec.msgpack.encode((starts, *sides, record)))
            keys: list[Any] = list(part.keys or ())
            batches.append(
                (topic, part.partition, ChangelogRecords(keys, values, list(part.timestamps or ())))
            )
        return batches

    # -- stores that follow tables ---------------------------------------------------------------------------

    def _recompute(
        self, old: Mapping[str, Contents], new: dict[str, Contents]
    ) -> list[tuple[str, int, ChangelogRecords]]:
        """Put the entries of the followers into `new`, and return the corrections of the output."""
        program = self._conversion.build()
        deployment_of(program, self._cluster)  # adds the same repartition steps as in the other instance
        options: dict[str, Any] = {"log_retention_ms": -1, "message_max_bytes": RECORD_BYTES_MAX}
        with open_cluster(":memory:", sync="off", runtime=runtime_of(self._cluster), **options) as scratch:
            for topic in {*program.outputs, *self._skipped}.intersection(self._cluster.topics):
                scratch.create_topic(topic, len(self._cluster.topic(topic)))
            app = HookedStreams(scratch, program.name, None, exactly_once=True)  # with SQL's rules for NULL
            app.program.options = replace(app.program.options, on_error=self._conversion.on_error)
            steps = _from_stored_rows(program, self._parts.tables)
            for node in (node for node in program.topology.nodes if node in steps):
                if node.store is not None and node.store.name in self._roots:
                    name = node.store.name
                    rows = {
                        number: _in_current_form(program, name, some) for number, some in new[name].items()
                    }
                    _fill(app, node, self._parts.partitions[name], rows)
                app.program.topology.add(node)
            app.program.outputs.update(program.outputs)
            app.run(stop_at_end=True)
            for name in self._followers:
                new[name] = Changelog(scratch, changelog_topic(program.name, name)).read()
            results = {topic: Changelog(scratch, topic).read() for topic in program.outputs}
        stale = {key for name in self._followers for entries in old[name].values() for key in entries}
        for name in self._followers & self._converters.keys():
            stale -= self._keep_emptied(name, old[name], new[name])
        corrections = []
        for topic, contents in results.items():
            before = Changelog(self._cluster, topic).read()
            for number, entries in before.items():  # A row that the old stores do not explain is another's.
                others = {key: entry for key, entry in entries.items() if key not in stale}
                contents[number] = others | contents.get(number, {})
            corrections += [
                (topic, number, as_records(changes)) for number, changes in _differences(before, contents)
            ]
        return corrections

    def _keep_emptied(self, name: str, old: Contents, new: Contents) -> set[bytes]:
        """Add the groups that have remained without rows to an aggregation, and return their keys."""
        format = self._program.topology.stores[name][0].format.exact
        emptied = set()
        for number, entries in old.items():
            for key, (data, time) in entries.items():
                if not data or key.startswith(MEMBER_MARK) or key in new.setdefault(number, {}):
                    continue
                if (state := self._converters[name].emptied(key, format.decode_one(data))) is not None:
                    new[number][key] = format.encode_one(state), time
                    emptied.add(key)
        return emptied


def _from_stored_rows(program: RunnableProgram, tables: Mapping[str, frozenset[str]]) -> set[Node]:
    """Return the steps from the stored tables to the sinks, or none if the results depend on anything else."""

    def is_root(node: Node) -> bool:
        return (
            node.store is not None and node.kind in ("to_table", "aggregate") and not tables[node.store.name]
        )

    sinks = [node for node in program.topology.nodes if node.kind == "to"]
    steps = reached(sinks, lambda node: () if is_root(node) else node.parents)
    return set() if any(node.topic or node.has_stream_time for node in steps) else steps


def _fill(app: Streams, root: Node, partitions: int, contents: Contents) -> None:
    """Make the step of a table read some entries, instead of its input."""
    spec = root.store
    assert spec is not None
    app.cluster.create_topic(topic := f"{spec.name}.rows", partitions)
    with internal_producer(app.cluster, max_request_size=RECORD_BYTES_MAX) as producer:
        for number, entries in contents.items():
            for key, (data, time) in entries.items():
                if not key.startswith(MEMBER_MARK):
                    producer.send(topic, data, key=key, partition=number, timestamp=time)

    def decode(rows: RowBatch) -> RowBatch:
        return rows.with_values(spec.format.exact.decode(rows.shown))

    source = app.stream(topic, key="bytes", value="bytes").node
    decoder = app.program.add(Node("decode", [source], lambda _: decode, asks=[VALUES]))
    root.parents, root.open = (decoder,), kept(decoder, spec, root.kind, False).open


def _in_current_form(program: RunnableProgram, name: str, entries: Entries) -> Entries:
    """Return the entries of a store as the application will have them once it has started."""
    if (forms := old_forms_of(program, name)) is None:
        return entries
    old = {key: entry for key, entry in entries.items() if forms.is_old(key, entry[0] or b"")}
    return _live(entries | forms.converted(old))


def _live(entries: Entries) -> Entries:
    return {key: entry for key, entry in entries.items() if entry[0] is not None}


def _differences(old: Contents, new: Contents) -> Iterator[tuple[int, Entries]]:
    """Yield the changes that turn each partition's old entries into the new ones."""
    for number in sorted(old.keys() | new.keys()):
        before, after = old.get(number, {}), new.get(number, {})
        changes: Entries = {key: (None, time) for key, (_, time) in before.items() if key not in after}
        for key, (data, time) in after.items():
            was, was_ms = before.get(key, (None, time))
            if data != was:
                changes[key] = data, max(time, was_ms)
        if changes:
            yield number, changes
