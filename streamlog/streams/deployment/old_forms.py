"""The forms in which earlier releases stored an application, and their conversions. No other module knows them.

    before 0.1.0   sessions, sliding    one JSON list of all entries, under the plain key
                   stream joins         a changelog record for each record: <key>@<timestamp>#<number><L or R>
                   sums, averages       a Decimal as a string, also in the partials of a repartition topic
                   distinct counts      the list of values as the state, and no members
                   the manifest         none, and one repartition topic for several steps with the same name
    0.4.0          distinct             the expiry minus the deadline in binary, with spaces for 0 and tabs for 1

`upgrade.upgrade_forms` appends the converted entries to a changelog when an application starts. Until then, a replica
converts them in memory. The old records stay in the changelog until they are compacted, so a store skips keys of
other forms.
"""

from collections.abc import Collection
from decimal import Decimal
from typing import Any, Final, Protocol

import msgspec
from msgspec.structs import replace

from streamlog.record import Headers
from streamlog.streams.deployment.comparison import Facts, known_manifest
from streamlog.streams.deployment.manifest import EarlierPartials, StorePart
from streamlog.streams.rows.topology import RepartitionNode, StoreSpec, repartition_topic, upstream_of
from streamlog.streams.steps.aggregates.functions import Average, Sum
from streamlog.streams.steps.aggregates.members import DistinctCount, Members
from streamlog.streams.steps.distinct import encode_entry
from streamlog.streams.steps.sessions import KeyWindows
from streamlog.streams.tasks.join_buffer import BufferedBlock, BufferedRecord, unpack_block
from streamlog.streams.tasks.key_window_store import ENTRY_MARK, changelog_key
from streamlog.streams.tasks.store import MEMBER_MARK, Store, split_key, windowed_keys
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.streams.builder import ProgramBuilder
lazy from streamlog.streams.deployment.parts import Parts
lazy from streamlog.streams.deployment.rewriting import Entries
lazy from streamlog.streams.rows.typedefs import AggregateState
lazy from streamlog.streams.steps.aggregates import Aggregates

_TO_BITS: Final = bytes.maketrans(b" \t", b"01")
_FIRST_BLOCK: Final = 1 << 40
"""The block number of the first converted join record, which is above any that is in use."""
_unpack_with_headers: Final = msgspec.msgpack.Decoder(tuple[Headers, bytes]).decode


class OldForms(Protocol):
    """The conversion of one store's changelog entries."""

    def is_old(self, key: bytes, value: bytes) -> bool:
        """Return whether a record has an old form. This is called for each record, in the changelog's order."""

    def converted(self, entries: Entries) -> Entries:
        """Return the entries and tombstones that replace the old entries of a partition."""


def old_forms_of(program: ProgramBuilder, name: str) -> OldForms | None:
    """Return the conversion for a store, or None if its kind has always had the same form."""
    spec, node = program.topology.stores[name]
    if node.kind == "distinct":
        return _OldDistinctEntries()
    if spec.join_ms is not None:
        return _OldJoinRecords(spec.join_ms)
    states = _OldStates(spec, program.aggregates[name]) if name in program.aggregates else None
    return states if states and (states.has_boxes or states.has_sums or states.has_counts) else None


class _OldDistinctEntries:
    def is_old(self, key: bytes, value: bytes) -> bool:
        return value[-1:].isspace()

    def converted(self, entries: Entries) -> Entries:
        return {key: (value and self._encoded(value), time) for key, (value, time) in entries.items()}

    def _encoded(self, value: bytes) -> bytes:
        digits = value.rstrip()
        return encode_entry(int(digits), int(digits) + int(value[len(digits) :].translate(_TO_BITS), 2))


# -- stream joins --------------------------------------------------------------------------------------------


class _OldJoinRecords:
    """The conversion of a join's single records to blocks.

    A value starts with "=" if the record is settled, and otherwise with "?", or with "!" if it has headers.
    """

    def __init__(self, keep_ms: int) -> None:
        self._keep_ms = keep_ms
        self._has_singles = False
        self._settled: set[tuple[int, bytes, int, int]] = set()
        """The records that later blocks have settled. A converted record comes after those blocks."""

    def is_old(self, key: bytes, value: bytes) -> bool:
        if b"@" in key:
            self._has_singles = True
        elif self._has_singles:
            self._settled.update(unpack_block(value).settled)
        return b"@" in key

    def converted(self, entries: Entries) -> Entries:
        converted: Entries = {}
        for number, (name, (flagged, time)) in enumerate(entries.items(), _FIRST_BLOCK):
            assert flagged is not None
            key, _, rest = name.rpartition(b"@")
            side, position = int(rest.endswith(b"R")), int(rest[rest.index(b"#") + 1 : -1])
            headers, value = _unpack_with_headers(flagged[1:]) if flagged[:1] == b"!" else ((), flagged[1:])
            records = (BufferedRecord(time, position, value),)
            block = BufferedBlock(number, side, time + self._keep_ms, (key,), records)
            if flagged[:1] != b"=" and (side, key, time, position) not in self._settled:
                block.unmatched = ((0, headers),)
            converted[name] = None, time
            converted[b"%dB" % number] = msgspec.msgpack.encode(block), time
        return converted


# -- aggregations --------------------------------------------------------------------------------------------


def without_lists(entries: Entries) -> Entries:
    """Replace each list of a key's sessions or sliding entries by a tombstone and a record for each entry."""
    converted = dict(entries)
    for key, (value, time) in entries.items():
        if value is not None and ENTRY_MARK not in key:
            converted[key] = None, time
            for *times, state in msgspec.json.decode(value, type=list[list[msgspec.Raw]]):
                first_ms, last_ms = int(bytes(times[0])), int(bytes(times[-1]))
                box = b"[]" if bytes(state) == b"null" else b"[%b]" % bytes(state)
                converted[changelog_key(key, first_ms, last_ms)] = box, time
    return converted


def with_decimals(aggregates: Aggregates, state: AggregateState) -> AggregateState:
    """Return a state or partial with Decimals in place of the strings of its sums, or itself if it has none."""
    row = [state] if aggregates.is_single else list(state or [None] * len(aggregates.parts))
    is_old = False
    for position, (part, value) in enumerate(zip(aggregates.parts, row, strict=True)):
        if isinstance(part, Sum) and type(value) is str:
            row[position], is_old = Decimal(value), True
        elif isinstance(part, Average) and value and type(value[0]) is str:
            row[position], is_old = [Decimal(value[0]), value[1]], True
    return state if not is_old else row[0] if aggregates.is_single else row


class _OldStates:
    """The conversion of one aggregation's entries."""

    def __init__(self, spec: StoreSpec, aggregates: Aggregates) -> None:
        self._spec, self._aggregates, self._format = spec, aggregates, spec.format.exact
        self._counts = [
            (position, part)
            for position, part in enumerate(aggregates.parts)
            if isinstance(part, DistinctCount)
        ]
        self.has_boxes = isinstance(spec.windows, KeyWindows)
        self.has_sums = any(isinstance(part, (Sum, Average)) for part in aggregates.parts)
        self.has_counts = bool(self._counts)

    def is_old(self, key: bytes, value: bytes) -> bool:
        if self.has_boxes and ENTRY_MARK not in key:
            return True
        try:
            return bool(self._changes(key, value))
        except TypeError, ValueError, LookupError, ArithmeticError:
            return False  # it has the aggregates of an earlier version of the program, and a later record replaces it

    def converted(self, entries: Entries) -> Entries:
        converted = without_lists(entries) if self.has_boxes else dict(entries)
        for key, (value, time) in list(converted.items()):
            if value is not None:
                converted |= {own: (data, time) for own, data in self._changes(key, value).items()}
        return converted

    def _changes(self, key: bytes, value: bytes) -> dict[bytes, bytes | None]:
        """Return the new value of an entry and those of its members, or nothing if it has the current form."""
        may_be_old = (self.has_sums and b'"' in value) or (self.has_counts and b"[" in value)
        if not may_be_old or key.startswith(MEMBER_MARK):
            return {}
        old = self._format.decode_one(value[1:-1] if self.has_boxes else value)
        state, is_single = with_decimals(self._aggregates, old), self._aggregates.is_single
        row = [state] if is_single else list(state)
        changes: dict[bytes, bytes | None] = {}
        if lists := [(position, part) for position, part in self._counts if type(row[position]) is list]:
            group, start_ms = (key, None) if self._spec.windows is None else split_key(key)
            members = Members(Store(self._spec.name, self._format), None, [group])
            for position, part in lists:
                (row[position],) = part.updated(members, position, [None], [row[position]], None)
            bits = (b"%d" % bits for bits in members.changed.values())
            changes = dict(zip(windowed_keys(list(members.changed), start_ms), bits, strict=True))
        elif state is old:
            return {}
        data: Any = self._format.encode([row[0] if is_single else row])[0]
        return changes | {key: b"[%b]" % data if self.has_boxes else data}


# -- the manifest --------------------------------------------------------------------------------------------


def with_manifest(program: ProgramBuilder, cluster: Cluster, parts: Parts, facts: Facts) -> Facts:
    """Give an application that has changelogs but no manifest the one that they imply.

    The parts of a store's definition that its signature leaves out are trusted. The next start records the manifest.
    """
    signatures = facts.recorded.signatures
    names = [name for name in {**signatures, **parts.stores} if facts.has_changelog(name)]
    if facts.recorded.manifest is not None or not names:
        return facts
    manifest = replace(known_manifest(parts, facts), without_none=names)
    mixed = _mixed_stores(program, facts.written)
    for name in names:
        store = parts.stores.get(name) or StorePart("", is_generated=True)
        store = replace(store, signature=signatures.get(name, store.signature), is_lasting=False)
        manifest.stores[name] = replace(store, is_retired=True, flaw=mixed[name]) if name in mixed else store
    for topic in facts.written.intersection(parts.partial_moves.values()):
        move = cluster.topic(topic)
        manifest.partials[move.topic_id] = [EarlierPartials([part.high_watermark for part in move], None)]
    return facts._replace(recorded=facts.recorded._replace(manifest=manifest))


def _mixed_stores(program: ProgramBuilder, written: Collection[str]) -> dict[str, str]:
    """Describe what is wrong with each store that comes after a repartition topic that several steps wrote to."""
    return {
        name: f"is wrong: an earlier release mixed several steps' records in {topic!r}"
        for move in program.topology.nodes
        if isinstance(move, RepartitionNode) and move.namesakes
        if (topic := repartition_topic(program.name, move.name)) in written
        for name, (_, node) in program.topology.stores.items()
        if upstream_of([node]) & {move, *move.namesakes}
    }
