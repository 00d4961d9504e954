"""Write rows in the formats AVRO, PROTOBUF and JSON_SR, and read keys in them.

Rows are written with the subject's latest schema if it has their columns and types, so that INSERT matches what
other producers write. Otherwise a schema of the columns is registered. A key of one column is written without a
record around it, except in Protobuf, as in ksqlDB.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from datetime import datetime, timezone
from typing import TYPE_CHECKING, Any

from streamlog.errors import SerializationError
from streamlog.schemas.decoding import Writer
from streamlog.schemas.generating import schema_of
from streamlog.schemas.registry import prefix_of, registry_of
from streamlog.schemas.tables import named
from streamlog.sql.formats.column_decoders import conformed, json_or_string, losses, strings
from streamlog.sql.formats.schema_values import shape_of_type, sql_value, type_of_shape
from streamlog.sql.functions.operators import item
from streamlog.sql.functions.types import SqlType
from streamlog.sql.persistent.catalogue.options import SCHEMA_TYPES
from streamlog.sql.typedefs import Column, SqlValue
from streamlog.values.shapes import Field, Misfit, TypeShape

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.sql.formats.value_formats import Report


def shape_of_columns(columns: Mapping[str, SqlType], is_wrapped: bool) -> TypeShape:
    """Return the shape of rows, which is that of the only column unless `is_wrapped` is true."""
    fields = tuple(Field(name, shape_of_type(type)) for name, type in columns.items())
    return TypeShape("record", fields=fields) if is_wrapped else fields[0].shape


class SchemaRows:
    """The keys or values of one topic."""

    def __init__(
        self, cluster: Cluster, subject: str, format: str, columns: Mapping[str, SqlType], is_wrapped: bool
    ) -> None:
        self._registry, self._subject, self._type = registry_of(cluster), subject, SCHEMA_TYPES[format]
        self._columns, self._is_wrapped = columns, is_wrapped
        self._encode: Callable[[Sequence[Any]], bytes] | None = None

    def _fits(self, shape: TypeShape) -> bool:
        """Return whether a schema has a field of the same type for each column."""
        found = [named(shape, name) for name in self._columns] if shape.kind == "record" else [None]
        shapes = (
            [None if field is None else field.shape for field in found]
            if self._is_wrapped or None not in found
            else [shape]
        )
        return len(shapes) == len(self._columns) and all(
            shape is not None and _holds(type_of_shape(shape), type)
            for shape, type in zip(shapes, self._columns.values(), strict=True)
        )

    def _writer(self) -> Writer:
        registry, previous = self._registry, None
        latest = registry.latest(self._subject)
        if latest is not None and latest.type == self._type:
            writer = registry.writer(latest)
            if self._fits(previous := writer.codec.shape):
                return writer
        text = schema_of(self._type, shape_of_columns(self._columns, self._is_wrapped), previous)
        return registry.writer(registry.register(self._subject, text, self._type))

    def prepare(self) -> Callable[[Sequence[SqlValue]], bytes]:
        """Register the schema if necessary, and return the function that encodes one row."""
        if self._encode is None:
            writer = self._writer()
            prefix, encode, shape = prefix_of(writer), writer.codec.encode, writer.codec.shape
            fields = [field for name in self._columns if (field := named(shape, name)) is not None]
            names, required = (
                [field.name for field in fields],
                {field.name for field in fields if not field.is_nullable},
            )
            if len(fields) < len(self._columns):
                self._encode = lambda row: prefix + encode(row[0])
            elif not required:
                self._encode = lambda row: prefix + encode(dict(zip(names, row, strict=True)))
            else:  # NULL selects the default of a field that cannot be null
                self._encode = lambda row: (
                    prefix
                    + encode(
                        {
                            name: value
                            for name, value in zip(names, row, strict=True)
                            if value is not None or name not in required
                        }
                    )
                )
        return self._encode

    def write(self, given: Sequence[Column], count: int) -> list[bytes | None]:
        """Encode the columns of `count` rows. A single unwrapped NULL becomes a null key or value."""
        encode = self.prepare()
        columns = [
            self._typed(name, type, column)
            for (name, type), column in zip(self._columns.items(), given, strict=True)
        ]
        rows = zip(*columns, strict=True) if columns else [()] * count
        try:
            return [encode(row) if self._is_wrapped or row[0] is not None else None for row in rows]
        except (Misfit, TypeError, UnicodeError) as error:
            raise SerializationError(
                f"the row does not match the schema of {self._subject}: {error}"
            ) from None

    def _typed(self, name: str, type: SqlType, column: Column) -> Column:
        if type.name in ("INTEGER", "BIGINT"):  # A cast would truncate a fraction, which the schema rejects.
            return [
                int(value) if isinstance(value, float) and value.is_integer() else value for value in column
            ]
        converted = conformed(column, type)
        for index in losses(column, converted, type):
            raise SerializationError(f"column {name} is {type}, and cannot hold {column[index]!r:.80}")
        return (
            list(map(_with_zone, converted))
            if self._type == "JSON" and type.contains("TIMESTAMP")
            else converted
        )

    def read(self, keys: Sequence[bytes | None], report: Report | None) -> Sequence[Column]:
        """Decode keys into columns. A single column may also have been written without the registry."""
        names = list(self._columns)
        is_string = self._columns[names[0]].name == "STRING"
        groups, _ = self._registry.decoder.column(keys, is_key=True, is_typed=True)
        decoded = {
            row: sql_value(value)
            for _, rows, values in groups
            for row, value in zip(rows, values, strict=True)
        }
        failed = []
        for row, key in enumerate(keys):
            if key is None or row in decoded:
                continue
            if len(names) > 1 or key[:1] < b"\2":
                failed.append(row)
            else:
                decoded[row] = strings([key])[0] if is_string else json_or_string(key)
        if failed and report is not None:
            report("the key (not data of a registered schema)", failed, keys)
        rows = list(map(decoded.get, range(len(keys))))
        if len(names) > 1:
            return [[item(row, name) if isinstance(row, dict) else None for row in rows] for name in names]
        if self._columns[names[0]].name in ("STRUCT", "MAP", "ANY") and not self._is_wrapped:
            return [rows]
        return [[_only_field(row, names[0]) if isinstance(row, dict) else row for row in rows]]


def _holds(field: SqlType, column: SqlType) -> bool:
    """Return whether a schema's field has a column's type. Protobuf's decimals have no precision."""
    if field.name == column.name == "DECIMAL":
        return field.precision is None or field == column
    if field.element is not None and column.element is not None:
        return field.name == column.name and _holds(field.element, column.element)
    if [name for name, _ in field.fields] != [name for name, _ in column.fields]:
        return False
    pairs = zip(field.fields, column.fields, strict=True)
    return field.name == column.name and all(
        _holds(field_type, other) for (_, field_type), (_, other) in pairs
    )


def _only_field(record: dict[str, Any], name: str) -> Any:
    return next(iter(record.values())) if len(record) == 1 else item(record, name)


def _with_zone(value: SqlValue) -> SqlValue:
    """Mark timestamps as UTC, because JSON Schema's `date-time` requires a time zone."""
    if isinstance(value, dict):
        return {name: _with_zone(item) for name, item in value.items()}
    if isinstance(value, list):
        return list(map(_with_zone, value))
    return value.replace(tzinfo=timezone.utc) if isinstance(value, datetime) and not value.tzinfo else value
