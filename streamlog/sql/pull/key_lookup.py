"""Read only the records whose keys a pull query names, as in `key = ?` or `key IN (...)`.

    a table           the replica or the index that `Topic.get` uses
    an event store    its key index, like any other topic with `index=true`
    another topic     a scan that compares the keys before any value is decoded

A lookup may return too many records, because the query still evaluates its condition on them. It is not used where
it could miss one: with values that SQL converts before it compares them, or rows that depend on more than their key.
"""

import re
from collections.abc import Iterable, Iterator, Sequence
from itertools import chain, compress, groupby, product
from math import prod
from operator import attrgetter
from typing import Any, Final

from msgspec.structs import replace

from streamlog.client.cancellation import check_cancelled
from streamlog.client.reading import key_forms
from streamlog.client.reading.log_follower import ALL_FIELDS, LogFollower, stable_ranges
from streamlog.client.reading.record_decoder import AS_STORED, Spelling, records_in
from streamlog.client.topics.stored_rows import Check
from streamlog.client.topics.table_replica import replica_of
from streamlog.columns import Columns, columns_of
from streamlog.dates import date
from streamlog.sql import syntax
from streamlog.sql.columns.coercion import parse_constant
from streamlog.sql.columns.membership import InSet
from streamlog.sql.columns.ranges import constant_of
from streamlog.sql.functions.comparable_forms import order_of
from streamlog.sql.functions.types import ANY, STRING, SqlType
from streamlog.sql.functions.uuids import is_other_spelling, standard_uuid
from streamlog.sql.parsing.tree_transforms import conditions_of
from streamlog.sql.persistent.catalogue.keys import EITHER, KeyLayout, stored
from streamlog.sql.typedefs import Parameters
lazy from streamlog.client.events.reading import KeyHistories, has_key_index
lazy from streamlog.client.reading.indexed_keys import UNUSABLE, IndexedKeys, has_index, search_for
lazy from streamlog.record import Record
lazy from streamlog.sql.columns.plan import ExpressionEvaluator
lazy from streamlog.sql.columns.table_copy import Equality
lazy from streamlog.sql.columns.time_strings import is_time_string
lazy from streamlog.sql.columns.topic_source import TopicSource
lazy from streamlog.values.keys import NULL_WINDOW_TEXT

KEYS_MAX: Final = 10_000
_CLASSES: Final = {"STRING": str, ANY: str, "INTEGER": int, "BIGINT": int, "DATE": date, "BYTES": bytes}
"""The types of key columns, each with the class whose values are equal in SQL only if they are in Python."""
_INTEGERS: Final = {"INTEGER": range(-(2**31), 2**31), "BIGINT": range(-(2**63), 2**63)}
_POSITION: Final = attrgetter("partition", "offset")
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
                column = topic.columns.get(name, STRING)
                if column.name in ("INTERVAL", "DECIMAL", "TIMESTAMP") or column.inexact_parts:
                    continue  # Its key may have any spelling, even if the key's own type is STRING.
                listed[name if name == topic.result_key else topic.key_column(name)] = values
    if not all(name in listed and type.name in _CLASSES for name, type in layout.columns):
        return None
    return KeyLookup(topic, [listed[name] for name in layout.names], rows, parameters)


def equalities_in(where: syntax.Expression, rows: ExpressionEvaluator, topic: TopicSource) -> list[Equality]:
    """Return the columns that must equal one of some strings or integers, which SQL compares as Python does."""
    found: list[Equality] = []
    for condition in conditions_of(where):
        for operand, nodes in _equalities(condition):
            if isinstance(operand, syntax.Name) and not any(map(rows.used_by, nodes)):
                (name,) = rows.used_by(operand)
                values = [constant_of(node, rows) for node in nodes]
                if are_compared_exactly(topic.columns.get(name, STRING), values):
                    found.append((name, values))
    return found


def are_compared_exactly(column: SqlType, values: Sequence[Any]) -> bool:
    """Return whether some values are all strings or all integers, which SQL compares with a column as Python does."""
    kinds = set(map(type, values))
    is_exact = kinds == {int} or (kinds == {str} and not any(map(is_time_string, values)))
    if column.inexact_parts or order_of(column) or (column.holds and any(map(is_other_spelling, values))):
        return False
    return is_exact and (column.name == ANY or kinds == {_CLASSES.get(column.name)})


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
        self._follower = LogFollower(topic.cluster, topic.name)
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
        has_events = not topic.is_table
        self._has_lookup_index = (
            has_events and self.spelling.forms is not None and has_index(self._cluster, topic.name)
        )
        is_event_store = has_events and has_key_index(self._cluster, topic.name)
        self._histories = KeyHistories(self._cluster, topic.name) if is_event_store else None
        self.has_plain_keys = layout.format == "PLAIN" and self.spelling.forms is not None
        """Whether a key is the text of one string or integer, unless it is a JSON object."""
        self.is_indexed = not topic.keeps_copies and (
            topic.is_table or self._has_lookup_index or is_event_store
        )

    def keys(self) -> set[bytes | None] | None:
        """Return the canonical keys for the present parameters, or None if the query must compare all keys itself.

        They include None, so that the query gets the keys that it cannot read, and warns of them.
        """
        columns = [
            [self._value(node, type) for node in nodes if not self._is_null(node)]
            for nodes, type in zip(self._listed, self._types, strict=True)
        ]
        # A UUID has the standard spelling, unless another program has written it as the query does.
        columns = [[*column, *map(standard_uuid, filter(is_other_spelling, column))] for column in columns]
        if prod(map(len, columns)) > KEYS_MAX or any(map(_has_other_keys, chain.from_iterable(columns))):
            return None
        keys = self._written(list(product(*columns)))
        if None in keys:
            return None
        return {*keys, None}

    def key_of(self, value: Any) -> bytes | None:
        """Return the canonical key for a value of the only key column, or None if `keys` must decide."""
        type = self._types[0]
        if not _fits(value, type) or _has_other_keys(value) or is_other_spelling(value):
            return None
        return stored(value, type, "PLAIN") if self.has_plain_keys else self._write([[value]])[0]

    def indexed(self, keys: set[bytes | None], fields: set[str], check: Check | None) -> list[Columns] | None:
        """Return the records of some keys. Return None if other records matter, as when a table's fail `check`."""
        topic = self._topic
        if not topic.is_table:
            history = self._history(keys, with_keyless=check is not None) if self._has_lookup_index else None
            if history is None and self._histories is not None:
                history = self._events(self._histories, keys)
            if history is None:
                return None
            return list(topic.without_copies(_by_partition(history, fields | {"headers"}), fields))
        if topic.captured_table() is not None:
            return None
        found = replica_of(self._cluster, topic.name).find(
            keys, self.spelling, check, earlier=topic.earlier_rows
        )
        records = found.records
        parts = _by_partition(records, fields)
        if any(len(part) > 1 and topic.has_equal_keys(part) for part in parts):
            parts = _by_partition(sorted(records, key=_POSITION), fields)
        return parts if found.is_regular else None

    def _history(self, keys: set[bytes | None], with_keyless: bool) -> list[Record] | None:
        """Return the records that a scan would select, from the index of `index=true`, or None if that is unusable."""
        assert self.spelling.forms is not None
        search = search_for(keys, self.spelling.forms, with_keyless)
        index = IndexedKeys(self._cluster, self._topic.name)
        topic_id, views = self._follower.views()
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
        for part in self._follower.replacements(list(stable_ranges(views).items()), views):
            records += records_in(self.spelling.select(part, keys))
        return records

    def _events(self, histories: KeyHistories, keys: set[bytes | None]) -> list[Record]:
        """Read the index of every partition, because producers can put a key in any of them."""
        partitions: dict[bytes, Sequence[int]]
        if self.spelling is AS_STORED:
            topic_id, views = self._follower.views()
            partitions = {key: range(len(views)) for key in keys if key is not None}
        else:  # The index has only bytes. The last event of each key shows how it is spelled, such as 042 for 42.
            lasts = replica_of(self._cluster, self._topic.name).find(keys, self.spelling)
            topic_id, views = lasts.topic_id, lasts.views
            partitions = {}
            for last in lasts.records:
                partitions[last.key] = [*partitions.get(last.key, ()), last.partition]
        records: list[Record] = []
        for key, numbers in partitions.items():
            check_cancelled()
            records += histories.read(key, numbers, topic_id, views)
        return sorted(records, key=_POSITION)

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


def _has_other_keys(value: Any) -> bool:
    """Return whether a value is a string that can equal keys with other text, as a time can."""
    return is_time_string(value) or (type(value) is str and value.startswith(NULL_WINDOW_TEXT))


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
