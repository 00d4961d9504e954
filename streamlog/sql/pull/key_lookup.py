"""Read only the records whose keys a pull query names, as in `key = ?` or `key IN (...)`.

    a table           the replica or the index that `Topic.get` uses
    an event store    its key index, like any other topic with `index=true`
    another topic     a scan that compares the keys before any value is decoded

A lookup may return too many records, because the query still evaluates its condition on them. It is not used where
it could miss one: with values that SQL converts before it compares them, or rows that depend on more than their key.
"""

from __future__ import annotations

import re
from collections.abc import Iterable, Iterator, Sequence
from datetime import date
from itertools import compress, groupby, product
from math import prod
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final

from msgspec.structs import replace

from streamlog.client.cancellation import check_cancelled
from streamlog.client.events.reading import has_key_index, records_between
from streamlog.client.reading import key_forms
from streamlog.client.reading.indexed_keys import UNUSABLE, IndexedKeys, has_index, search_for
from streamlog.client.reading.log_follower import ALL_FIELDS, LogFollower, stable_ranges
from streamlog.client.reading.record_decoder import AS_STORED, Spelling, records_in
from streamlog.client.topics.stored_rows import Check
from streamlog.client.topics.table_replica import replica_of
from streamlog.columns import Columns, columns_of
from streamlog.sql import syntax
from streamlog.sql.columns.coercion import parse_constant
from streamlog.sql.columns.membership import InSet
from streamlog.sql.columns.ranges import constant_of
from streamlog.sql.columns.time_strings import is_time_string
from streamlog.sql.functions.types import ANY, STRING, SqlType
from streamlog.sql.parsing.tree_transforms import conditions_of
from streamlog.sql.persistent.catalogue.keys import EITHER, KeyLayout
from streamlog.sql.typedefs import Parameters
from streamlog.values.keys import NULL_WINDOW_TEXT

if TYPE_CHECKING:
    from streamlog.record import Record
    from streamlog.sql.columns.cached_scan import Equality
    from streamlog.sql.columns.plan import ExpressionEvaluator
    from streamlog.sql.columns.topic_source import TopicSource

KEYS_MAX: Final = 10_000
_CLASSES: Final = {"STRING": str, ANY: str, "INTEGER": int, "BIGINT": int, "DATE": date, "BYTES": bytes}
"""The types of key columns, each with the class whose values are equal in SQL only if they are in Python."""
_INTEGERS: Final = {"INTEGER": range(-(2**31), 2**31), "BIGINT": range(-(2**63), 2**63)}
_SURROGATE: Final = re.compile("[\ud800-\udfff]")
_TEXT: Final = KeyLayout((("key", STRING),))
_FORMS: Final = {
    **{("INTEGER", format): key_forms.SQL_INTEGER for format in ("PLAIN", "JSON", EITHER)},
    **{("BIGINT", format): key_forms.SQL_BIGINT for format in ("PLAIN", "JSON", EITHER)},
    ("BIGINT", "KAFKA"): key_forms.SQL_BINARY_BIGINT,
    ("STRING", "PLAIN"): key_forms.SQL_STRING,
    ("STRING", "KAFKA"): key_forms.SQL_STRING,
    ("STRING", EITHER): key_forms.SQL_UNQUOTED_STRING,
}
"""The types and formats of the keys that can use the index of `index=true`."""


def key_lookup(
    topic: TopicSource, where: syntax.Expression, rows: ExpressionEvaluator, parameters: Parameters
) -> KeyLookup | None:
    """Return the lookup for a validated condition, or None unless that lists the values of all key columns."""
    layout = _layout_of(topic)
    if topic.cluster is None or topic.event_time is not None or topic.has_registered_keys:
        return None
    listed: dict[str | None, Sequence[syntax.Expression]] = {}
    for condition in conditions_of(where):
        for operand, values in _equalities(condition):
            if isinstance(operand, syntax.Name) and not rows.used(values):
                (name,) = rows.used([operand])
                listed[name if name == topic.result_key else topic.key_column(name)] = values
    if not all(name in listed and type.name in _CLASSES for name, type in layout.columns):
        return None
    return KeyLookup(topic, [listed[name] for name in layout.names], rows, parameters)


def equalities_in(where: syntax.Expression, rows: ExpressionEvaluator, topic: TopicSource) -> list[Equality]:
    """Return the columns that must equal one of some strings or integers, which SQL compares as Python does."""
    found: list[Equality] = []
    for condition in conditions_of(where):
        for operand, nodes in _equalities(condition):
            if isinstance(operand, syntax.Name) and not rows.used(nodes):
                (name,) = rows.used([operand])
                values = [constant_of(node, rows) for node in nodes]
                kind = _CLASSES.get(topic.columns.get(name, STRING).name)
                kinds = set(map(type, values))
                is_exact = kinds == {int} or (kinds == {str} and not any(map(is_time_string, values)))
                if is_exact and (kinds == {kind} or topic.columns[name].name == ANY):
                    found.append((name, values))
    return found


def _layout_of(topic: TopicSource) -> KeyLayout:
    if topic.result_key is not None:
        return KeyLayout(((topic.result_key, topic.columns[topic.result_key]),))
    return topic.key_layout or _TEXT


def _equalities(condition: syntax.Node) -> Iterator[tuple[syntax.Expression, Sequence[syntax.Expression]]]:
    """Yield each operand that must equal one of some values."""
    if isinstance(condition, syntax.Binary) and condition.operator == "=":
        yield from ((condition.left, [condition.right]), (condition.right, [condition.left]))
    elif isinstance(condition, syntax.In) and not condition.is_not:
        yield condition.operand, condition.values
    elif (
        isinstance(condition, InSet)
        and not condition.is_not
        and len(values := condition.members.values) <= KEYS_MAX
    ):
        yield condition.operand, list(map(syntax.Literal, values))


class KeyLookup:
    """The keys of one topic that a query can match."""

    def __init__(
        self,
        topic: TopicSource,
        listed: list[Sequence[syntax.Expression]],
        rows: ExpressionEvaluator,
        parameters: Parameters,
    ) -> None:
        assert topic.cluster is not None
        self.parameters = parameters
        self.has_list = any(len(values) > 1 for values in listed)
        self._topic = topic
        self._cluster = topic.cluster
        self._listed = listed
        self._rows = rows
        layout = _layout_of(topic)
        self._types = [type for _, type in layout.columns]
        # Writing a key with a registered schema could register that schema.
        self._write = (layout if layout.registered is None else layout.as_plain()).write
        name = repr(replace(layout, registered=None)), topic.reading and topic.reading.key_format
        self.spelling = (
            AS_STORED
            if topic.key_layout is None
            else Spelling(name, self._canonical_keys, self._identify, _forms_of(topic, layout))
        )
        self.is_indexed = not topic.keeps_copies and (
            topic.is_table or self._has_lookup_index() or has_key_index(self._cluster, topic.name)
        )

    def _has_lookup_index(self) -> bool:
        return self.spelling.forms is not None and has_index(self._cluster, self._topic.name)

    def keys(self) -> set[bytes | None] | None:
        """Return the canonical keys for the present parameters, or None if the query must compare all keys itself.

        They include None, so that the query gets the keys that it cannot read, and warns of them.
        """
        columns = [
            [self._value(node, type) for node in nodes if not self._is_null(node)]
            for nodes, type in zip(self._listed, self._types, strict=True)
        ]
        if prod(map(len, columns)) > KEYS_MAX or any(
            is_time_string(value) or (type(value) is str and value.startswith(NULL_WINDOW_TEXT))
            for some in columns
            for value in some
        ):
            return None
        keys = self._written(list(product(*columns)))
        if None in keys:
            return None
        return {*keys, None}

    def indexed(self, keys: set[bytes | None], fields: set[str], check: Check | None) -> list[Columns] | None:
        """Return the records of some keys. Return None if other records matter, as when a table's fail `check`."""
        topic = self._topic
        if not topic.is_table:
            history = (
                self._history(keys, with_keyless=check is not None) if self._has_lookup_index() else None
            )
            if history is None and has_key_index(self._cluster, topic.name):
                history = self._events(keys)
            if history is None:
                return None
            return list(topic.without_copies(_by_partition(history, fields | {"headers"}), fields))
        if topic.captured_table() is not None:
            return None
        found = replica_of(self._cluster, topic.name).find(keys, self.spelling, check)
        records = found.records
        parts = _by_partition(records, fields)
        if any(len(part) > 1 and topic.has_equal_keys(part) for part in parts):
            parts = _by_partition(sorted(records, key=attrgetter("partition", "offset")), fields)
        return parts if found.is_regular else None

    def _history(self, keys: set[bytes | None], with_keyless: bool) -> list[Record] | None:
        """Return the records that a scan would select, from the index of `index=true`, or None if that is unusable."""
        assert self.spelling.forms is not None
        search = search_for(keys, self.spelling.forms, with_keyless)
        index = IndexedKeys(self._cluster, self._topic.name)
        follower = LogFollower(self._cluster, self._topic.name)
        topic_id, views = follower.views()
        records: list[Record] = []
        empty = index.partitions_without(topic_id, views, search)
        ranges = {number: offsets for number, offsets in stable_ranges(views).items() if number not in empty}
        try:
            for number, offsets in ranges.items():
                for page, _ in index.pages(topic_id, number, offsets, search):
                    check_cancelled()
                    records += records_in(self.spelling.select(page, keys))
        except UNUSABLE:
            return None
        for part in follower.replacements(list(stable_ranges(views).items()), views):
            records += records_in(self.spelling.select(part, keys))
        return records

    def _events(self, keys: set[bytes | None]) -> list[Record]:
        """Read the index of every partition, because producers can put a key in any of them."""
        cluster = self._cluster
        name = self._topic.name
        if self.spelling is AS_STORED:
            views = LogFollower(cluster, name).views()[1]
            stored = [(number, key) for number in range(len(views)) for key in keys if key is not None]
        else:  # The index has only bytes. The last event of each key shows how it is spelled, such as 042 for 42.
            lasts = replica_of(cluster, name).find(keys, self.spelling)
            views = lasts.views
            stored = [(record.partition, record.key) for record in lasts.records]
        records: list[Record] = []
        for number, key in stored:
            check_cancelled()
            records += records_between(cluster, name, number, key, 0, views[number].last_stable_offset)
        return sorted(records, key=attrgetter("partition", "offset"))

    def _is_null(self, node: syntax.Expression) -> bool:
        return isinstance(node, (syntax.Literal, syntax.Parameter)) and self._value(node, STRING) is None

    def _value(self, node: syntax.Expression, type: SqlType) -> Any:
        value = (
            self.parameters[node.number]
            if isinstance(node, syntax.Parameter)
            else constant_of(node, self._rows)
        )
        if isinstance(value, str) and _CLASSES[type.name] in (int, date):
            return parse_constant(value, type)
        return value

    def _identify(self, record: Record) -> bytes:
        return self._canonical_keys(columns_of([record], ALL_FIELDS))[0] or record.key or b""

    def _canonical_keys(self, part: Columns) -> list[bytes | None]:
        return self._written(list(zip(*self._topic.decoded_keys(part), strict=True)))

    def _written(self, rows: list[tuple[Any, ...]]) -> list[bytes | None]:
        """Return the canonical key of each row, or None if one of its values does not have the column's class."""
        fits = [all(map(_fits, row, self._types)) for row in rows]
        columns = list(zip(*compress(rows, fits), strict=True))
        keys = iter(self._write(columns) if columns else ())
        return [next(keys) if is_fit else None for is_fit in fits]


def _forms_of(topic: TopicSource, layout: KeyLayout) -> key_forms.KeyForms | None:
    """Return the forms in which an index has the keys of a layout, or None if they can have any."""
    if layout.declared is not None and layout.format == "PLAIN":
        return {"long": key_forms.INTEGER_KEYS, "uuid": key_forms.UUID_KEYS}.get(layout.declared.shape.kind)
    is_converted = topic.reading is not None and topic.reading.key_format == "msgpack"
    if (
        len(layout.columns) > 1
        or layout.window_ms is not None
        or layout.registered is not None
        or is_converted
    ):
        return None
    return _FORMS.get((layout.columns[0][1].name, layout.format))


def _fits(value: Any, column: SqlType) -> bool:
    if type(value) is not _CLASSES[column.name]:
        return False
    if type(value) is str:
        return value.isascii() or not _SURROGATE.search(value)
    return type(value) is not int or value in _INTEGERS[column.name]


def _by_partition(records: Iterable[Record], fields: set[str]) -> list[Columns]:
    """Convert records to columns. Those of a table are not in the order of their offsets."""
    groups = [list(group) for _, group in groupby(records, attrgetter("partition"))]
    return [
        replace(columns_of(group, frozenset(fields)), offsets=[record.offset for record in group])
        for group in groups
    ]
