"""Declarations from CREATE statements: a topic's columns and the formats of its keys and values.

    Format      Values
    JSON        an object with a field per column, or a single column without an object
    DELIMITED   the columns, separated by a delimiter
    KAFKA       one column: a string as UTF-8, or a number in the binary form of Kafka's serializers
    NONE        no columns
    AVRO, PROTOBUF, JSON_SR    data with a registered schema; see `schema_values` and `schema_encoding`

See `keys` for the formats of keys.
"""

from collections.abc import Callable, Mapping
from typing import Any

import msgspec

from streamlog.sql import syntax
from streamlog.sql.columns.plan import WINDOW_COLUMNS
from streamlog.sql.columns.topic_source import TopicLayout
from streamlog.sql.formats.event_time import EventTime
from streamlog.sql.formats.value_formats import (
    DelimitedValues,
    JsonValues,
    PlainValues,
    UnwrappedValues,
    ValueDecoder,
)
from streamlog.sql.functions.types import SqlType, type_of
from streamlog.sql.functions.zone_marks import CLOCK_TYPES
from streamlog.sql.lexer import error_at
from streamlog.sql.persistent.catalogue.class_records import TargetClass
from streamlog.sql.persistent.catalogue.described import BinaryValues
from streamlog.sql.persistent.catalogue.keys import EITHER, KeyLayout, stored
from streamlog.sql.persistent.catalogue.later_fields import LaterFields
from streamlog.sql.persistent.catalogue.options import (
    SCHEMA_TYPES,
    delimiter_of,
    duration_of,
    options_of,
    window_calendar_of,
    window_ms_of,
)
from streamlog.sql.persistent.catalogue.row_encoding import (
    Encode,
    delimited_encoder,
    json_encoder,
    zoned_encoder,
)
from streamlog.sql.typedefs import OptionValues
from streamlog.values.described_values import BINARY_FORMATS
from streamlog.values.descriptions import TABLE, Description, Encoding
from streamlog.values.shapes import TypeShape
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.schemas.registry import registry_of
lazy from streamlog.sql.formats.schema_values import SchemaValues
lazy from streamlog.sql.persistent.catalogue.schema_encoding import SchemaRows


class Declaration(msgspec.Struct, frozen=True):
    """The declaration of a stream or table over a topic."""

    kind: str
    name: str
    topic: str
    columns: dict[str, SqlType] | None = None
    """The columns in the record value, or None if they are inferred from the records."""
    keys: KeyLayout = KeyLayout()
    """The layout of the record key."""
    order: tuple[str, ...] = ()
    """All column names, in declaration order."""
    value_format: str = "JSON"
    delimiter: str = ","
    partitions: int | None = None
    replicas: int | None = None
    key_column: str | None = None
    """The single column whose value equals the record key, if there is one."""
    headers: dict[str, tuple[str | None, SqlType]] = {}
    """The columns read from record headers, each with its header name (None for all headers) and type."""
    is_source: bool = False
    """Whether it was declared as SOURCE: other programs write the topic, and statements cannot."""
    event_time: EventTime | None = None
    max_ahead_ms: int | None = None
    """The most that an event time may be ahead of the wall clock in a persistent or push query."""
    is_wrapped: bool = True
    """Whether a JSON value is an object. If not, it is the only value column itself."""
    writes_numbers: bool = False
    """Whether decimals, dates and times are written as numbers, as ksqlDB does."""
    key_in_value: bool | None = None
    """True to repeat key columns in the value, False to never put them there, or None for the default."""
    drops_null_keys: bool = False
    """Whether GROUP BY ignores a row that has NULL in any of several grouping columns."""
    retention_ms: int | None = None
    cleanup_policy: str | None = None
    is_result: bool = False
    """Whether a query fills it."""
    versions: dict[str, int] = {}
    """See `CatalogueEntry.versions`."""
    actual_types: dict[str, SqlType] = {}
    """See `CatalogueEntry.actual_types`."""
    drops_zones: bool = False
    """Whether its query writes naive times, like those in the rows that an earlier release has stored."""
    target_class: TargetClass | None = None
    """See `CatalogueEntry.target_class`."""
    later_fields: LaterFields | None = None
    """See `CatalogueEntry.later_fields`."""
    has_zoned_keys: Callable[[], bool] | None = None
    """Returns whether the times in the keys of the query that fills it had a zone; see `key_zones`."""
    cluster: "Cluster | None" = None
    """The cluster whose registry the formats use; see `bound`."""

    def bound(self, cluster: Cluster) -> Declaration:
        """Return the declaration with access to a cluster's schema registry, if its formats need that."""
        keys = self.keys
        if keys.format in SCHEMA_TYPES and keys.columns:
            is_wrapped = len(keys.columns) > 1 or keys.format == "PROTOBUF"
            rows = SchemaRows(
                cluster,
                self.topic,
                keys.format,
                dict(keys.columns),
                is_wrapped,
                self.versions.get("key"),
                is_key=True,
            )
            rows.is_primary_key = self.kind == "TABLE"
            keys = msgspec.structs.replace(keys, registered=rows)
        elif self.value_format not in SCHEMA_TYPES:
            return self
        return msgspec.structs.replace(self, keys=keys, cluster=cluster)

    def registered_values(self) -> SchemaRows | None:
        """Return the encoder of the values if their format uses the registry. The declaration must be bound."""
        if self.value_format not in SCHEMA_TYPES:
            return None
        columns = {name: self.types[name] for name in self.value_names}
        assert self.cluster is not None
        return SchemaRows(
            self.cluster, self.topic, self.value_format, columns, self.is_wrapped, self.versions.get("value")
        )

    @property
    def types(self) -> dict[str, SqlType]:
        """The types of all writable columns, in declaration order."""
        known = {**dict(self.keys.columns), **(self.columns or {})}
        return {name: known[name] for name in self.order if name in known}

    @property
    def value_names(self) -> list[str]:
        """The columns that are written to the record value, in order."""
        in_value = {*(self.columns or ()), *(self.target_class.key_fields if self.target_class else ())}
        return [name for name in self.types if self.key_in_value or name in in_value]

    @property
    def topic_config(self) -> dict[str, str]:
        """The configuration of the topic, if the statement creates it."""
        policy = "delete" if self.kind == "STREAM" else "compact"
        if self.kind == "TABLE" and self.retention_ms is not None and self.keys.window_ms is not None:
            policy = "compact,delete"
        retention = {} if self.retention_ms is None else {"retention.ms": str(self.retention_ms)}
        return {"cleanup.policy": self.cleanup_policy or policy, **retention}

    @property
    def description(self) -> Description:
        """The description of the topic, if the statement writes it. Sinks get the columns from the catalogue."""
        keys, source = self.keys, f"sql:{self.name.upper()}"
        if self.kind != "TABLE":
            return Description(source=source)
        key = None
        if keys.format in ("PLAIN", EITHER) and not any(type.name == "BYTES" for _, type in keys.columns):
            key = Encoding("text", window_ms=keys.window_ms, calendar=keys.calendar)
            if len(keys.columns) == 1 and keys.columns[0][1].name in ("INTEGER", "BIGINT", "DATE"):
                kind = "date" if keys.columns[0][1].name == "DATE" else "long"
                key = msgspec.structs.replace(key, shape=TypeShape(kind))
        return Description(key, None, TABLE, source=source)

    def layout(self) -> TopicLayout | None:
        """Return the schema for a query, or None if the columns are inferred."""
        if self.columns is None:
            return None
        values = ValueDecoder()
        if self.value_format == "JSON" and not self.is_wrapped:
            values = UnwrappedValues(self.columns)
        elif self.value_format == "JSON":
            values = JsonValues(self.columns, is_declared=True, has_cell_types=True)
        elif self.value_format == "DELIMITED":
            values = DelimitedValues(self.columns, self.delimiter)
        elif self.value_format == "KAFKA":
            values = PlainValues(self.columns)
        elif self.value_format in SCHEMA_TYPES:
            assert self.cluster is not None
            values = SchemaValues(
                registry_of(self.cluster),
                self.topic,
                self.columns,
                is_wrapped=self.is_wrapped,
                version=self.versions.get("value"),
            )
        values.is_result = self.is_result
        windows = (
            [] if self.keys.window_ms is None else [name for name in WINDOW_COLUMNS if name not in self.order]
        )
        times = {name: type for name, type in self.keys.columns if type.name in CLOCK_TYPES}
        repeated = {name: times[name] for name in self.value_names if name in times}
        has_copies = repeated and self.value_format == "JSON" and self.is_wrapped
        return TopicLayout(
            self._in_class_format(values),
            self.keys,
            self.kind == "TABLE",
            [*self.order, *windows],
            self.headers,
            self.name,
            self._in_class_format(JsonValues(repeated, is_declared=True)) if has_copies else None,
            self.actual_types,
        )

    def _in_class_format(self, values: ValueDecoder) -> ValueDecoder:
        """Extend a decoder of JSON to the binary format of the topic's class, if it has one."""
        if self.value_format == "JSON" and self.target_class and self.target_class.format in BINARY_FORMATS:
            return BinaryValues(values, Encoding(self.target_class.format))
        return values

    def encoder(self, keeps_zones: bool = False) -> Encode:
        """Return a function that serializes the columns in `value_names` to record values."""
        types = self.types
        columns = {name: types[name] for name in self.value_names}
        if self.value_format == "NONE":
            return lambda given, count: [None] * count
        if (rows := self.registered_values()) is not None:
            return rows.write
        if not columns:
            return lambda given, count: [b"{}" if self.value_format == "JSON" else b""] * count
        if self.value_format == "KAFKA":
            (type,) = columns.values()
            return lambda given, count: [stored(value, type, "KAFKA") for value in given[0]]
        if self.value_format == "DELIMITED":
            encode = delimited_encoder(columns, self.writes_numbers, self.delimiter)
        else:
            encode = json_encoder(columns, self.writes_numbers, self.is_wrapped)
        columns = {name: self.actual_types.get(name, type) for name, type in columns.items()}
        has_zones = keeps_zones and not (self.writes_numbers or self.drops_zones)
        return zoned_encoder(encode, columns) if has_zones else encode


def declared(text: str, create: syntax.Create, has_plain_keys: bool = False) -> Declaration:
    """Validate a parsed CREATE statement and return its declaration. For `has_plain_keys`, see `KeyForms.is_plain`.

    Raises:
        SqlError: A column or option is invalid.
    """
    options = options_of(text, create, create.options)
    columns: dict[str, SqlType] = {}
    keys: dict[str, SqlType] = {}
    headers: dict[str, tuple[str | None, SqlType]] = {}
    upper_names: set[str] = set()
    wanted = "PRIMARY KEY" if create.kind == "TABLE" else "KEY"
    for column in create.columns or ():
        type = type_of(column.type)
        if isinstance(type, str):
            raise error_at(text, column.type.at, column.type.width, type)
        is_quoted = text[column.at] in '"`'  # Quoted names may differ only in case.
        is_taken = column.name in columns or column.name in keys or column.name in headers
        if is_taken or (not is_quoted and column.name.upper() in upper_names):
            raise error_at(text, column.at, column.width, f"{column.name} appears twice")
        if column.role in ("HEADERS", "HEADER"):
            headers[column.name] = _header(text, column, type)
            continue
        if column.role not in (None, wanted):
            message = f"the key of a {create.kind.lower()} is declared with {wanted}"
            raise error_at(text, column.at, column.width, message)
        (columns if column.role is None else keys)[column.name] = type
        upper_names.add(column.name.upper())
    if create.kind == "TABLE" and not keys and "key" not in options:
        message = "a table needs a key: write PRIMARY KEY after its column"
        raise error_at(text, create.at, create.width, message)
    format: Any = options.get("value_format", options.get("format", "JSON"))
    if format == "KAFKA" and len(columns) != 1:
        raise error_at(text, create.at, create.width, "value_format='KAFKA' needs exactly one column")
    key_format = _key_format(options, has_plain_keys)
    if key_format == "KAFKA" and len(keys) > 1:
        raise error_at(text, create.at, create.width, "key_format='KAFKA' needs exactly one column")
    window_ms = window_ms_of(text, create, options)
    only_key = next(iter(keys)) if len(keys) == 1 and window_ms is None else None
    return Declaration(
        create.kind,
        create.name,
        str(options.get("kafka_topic", create.name)),
        None if create.columns is None else columns,
        KeyLayout(
            _in_key_order(text, create, options, keys),
            key_format,
            window_ms,
            delimiter_of(options, "key_delimiter"),
            calendar=window_calendar_of(text, create, options),
        ),
        tuple(column.name for column in create.columns or ()),
        format,
        delimiter_of(options, "value_delimiter"),
        options.get("partitions"),
        options.get("replicas"),
        only_key if keys else options.get("key") or None,
        headers,
        create.is_source,
        event_time=_event_time(options, [*columns, *keys, *headers]),
        max_ahead_ms=duration_of(options.get("max_ahead")),
        is_wrapped=options.get("wrap_single_value", True),
        writes_numbers=options.get("type_encoding") == "KSQLDB",
        key_in_value=options.get("key_in_value"),
        drops_null_keys=options.get("null_keys") == "DROP",
        retention_ms=options.get("retention_ms"),
        cleanup_policy=options.get("cleanup_policy", "").lower() or None,
    )


def _in_key_order(
    text: str, create: syntax.Create, options: OptionValues, keys: Mapping[str, SqlType]
) -> tuple[tuple[str, SqlType], ...]:
    """Return the key columns in the order that they have in the key, which `key_order='2,1'` can change."""
    by_position = {str(number): column for number, column in enumerate(keys.items(), 1)}
    if "key_order" not in options:
        return tuple(keys.items())
    positions = [column.strip() for column in str(options["key_order"]).split(",")]
    if sorted(positions) != sorted(by_position):
        message = f"key_order must list the position of each key column once, from 1 to {len(keys)}"
        raise error_at(text, create.at, create.width, message)
    return tuple(by_position[position] for position in positions)


def _key_format(options: OptionValues, has_plain_keys: bool) -> str:
    default = EITHER if options.get("format") == "JSON" else "PLAIN"
    if options.get("format") == "DELIMITED" and "key_delimiter" in options:
        default = "DELIMITED"
    if options.get("format") in SCHEMA_TYPES:
        default = options["format"]
    format: str = options.get("key_format", default)
    return "PLAIN" if has_plain_keys and format != "KAFKA" else format


def _event_time(options: OptionValues, names: list[str]) -> EventTime | None:
    name = options.get("timestamp")
    if name is None:
        return None
    if len(name) > 2 and name[0] == name[-1] and name[0] in '`"':  # ksqlDB quotes a case-sensitive name.
        name = name[1:-1]
    if name.lower() == "rowtime" and "rowtime" not in map(str.lower, names):
        return None
    return EventTime(name, options.get("timestamp_format"))


def _header(text: str, column: syntax.Column, type: SqlType) -> tuple[str | None, SqlType]:
    """Return the header name and type of a column. Raise SqlError if a header cannot have that type."""
    if column.header is None and str(type).upper() != "ARRAY<STRUCT<KEY STRING, VALUE BYTES>>":
        message = (
            "HEADERS needs ARRAY<STRUCT<key STRING, value BYTES>>; for one header, write BYTES HEADER('name')"
        )
        raise error_at(text, column.type.at, column.type.width, message)
    if column.header is not None and type.name not in ("BYTES", "STRING"):
        raise error_at(text, column.type.at, column.type.width, "a HEADER column must be BYTES or STRING")
    return column.header, type
