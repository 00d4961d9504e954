"""Read topics as tables, decoding their records block by block.

    Record value                                                      Columns
    {"level": "INFO", "ms": 4}                                        level, ms
    [Sun Dec 04 04:47:44 2005] [error] mod_jk child workerEnv ...     time, level, message (see `log_values`)
    data with a registered schema                                     its fields (see `schema_values`)
    an instance of a declared class                                   its fields (see `described`)
    anything else                                                     value

Every topic also has the pseudo-columns in `OF_RECORDS`. A declared column replaces a pseudo-column of the same
name, in any letter case. An inferred field replaces only `key`, `value` and `headers`; a field named like any
other pseudo-column gets a suffix, as in `rowtime_field`.

Invariants:
 1. A record that cannot be decoded fails a pull query, and a value that does not fit its column is returned as it was
    written. In ksqlDB's dialect, both are NULL.
 2. A persistent query rejects such records. All values that become NULL are reported to `conversions`.
 3. Only the fields that a query refers to are decoded.
"""

from collections.abc import Callable, Collection, Generator, Hashable, Iterable, Iterator, Mapping, Sequence
from copy import copy
from functools import cached_property, partial
from itertools import islice
from typing import Any, Final

import msgspec
from msgspec.structs import replace

from streamlog.client.cancellation import check_cancelled
from streamlog.client.cluster_core import backend_of, runtime_of
from streamlog.client.consuming.consumer import keep_resent_copies
from streamlog.client.declarations.descriptions import source_tables_of
from streamlog.client.reading.committed_records import with_later_records
from streamlog.client.reading.completed_rows import with_added_columns
from streamlog.client.reading.duplicates import without_duplicates
from streamlog.client.reading.record_decoder import AS_STORED, Spelling
from streamlog.client.reading.topic_types import TopicTypes
from streamlog.client.services.schema_presence import may_have_schemas
from streamlog.client.topics.stale_reads import await_own_outputs
from streamlog.client.topics.table_replica import replica_of
from streamlog.columns import Columns
from streamlog.files.column_states import TEXT_COLUMN
from streamlog.files.column_types import types_of
from streamlog.files.json_logs import LOG_FIELDS
from streamlog.files.source_tables import AddedColumns, SourceColumn, SourceTable, example_row
from streamlog.format.batch_columnar import COPY_HEADERS
from streamlog.record import Headers, TopicPartition
from streamlog.sql import provenance
from streamlog.sql.columns.computed_fields import ComputedFields, Needs
from streamlog.sql.conversions import CHANGED, TRY_CAST, UNDECODABLE, is_strict, reject, report_nulls
from streamlog.sql.execution import current_moment
from streamlog.sql.formats.column_decoders import ColumnLoss, Report, conformed, ignore_losses
from streamlog.sql.formats.inference import OVERRIDABLE, SAMPLE_RECORDS, Found, Inference
from streamlog.sql.formats.log_values import JsonLogValues, LineValues, json_lines, nested_json
from streamlog.sql.formats.value_formats import JsonValues, ValueDecoder
from streamlog.sql.functions.held_types import RAW_UUID, STANDARD_UUID, UUID_KEY, actual_of, holding
from streamlog.sql.functions.identity import written_out
from streamlog.sql.functions.types import BIGINT, INTEGER, STRING, UNKNOWN, UUID, SqlType
from streamlog.sql.lexer import quoted
from streamlog.sql.syntax import JSON_SUFFIX, LINE_SUFFIX
from streamlog.sql.typedefs import Block, Column, RowStruct
from streamlog.streams.for_sql.programs import SourceNode
from streamlog.streams.for_sql.rows import TimeRule, col
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.client.reading.latest import selected_records
lazy from streamlog.client.reading.newest_record import newest_record
lazy from streamlog.client.services.staleness import AddedPartitions
lazy from streamlog.client.topics.moments import Moment
lazy from streamlog.client.topics.stored_rows import Check, EarlierRows
lazy from streamlog.files.container_logs import unwrapped
lazy from streamlog.schemas.frames import self_contained
lazy from streamlog.sql.columns.cached_scan import Inspection
lazy from streamlog.sql.columns.shifted_times import check_not_converted
lazy from streamlog.sql.columns.table_cache import Snapshot
lazy from streamlog.sql.columns.table_copy import Equality, TableCopy, spelling_of
lazy from streamlog.sql.formats import object_keys, schema_sample, typed_json
lazy from streamlog.sql.formats.event_time import (
    ColumnTimeRule,
    EventTime,
    check_unit,
    check_zone,
    milliseconds,
)
lazy from streamlog.sql.formats.record_batches import (
    captured_rows,
    header_column,
    latest_records,
    metadata_column,
    with_origins,
)
lazy from streamlog.sql.formats.schema_sample import SchemaSample
lazy from streamlog.sql.formats.split_columns import check_spellings
lazy from streamlog.sql.formats.text_values import text_values, with_regular_values
lazy from streamlog.sql.persistent.catalogue.described import Reading
lazy from streamlog.sql.persistent.catalogue.keys import KeyLayout
lazy from streamlog.streams.for_sql.deployment import read_committed
lazy from streamlog.streams.for_sql.programs import AnyStream, Batch, Stream, Streams
lazy from streamlog.streams.for_sql.rows import Format, described, format_of
lazy from streamlog.values.fitting import letters_of
lazy from streamlog.values.output_types import OutputTypes
lazy from streamlog.values.shapes import TypeShape

type Read = Callable[[set[str]], Iterator[Columns]]
"""Yields records with the given fields."""

OF_RECORDS: Final[dict[str, SqlType]] = {
    "key": UNKNOWN,
    "value": UNKNOWN,
    "rowtime": BIGINT,
    "rowpartition": INTEGER,
    "rowoffset": BIGINT,
    "headers": SqlType("MAP", UNKNOWN),
    "rowkey": UNKNOWN,
    "rowvalue": UNKNOWN,
}
"""The pseudo-columns and their types."""
NO_PARTITION: Final = -1
"""The partition of a batch whose offsets are not those of records in the topic."""
_RECORD_FIELDS: Final = {
    "key": "key", "rowkey": "key", "value": "value", "rowvalue": "value", "headers": "headers",
    "rowtime": "timestamp", "rowoffset": "offset", "rowpartition": "partition",
}  # fmt: skip
_OF_WHOLE_RECORDS: Final = ("the value", "the key")
"""The starts of the reports about records that cannot be decoded."""
_POSITIONS: Final = ("timestamp", "offset", "partition")


class TopicLayout(msgspec.Struct):
    """The schema of a topic, which maps the parts of its records to columns."""

    values: ValueDecoder
    keys: "KeyLayout | None" = None
    """The columns that are stored in the record keys."""
    is_table: bool = False
    """Whether only the latest record for each key is a row."""
    shown: Sequence[str] = ()
    """The names of all columns, in order."""
    headers: Mapping[str, tuple[str | None, SqlType]] = {}
    """The header name and type of each header column. A name of None selects all headers."""
    name: str = ""
    """The name of the declared stream or table."""
    key_times: ValueDecoder | None = None
    """The decoder of the times in the key that the values repeat. Only those copies have a zone."""
    actual_types: Mapping[str, SqlType] = {}
    """See `CatalogueEntry.actual_types`."""


class TopicSource:
    """A topic as the input of a query."""

    _after_poll: Callable[[], None] | None = None
    _has_shared_sample = False
    _is_pushed = False
    """Whether a push query follows the topic."""
    shifts_time = False
    """Whether the query converts `time` from a local zone."""
    zoned_time: tuple[EventTime, str] | None = None
    """The column that feeds windows with a time zone, and that zone."""
    check_keys: Callable[[list[bytes | None]], None] | None = None
    """A check of the keys in each batch of a persistent or push query."""
    output_types: OutputTypes | None = None
    """The types that an application writes to the topic, as far as the query uses them."""
    remembered_types: Mapping[str, SqlType] | None = None
    """The `inferred_types` of a stored query."""
    uuid_text: SqlType | None = None
    """For a query that reads the actual types as strings, what its UUIDs hold; see `held_types`."""
    keeps_event_time = False
    """Whether the strings of the event-time column must stay plain, because a persistent query orders them."""
    tried_columns: Collection[str] = ()
    """The names, in upper case, that the query uses only in TRY_CAST, which asks for NULL."""
    max_ahead_ms: int | None = None
    keeps_copies = False
    """Whether resent dead letters are rows in addition to their originals."""
    _actual_types: Mapping[str, SqlType] = {}

    def __init__(
        self,
        make_consumer: Callable[..., Consumer],
        topic: str,
        partitions: int,
        nonce: str,
        layout: TopicLayout | None = None,
        remembered: Found | None = None,
        *,
        is_stored: bool = False,
        event_time: EventTime | None = None,
        cluster: Cluster | None = None,
        value_version: int | None = None,
        reading: Reading | None = None,
        rare_columns: Mapping[str, SqlType] | None = None,
        line_use: object = None,
        truncates: bool = False,
    ) -> None:
        """Create a source, sampling the topic if it has no declared schema.

        Args:
            make_consumer: A factory for the consumers that read the topic.
            topic: The name of the topic.
            partitions: The number of partitions.
            nonce: The nonce to pass to the value formats.
            layout: The declared schema, or None to infer it from the records.
            remembered: The schema that was inferred when the query was created. Its columns stay the same
                regardless of the records added or deleted since.
            is_stored: Whether a stored query reads the topic.
            event_time: The column that replaces the timestamps of the records.
            cluster: The cluster whose schema registry may determine the columns, and that reports added partitions.
            reading: The topic's description, if it has one and no declared schema.
            rare_columns: The `rare_columns` that the query had when it was created.
            line_use: The `line_use` that the query had when it was created.
            truncates: Whether the query keeps the rule `semantics.TRUNCATED_QUOTIENTS`.
        """
        self.reading = reading
        self.needs: Needs | None = None
        """What the pull query that reads this source needs; see `computed_fields`."""
        self.declaration: object = None
        """The catalogue's declaration from which `layout` was made."""
        self._example: Columns | None = None
        """The first record of the sample."""
        self.may_store_lines = not is_stored or line_use is not None
        """Whether the rows that a query keeps in its state may have the hidden columns of JSON lines."""
        self._entire_values: ValueDecoder | None = None
        self.described_keys = None if reading is None else reading.key_layout()
        """The layout that decodes the pseudo-column `key`, if the description gives it one."""
        self.current_rows: Iterable[Columns] | None = None
        """The rows of a described table, if they were read to infer its columns."""
        self.name = topic
        self.partitions = partitions
        self.event_time = event_time
        self.cluster = cluster
        self._make_consumer = make_consumer
        self._nonce = nonce
        self.is_declared = layout is not None
        """Whether the column types were declared rather than inferred."""
        self._has_rows = layout.is_table if layout is not None else reading is not None and reading.is_table
        """The same as `is_table`, but known before the topic is sampled."""
        self.has_definition = False
        """Whether a stream or table, even one without a column list, states how to read the topic."""
        self.result_key: str | None = None
        """For the result of a query, the value column that the query also writes as the record key."""
        self.is_ksqldb = False
        """Whether the query reads it in ksqlDB's dialect; see `Planner.is_ksqldb`."""
        self.joined_partitions = partitions
        """The partition count that joins are planned for. A stored query keeps it when the topic grows."""
        self.is_sample = False
        """Whether the columns were inferred from only some of the records."""
        self._text_columns: dict[str, str | None] = {}
        """The field of each hidden column that holds unparsed CSV cells, or None for the entire value."""
        self._json_columns: dict[str, str | None] = {}
        """The field of each hidden column that holds nested JSON, or None for the entire value."""
        self._topic_types = TopicTypes(make_consumer, topic, partitions)
        read_lines = None
        if cluster is not None and (reading is None or not reading.has_structured_values):
            read_lines = partial(read_committed, cluster, topic, fields=("value", "headers"))
        self._inference = Inference(
            self._topic_types,
            remembered,
            is_stored,
            reading is not None,
            read_lines,
            line_use == "log",
            truncates,
        )
        self.log_reader = self._inference.log_reader
        self.log_reader.with_metadata = self._with_metadata
        self._inference.rare_columns = dict(rare_columns or {})
        self._source_tables = _copied_tables(cluster, topic, None if is_stored else reading)
        self._added_columns = AddedColumns(self._source_tables)
        self._is_stored = is_stored
        self._hidden_fields: dict[str, Columns | None] = {}
        """The pseudo-columns in use that a field may replace, each with a record that has that field."""
        self.registered: SchemaSample | None = None
        """The registered data in the sample, or None if there can be none."""
        if layout is None and cluster is not None and may_have_schemas(cluster):
            self.registered = schema_sample.SchemaSample(cluster, topic, value_version)
        if layout is None:
            self._sample()
        else:
            self._use(layout)

    # -- columns -----------------------------------------------------------------------------------------

    def _use(self, layout: TopicLayout) -> None:
        """Adopt a schema, and decide which names refer to pseudo-columns."""
        self._layout = layout
        self._in_keys = {} if layout.keys is None else layout.keys.types
        self._in_values = {
            name: type for name, type in layout.values.columns.items() if not self._is_hidden(name)
        }
        self._spellings: dict[str, list[str]] = {}
        """The columns of CSV files, by their names in lower case."""
        if isinstance(layout.values, JsonValues) and layout.values.has_cell_types:
            layout.values.topic_types = self._topic_types
            for name in self._in_values:
                self._spellings.setdefault(name.lower(), []).append(name)
        regular = {**self._in_keys, **{name: type for name, (_, type) in layout.headers.items()}}
        hidden = filter(self._is_hidden, layout.values.columns)
        self._renamed = {
            f"{field}_field": field for field in hidden if f"{field}_field" not in self._in_values
        }
        regular |= self._in_values | {
            name: layout.values.columns[original] for name, original in self._renamed.items()
        }
        lower = {name.lower() for name in regular}
        taken = set(regular) | (lower if self.is_declared else lower.intersection(OVERRIDABLE))
        entire_type = (self._entire_values or layout.values).entire_type
        pseudo = OF_RECORDS | dict.fromkeys(("value", "rowvalue"), entire_type)
        if self.reading is not None:
            pseudo |= dict.fromkeys(("key", "rowkey"), self.reading.key_type)
        self._pseudo = {name: type for name, type in pseudo.items() if name not in taken}
        known = regular | self._pseudo | dict.fromkeys(self._text_columns, STRING)
        known |= dict.fromkeys(self._json_columns, UNKNOWN)
        self.columns: dict[str, SqlType] = {name: known[name] for name in (*layout.shown, *known)}
        """All columns that a query can refer to, with their types."""
        self._parsed: dict[str, SqlType] = {}
        """The columns whose decoders give strings that must still be converted, with their types."""
        for name, actual in {**self.inferred_types, **self._actual_types}.items():
            if name in self.columns:
                self._give_type(name, actual)
        declared = None if self.described_keys is None or self.uuid_text else self.described_keys.declared
        parts = () if declared is None else declared.inexact_parts
        for name in ("key", "rowkey") if any(part.kind != "double" for part in parts) else ():
            if name in self._pseudo and self._pseudo[name].contains("ANY"):
                self.columns[name] = replace(self.columns[name], inexact_parts=parts)
        if self.is_declared and not layout.values.is_result:
            self._parsed |= {name: UUID for name, type in self._in_values.items() if type == UUID}

    def _give_type(self, name: str, actual: SqlType) -> None:
        own = self.columns[name]
        is_event_time = self.event_time is not None and name.upper() == self.event_time.column.upper()
        if is_event_time and self.keeps_event_time and (self.uuid_text or actual.holds):
            return
        if self.uuid_text is None:
            held = holding(own, actual)
            # An import writes the decimals of an untyped class as numbers.
            self.columns[name] = actual if own.is_number and actual.is_number else actual_of(held)
            if self.columns[name] != held:
                self._parsed[name] = self.columns[name]
        elif self.key_column(name) is None or self.uuid_text == RAW_UUID:
            self.columns[name] = holding(own, actual, self.uuid_text)
        else:  # The writers of a described key all spell it in the same way.
            self.columns[name] = holding(own, actual, UUID_KEY if self.reading is None else STANDARD_UUID)

    def use_actual_types(self, types: Mapping[str, SqlType]) -> None:
        """Give the strings in some columns their actual types; see `catalogue.actual_types`."""
        self._actual_types = types
        self._use(self._layout)

    @property
    def inferred_types(self) -> Mapping[str, SqlType]:
        """The actual types of strings that the records show, or that the query which writes them has stored."""
        if self.remembered_types is not None:
            return self.remembered_types
        return self._layout.actual_types if self.is_declared else self._inference.actual_types

    def _is_hidden(self, field: str) -> bool:
        """Return whether a pseudo-column takes precedence over a field of the same name."""
        return not self.is_declared and field in OF_RECORDS and field not in OVERRIDABLE

    def has_text(self, column: str) -> bool:
        """Return whether a column was inferred from CSV cells, whose text `text_column` can provide."""
        type = self.columns[column]
        values = self._layout.values
        if self.is_declared or column in self._parsed:
            return column in self._parsed and column in self._in_values and type.is_from_text
        is_csv = isinstance(values, JsonValues) and values.has_cell_types
        return (
            self._field(column) == "value"
            and column not in self._pseudo
            and (type.is_from_text or (is_csv and type.name == "BOOLEAN"))
        )

    def has_become_text(self, column: str) -> bool:
        """Return whether the newest CSV files of the topic have made a column text."""
        return self._topic_types.state(column) == TEXT_COLUMN

    def is_json_line(self, column: str) -> bool:
        """Return whether a column is the entire value of JSON objects, whose text `text_column` can provide."""
        is_json = bool(self.inferred_fields) and self._entire_values is None and not self.is_log
        return is_json and self._pseudo.get(column) == UNKNOWN and _RECORD_FIELDS[column] == "value"

    @property
    def is_log(self) -> bool:
        """Whether the records are read as log lines, so that `value` is their text."""
        values = self._layout.values
        return isinstance(values, LineValues) or (isinstance(values, JsonLogValues) and values.is_log)

    @property
    def line_use(self) -> str | None:
        """The way in which a query reads JSON lines, if it must be stored: as a "log", or as "text" in places."""
        return "log" if self.is_log else "text" if None in self._text_columns.values() else None

    @property
    def has_log_fields(self) -> bool:
        """Whether the values have a field in which loggers put the level. Many other records have a `message`."""
        return any(name.lower() in LOG_FIELDS["level"] for name in self._in_values)

    def ignore_punctuation(self) -> None:
        """Let a field such as `Unit Price` fill the declared column `unit_price`, as it fills that of a class."""
        if isinstance(self._layout.values, JsonValues):
            self._layout.values.name_form = letters_of

    def text_column(self, field: str) -> str:
        """Add a hidden column with the unparsed CSV cells of a field, or the unparsed value, and return its name."""
        name = field + (LINE_SUFFIX if self.is_json_line(field) else " (as text)")
        self._text_columns[name] = None if self.is_json_line(field) else self._renamed.get(field, field)
        self._use(self._layout)
        return name

    def flattens_json(self, column: str) -> bool:
        """Return whether a column of a log has the objects and arrays of JSON lines as strings."""
        if not self.is_log:
            return False
        return self._in_values.get(column) == STRING or (
            column in self._pseudo and _RECORD_FIELDS[column] == "value"
        )

    def json_column(self, column: str) -> str:
        """Add a hidden column with the objects and arrays that a column flattens, and return its name."""
        name = column + JSON_SUFFIX
        self._json_columns[name] = None if column in self._pseudo else column
        self._use(self._layout)
        return name

    @property
    def named(self) -> None:
        """Always None, because the columns of a single topic keep their own names."""

    @property
    def shown(self) -> list[str]:
        """The columns that `*` expands to."""
        if self.is_declared:
            return list(self._layout.shown)
        fields = [name for name in (*self._in_values, *self._renamed) if name not in self.rare_columns]
        return [*([self.key_name] if self.has_keys else []), *(fields or ["value"])]

    @property
    def regular_columns(self) -> list[str]:
        """The columns other than pseudo-columns."""
        return [name for name in self.columns if name not in self._pseudo]

    @property
    def value_columns(self) -> list[str]:
        """The columns that are fields of the record values."""
        return list(self._in_values)

    @property
    def key_name(self) -> str:
        """The name of the pseudo-column that holds the record key."""
        return "key" if "key" in self._pseudo else "rowkey"

    @property
    def is_table(self) -> bool:
        """Whether only the latest record for each key is a row."""
        return self._layout.is_table

    @property
    def can_expire(self) -> bool:
        """Whether a table's rows end with the retention of its topic. Those of a query's result do not."""
        return not self._layout.values.is_result

    @property
    def shows_zones(self) -> bool:
        """Whether its times are aware in results. In ksqlDB's dialect, only those of classes and queries are."""
        return not self.is_ksqldb or self._layout.values.is_result or self.has_described_columns

    @property
    def has_keys(self) -> bool:
        """Whether any sampled record has a key, or the topic was declared with a key format."""
        reading = self.reading
        is_declared = (
            reading is not None and reading.description.is_declared and reading.key_format != "bytes"
        )
        return self._inference.has_keys or is_declared

    @property
    def needs_window(self) -> bool:
        """Whether a constant can equal `key` only if it ends with a window. A stored query is not checked."""
        key = None if self.reading is None else self.reading.description.key
        return key is not None and key.window_ms is not None and not self._is_stored

    @property
    def has_registered_keys(self) -> bool:
        """Whether the pseudo-column `key` is decoded with a registered schema, so that it differs from the bytes."""
        return self.registered is not None and self.registered.has_keys

    def are_fields(self, names: Sequence[str]) -> bool:
        """Return whether all the named columns are fields of the record values."""
        return all(name in self._in_values for name in names)

    def are_in_key(self, names: Sequence[str]) -> bool:
        """Return whether all the named columns can be read from the record key alone."""
        return all(self._field(name) == "key" for name in names)

    def is_in_values(self, names: Sequence[str]) -> bool:
        """Return whether all the named columns can be read from the record key and value alone."""
        return all(self._field(name) in ("key", "value") for name in names)

    def position_of(self, name: str) -> str | None:
        """Return "timestamp", "offset" or "partition" if a column is exactly that property of the record."""
        field = self._field(name)
        return field if field in _POSITIONS and (field != "timestamp" or self.event_time is None) else None

    def _field(self, name: str) -> str | None:
        """Return the part of the record that stores a column."""
        if name in self._pseudo:
            return _RECORD_FIELDS[name]
        if (
            name in self._in_values
            or name in self._renamed
            or name in self._text_columns
            or name in self._json_columns
        ):
            return "value"
        return "headers" if name in self._layout.headers else "key" if name in self._in_keys else None

    def _fields(self, names: Iterable[str]) -> set[str]:
        """Return all the parts of the records that are needed to decode the named columns."""
        fields: set[str] = set()
        for name in names:
            if name in self._in_values or name in self._renamed:
                fields |= self._layout.values.fields(self._renamed.get(name, name))
                if self._added_columns:
                    fields.add("headers")
            elif (field := self._field(name)) is not None:
                fields.add(field)
                if self.may_hide_field(hidden := name.removesuffix(LINE_SUFFIX)):
                    fields.add("value")
                    self._hidden_fields.setdefault(hidden, None)
                if field in self._parts_with_schemas:
                    fields.add("headers")
        return fields

    def stored_fields(self, names: Iterable[str]) -> set[str]:
        """Return the fields with which records must be read to decode the named columns."""
        return self._fields(names) - {"offset", "partition"}

    @property
    def _parts_with_schemas(self) -> list[str]:
        """The parts of the records, "key" and "value", that have registered schemas."""
        keys = self._layout.keys
        has_keys = self.has_registered_keys or getattr(keys, "registered", None) is not None
        return ["key"] * has_keys + ["value"] * self._layout.values.has_schemas

    def may_hide_field(self, name: str) -> bool:
        """Return whether a pseudo-column would have been replaced by a field that the sample missed."""
        is_open = self.is_sample and not self._is_stored and bool(self.inferred_fields)
        return is_open and name in OVERRIDABLE and name in self._pseudo

    def find_hidden_fields(self, part: Columns) -> None:
        """Look for a record that has a field with the name of a pseudo-column that the query uses."""
        names = [name for name, example in self._hidden_fields.items() if example is None]
        data = b"".join(filter(None, part.values or ())) if names else b""
        for name in names:
            spellings = [
                field for field in (name, name.title(), name.upper()) if f'"{field}"'.encode() in data
            ]
            decoder = JsonValues(dict.fromkeys(spellings, UNKNOWN))
            for column in decoder.read(part, spellings, ignore_losses) if spellings else ():
                if (
                    row := next((row for row, cell in enumerate(column) if cell is not None), None)
                ) is not None:
                    self._hidden_fields[name] = part.between(row, row + 1)

    def add_hidden_fields(self) -> bool:
        """Let the fields that `find_hidden_fields` has found replace their pseudo-columns. Return whether any did."""
        examples = [example for example in self._hidden_fields.values() if example is not None]
        if examples:
            self._hidden_fields.clear()
        return bool(examples) and self.widen(examples)

    # -- key lookups -------------------------------------------------------------------------------------

    @property
    def key_layout(self) -> KeyLayout | None:
        """The columns that identify a record, or None if the text of its key does."""
        keys = self._layout.keys
        return keys if keys is not None and keys.columns else self.described_keys

    def key_column(self, name: str) -> str | None:
        """Return a column's name in `key_layout`, or None if it is not part of that key."""
        if self.key_layout is self.described_keys:
            return "key" if name in self._pseudo and self._field(name) == "key" else None
        # A query may repeat a key column in the values that it writes. Other writers can make the two differ.
        return (
            name
            if name in self._in_keys and (name not in self._in_values or self._layout.values.is_result)
            else None
        )

    def decoded_keys(self, part: Columns) -> list[Column]:
        """Decode the columns of `key_layout`, without warnings."""
        assert self.key_layout is not None
        part = replace(self._self_contained(part), values=None)
        keys = (part if self.reading is None else self.reading.as_json(part)).keys or ()
        return list(self.key_layout.read(keys, self.key_layout.names).values())

    def has_equal_keys(self, part: Columns) -> bool:
        """Return whether any two records belong to the same row of a table."""
        return len(set(self._identities(part) or part.keys or ())) < len(part)

    def shows_headers(self, names: Sequence[str]) -> bool:
        """Return whether any of the named columns holds headers."""
        return "headers" in map(self._field, names)

    @property
    def follows_registry(self) -> bool:
        """Whether a new version of a schema can change the columns."""
        return not self.is_declared and bool(self._parts_with_schemas)

    @property
    def has_described_columns(self) -> bool:
        """Whether the topic's description gives the type of every field that the sample has."""
        return self.reading is not None and self.reading.describes(self._layout.values)

    # -- outputs of applications -------------------------------------------------------------------------

    @property
    def has_value_format(self) -> bool:
        """Whether a definition or a description states how to read the values."""
        described = None if self.reading is None else self.reading.description.value
        return self.is_declared or (described is not None and described.format != "bytes")

    @property
    def output_shape(self) -> TypeShape | None:
        """The type of the values in `output_types`, unless they have a format."""
        return None if self.output_types is None or self.has_value_format else self.output_types.value

    def first_stored(self, field: str) -> list[bytes]:
        """Return the bytes of the first keys or values. `field` is "key" or "value"."""
        columns = (
            part.keys if field == "key" else part.values for part in self._parts({field}, SAMPLE_RECORDS)
        )
        stored = (data for column in columns for data in column or ())
        return list(filter(None, islice(stored, SAMPLE_RECORDS)))

    def use_keys(self, keys: KeyLayout) -> None:
        """Replace `key_layout`."""
        if self.key_layout is self.described_keys:
            self.described_keys = keys
        else:
            self._use(replace(self._layout, keys=keys))

    def use_entire_values(self, decoder: ValueDecoder) -> None:
        """Replace the decoder of the pseudo-column `value`."""
        self._entire_values = decoder
        self._use(self._layout)

    def add_log_columns(self) -> bool:
        """Adopt what `log_reader` has found beyond the sample, and return whether the columns changed."""
        return self.is_log and bool(self.log_reader.omitted or self.log_reader.conflicts) and self.widen([])

    # -- inference ---------------------------------------------------------------------------------------

    @property
    def found(self) -> Found | None:
        """The inferred schema to store with a query, or None if the schema is declared or empty."""
        values = self._layout.values
        if self.is_declared:
            return None
        return values.format if isinstance(values, LineValues) else self._common_columns or None

    @property
    def rare_columns(self) -> Mapping[str, SqlType]:
        """The columns that only other log layouts than that of the first records have."""
        return self._layout.values.rare_columns

    @property
    def _common_columns(self) -> dict[str, SqlType]:
        columns = self._layout.values.columns
        return {name: type for name, type in columns.items() if name not in self.rare_columns}

    @property
    def inferred_fields(self) -> Mapping[str, SqlType]:
        """The inferred JSON fields, by their names in the records."""
        is_inferred = isinstance(self._layout.values, JsonValues) and not self.is_declared
        return self._common_columns if is_inferred else {}

    @property
    def may_lack_columns(self) -> bool:
        """Whether a search of the records could find more columns."""
        return (
            self.is_sample
            or self._inference.has_text
            or self.is_log
            or (not self.is_declared and bool(self._source_tables))
        )

    def _sample(self) -> None:
        seen = 0
        fields = {"key", "value", "headers"}
        if (
            self.reading is not None
            and self.reading.is_table
            and self.reading.has_plain_rows
            and not self._is_stored
        ):
            # Replaced rows may have columns or types that a migration has since changed.
            self._use_inferred()
            self.current_rows = self.cached_rows() or list(self._rows(fields | {"timestamp"}, self._parts))
        elif self._use_known_sample():
            return
        current = (part.between(0, min(len(part), SAMPLE_RECORDS)) for part in self.current_rows or ())
        for part in current if self.current_rows else self._parts(fields, SAMPLE_RECORDS):
            self._example = self._example or part.between(0, 1)
            self._add(part)
            seen += len(part)
            self.is_sample = seen >= SAMPLE_RECORDS
            if self.is_sample:
                self._inference.add_later_files()
                self._add_newest_types()
                break
        self._add_source_columns(has_records=seen > 0)
        self._inference.end_sample()
        self._use_inferred()

    def _add_newest_types(self) -> None:
        """Infer from the last imported row too. Earlier releases did not note durations and UUIDs in its header."""
        if self.cluster is not None and self._inference.has_native_rows and not self._is_stored:
            row = newest_record(self.cluster, self.name)
            if types := None if row is None else types_of(row.headers):
                self._inference.add_text_types(types)

    def _use_known_sample(self) -> bool:
        """Skip the sampling of a table whose last sample had only the described fields. Return whether it was."""
        if self.cluster is None or not self._has_rows or self._is_stored or self.registered is not None:
            return False
        known = replica_of(self.cluster, self.name).plain_sample
        if known is None or known[0] != (self.reading, self._source_tables, self._topic_id()):
            return False
        self._add(known[1])
        self.is_sample = True
        self._inference.end_sample()
        self._use_inferred()
        return True

    def _topic_id(self) -> str:
        assert self.cluster is not None
        return backend_of(self.cluster).topic(self.name).topic_id

    @property
    def moment(self) -> Moment | None:
        """The moment of the pull query that is reading the topic."""
        return None if self._is_stored else current_moment.get()

    @property
    def earlier_rows(self) -> EarlierRows | None:
        """The topic's offsets and rows at that moment."""
        return None if (moment := self.moment) is None else moment.of(self.name)

    @property
    def loaded_records(self) -> list[Columns] | None:
        """The records of that moment if it has them in memory, in which case nothing else may be read."""
        return None if (moment := self.moment) is None else moment.loaded(self.name)

    def _copy(self) -> TableCopy | None:
        """Return this process's copy of a table, unless this is its first scan or it needs one."""
        layout = self._layout
        values = layout.values
        is_plain = not (self.event_time or self.keeps_copies or self._parts_with_schemas or self._is_stored)
        if (
            self.cluster is None
            or not (layout.is_table and is_plain)
            or isinstance(values, JsonLogValues | LineValues)
            or self.loaded_records is not None
        ):
            return None
        replica = replica_of(self.cluster, self.name)
        replica.first_scan = replica.first_scan or self._nonce
        if replica.first_scan == self._nonce or (captured := self.captured_table()):
            return None
        if self._example and self.is_sample and not self._has_shared_sample and self.has_described_columns:
            self._has_shared_sample = True
            if not (isinstance(values, JsonValues) and any(map(values.uses_cell_types, values.columns))):
                replica.plain_sample = (self.reading, self._source_tables, self._topic_id()), self._example
        await_own_outputs(self.cluster, self.name, is_lookup=True)
        definition = self.reading, self._source_tables, self.declaration, self.key_layout
        return TableCopy(replica, definition, self.earlier_rows, self._expired_times(), captured == "")

    def _expired_times(self) -> range:
        if self.cluster is None or not self.can_expire:
            return range(0)
        earlier, moment = self.earlier_rows, self.moment
        limits = replica_of(self.cluster, self.name).limits
        return limits.expired_times(earlier and earlier.views, None if moment is None else moment.wall_ms)

    def cached_rows(self) -> Snapshot | None:
        """Return a table's current rows from this process's copy, or None if it must be scanned."""
        if self.cluster is None or (table := self._copy()) is None:
            return None
        return table.snapshot(self._identities, runtime_of(self.cluster).clock.wall_ms())

    def rows_with(self, equalities: Sequence[Equality], checks: Sequence[Check]) -> list[Columns] | None:
        """Return at least the rows of a table that satisfy some equalities, or None unless they are known to be few.

        It is also None unless all the table's records pass the checks.
        """
        if (table := self._copy()) is None:
            return None
        columns = [
            (self.column_identity(name), partial(self.clean_column, name), values)
            for name, values in equalities
        ]
        return table.rows_with(columns, self._key_spelling, self._identities, checks)

    @cached_property
    def _key_spelling(self) -> Spelling:
        """The rule of `_identities`, for a table without registered schemas."""
        if self._layout.keys is None and (
            self.described_keys is None or self.described_keys.declared is None
        ):
            return AS_STORED
        return spelling_of(("identities", repr(self.key_layout)), self._identities)

    def column_identity(self, name: str) -> Hashable:
        """Return everything, apart from the table's definition, on which a column's values depend."""
        values = self._layout.values
        has_cells = name in self._in_values and "headers" in values.fields(name)
        decoders = type(values).__name__, type(self._entire_values).__name__
        way = decoders, has_cells, self._field(name), name in self._pseudo
        # A string keeps its hash.
        return repr((name, self.columns[name], way, self.is_ksqldb))

    def clean_column(self, name: str, part: Columns) -> Column | None:
        """Decode one column. Return None if `block` could report anything about it."""
        columns = self.clean_columns([name], part)
        return None if columns is None else columns[0]

    def clean_columns(self, names: Sequence[str], part: Columns) -> list[Column] | None:
        """Like `clean_column`, for several."""
        if self._have_other_cases(names):
            return None
        problems: list[object] = []
        block = self._decode(part, names, lambda *problem: problems.append(problem))
        if problems or (self._computed_fields and not self._computed_fields.are_complete(part, block)):
            return None
        return list(map(block.__getitem__, names))

    @cached_property
    def _computed_fields(self) -> ComputedFields | None:
        columns = self.reading.description.columns if self.reading is not None else ()
        if self.cluster is None or all(field.is_required or field.default is not None for field in columns):
            return None
        return ComputedFields(self.cluster, self.name)

    def regular_reader(self, names: Sequence[str]) -> typed_json.FieldReader | None:
        """Return the fast path of `clean_columns` for records without headers, if it needs only their values."""
        has_binary_values = self.reading is not None and self.reading.has_binary_values
        is_rewritten = has_binary_values or self._parts_with_schemas or self._added_columns
        is_checked = self.shifts_time or self.zoned_time or self._have_other_cases(names)
        if is_rewritten or is_checked or not names or not self.are_fields(names):
            return None
        read = self._layout.values.regular_reader(names)
        parsed = [
            (position, self._parsed[name]) for position, name in enumerate(names) if name in self._parsed
        ]
        return read if read is None or not parsed else partial(with_regular_values, read, parsed)

    def _have_other_cases(self, names: Sequence[str]) -> bool:
        """Return whether CSV files have any of the named columns in another letter case too."""
        spellings = self._spellings
        return bool(spellings) and any(
            other != name for name in names for other in spellings.get(name.lower(), ())
        )

    def hidden_field_search(self, names: Sequence[str]) -> list[Inspection]:
        """Return the search of `find_hidden_fields` for a query that uses the named columns, if it needs one."""
        self._fields(names)

        def inspect(part: Columns) -> bool:
            self.find_hidden_fields(part)
            return not any(self._hidden_fields.values())

        return [(("hidden", *sorted(self._hidden_fields)), inspect)] if self._hidden_fields else []

    def _add_source_columns(self, has_records: bool) -> None:
        """Add the columns of a copied table that its records may not show.

        If the table has records, a column that they lack is not part of `*`. It is added when a query names it.
        """
        for table in () if has_records else self._source_tables:
            self._add_example(table.columns, table.key)

    def _add_example(self, columns: Sequence[SourceColumn], key: str | None = None) -> None:
        value, headers = example_row(columns)
        keys = [None if key is None else key.encode()]
        self._inference.add(Columns(self.name, NO_PARTITION, range(1), None, keys, [value], [headers]))

    def _add(self, part: Columns) -> None:
        part = part if self.reading is None else self.reading.as_json(part)
        part = with_added_columns(part, self._added_columns)
        self._inference.add(part if self.registered is None else self.registered.add(part))

    def _use_inferred(self) -> None:
        values = None if self.registered is None else self.registered.values()
        if self.registered is not None and values is not None and not self.registered.may_lack_fields:
            self.is_sample = False  # the schema has all the columns
        decoder = self._inference.values() if values is None else self._inference.of_schema(values)
        if self.reading is None:
            self._use(TopicLayout(decoder))
        else:
            decoder = self.reading.values(decoder) if values is None else decoder
            self._use(TopicLayout(decoder, is_table=self.reading.is_table, name=self.name))

    @property
    def disputed_fields(self) -> list[str]:
        """The inferred CSV columns that `use_file_types` can change."""
        return self._inference.disputed

    def use_file_types(self, fields: Sequence[str]) -> None:
        """Read these fields, and no others, as if each file had been typed by itself."""
        self._inference.file_typed = fields
        self._use_inferred()

    def widen(self, parts: Iterable[Columns]) -> bool:
        """Infer the schema from more records, and return whether the columns changed.

        The records need their headers, or fields read from CSV appear to be strings.
        """
        before = self.columns, self.shown
        for part in parts:
            self._add(part)
        self._use_inferred()
        return (self.columns, self.shown) != before

    def add_rare_column(self, name: str, parts: Iterable[Columns]) -> None:
        """Add a column that only another log layout or the source table has. The records need their headers."""
        for table in self._source_tables:
            self._add_example([column for column in table.columns if column.name.lower() == name.lower()])
        self._inference.add_rare_column(name, parts)
        self._use_inferred()

    def look_at_all(self) -> bool:
        """Infer the schema from all records, to find fields that the sample missed.

        Returns:
            Whether there were records beyond the sample to scan.
        """
        if not self.is_sample:
            return False
        self.is_sample = False
        self.widen(self.current_rows or self._parts({"key", "value", "headers"}))
        return True

    # -- reading -----------------------------------------------------------------------------------------

    def consumer(self) -> Consumer:
        """Create a consumer that reads committed records up to the current end."""
        return keep_resent_copies(self._make_consumer(stop_at_end=True))  # a query can ask for them

    def read_with(self, make_consumer: Callable[..., Consumer], after_poll: Callable[[], None]) -> None:
        """Replace the consumer factory, so that the caller can track and close the consumers, and watch their polls."""
        self._make_consumer, self._after_poll = make_consumer, after_poll

    def blocks(
        self, names: Sequence[str], follows: bool = False, read: Read | None = None
    ) -> Iterator[tuple[int, Block]]:
        """Yield the current contents of the topic as pairs of a row count and a block.

        Args:
            names: The columns to read.
            follows: Continue with new records as they arrive. For a table, yield every change.
            read: A function that reads the records, if not all of them are needed.
        """
        fields = self.stored_fields(names)
        are_current = read is not None and self.current_rows is not None  # a scan reads those
        self._is_pushed = follows
        source = self
        if self.event_time is not None and "timestamp" not in fields and not self.is_ksqldb:
            # A query that does not use the event time also gets the records that lack one.
            source = copy(self)
            source.event_time = None
        select = source._rows if self.is_table and not (follows or are_current) else source._timed_parts
        for part in select(fields, read or partial(self._parts, follows=follows)):
            yield len(part), self.block(part, names)
        provenance.announce(None)

    def _rows(self, fields: set[str], read: Read) -> Iterator[Columns]:
        """Read the latest record of each key. That depends on its own timestamp, not on its event time."""
        expired = self._expired_times()
        fields = fields | {"key", "value"} | ({"timestamp"} if self.partitions > 1 or expired else set())
        fields |= {"headers"} if "key" in self._parts_with_schemas else set()
        # Only the latest record of a key needs a valid event time, unless the others are skipped without one.
        is_checked = self.event_time is not None and is_strict()
        time_fields = self._fields([self._time_column(self.event_time)]) if self.event_time else set()
        parts = (
            read(fields | time_fields | {"timestamp"})
            if is_checked
            else self._timed_parts(fields, read, keeps_timestamps=True)
        )
        if (table := self.captured_table()) is not None:
            parts = captured_rows(table, self.partitions, parts)
        for part in latest_records(
            self.name, self.partitions, parts, self._identities, expired, self.is_ksqldb
        ):
            if self.event_time is not None:
                given, times = self._times(self.event_time, part)
                if None in times:
                    self._check_time(self._time_column(self.event_time), part, times.index(None), given)
                part = replace(part, timestamps=times)
            yield part

    def _identities(self, part: Columns) -> list[bytes | None] | None:
        """Return bytes that are equal for equal keys, or None if the keys themselves are."""
        if self._layout.keys is not None:
            return self._layout.keys.identities(self._self_contained(part).keys or [])
        if self.described_keys is not None and self.described_keys.declared is not None:
            return self.described_keys.identities(part.keys or [])
        return (
            written_out(self._decode(part, [self.key_name], ignore_losses)[self.key_name])
            if self.has_registered_keys
            else None
        )

    @property
    def declared_name(self) -> str:
        """The name of the declared stream or table, or an empty string."""
        return self._layout.name

    def captured_table(self) -> str | None:
        """Return the result of `object_keys.selected_table`, if the first keys are objects."""
        if self.reading is not None:
            return "" if self.is_table and self.reading.key_format == "row" else None
        keys = self._layout.keys
        if keys is None or not keys.reads_objects or self._layout.values.is_result:
            return None
        first = next(self._parts({"key"}, 100), None)
        if first is None or not object_keys.has_objects(first.keys or ()):
            return None
        if not self.is_table:  # A stream has the records of all tables.
            return "" if any(object_keys.key_values(key, keys.names) for key in first.keys or ()) else None
        batches = (part.keys or [] for part in self._parts({"key"}))
        return object_keys.selected_table(self.declared_name, keys.names, batches)

    def has_other_spellings(self) -> bool:
        """Return whether any key differs from the PLAIN form of its value, such as 042 for 42."""
        return any(self._identities(part) not in (None, part.keys) for part in self._parts({"key"}))

    def records(self) -> Iterator[Columns]:
        """Return all raw records, including tombstones."""
        return self._timed_parts({"key", "value", "timestamp", "headers"}, self._parts, skips=True)

    def _parts(self, fields: set[str], count: int | None = None, follows: bool = False) -> Iterator[Columns]:
        parts = self._polled(fields, count, follows)
        return self.without_copies(parts if follows else self.with_later_rows(parts, fields), fields)

    def with_later_rows(self, parts: Generator[Columns], fields: set[str]) -> Iterator[Columns]:
        """Extend the scan of a table, which has not begun, to the committed records after an open transaction.

        The scan of any topic is replaced by its `loaded_records`, if it has those.
        """
        if (loaded := self.loaded_records) is not None:
            return iter(loaded)
        if self.cluster is None or not self._has_rows:
            return parts
        return with_later_records(
            self.cluster, self.name, self.partitions, parts, frozenset({*fields, COPY_HEADERS})
        )

    def _polled(self, fields: set[str], count: int | None, follows: bool) -> Generator[Columns]:
        partitions = [TopicPartition(self.name, number) for number in range(self.partitions)]
        with keep_resent_copies(self._make_consumer(stop_at_end=not follows)) as consumer:
            consumer.assign(partitions)
            consumer.seek_to_beginning(partitions)
            added = AddedPartitions(self.cluster, consumer) if follows and self.cluster is not None else None
            while not consumer.at_end:
                check_cancelled()
                parts = consumer.poll_columns(max_records=count, fields={*fields, COPY_HEADERS})
                if self._after_poll is not None:
                    self._after_poll()
                yield from parts
                if added is not None:
                    added.assign(bool(parts))

    def _with_metadata(self, part: Columns) -> Columns:
        """Read the headers and timestamps of records that were read without them."""
        if part.partition == NO_PARTITION:
            return part
        partition = TopicPartition(self.name, part.partition)
        headers: dict[int, Headers] = {}
        timestamps: dict[int, int] = {}
        with self.consumer() as consumer:
            consumer.assign([partition])
            consumer.seek(partition, min(part.offsets))
            while not consumer.at_end and consumer.position(partition) <= max(part.offsets):
                for polled in consumer.poll_columns(fields={"headers", "timestamp"}):
                    headers.update(zip(polled.offsets, polled.headers or (), strict=False))
                    timestamps.update(zip(polled.offsets, polled.timestamps or (), strict=False))
        return replace(
            part,
            headers=part.headers or [headers.get(offset, ()) for offset in part.offsets],
            timestamps=part.timestamps or [timestamps.get(offset, 0) for offset in part.offsets],
        )

    def without_copies(self, parts: Iterable[Columns], fields: set[str]) -> Iterator[Columns]:
        """Omit the duplicates among records that were read with `fields` and COPY_HEADERS.

        The records after a pull query's moment are omitted too.
        """
        moment = self.moment
        for part in parts:
            if moment is not None:
                part = moment.without_later(part)
            if not self.keeps_copies:
                part = without_duplicates(part, self._make_consumer)
            if len(part):
                yield part if part.headers is None or "headers" in fields else replace(part, headers=None)

    # -- event time --------------------------------------------------------------------------------------

    def _timed_parts(
        self, fields: set[str], read: Read, keeps_timestamps: bool = False, skips: bool = False
    ) -> Iterator[Columns]:
        """Read records. With event time, reject or omit those that have none, and by default replace the timestamps."""
        if self.event_time is None:
            yield from read(fields)
            return
        name = self._time_column(self.event_time)
        for part in read(fields | self._fields([name]) | {"value", "timestamp"}):
            given, times = self._times(self.event_time, part)
            part = part if keeps_timestamps else replace(part, timestamps=times)
            if None in times:
                invalid = [index for index, time in enumerate(times) if time is None]
                # A tombstone in a stream is no event.
                if not skips and (
                    events := [index for index in invalid if (part.values or [])[index] is not None]
                ):
                    self._check_time(name, part, events[0], given)
                self._report(part, f"the timestamp column {name} (the records are skipped)", invalid, given)
                part = selected_records(part, [time is not None for time in times])
            if len(part):
                yield part

    def _check_time(self, name: str, part: Columns, index: int, given: Column) -> None:
        """Raise SqlError for a record without a valid event time, unless such records are skipped."""
        if is_strict():
            advice = "To omit such records, create a stream without `timestamp`, and filter that in the query"
            position = self.name, part.partition, part.offsets[index]
            reject(
                f"the timestamp column {name}",
                1,
                given[index],
                position,
                "is not a time from 1970 to 9999",
                advice,
            )

    def _time_column(self, event_time: EventTime) -> str:
        name = event_time.column
        matches = (column for column in self.columns if column.lower() == name.lower())
        return name if name in self.columns else next(matches, name)

    def _times(self, event_time: EventTime, part: Columns) -> tuple[Column, list[Any]]:
        """Return the values of the time column, and each record's event time or None."""
        name = self._time_column(event_time)
        if name in self.columns:
            given = self._decode(part, [name], ignore_losses)[name]
        else:  # The topic had no such field when its columns were inferred.
            (given,) = JsonValues({name: UNKNOWN}, True, True).read(part, [name], ignore_losses)
        times = milliseconds(given, event_time.pattern)
        check_unit(given, times)
        if self.is_table and None in times:  # A tombstone has no value to read the time from.
            records = zip(times, part.timestamps or (), part.values or (), strict=True)
            times = [written if time is None and value is None else time for time, written, value in records]
        return given, times

    # -- decoding ----------------------------------------------------------------------------------------

    def block(self, part: Columns, names: Sequence[str]) -> Block:
        """Decode the named columns from a batch of records."""
        misfits: list[tuple[ColumnLoss, Sequence[int], Column]] = []

        def report(what: str, indexes: Sequence[int], given: Column) -> None:
            if isinstance(what, ColumnLoss) and what.column in names and not self.is_ksqldb:
                misfits.append((what, indexes, given))
            else:
                self._check_decodable(part, what, indexes, given)
                self._report(part, what, indexes, given)

        block = self._decode(part, names, report)
        if self.needs is not None and (computed := self._computed_fields) is not None:
            computed.check(part, block, self.needs, lambda some: self._decode(part, some, ignore_losses))
        for loss, indexes, given in misfits:
            block[loss.column] = column = list(block[loss.column])
            for index in indexes:
                column[index] = loss.as_written(given[index])
        for name in () if self.is_declared or part.partition == NO_PARTITION else names:
            if others := [other for other in self._spellings.get(name.lower(), ()) if other not in names]:
                check_spellings(name, others, block[name], part)
        provenance.announce(
            None
            if part.partition == NO_PARTITION
            else provenance.BlockOrigin(
                lambda: block, lambda index: (self.name, part.partition, part.offsets[index])
            )
        )
        return block

    def _check_decodable(self, part: Columns, what: str, indexes: Sequence[int], given: Column) -> None:
        """Raise SqlError if a pull query has met a record that it cannot decode, and that would be a row of NULLs.

        A blank value, and a line that the file source has copied as text, are such rows.
        """
        if not what.startswith(_OF_WHOLE_RECORDS) or self._is_pushed or not is_strict():
            return
        if what.startswith("the value"):
            values = part.values or []
            indexes = [index for index in indexes if (values[index] or b"").strip()]
            headers = part.headers or (self._with_metadata(part).headers if indexes else None)
            indexes = [index for index in indexes if not (headers and "file" in dict(headers[index]))]
        for index in indexes:
            kind, name = "TABLE" if self.is_table else "STREAM", quoted(self.declared_name or self.name)
            advice = (
                f"To read the other records, query the result of CREATE {kind} readable AS SELECT * FROM {name}, "
                "which sets such records aside"
            )
            has_position = part.partition != NO_PARTITION
            position = (self.name, part.partition, part.offsets[index]) if has_position else None
            reject(what, 1, given[index], position, UNDECODABLE, advice)

    def _decode(self, part: Columns, names: Sequence[str], report: Report) -> Block:
        layout = self._layout
        original, part = part, self._self_contained(part)
        part = part if self.reading is None else self.reading.as_json(part)
        part = with_added_columns(part, self._added_columns)
        if self.shifts_time and not self.is_declared:
            times = (self.columns[name] for name in names if name.lower() == "time")
            if any(type.name == "TIMESTAMP" for type in times):  # A string is still as it was written.
                check_not_converted(part)
        in_values = [name for name in names if name in self._in_values or name in self._renamed]
        block: Block = {}
        if in_values:
            fields = [self._renamed.get(name, name) for name in in_values]
            block |= zip(in_values, layout.values.read(part, fields, report), strict=True)
        in_keys = [name for name in names if name not in block and name in self._in_keys]
        if in_keys and layout.keys is not None:
            block |= layout.keys.read(part.keys or (), in_keys, report)
            if layout.key_times is not None:
                block |= _with_marks(block, layout.key_times, part)
        for name in names:
            if name in block:
                continue
            if (field := self._text_columns.get(name)) in self._parsed:
                (texts,) = layout.values.read(part, [field], report)
                block[name] = conformed(texts, STRING)
            elif field is not None:
                (block[name],) = JsonValues({field: STRING}, is_declared=True).read(part, [field], report)
            elif name in self._text_columns:
                block[name] = json_lines(part.values or [])
            elif name in self._json_columns:
                block[name] = nested_json(part.values or [], self._json_columns[name])
            elif name in layout.headers:
                block[name] = header_column(original, name, *layout.headers[name], report)
            elif _RECORD_FIELDS[name] == "value":
                block[name] = (self._entire_values or layout.values).entire(part.values or [], report)
            elif _RECORD_FIELDS[name] == "key" and self.described_keys is not None:
                block[name] = self.described_keys.read(part.keys or (), ["key"], report)["key"]
            elif _RECORD_FIELDS[name] == "key" and self.registered is not None and self.registered.has_keys:
                block[name] = self.registered.keys(part, self._is_stored)
            else:
                block[name] = metadata_column(original, _RECORD_FIELDS[name])
        for name in self._parsed.keys() & block.keys() if self._parsed else ():
            block[name] = text_values(name, block[name], self._parsed[name], report)
        if self.zoned_time is not None:
            check_zone(block.get(self._time_column(self.zoned_time[0]), ()), *self.zoned_time)
        return block

    def _self_contained(self, part: Columns) -> Columns:
        """Return the records with the schema ids of their headers in their keys and values."""
        if not part.headers or not (id_headers := self._id_headers()):
            return part
        return self_contained(part, id_headers)

    def _id_headers(self) -> list[str]:
        """Return the names of the headers that may hold the schema ids of the keys and values."""
        return [f"__{part}_schema_id" for part in self._parts_with_schemas]

    def _report(self, part: Columns, what: str, indexes: Sequence[int], given: Column) -> None:
        """Report the values at `indexes` as NULL, unless an earlier pass over the records has."""
        subject, _, detail = what.partition(" (") if what.startswith("the ") else (what, "", "")
        conversion = f"{subject} of {self.name}" + (f" ({detail}" if detail else "")
        if part.partition == NO_PARTITION:
            report_nulls(conversion, len(indexes), given[indexes[0]])
            return
        positions = {index: (self.name, part.partition, part.offsets[index]) for index in indexes}
        new = [index for index in indexes if provenance.is_new(conversion, positions[index])]
        if new:
            first = min(new, key=positions.__getitem__)
            report_nulls(conversion, len(new), given[first], positions[first])

    # -- persistent and push queries ---------------------------------------------------------------------

    def stream(self, app: Streams, event_time: EventTime | None) -> AnyStream:
        """Return the topic as a stream of raw records, with the given event time."""
        app.program.declare_input(self.name, id_headers=self._id_headers())  # results must not inherit them
        if event_time is None:
            stream: Stream[Any, Any] = app.stream(self.name)
            # It is not among the step's arguments, so adding it keeps the state.
            if self.max_ahead_ms is not None:
                assert isinstance(stream.node, SourceNode) and stream.node.format is not None
                stream.node.time_rule = TimeRule(stream.node.format, None, self.max_ahead_ms)
            return stream
        stream = app.stream(self.name, timestamp=col[event_time.column.lower()])
        assert isinstance(stream.node, SourceNode)
        stream.node.time_rule = self.time_rule(event_time)
        stream.node.arguments = described(key=stream.key_format, timestamp_format=event_time.pattern)
        return stream

    def time_rule(self, event_time: EventTime) -> ColumnTimeRule:
        """Return the rule that extracts the event time from raw records."""
        return ColumnTimeRule(event_time, partial(self._times, event_time), self.max_ahead_ms)

    def with_keys(self, keys: KeyLayout) -> TopicSource:
        """Return a copy for records whose keys have been converted to another format."""
        converted = copy(self)
        if self.described_keys is None:
            converted._use(replace(self._layout, keys=keys))
        else:
            converted.described_keys = keys
        return converted

    def rows_as(self, row: type[RowStruct], names: Sequence[str]) -> Format | None:
        """Return a format that decodes the named fields directly into `row`, if the values allow it."""
        values = self._layout.values
        if type(values) not in (JsonValues, JsonLogValues) or not self.rare_columns.keys().isdisjoint(names):
            return None
        assert isinstance(values, JsonValues)
        if not self._parsed.keys().isdisjoint(names):
            return None
        if (
            self.is_log
            or self._added_columns
            or (self.reading is not None and self.reading.has_binary_values)
        ):
            return None
        if not self.is_declared and any(map(values.uses_cell_types, names)):
            return None
        if self.is_declared and typed_json.is_supported(names, values.columns):
            return None  # Decoding by column is twice as fast.
        return format_of(row, "value", self._nonce)

    def columns_of(self, batch: Batch, names: Sequence[str]) -> Block:
        """Decode the named columns from the batch of a stream processing step."""
        values: list[Any] = batch.records
        part = Columns(
            self.name, NO_PARTITION, range(len(values)), batch.timestamps, batch.stored_keys, values
        )
        fields = set(map(self._field, names)) if self._parts_with_schemas else self._fields(names)
        is_json = isinstance(self._layout.values, JsonLogValues) and "value" in fields
        has_lines = is_json and not all(value[:1] == b"{" for value in unwrapped(values) if value)
        if has_lines or not fields.isdisjoint(("headers", "offset", "partition")):
            part = with_origins(part, batch)

        def report(what: str, indexes: Sequence[int], given: Sequence[Any]) -> None:
            origins = with_origins(part, batch)
            if is_strict():
                self._reject(origins, what, indexes[0], given[indexes[0]])
            self._report(origins, what, indexes, given)

        return self._decode(part, names, report)

    def _reject(self, part: Columns, what: str, index: int, value: object) -> None:
        """Raise SqlError for a record that cannot be decoded. The columns of a log line can be NULL instead."""
        position = self.name, part.partition, part.offsets[index]
        if not isinstance(what, ColumnLoss):
            if what.startswith(_OF_WHOLE_RECORDS):
                reject(what, 1, value, position, UNDECODABLE, advice="")
        elif what.startswith(CHANGED):
            advice = (
                "Widen the column, then CREATE OR REPLACE and REBUILD a view, or DROP and create a stream"
            )
            reject(what.removeprefix(CHANGED), 1, value, position, "would be rounded or truncated", advice)
        elif what.column.upper() not in self.tried_columns:
            reject(what, 1, value, position, "does not fit", TRY_CAST)


def _with_marks(block: Block, key_times: ValueDecoder, part: Columns) -> Block:
    """Replace the times of key columns with their copies in the values. A tombstone has none."""
    names = [name for name in key_times.columns if name in block]
    columns = key_times.read(part, names, ignore_losses) if names else []
    return {
        name: [found if found == key else key for key, found in zip(block[name], copies, strict=True)]
        for name, copies in zip(names, columns, strict=True)
    }


def _copied_tables(cluster: Cluster | None, topic: str, current: Reading | None) -> list[SourceTable]:
    """Return the database tables that a topic copies. A class means none, without another read of the descriptions."""
    if cluster is None or (current is not None and current.description.columns):
        return []
    return source_tables_of(cluster, topic)
