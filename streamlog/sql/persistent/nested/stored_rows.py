"""The keys, the serialized form and the lifetime of the rows that joins, rankings and window functions store."""

from collections.abc import Callable, Mapping, Sequence
from datetime import time
from decimal import Decimal
from itertools import starmap
from operator import attrgetter
from types import NoneType
from typing import Any, Final

import msgspec
from msgspec.structs import astuple

from streamlog._native import speedups
from streamlog.client.serde import Serde
from streamlog.dates import date, datetime
from streamlog.sql import syntax
from streamlog.sql.columns.time_strings import normalized_time
from streamlog.sql.formats.event_time import milliseconds
from streamlog.sql.functions.types import ANY, NESTED
from streamlog.sql.functions.zone_marks import has_marks, with_zones
from streamlog.sql.persistent.common.flows import GRACE_MS, ExpiryTime, RowFlow, StepContext
from streamlog.sql.persistent.common.row_expressions import RowSchema, StreamExpression
from streamlog.sql.typedefs import RowStruct, SqlValue
from streamlog.streams.for_sql.rows import (
    Bytes,
    ColumnFunction,
    Format,
    SortColumn,
    SortOrder,
    format_of,
    has_none,
    json_column,
    types_in,
)
from streamlog.streams.for_sql.steps import TOTAL, GroupingRule, KeyedInput, Lifetime, encoded_keys, regrouped
from streamlog.values.keys import NULL_KEY

ALL_ROWS: Final = TOTAL.encode()
"""The key of the only group, if there are no grouping expressions."""
_NATIVE: Final = frozenset({NoneType, bool, int, float, str, bytes})
_FROM_STRINGS: Final[Mapping[str, Any]] = {
    "DECIMAL": Decimal,
    "DATE": date,
    "TIME": time,
    "TIMESTAMP": datetime,
}
_IRREGULAR: Final = b"\x00"
_ZONED: Final = b"\x01"
_time_zone: Final = attrgetter("tzinfo")
_pack: Final = msgspec.msgpack.Encoder().encode
_pack_rows = getattr(speedups, "pack_rows", None)


class RowFormat(Format):
    """Rows as MessagePack arrays of their fields, which is smaller and faster than JSON.

    A row with other values than its column types suggest, or with nested ones, is written in a general form that
    starts with a zero byte. Rows whose marked times are written with a zone start with the byte 1.
    """

    def __init__(self, schema: RowSchema) -> None:
        super().__init__("rows", Serde(self._encode_one, self._decode_one))
        kinds = {field: _FROM_STRINGS.get(schema.columns[name].name) for name, field in schema.fields.items()}
        self._type = schema.type
        self._fields = schema.type.__struct_fields__
        self._kinds = tuple(map(kinds.get, self._fields))
        fields: Any = tuple(Any if kind is None else kind | None for kind in self._kinds)
        self._unpack = msgspec.msgpack.Decoder(tuple[fields]).decode
        self._general = format_of("msgpack", "value", "").exact

    def encode(self, column: list[Any]) -> Bytes:
        if _pack_rows is not None and (packed := _pack_rows(column, self._type, self._fields, self._kinds)):
            return packed  # type: ignore[no-any-return]
        if has_none(column):
            found = iter(self.encode([row for row in column if row is not None]))
            return [None if row is None else next(found) for row in column]
        rows = list(map(astuple, column))
        return self._regular(rows) or self._irregular(rows)

    def _regular(self, rows: list[tuple[Any, ...]]) -> Bytes | None:
        """Encode rows, or return None if decoding would not give the same values."""
        is_zoned = False
        for kind, values in zip(self._kinds, zip(*rows, strict=True), strict=False):
            if not (_NATIVE if kind is None else {kind, NoneType}).issuperset(types_in(values)):
                return None
            if kind in (datetime, time):
                if any(map(_time_zone, filter(None, values))):
                    return None
                is_zoned = is_zoned or has_marks(values)
        try:
            return [_ZONED + _pack(row) for row in with_zones(rows)] if is_zoned else list(map(_pack, rows))
        except OverflowError, UnicodeError:
            return None

    def _irregular(self, rows: list[tuple[Any, ...]]) -> Bytes:
        lists = list(map(list, rows))
        return [_IRREGULAR + (data or b"") for data in self._general.encode(lists)]

    def _encode_one(self, row: Any) -> bytes | None:
        return self.encode([row])[0]

    def decode(self, column: Bytes) -> list[RowStruct | None]:
        try:
            return list(starmap(self._type, map(self._unpack, column)))  # type: ignore[arg-type]
        except msgspec.DecodeError, TypeError:
            return super().decode(column)

    def _decode_one(self, data: bytes) -> SqlValue:
        if data[:1] == _ZONED:
            return self._type(*map(_marked, self._unpack(data[1:])))
        return self._type(
            *(self._general.decode_one(data[1:]) if data[:1] == _IRREGULAR else self._unpack(data))
        )


def _marked(value: SqlValue) -> SqlValue:
    return value.replace(tzinfo=None, fold=1) if getattr(value, "tzinfo", None) else value


def key_of(
    step: StepContext,
    schema: RowSchema,
    expressions: Sequence[syntax.Expression],
    *,
    is_of_join: bool = False,
    null_key: bytes | None = NULL_KEY,
    as_list: bool = False,
) -> ColumnFunction:
    """Return a column that computes record keys in the PLAIN format.

    Args:
        step: The context.
        schema: The schema of the rows.
        expressions: The parts of the key.
        is_of_join: Whether the key is NULL if any of its parts is.
        null_key: The record key for NULL.
        as_list: Whether a key of one part is written as a list too.
    """
    if not expressions:
        return ColumnFunction(StreamExpression("all rows", lambda rows: [ALL_ROWS] * len(rows)), "key")
    given = ColumnFunction(step.rows(schema).key(expressions, is_of_join), "key")
    scope = step.expressions(schema)
    is_flat = schema.unsure.isdisjoint(scope.used(expressions)) and not any(
        scope.check(expression).type.name in (*NESTED, ANY) for expression in expressions
    )

    def compute(rows: list[Any]) -> list[Any]:
        values = given.of(rows)
        if as_list and len(expressions) == 1:
            values = list(zip(values, strict=True))
        if not has_none(values):
            return json_column(values) if is_flat and type(values[0]) is tuple else encoded_keys(values)
        return [null_key if key is None else key for key in encoded_keys(values)]

    return ColumnFunction(StreamExpression(repr(given), compute), "key")


def partitioned(
    step: StepContext, flow: RowFlow, expressions: Sequence[syntax.Expression], as_list: bool = False
) -> KeyedInput:
    """Group the rows of a flow by some expressions, repartitioning them if necessary."""
    grouping = GroupingRule(key_of(step, flow.schema, expressions, as_list=as_list))
    name = None if flow.is_spread_by(_names(expressions)) else step.name
    return regrouped(flow.of, grouping, RowFormat(flow.schema), name)


def spread_of(flow: RowFlow, expressions: Sequence[syntax.Expression]) -> tuple[frozenset[str], ...] | None:
    """Return `RowFlow.spread` for the result of `partitioned`."""
    names = _names(expressions)
    if flow.is_spread_by(names):
        return flow.spread
    return tuple(frozenset({name}) for name in names) if len(names) == len(expressions) else None


def _names(expressions: Sequence[syntax.Expression]) -> list[str]:
    return [expression.name for expression in expressions if isinstance(expression, syntax.Name)]


def order_of(step: StepContext, flow: RowFlow, order_by: Sequence[syntax.Order], is_time: bool) -> SortOrder:
    """Compile an ORDER BY clause. Strings are ordered by their instants if `is_time`, or if they are the event time."""

    def column(expression: syntax.Expression) -> Callable[[list[Any]], list[Any]]:
        compute = step.rows(flow.schema).compute(expression)
        is_event_time = isinstance(expression, syntax.Name) and flow.times.get(expression.name) == (0, 0)
        is_text = step.expressions(flow.schema).check(expression).type.name in ("STRING", ANY)
        if not is_text or not (is_time or is_event_time):
            return compute
        return lambda rows: list(map(normalized_time, compute(rows)))

    return SortOrder(
        *(SortColumn(column(item.expression), item.is_descending, item.nulls_first) for item in order_by)
    )


def is_in_time_order(flow: RowFlow, order_by: Sequence[syntax.Order]) -> bool:
    """Return whether an ORDER BY clause starts with the event time of a stream, in ascending order."""
    if flow.is_table or not order_by or order_by[0].is_descending:
        return False
    time = order_by[0].expression
    if not isinstance(time, syntax.Name) or (flow.has_missing_times and time.name not in flow.bounds):
        return False
    return flow.times.get(time.name) == (0, 0)


def sorting_grace_ms(flow: RowFlow) -> int:
    """Return how long rows wait for earlier ones. The default grace period would hold every result for a day."""
    return 0 if flow.grace_ms == GRACE_MS else flow.grace_ms


def lifetime_of(step: StepContext, flow: RowFlow, until: ExpiryTime | None) -> Lifetime:
    """Return how long the state for the rows of a flow is kept."""
    if until is None:
        return Lifetime(keep_ms=step.retention_ms)
    compute = step.rows(flow.schema).compute(until.expression)
    extra_ms = until.offset_ms + until.grace_ms

    def deadlines(groups: list[Any], rows: list[Any]) -> list[Any]:
        values = compute(rows)
        if not flow.schema.unsure:
            distinct = list(dict.fromkeys(values))  # many rows have the same window
            times = dict(zip(distinct, milliseconds(distinct), strict=True))
            return [None if time is None else time + extra_ms for time in map(times.__getitem__, values)]
        return [None if time is None else time + extra_ms for time in milliseconds(values)]

    return Lifetime(deadlines, step.retention_ms)


def row_loop(
    schema: RowSchema, sources: Mapping[str, str], *variables: str
) -> Callable[..., list[RowStruct]]:
    """Compile a function that builds a row from each element of some lists, one for each variable.

    `sources` has the Python expression for each column of the schema.
    """
    names = ", ".join(variables)
    fields = ", ".join(sources[name] for name in schema.columns)
    lists = ", ".join(f"{name}_rows" for name in variables)
    loop: Callable[..., list[Any]] = eval(
        f"lambda {lists}: [Row({fields}) for {names}, in zip({lists})]", {"Row": schema.type}
    )
    return loop
