"""Serialize and write the results of a query, with the key format and the event time of their target."""

from collections.abc import Callable, Sequence
from copy import copy
from decimal import Decimal
from functools import partial
from typing import Any

from msgspec.structs import replace

from streamlog.columns import Columns
from streamlog.files.column_types import without_spellings
from streamlog.record import NO_OFFSET, Record
from streamlog.sql import syntax
from streamlog.sql.columns.topic_source import NO_PARTITION, TopicSource
from streamlog.sql.formats.column_decoders import json_value
from streamlog.sql.functions.types import SqlType
from streamlog.sql.parsing.sql_text import written
from streamlog.sql.persistent.catalogue.class_records import ClassRecords
from streamlog.sql.persistent.catalogue.key_zones import with_zone
from streamlog.sql.persistent.catalogue.keys import EITHER
from streamlog.sql.persistent.common.inputs import key_converter
from streamlog.sql.persistent.common.row_expressions import RowExpressions, StreamExpression
from streamlog.sql.typedefs import Parameters
from streamlog.streams.for_sql.programs import ALL, VALUES, AnyStream, Node, upstream_of
from streamlog.streams.for_sql.rows import RowBatch, has_none, read_only
from streamlog.streams.for_sql.steps import batches, converted
lazy from streamlog.sql.formats.event_time import EventTime
lazy from streamlog.sql.persistent.catalogue.declarations import Declaration
lazy from streamlog.sql.persistent.catalogue.later_fields import LaterFields
lazy from streamlog.streams.for_sql.programs import Batch, Task


def for_type(expression: syntax.Expression, type: SqlType) -> syntax.Expression:
    """Make a literal exact if it is inserted into a DECIMAL column."""
    if type.name == "DECIMAL" and isinstance(expression, syntax.Literal) and expression.digits:
        return replace(expression, value=Decimal(expression.digits), digits="")
    return expression


def as_declared_number(expression: syntax.Expression, type: SqlType, declared: SqlType) -> syntax.Expression:
    """Convert a decimal result if its column was created with a type whose values are JSON numbers."""
    is_other = type.name == "DECIMAL" and declared.name in ("DOUBLE", "BIGINT", "INTEGER")
    return syntax.Cast(expression, syntax.Type(declared.name), at=expression.at) if is_other else expression


def serialized(
    rows: RowExpressions, columns: Sequence[syntax.Expression], target: Declaration, parameters: Parameters
) -> StreamExpression:
    """Return an expression that computes the value columns of the target and serializes them. None stays None."""
    computes, encode = (
        [rows.compute(column) for column in columns],
        target.encoder(keeps_zones=True),
    )

    def select(some: list[Any]) -> list[Any]:
        found = encode([compute(some) for compute in computes], len(some))
        if has_none(some):
            return [None if row is None else value for row, value in zip(some, found, strict=True)]
        return found

    return StreamExpression(", ".join(written(column, parameters) for column in columns), select)


@read_only
def with_tombstones(batch: Batch) -> list[Any]:
    """Replace the rows whose records have no value with None."""
    return [
        None if data is None else row
        for row, data in zip(batch.records, batch.read_from.values(), strict=True)
    ]


def copied(results: StreamExpression, target: Declaration) -> Callable[[Batch], list[Any]]:
    """Return a step that serializes unchanged rows, keeping the bytes of each record that the target can hold."""
    registered = target.registered_values()

    @read_only
    def copy_values(batch: Batch) -> list[Any]:
        rows, values = batch.records, batch.read_from.values()
        if registered is None:
            encoded = results.compute(rows)
            if encoded == values:
                return encoded
            return [old if _is_same_json(old, new) else new for old, new in zip(values, encoded, strict=True)]
        prefix = registered.prefix_of_copies
        is_kept = [
            bool(prefix and data and row is not None and data.startswith(prefix))
            for row, data in zip(rows, values, strict=True)
        ]
        others = [row for row, keeps in zip(rows, is_kept, strict=True) if not keeps and row is not None]
        rest = iter(results.compute(others) if others else ())
        return [
            data if keeps else None if row is None else next(rest)
            for row, data, keeps in zip(rows, values, is_kept, strict=True)
        ]

    return copy_values


def _is_same_json(old: bytes | None, new: bytes | None) -> bool:
    """Return whether two values differ at most in spacing, order and the spelling of strings and numbers."""
    return old is not None and new is not None and (old == new or json_value(old) == json_value(new))


def encoded_key(
    rows: RowExpressions, columns: Sequence[syntax.Expression], target: Declaration, parameters: Parameters
) -> StreamExpression:
    """Return an expression that computes keys in the target's key format."""
    computes, text = (
        [rows.compute(column) for column in columns],
        ", ".join(written(column, parameters) for column in columns),
    )
    return StreamExpression(text, lambda some: target.keys.write([compute(some) for compute in computes]))


def write_results(results: AnyStream, target: Declaration, has_final_keys: bool, sets_time: bool) -> None:
    """Add the last steps of a query.

    Args:
        results: The serialized rows.
        target: The stream or table to write to.
        has_final_keys: Whether the keys are already in the target's format rather than in the PLAIN format.
        sets_time: Whether the target's timestamp column, if any, becomes the timestamp of the records.
    """
    keys = target.keys
    if target.later_fields is not None:
        results = _with_later_fields(results, target.later_fields, target.order)
    if keys.needs_conversion and keys.format != EITHER and not has_final_keys:
        results = _with_raw_keys(results).process(key_converter(keys.as_plain(), keys), value="bytes")
    if sets_time and target.event_time is not None:
        results = _with_event_time(_with_raw_keys(results), target, target.event_time)
    decimals = frozenset(name for name, type in target.types.items() if type.name == "DECIMAL")
    if decimals and target.value_format == "JSON":
        results = _without_spellings(results, decimals)
    keeps_keys = target.target_class is None or target.target_class.keeps_keys
    records = ClassRecords(results.program.cluster, target.topic, target.types, keeps_keys)
    (
        _as_declared(results, records, None if keeps_keys else target.has_zoned_keys)
        if records.declarations
        else results
    ).to(target.topic)


def _with_later_fields(results: AnyStream, later: LaterFields, columns: Sequence[str]) -> AnyStream:
    """Add the fields that `*` did not know to each result, from the record that it comes from."""
    merge = later.merger(columns)

    @read_only
    def add_later_fields(batch: Batch) -> list[Any]:
        return merge(batch.read_from.values(later.topic), batch.records)

    return batches(results, add_later_fields, "bytes", is_by_row=True)


def _as_declared(
    results: AnyStream, records: ClassRecords, has_zoned_keys: Callable[[], bool] | None
) -> AnyStream:
    """Convert results for a declared topic. Those that do not fit follow the error policy."""
    has_table = any(step.is_table and step.parents for step in upstream_of([results.node]))
    encoding = records.declarations[-1].key
    has_time_keys = (
        encoding is not None and encoding.format in ("text", "json") and encoding.shape.contains("timestamp")
    )

    def operate(task: Task, rows: RowBatch) -> RowBatch:
        rows = task.origin.attributed(rows) if has_table else rows
        if has_time_keys and has_zoned_keys is not None and any(rows.keys) and has_zoned_keys():
            rows = rows.with_keys([key and with_zone(key) for key in rows.keys])
        values = rows.shown
        if not records.values_fit(values):
            (values,), rows = converted(task, records.value, values, rows, node)
        keys = rows.keys
        if not records.keys_fit(keys):
            (keys, values), rows = converted(task, records.key, keys, rows, node, values)
        return rows.with_keys(keys).with_values(values)

    node = Node(
        "as_declared",
        [results.node],
        lambda task: partial(operate, task),
        asks=[VALUES],
        passes=ALL,
        is_by_row=True,
    )
    results = copy(results)
    results.node = results.program.add(node)
    return results


def _without_spellings(results: AnyStream, names: frozenset[str]) -> AnyStream:
    """Correct the CSV header that results inherit. With a decimal comma, readers would take "1.250" for 1250."""

    def operate(rows: RowBatch) -> RowBatch:
        if rows.headers:
            corrected = {own: without_spellings(own, names) for own in set(rows.headers)}
            headers = [corrected[own] for own in rows.headers]
            rows = copy(rows)
            rows.headers = headers
        return rows

    node = Node("column_types", [results.node], lambda _: operate, passes=ALL, is_by_row=True)
    results = copy(results)
    results.node = results.program.add(node)
    return results


def _with_raw_keys(stream: AnyStream) -> AnyStream:
    """Return the same stream, with keys that functions receive as bytes."""
    stream = copy(stream)
    stream.key_format = stream.program.format(None, "key")
    return stream


def _with_event_time(results: AnyStream, target: Declaration, event_time: EventTime) -> AnyStream:
    """Set each record's timestamp to the time that a reader of the target would find in it."""
    source = TopicSource(results.program.cluster.consumer, target.topic, 0, "", target.layout())
    rule = source.time_rule(event_time)

    @read_only
    def read_times(batch: Batch) -> list[Any]:
        offsets = range(len(batch))
        part = Columns(
            target.topic, NO_PARTITION, offsets, batch.timestamps, batch.stored_keys, batch.records
        )
        times, errors = rule.extract(part, 0)
        return [(errors.get(index), times[index], value) for index, value in enumerate(batch.records)]

    @read_only
    def set_time(record: Any) -> Any:
        error, time_ms, value = record.value
        if error is not None:
            raise error
        return Record(target.topic, record.partition, NO_OFFSET, time_ms, record.key, value, record.headers)

    return results.batches(read_times).process(set_time, value="bytes")
