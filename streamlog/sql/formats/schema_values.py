"""Decode values that have a registered schema into columns: the formats AVRO, PROTOBUF and JSON_SR.

Each record is decoded with the schema that it names, whatever the declared format. A column then takes the
field of the same name, or the same Protobuf number, and the field's default if the record's schema lacks it.
Plain JSON objects are read too, so a topic may have switched to a registered format.
"""

from collections.abc import Callable, Sequence
from functools import cached_property
from typing import Any, Final
from uuid import UUID

from msgspec.structs import replace

from streamlog.dates import datetime
from streamlog.errors import SerializationError
from streamlog.schemas import frames
from streamlog.schemas.decoding import Group, Writer
from streamlog.schemas.registry import Registry
from streamlog.schemas.tables import TopicSchema
from streamlog.sql.conversions import CHANGED
from streamlog.sql.formats.column_decoders import (
    ColumnLoss,
    Report,
    conformed,
    from_json,
    json_value,
    strings,
)
from streamlog.sql.formats.shape_types import type_of_shape
from streamlog.sql.formats.value_formats import ValueDecoder
from streamlog.sql.functions.operators import item
from streamlog.sql.functions.timestamps import EPOCH
from streamlog.sql.functions.types import ANY, SqlType, loses_values
from streamlog.sql.functions.zone_marks import without_zone
from streamlog.sql.typedefs import Column, SqlValue
from streamlog.values import shapes, times
from streamlog.values.shapes import TypeShape
from streamlog.values.versions import numbered_like
lazy from streamlog.columns import Columns
lazy from streamlog.record import Headers

_TIMES: Final = ("date", "time", "timestamp", "local")


def sql_value(value: SqlValue) -> SqlValue:
    """Convert the timestamps and UUIDs within a decoded value to the forms that SQL uses."""
    if isinstance(value, dict):
        return {name: sql_value(element) for name, element in value.items()}
    if isinstance(value, list):
        return list(map(sql_value, value))
    return (
        without_zone(value)
        if isinstance(value, datetime)
        else str(value)
        if isinstance(value, UUID)
        else value
    )


def decoded_or_text(
    registry: Registry,
    column: Sequence[bytes | None],
    headers: Sequence[Headers] | None,
    is_key: bool,
    resolve: Callable[[Group], list[Any]] | None = None,
) -> list[SqlValue]:
    """Decode entire keys or values. Those that are not registered data become strings.

    `resolve` converts the values of one writer to another version.
    """
    found = strings(column)
    for group in registry.decoder.column(column, headers, is_key=is_key, is_typed=True).groups:
        for row, value in zip(group.rows, group.values if resolve is None else resolve(group), strict=True):
            found[row] = sql_value(value)
    return found


def as_version(values: list[Any], source: TypeShape, target: TypeShape) -> list[Any]:
    """Convert decoded values to the shape of another version."""
    convert = shapes.conversion(source, target)
    return values if convert is None else [None if value is None else convert(value) for value in values]


def without_raw_times(value: SqlValue, shape: TypeShape, as_text: bool = False) -> SqlValue:
    """Replace the times that are outside Python's range, and so remained integers or fields, with NULL or text."""
    if shape.kind in _TIMES and type(value) in (int, dict):
        return shapes.to_json(value).decode() if as_text else None
    if isinstance(value, list):
        return [without_raw_times(element, shape.element or shapes.ANY, as_text) for element in value]
    if isinstance(value, dict):
        fields = {field.name: field.shape for field in shape.fields}
        return {
            name: without_raw_times(part, shape.element or fields.get(name, shapes.ANY), as_text)
            for name, part in value.items()
        }
    return value


class SchemaValues(ValueDecoder):
    """A decoder for registered data."""

    has_schemas = True
    fixed: frozenset[str] = frozenset()
    """The columns whose types a stored query took from an earlier version of the schema."""

    def __init__(
        self,
        registry: Registry,
        topic: str,
        columns: dict[str, SqlType],
        schema: TopicSchema | None = None,
        is_wrapped: bool = True,
        is_key: bool = False,
        version: int | None = None,
    ) -> None:
        """Create a decoder. Unless `is_wrapped` is true, the only column is the entire value.

        The columns are named as in `version` of the subject, which defaults to the latest.
        """
        super().__init__(columns)
        self.registry, self._topic, self._schema, self._is_wrapped = registry, topic, schema, is_wrapped
        self._is_key, self.version = is_key, version

    def fields(self, name: str) -> set[str]:
        return {"value", "headers"}

    def read(self, part: Columns, names: Sequence[str], report: Report) -> list[Column]:
        values = part.values or []
        groups, failures = self.registry.decoder.column(values, part.headers, is_typed=True)
        self.note(groups)
        sources = dict.fromkeys(names, groups)
        if string_columns := [
            name for name in names if any(self._was_text(name, group.writer) for group in groups)
        ]:
            sources |= dict.fromkeys(
                string_columns, self.registry.decoder.column(values, part.headers).groups
            )
        if len(groups) == 1 and len(groups[0].rows) == len(values):
            return [self._column(name, sources[name][0], values, report) for name in names]
        objects = self._objects(values, groups, failures, report)
        columns: list[Sequence[Any]] = []
        for name in names:
            column: list[Any] = [None] * len(values)
            parts = [(group.rows, self._column(name, group, values, report)) for group in sources[name]]
            if objects:
                given = [item(fields, name) for fields in objects.values()]
                parts.append(
                    (
                        list(objects),
                        self._converted(name, given, from_json, at_rows(list(objects), values, report)),
                    )
                )
            for rows, some in parts:
                for row, value in zip(rows, some, strict=True):
                    column[row] = value
            columns.append(column)
        return columns

    def _was_text(self, name: str, writer: Writer) -> bool:
        """Return whether a column is older than the time format of its JSON strings, and so keeps their text."""
        if writer.schema.type != "JSON" or not self.columns[name].contains("STRING"):
            return False
        old, new = self._named.field_named(name), writer.codec.shape.field_named(name)
        return bool(
            old and new and new.shape.contains("time", "timestamp") > old.shape.contains("time", "timestamp")
        )

    def note(self, groups: list[Group]) -> None:
        """Look up the topic's schema when the first registered data has been decoded."""
        if groups and self._schema is None:
            self._schema = TopicSchema(self.registry, self._topic, groups, self._is_key)

    @cached_property
    def _named(self) -> TypeShape:
        return shapes.ANY if self._schema is None else self._schema.with_all_names(self.version)

    def _objects(
        self, values: Sequence[bytes | None], groups: list[Group], failures: dict[int, str], report: Report
    ) -> dict[int, dict[str, Any]]:
        """Return the plain JSON objects by position, and report the other values that were not decoded."""
        done = {row for group in groups for row in group.rows}
        objects, problems = {}, dict[str, list[int]]()
        for row, data in enumerate(values):
            if data is None or row in done:
                continue
            if row in failures:
                problem = "it does not match the schema that it names"
            elif frames.frame_of(data):
                problem = "the registry has no schema with its id"
            elif isinstance(found := json_value(data, is_exact=True), dict):
                objects[row] = found
                continue
            else:
                problem = "it has no schema id, and is not a JSON object"
            problems.setdefault(problem, []).append(row)
        for problem, rows in problems.items():
            report(f"the value ({problem})", rows, values)
        return objects

    def _column(self, name: str, group: Group, stored: Sequence[bytes | None], report: Report) -> Column:
        """Return one column of the values that one schema has written."""
        written, type = group.writer.codec.shape, self.columns[name]
        is_whole = not self._is_wrapped or (written.kind != "record" and len(self.columns) == 1)
        if not is_whole and written.kind != "record":
            report("the value (its schema has no fields)", group.rows, stored)
            return [None] * len(group.rows)
        report = at_rows(group.rows, stored, report)
        column, source = self.resolved(name, group, is_whole, report)
        is_json = group.writer.schema.type == "JSON"
        is_exact = not is_json and type_of_shape(source) == type
        if type.name == ANY or (is_exact and not source.contains("ulong")):
            return column

        def refuse(what: str, indexes: Sequence[int], given: Column) -> None:
            if what.startswith(CHANGED) and name in self.fixed:
                raise SerializationError(
                    f"the column {name} was {type} when the query was created, and cannot hold "
                    f"{given[indexes[0]]!r:.80}; DROP the query with DELETE TOPIC and create it again to widen it"
                )
            report(what, indexes, given)

        return self._converted(name, column, from_json if is_json else conformed, refuse)

    def resolved(self, name: str, group: Group, is_whole: bool, report: Report) -> tuple[Column, TypeShape]:
        """Return the values for a column as its newest version reads them, and the shape that they were written in."""
        codec, values, type = group.writer.codec, group.values, self.columns[name]
        source = shape = written = codec.shape
        if is_whole:
            if self._schema is not None and type.contains("STRUCT") and type_of_shape(source) != type:
                shape = shapes.widened(self._schema.shape, source, keeps_names=True)
            column = values if shape is source else as_version(values, source, shape)
        else:
            wanted = self._named.field_named(name)
            if wanted is None or (written.counterpart(wanted) is None and wanted.number is None):
                wanted = written.field_named(name) or wanted
            if wanted is None:
                return [None] * len(values), shapes.ANY
            source = (written.counterpart(wanted) or wanted).shape
            if type_of_shape(source) == type:  # a declared column keeps its type when the subject changes
                wanted = replace(wanted, shape=numbered_like(source, wanted.shape))
            rows = [{} if value is None else value for value in values] if None in values else values
            column, shape = shapes.field_column(written, wanted, rows), wanted.shape
        is_json = group.writer.schema.type == "JSON"
        if is_json and not self._is_key and (fill := shapes.with_defaults(shape)):
            column = list(map(fill, column))
        if not is_json and shape.contains(*_TIMES) and (codec.has_read_raw_values or shape != source):
            given, column = column, [without_raw_times(value, shape) for value in column]
            if failed := [
                row for row, pair in enumerate(zip(given, column, strict=True)) if loses_values(*pair)
            ]:
                # Functions would take an integer for milliseconds.
                texts = [sql_value(without_raw_times(value, shape, as_text=True)) for value in given]
                report(ColumnLoss(name, type), failed, texts)
        if source.kind == shape.kind == "timestamp" and not is_json:
            column = [None if value is None else EPOCH + (value - times.EPOCH) for value in column]
            column = [value and value.replace(fold=1) for value in column]
        elif any(candidate.contains("timestamp", "uuid", "any") for candidate in (source, shape)):
            column = list(map(sql_value, column))
        return column, source

    def entire(self, values: list[bytes | None], report: Report) -> Column:
        return decoded_or_text(self.registry, values, None, is_key=False)


def at_rows(rows: Sequence[int], stored: Sequence[Any], report: Report) -> Report:
    """Adapt `report` to a conversion of only some rows."""

    def report_rows(what: str, indexes: Sequence[int], given: Sequence[Any]) -> None:
        shown = list(stored)
        for index in indexes:
            shown[rows[index]] = given[index]
        report(what, [rows[index] for index in indexes], shown)

    return report_rows
