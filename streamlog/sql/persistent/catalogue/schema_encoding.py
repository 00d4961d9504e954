"""Write rows in the formats AVRO, PROTOBUF and JSON_SR, and read keys in them.

Rows are written with the subject's latest schema if it has their columns and types, so that INSERT matches what
other producers write. In Protobuf, they are the message that the topic already has. Otherwise a schema of the
columns is registered. A key of one column is written without a record around it, except in Protobuf, as in ksqlDB.
"""

from collections.abc import Callable, Mapping, Sequence
from datetime import UTC
from functools import cached_property
from typing import Any

from streamlog.dates import datetime
from streamlog.errors import SerializationError
from streamlog.schemas.decoding import Group, Writer
from streamlog.schemas.generating import schema_of
from streamlog.schemas.registry import check_rules, prefix_of, registry_of
from streamlog.schemas.tables import TopicSchema, topic_messages
from streamlog.sql.conversions import MISREAD, makes_nulls, reject, report_nulls
from streamlog.sql.formats.column_decoders import (
    Report,
    conformed,
    ignore_losses,
    json_or_string,
    report_losses,
    strings,
)
from streamlog.sql.formats.schema_values import SchemaValues, at_rows, sql_value, without_raw_times
from streamlog.sql.formats.shape_types import shape_of_type, type_of_shape
from streamlog.sql.functions.operators import item
from streamlog.sql.functions.types import SqlType
from streamlog.sql.persistent.catalogue.options import SCHEMA_TYPES
from streamlog.sql.typedefs import Column, SqlValue
from streamlog.values.shapes import Field, Misfit, TypeShape, without_symbols
from streamlog.values.versions import numbered_like
lazy from streamlog.client.cluster.cluster import Cluster


def shape_of_columns(columns: Mapping[str, SqlType], is_wrapped: bool) -> TypeShape:
    """Return the shape of rows, which is that of the only column unless `is_wrapped` is true."""
    fields = tuple(Field(name, shape_of_type(type)) for name, type in columns.items())
    return TypeShape("record", fields=fields) if is_wrapped else fields[0].shape


class SchemaRows:
    """The keys or values of one topic."""

    is_primary_key = False
    """Whether these are the keys of a table."""

    def __init__(
        self,
        cluster: Cluster,
        topic: str,
        format: str,
        columns: Mapping[str, SqlType],
        is_wrapped: bool,
        version: int | None = None,
        is_key: bool = False,
    ) -> None:
        self._cluster, self._topic, self._is_key = cluster, topic, is_key
        self._subject = f"{topic}-{'key' if is_key else 'value'}"
        self._registry, self._type = registry_of(cluster), SCHEMA_TYPES[format]
        self._columns, self._is_wrapped = columns, is_wrapped
        self._decoder = SchemaValues(self._registry, topic, dict(columns), is_key=is_key, version=version)
        self._encode: Callable[[Sequence[Any]], bytes] | None = None

    def _fits(self, shape: TypeShape) -> bool:
        """Return whether a schema has a field of the same type for each column."""
        found = [shape.field_named(name) for name in self._columns] if shape.kind == "record" else [None]
        shapes = (
            [None if field is None else field.shape for field in found]
            if self._is_wrapped or None not in found
            else [shape]
        )
        return len(shapes) == len(self._columns) and all(
            shape is not None and _holds(type_of_shape(shape), type)
            for shape, type in zip(shapes, self._columns.values(), strict=True)
        )

    @cached_property
    def _writer(self) -> Writer:
        registry, previous = self._registry, None
        latest = registry.latest(self._subject)
        check_rules(latest)
        if latest is not None and latest.type == self._type:
            messages = topic_messages(self._cluster, registry, latest, self._topic, self._is_key)
            writers = [registry.writer(latest, name) for name in messages] or [registry.writer(latest)]
            fitting = [writer for writer in writers if self._fits(writer.codec.shape)]
            if len(fitting) > 1:
                raise SerializationError(
                    f"{self._topic} has the messages {', '.join(messages)}, and the columns fit several of them; "
                    "write to another topic, or use a producer"
                )
            if fitting:
                self._check_numbers(fitting[0])
                return fitting[0]
            previous = writers[0].codec.shape
        text = schema_of(self._type, shape_of_columns(self._columns, self._is_wrapped), previous)
        return registry.writer(registry.register(self._subject, text, self._type))

    def _check_numbers(self, writer: Writer) -> None:
        """Raise SerializationError if a column would be written to another Protobuf field than it is read from."""
        schema = TopicSchema(self._registry, self._topic, [Group(writer, (), [])], self._is_key)
        shape = without_symbols(writer.codec.shape)
        declared = numbered_like(shape, without_symbols(schema.with_all_names(self._decoder.version)))
        for name in self._columns:
            if shape.field_named(name) != declared.field_named(name):
                raise SerializationError(
                    f"the latest version of {self._subject} has other field numbers for the column {name}; "
                    "declare the stream or table again with CREATE OR REPLACE"
                )

    @property
    def problem(self) -> str | None:
        """The reason why rows cannot be encoded with the subject's schema, if there is one."""
        if not self._writer.codec.has_ambiguous_unions or not any(
            type.contains("STRUCT", "ANY") for type in self._columns.values()
        ):
            return None
        return (
            f"the schema of {self._subject} has a union of records that SQL cannot tell apart; copy the "
            "records unchanged, or write to a topic with another schema"
        )

    @cached_property
    def prefix_of_copies(self) -> bytes | None:
        """The first bytes of the records that have this schema, or None if they have more than the columns."""
        fields = self._writer.codec.shape.fields
        return prefix_of(self._writer) if not self._is_wrapped or len(fields) == len(self._columns) else None

    def prepare(self) -> Callable[[Sequence[SqlValue]], bytes]:
        """Register the schema if necessary, and return the function that encodes one row."""
        if self._encode is None:
            writer = self._writer
            prefix, encode, shape = prefix_of(writer), writer.codec.encode, writer.codec.shape
            fields = [field for name in self._columns if (field := shape.field_named(name)) is not None]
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
        if count and self.problem:
            raise SerializationError(self.problem)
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

        def report(what: str, indexes: Sequence[int], given: Column) -> None:
            if makes_nulls(what):
                raise SerializationError(
                    f"column {name} is {type}, and cannot hold {given[indexes[0]]!r:.80}"
                )
            name_of_loss = f"{what} of {self._topic}"
            reject(
                name_of_loss,
                len(indexes),
                given[indexes[0]],
                None,
                "would be rounded",
                "To round it, use CAST",
            )

        report_losses(name, type, column, converted, report)
        return list(map(_with_zone, converted)) if type.contains("TIMESTAMP") else converted

    def read(self, keys: Sequence[bytes | None], report: Report | None) -> Sequence[Column]:
        """Decode keys into columns. A single column may also have been written without the registry."""
        names = list(self._columns)
        first = self._columns[names[0]]
        groups, _ = self._registry.decoder.column(keys, is_key=True, is_typed=True)
        self._decoder.note(groups)
        columns: list[list[SqlValue]] = [[None] * len(keys) for _ in names]
        for group in groups:
            for column, values in zip(
                columns,
                self._resolved(group, at_rows(group.rows, keys, report or ignore_losses)),
                strict=True,
            ):
                for row, value in zip(group.rows, values, strict=True):
                    column[row] = value
        failed, decoded = [], {row for group in groups for row in group.rows}
        for row, key in enumerate(keys):
            if key is None or row in decoded:
                continue
            if len(names) > 1 or key[:1] < b"\2":
                failed.append(row)
                continue
            value = (
                strings([key])[0]
                if first.name == "STRING"
                else json_or_string(key, first.contains("DECIMAL"))
            )
            columns[0][row] = (
                _only_field(value, names[0]) if isinstance(value, dict) and not self._is_nested else value
            )
        if failed and report is not None:
            report("the key (not data of a registered schema)", failed, keys)
        return columns

    @property
    def _is_nested(self) -> bool:
        """Whether the only column holds an entire record or map."""
        return not self._is_wrapped and next(iter(self._columns.values())).name in ("STRUCT", "MAP", "ANY")

    def _resolved(self, group: Group, report: Report) -> list[Column]:
        """Return the columns of the keys that one schema has written, with the rules for values."""
        shape, names = group.writer.codec.shape, list(self._columns)
        if len(names) > 1 and shape.kind != "record":
            return [
                [item(key, name) if isinstance(key, dict) else None for key in group.values] for name in names
            ]
        is_whole = self._is_nested or shape.kind != "record"
        if not is_whole and len(names) == len(shape.fields) == 1:  # The column may have any name.
            (field,) = shape.fields
            return [
                [key and sql_value(without_raw_times(key[field.name], field.shape)) for key in group.values]
            ]
        if self.is_primary_key and not is_whole and len(shape.fields) > len(names):
            self._check_other_fields(group)
        return [self._decoder.resolved(name, group, is_whole, report)[0] for name in names]

    def _check_other_fields(self, group: Group) -> None:
        """Warn about keys that are told apart by a field that the table has no key column for."""
        declared = set(map(str.upper, self._columns))
        for field in group.writer.codec.shape.fields:
            if declared.isdisjoint(map(str.upper, (field.name, *field.aliases))):
                keys = [key for key in group.values if key and key.get(field.name) != field.default]
                what = (
                    f"{MISREAD}the key of {self._topic}, whose field {field.name} is not in the PRIMARY KEY"
                )
                report_nulls(what, len(keys), keys[0] if keys else None)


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
    """Mark timestamps as UTC, as SQL means them, because a schema's instants require a time zone."""
    if isinstance(value, dict):
        return {name: _with_zone(item) for name, item in value.items()}
    if isinstance(value, list):
        return list(map(_with_zone, value))
    return value.replace(tzinfo=UTC) if isinstance(value, datetime) and not value.tzinfo else value
