"""Read materialized tables from the state store of a local query instead of from its output topic.

    SELECT * FROM per_page WHERE page = '/cart'                          key lookup
    SELECT * FROM per_page WHERE page BETWEEN '/a' AND '/b'              key range scan
    SELECT * FROM per_minute WHERE page = '/cart' AND windowstart > ?    window range scan for one key

States are converted to rows by the same code that writes the output topic, so both give the same result. The
store evicts old windows and the topic does not, so the topic is read unless a condition on `windowstart`
limits the query to windows that are still retained. The topic is also read if converting a state again could
give another row: its results call NOW() or a similar function.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import suppress
from copy import copy
from functools import partial
from typing import Any, Final

import msgspec

from streamlog.client.cluster.cluster import Cluster
from streamlog.columns import Columns
from streamlog.errors import IllegalStateError, SqlError
from streamlog.sql import syntax
from streamlog.sql.columns.scan import Scan
from streamlog.sql.columns.topic_source import NO_PARTITION, TopicSource
from streamlog.sql.formats.column_decoders import identifying
from streamlog.sql.functions.held_types import STANDARD_UUID, TIME_TEXT
from streamlog.sql.functions.types import SqlType
from streamlog.sql.functions.uuids import is_other_spelling
from streamlog.sql.parsing.tree_transforms import conditions_of
from streamlog.sql.typedefs import Block, Parameters
from streamlog.values.described_values import BINARY_FORMATS
lazy from streamlog.sql.columns.time_strings import is_time_string, spelling_range
lazy from streamlog.sql.context import Context
lazy from streamlog.sql.persistent.catalogue.entries import CatalogueEntry
lazy from streamlog.sql.persistent.common.volatility import is_deterministic
lazy from streamlog.sql.persistent.simple.group_by import NULL_STORE, STORE
lazy from streamlog.sql.persistent.simple.query import SimpleQuery
lazy from streamlog.sql.pull.key_lookup import KeyLookup
lazy from streamlog.streams.for_sql.programs import Streams
lazy from streamlog.streams.for_sql.running import StoreView
lazy from streamlog.values.keys import written_key

_KEYS: Final = ("STRING", "INTEGER", "BIGINT")
"""Types for which equal values serialize to equal keys."""
_MIRRORED: Final = {"=": "=", "<": ">", ">": "<", "<=": ">=", ">=": "<="}


class _Batch(msgspec.Struct):
    """The parts of a batch that `Groups.results` reads."""

    stored_keys: list[bytes]
    records: list[Any]


class _Compared(msgspec.Struct):
    """A comparison of a column with a constant in a WHERE clause."""

    column: str
    sign: str
    value: syntax.Literal | syntax.Parameter


class MaterializedTable:
    """The result table of a persistent query with GROUP BY."""

    named = None

    def __init__(
        self, topic: TopicSource, persistent: SimpleQuery, app: Callable[[], Streams | None]
    ) -> None:
        """Set up access to the table.

        Args:
            topic: The query's output topic.
            persistent: The query.
            app: A function that returns the query's running or last finished application in this process.
        """
        self.topic, self._app = topic, app
        assert persistent.groups is not None
        self._results = persistent.groups.results
        self._is_windowed = persistent.query.window is not None
        groups = {f"group {number}": number for number in range(len(persistent.plan.groups))}
        self._groups = {
            name: groups[column.expression.name]
            for name, column in zip(topic.shown, persistent.plan.selected, strict=False)
            if isinstance(column.expression, syntax.Name) and column.expression.name in groups
        }
        """The result columns that are part of the key, with their positions in it."""
        self._types = [persistent.plan.rows.check(group).type for group in persistent.plan.groups]
        self._view: tuple[Streams, list[StoreView]] | None = None
        self._compared: list[_Compared] = []
        self.parameters: Parameters = ()
        self.lookup: KeyLookup | None = None

    @property
    def columns(self) -> Mapping[str, SqlType]:
        return self.topic.columns

    @property
    def shown(self) -> Sequence[str]:
        return self.topic.shown

    def narrowed(self, where: syntax.Expression | None, parameters: Parameters) -> MaterializedTable:
        """Return a copy that reads only the keys and windows that can match the WHERE clause."""
        found = (
            []
            if where is None
            else [comparison for part in conditions_of(where) for comparison in _compared(part)]
        )
        keys = (*self._groups, "windowstart")
        narrow = copy(self)
        narrow.parameters = parameters
        narrow._compared = [
            _Compared(key, comparison.sign, comparison.value)
            for comparison in found
            for key in keys
            if key == comparison.column
            or (key.upper() == comparison.column.upper() and comparison.column not in self.columns)
        ]
        return narrow

    def blocks(self, names: Sequence[str], follows: bool = False) -> Iterator[tuple[int, Block]]:
        parts = self.stored_rows() if not follows and self.topic.is_in_values(names) else None
        if parts is None:
            scan = Scan(self.topic)
            scan.lookup = self.lookup
            yield from self.topic.blocks(names, follows) if follows else scan.blocks(names)
        for part in parts or ():
            yield len(part), self.topic.block(part, names)

    def stored_rows(self) -> list[Columns] | None:
        """Return the rows that can match as records with keys and values, or None if the topic must be read."""
        if (app := self._app()) is None:
            return None
        if self._view is None or self._view[0] is not app:
            self._view = (
                app,
                [app.store(name) for name in (STORE, NULL_STORE) if name in app.program.aggregates],
            )
        found = None
        # The topic is read instead if the query has only just started, or has failed on the result of a group.
        with suppress(IllegalStateError, SqlError):
            found = self._stored(self._view[1])
        if found is None:
            return None
        keys, values = found
        if None in values:  # HAVING excludes these rows.
            keys = [key for key, value in zip(keys, values, strict=True) if value is not None]
            values = [value for value in values if value is not None]
        return (
            [Columns(self.topic.name, NO_PARTITION, range(len(keys)), None, [*keys], values)] if keys else []
        )

    def _stored(self, views: list[StoreView]) -> tuple[list[bytes], list[bytes | None]] | None:
        """Return keys and values in the topic's format, or None if some windows may have been evicted."""
        since_ms, until_ms = 0, None
        if any(comparison.column in self._groups for comparison in self._compared):
            views = views[:1]  # No comparison is true for NULL.
        if self._is_windowed:
            since_ms, until_ms = self._span()
            if since_ms < max(view.kept_since_ms for view in views):
                return None
        keys, states = [], []
        listed = self._listed_keys()
        for start, end in self._ranges() if listed is None else ((key, key + b"\0") for key in listed):
            for view in views:
                some_keys, some_states = view.written(start, end, since_ms, until_ms)
                keys += some_keys
                states += some_states
            if keys and listed is None:
                break
        return keys, self._results(_Batch(keys, states))  # type: ignore[arg-type]

    def _listed_keys(self) -> list[bytes] | None:
        """Return the keys of an IN condition in the store's order, if the topic has the same keys as the store."""
        layout = self.topic.key_layout
        if self.lookup is None or not self.lookup.has_list or layout is None or layout.format != "PLAIN":
            return None
        keys = self.lookup.keys() if all(type.name in (*_KEYS, "ANY") for type in self._types) else None
        return None if keys is None else sorted(key for key in keys if key is not None)

    def _value(self, comparison: _Compared) -> Any:
        return (
            self.parameters[comparison.value.number]
            if isinstance(comparison.value, syntax.Parameter)
            else comparison.value.value
        )

    def _is_plain(self, comparison: _Compared, number: int) -> bool:
        """Return whether a grouping string that holds another type is still compared by its text."""
        held = self._types[number].holds
        return held == TIME_TEXT or (held == STANDARD_UUID and not is_other_spelling(self._value(comparison)))

    def _ranges(self) -> Iterator[tuple[bytes, bytes | None]]:
        """Yield the range of keys that can match the conditions. The end is exclusive.

        A key with a time string is followed by the range of its other spellings, to read if the key does not exist.
        """
        values: dict[int, Any] = {}
        start, end = b"", None
        for comparison in self._compared:
            number = self._groups.get(comparison.column)
            if number is None or (self._types[number].holds and not self._is_plain(comparison, number)):
                continue
            value, type = self._value(comparison), self._types[number].name
            if comparison.sign == "=" and (type in _KEYS or (type == "ANY" and isinstance(value, str))):
                (values[number],) = identifying([value], self._types[number])
            # Strings sort in the same order as their UTF-8 bytes.
            elif type == "STRING" and len(self._types) == 1 and isinstance(value, str):
                if is_time_string(value):
                    value = spelling_range(value)[comparison.sign in ("<", "<=")]
                limit = value.encode() + b"\0" * (comparison.sign in (">", "<="))
                if comparison.sign in (">", ">="):
                    start = max(start, limit)
                else:
                    end = limit if end is None else min(end, limit)
        if len(values) < len(self._types):
            yield start, end
            return
        several = [values[number] for number in range(len(self._types))]
        key = written_key(several[0] if len(several) == 1 else several)
        yield key, key + b"\0"
        if (time := next(filter(is_time_string, several), None)) is not None:
            before = several[: several.index(time)]
            start, end = (
                written_key(day) if len(several) == 1 else written_key([*before, day]).removesuffix(b'"]')
                for day in spelling_range(time)
            )
            yield start, end

    def _span(self) -> tuple[int, int | None]:
        """Return the range of window start times that can match the conditions. The end is exclusive."""
        since_ms, until_ms = 0, None
        for comparison in self._compared:
            value = self._value(comparison)
            if comparison.column != "windowstart" or not isinstance(value, int):
                continue
            if comparison.sign in ("=", ">", ">="):
                since_ms = max(since_ms, value + (comparison.sign == ">"))
            if comparison.sign in ("=", "<", "<="):
                end_ms = value + (comparison.sign != "<")
                until_ms = end_ms if until_ms is None else min(until_ms, end_ms)
        return since_ms, until_ms


class MaterializedTables:
    """The materialized tables of the queries in this process."""

    def __init__(self, context: Context) -> None:
        self._context = context
        self._tables: dict[str, tuple[int, MaterializedTable | None]] = {}

    def table(self, name: str) -> MaterializedTable | None:
        """Return the named materialized table, or None if it must be read from its topic.

        A table is read from its topic if the cluster is remote, or unless this process has computed all of it.
        """
        context = self._context
        if type(context.cluster) is not Cluster or context.workers.app(name) is None:
            return None
        entry = context.catalogue.find(name)
        if entry is None or not entry.query or entry.is_paused:
            return None
        end = context.catalogue.end
        if self._tables.get(entry.name, (-1, None))[0] != end:
            self._tables[entry.name] = end, self._build(entry)
        return self._tables[entry.name][1]

    def _build(self, entry: CatalogueEntry) -> MaterializedTable | None:
        context = self._context
        persistent = context.planner.query(entry)
        if not isinstance(persistent, SimpleQuery):
            return None
        if not persistent.plan.is_grouped or persistent.query.emit == "FINAL":
            return None
        results = [persistent.plan.having, *(column.expression for column in persistent.plan.selected)]
        if not all(map(is_deterministic, filter(None, results))):
            return None
        declared = entry.declared
        if declared.keys.needs_conversion or declared.event_time is not None:
            return None
        if declared.target_class is not None and declared.target_class.format in BINARY_FORMATS:
            return None
        persistent.application(context.cluster, entry.name, declared)
        topic = context.planner.topic(declared.topic, declared)
        return MaterializedTable(topic, persistent, partial(context.workers.app, entry.name))


def _compared(part: syntax.Expression) -> list[_Compared]:
    """Extract the comparisons between a column and a constant from a condition."""
    constants = (syntax.Literal, syntax.Parameter)
    if isinstance(part, syntax.Binary) and part.operator in _MIRRORED:
        if isinstance(part.left, syntax.Name) and isinstance(part.right, constants):
            return [_Compared(part.left.name, part.operator, part.right)]
        if isinstance(part.right, syntax.Name) and isinstance(part.left, constants):
            return [_Compared(part.right.name, _MIRRORED[part.operator], part.left)]
    if isinstance(part, syntax.Between) and not part.is_not and isinstance(part.operand, syntax.Name):
        limits = ((">=", part.low), ("<=", part.high))
        return [
            _Compared(part.operand.name, sign, limit)
            for sign, limit in limits
            if isinstance(limit, constants)
        ]
    return []
