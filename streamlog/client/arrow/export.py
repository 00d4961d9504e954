"""Export a topic to Apache Arrow, which DuckDB, Polars and pandas can read directly.

    poll_columns --block of records--> parse, infer types --unify with earlier blocks--> Table
                                                          --first pass for the schema--> RecordBatchReader

Invariants:
 1. Each record becomes exactly one row. Values are validated individually before they are parsed in bulk, so
    a malformed value cannot shift the rows after it.
 2. Strings remain strings, unless the record was read from CSV and has column types (see `csv_columns`). By
    default, Arrow would parse "2024-01-01" as a timestamp.
 3. Values that have a registered schema get its types (see `schemas.arrow`), and those of a declared
    topic get the types of its class (see `declared_columns`). A query's result gets the columns and types of SQL.
 4. A field whose values have no common kind (see `values.inference`) becomes text, with a warning. So does one
    whose integers a double would round. They are searched for only after a conversion has failed, or has given
    large numbers.
 5. A conversion error reports the offset of the first record that cannot be converted.
"""

import warnings
from bisect import bisect_left
from collections import deque
from collections.abc import Callable, Generator, Iterable, Iterator, Sequence
from contextlib import closing, suppress
from importlib import import_module
from itertools import chain, repeat
from typing import Any, Final, cast

import msgspec

from streamlog.client.arrow.csv_columns import CsvColumns, has_large_numbers
from streamlog.client.arrow.declared_columns import (
    DeclaredColumn,
    with_converted_imports,
    with_converted_keys,
)
from streamlog.client.arrow.shapes import applied
from streamlog.client.cluster_core import is_remote
from streamlog.client.declarations.descriptions import descriptions_of, source_tables_of
from streamlog.client.declarations.tables import declared_key, is_table
from streamlog.client.declared_formats import encoding_of
from streamlog.client.handles import Formats, UnlessDeclared
from streamlog.client.reading.committed_records import decided_spans
from streamlog.client.reading.completed_rows import with_added_columns
from streamlog.client.reading.duplicates import without_duplicates
from streamlog.client.reading.latest import LatestRecords, selected_records
from streamlog.client.reading.log_follower import LogFollower, Span
from streamlog.client.reading.retention_limits import RetentionLimits
from streamlog.client.reading.topic_types import TopicTypes
from streamlog.client.serde import Serde, TypedSerde
from streamlog.client.services.schema_presence import may_have_schemas
from streamlog.client.services.staleness import check_topics, reject_recreated_topics, topic_ids
from streamlog.columns import FIELDS, Columns
from streamlog.dates import datetime
from streamlog.errors import ConfigError, DeserializationError, UnsupportedOperationError
from streamlog.errors.schemas import is_fault_of_record
from streamlog.errors.wording import invalid_argument
from streamlog.files.arrow_columns import integer_array, validate_json
from streamlog.files.arrow_types import origin_types
from streamlog.files.imported_rows import ImportedRows
from streamlog.files.source_tables import AddedColumns
from streamlog.files.typed_columns import BatchTypes
from streamlog.record import Headers, TopicPartition
from streamlog.values.described_values import decoder_of
from streamlog.values.descriptions import Description, merged
from streamlog.values.equal_keys import Identities, as_stored, key_identities
from streamlog.values.inference import INTEGERS, MIXED, Path, common_kind, kinds_of, nested_columns
from streamlog.values.keys import written_key
from streamlog.values.numbers import DECODER, ENCODER
from streamlog.values.shapes import with_floats
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.client.reading.view_rows import with_sql_columns
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.client.services.sql_exports import SqlExport
lazy from streamlog.schemas.arrow import RegisteredColumns

RECORD_COLUMNS: Final = ("offset", "partition", "timestamp", "key", "headers")
GROUP_BYTES: Final = 1 << 19
"""The size up to which parts are parsed together. Each parse has the fixed cost of several hundred records."""
RECORD_BYTES: Final = 128
"""The assumed memory of a record, apart from its value."""
_ADVICE: Final = {
    "json": 'pass value="str" to read values as unparsed text',
    "str": 'pass value="bytes" to read values as raw bytes',
    "bytes": 'pass key="bytes" to read keys as raw bytes',
}
_decode_verbatim = msgspec.json.Decoder(float_hook=msgspec.Raw).decode

type Newest = dict[int, dict[int, bytes]]
"""The key of each row, by partition and offset."""


class TopicView:
    """The implementation of `Topic.to_arrow` and `Topic.arrow_batches` for one set of arguments."""

    def __init__(
        self,
        name: str,
        make_consumer: Callable[..., Consumer],
        count: int,
        value: str,
        key: str,
        start: int | datetime | None,
        end: int | datetime | None,
        latest: bool | None,
        skip_resent: bool = False,
        *,
        cluster: ClusterClients | None = None,
        formats: Formats | None = None,
        sql: SqlExport | None = None,
    ) -> None:
        """Validate the arguments and resolve the offset ranges. `count` is the number of partitions."""
        self._arrow, self._json = _pyarrow()
        _check_format("value", value, ("json", "str", "bytes"))
        _check_format("key", key, ("str", "bytes"))
        self._value = value
        self._key = key
        self._declared: dict[str, DeclaredColumn] = {}
        self._imported: ImportedRows | None = None
        self._text_keys: Serde[Any] | None = None
        if cluster is not None:
            self._declare(name, descriptions_of(cluster, name), formats)
        self._sql = sql if isinstance(self._value, UnlessDeclared) and "value" not in self._declared else None
        self._added_columns = self._read_added_columns(cluster, name)
        self._make_consumer = make_consumer
        self._cluster = cluster
        self._topic_ids = topic_ids(cluster, [name]) if cluster is not None else {}
        self._is_table = latest is not False and cluster is not None and is_table(cluster, name, formats)
        self._latest = self._is_table if latest is None else latest
        self._partitions = count
        self._skips_resent = skip_resent
        self._topic_types = TopicTypes(make_consumer, name, count)
        self._csv = CsvColumns(self._arrow, self._topic_types)
        self._has_times = False
        self._repeated: tuple[Headers, Any] | None = None
        self._mixed: set[Path] = set()
        self._large: set[Path] = set()  # the fields with numbers that a double might round
        self._conversion_errors = (self._arrow.ArrowException, msgspec.MsgspecError, ValueError)
        self._registered: RegisteredColumns | None = None
        if cluster is not None and may_have_schemas(cluster):
            self._registered = RegisteredColumns(self._arrow, cast(Any, cluster), name)
        self._no_records = Columns(name, 0, [], [], [], [], [])
        self._schema = self._block(self._no_records).schema
        self._views = LogFollower(cluster, name).views()[1] if cluster is not None and end is None else None
        partitions = [TopicPartition(name, number) for number in range(count)]
        with make_consumer() as consumer:
            self._ranges = _ranges(consumer, partitions, start, end)
        self._later: list[Span] = []
        """The committed offsets after an open transaction, which count only for the latest records."""
        self._expired = range(0)
        self._key_identities: Identities = as_stored
        if self._latest and cluster is not None:
            self._select_current_rows(cluster, name, start, end)
        empty = (
            self._registered.empty()
            if self._registered and value == "json" and not (self._ranges or self._later)
            else None
        )
        if empty is not None:
            self._schema = self._schema.set(len(RECORD_COLUMNS), self._arrow.field("value", empty.type))

    def _read_added_columns(self, cluster: ClusterClients | None, name: str) -> AddedColumns:
        """Return the defaults of a captured table. Values that are not parsed keep their bytes."""
        if cluster is None or self._value != "json":
            return AddedColumns(())
        return AddedColumns(source_tables_of(cluster, name))

    def _select_current_rows(self, cluster: ClusterClients, name: str, start: object, end: object) -> None:
        """Apply the rules of a table's lookups: decode keys, read past open transactions, and omit expired rows."""
        if self._is_table:
            self._expired = RetentionLimits(cluster, name).expired_times()
            self._key_identities = key_identities(declared_key(cluster, name)) or as_stored
        if is_remote(cluster):
            return
        partitions = [TopicPartition(name, number) for number in range(self._partitions)]
        with self._make_consumer(isolation_level="read_uncommitted") as consumer:
            wanted = _ranges(consumer, partitions, start, end)
        unread = {
            tp.partition: range(self._ranges[tp][1] if tp in self._ranges else first, stop)
            for tp, (first, stop) in wanted.items()
        }
        self._later = decided_spans(LogFollower(cluster, name), unread)

    def _declare(self, name: str, writers: list[Description], formats: Formats | None) -> None:
        """Use the declared formats where the caller has given none. Other versions of the class add columns.

        A handle without formats takes the values' class from the newest declaration. Its keys stay bytes.
        """
        if formats is None:
            newest = next((writer.value for writer in reversed(writers) if writer.is_declared), None)
            encodings = {"value": newest} if newest and newest.format in ("json", "msgpack") else {}
        else:
            encodings = {"key": encoding_of(formats.key), "value": encoding_of(formats.value)}
        chosen, stored = {"key": self._key, "value": self._value}, merged(writers)
        for side in [side for side in encodings if isinstance(chosen[side], UnlessDeclared)]:
            own, common = encodings[side].as_written(), getattr(stored, side)
            if decoder_of(own) is not None:
                self._declared[side] = DeclaredColumn(
                    self._arrow, common if common and common.format == own.format else own
                )
                if side == "key" and own.format == "text" and formats and isinstance(formats.key, TypedSerde):
                    self._text_keys = formats.key
            elif own.format != "schema":
                chosen[side] = "bytes"
            elif side == "key":
                chosen[side] = "str"
        self._key, self._value = chosen.values()
        if (column := self._declared.get("value")) and column.is_typed:
            has_import = any(writer.location for writer in writers)
            self._imported = ImportedRows(name, encodings["value"], column.check, lambda: has_import)

    def table(self) -> Any:
        """Return all selected records as one table."""
        parts = list(self._parts())
        self._find_schemas(parts, keeps_arrays=not self._latest)
        if self._latest:
            parts = list(filter(None, self._rows(parts, self._newest(parts))))
        blocks = list(map(self._promoted, parts, self._observed(lambda: parts, len(parts))))
        table = self._arrow.concat_tables([self._schema.empty_table(), *blocks])
        return self._flat(table, list(chain.from_iterable(part.headers or () for part in parts)))

    def batches(self) -> Any:
        """Return a reader that yields the selected records in blocks.

        The topic is read more than once, because a reader must declare its schema before the first row.
        """
        self._find_schemas(self._parts())
        newest = self._newest(self._parts()) if self._latest else None
        if self._value == "json":
            self._observed(lambda: self._parts(newest), 0)
        schema = self._flat(self._schema.empty_table(), []).schema
        return self._arrow.RecordBatchReader.from_batches(schema, self._batches(newest))

    def _find_schemas(self, parts: Iterable[Columns], keeps_arrays: bool = False) -> None:
        """Find all registered schemas and declared types first, because a late record may add or widen columns."""
        needs_records = any(column.needs_records for column in self._declared.values())
        for group in _grouped(parts) if self._registered or needs_records else ():
            if self._registered:
                for part in group:
                    self._registered.observe(part)
            for side, column in self._declared.items():
                batches = [(part.keys if side == "key" else part.values) or [] for part in group]
                column.observe(batches, keeps_arrays)
        if needs_records:
            self._schema = self._block(self._no_records).schema

    def _newest(self, parts: Iterable[Columns]) -> Newest:
        latest = LatestRecords(self._partitions)
        for part in parts:
            keys = self._identities(part)
            latest.add(part, [value is not None for value in part.values or ()], keys, identities=keys)
        return {
            partition: {
                offset: key
                for offset, time, _, has_value, key in entries
                if has_value and time not in self._expired
            }
            for partition, entries in latest.by_partition()
        }

    def _identities(self, part: Columns) -> Sequence[bytes | None]:
        return self._key_identities(
            (self._registered and self._registered.identities(part)) or part.keys or []
        )

    def _rows(self, parts: Iterable[Columns], newest: Newest) -> Iterator[Columns]:
        """Keep the records that are rows. If compaction has removed one since, its key's next record replaces it."""
        unread = {number: dict(rows) for number, rows in newest.items()}
        offsets_by_key: dict[int, dict[bytes | None, int]] = {}
        for part in parts:
            rows = unread.get(part.partition, {})
            _, end = self._ranges.get(TopicPartition(part.topic, part.partition), (0, 0))
            if part.offsets[-1] < end:
                keys = map(rows.pop, part.offsets, repeat(None))
                yield selected_records(part, [key is not None for key in keys])
                continue
            if part.partition not in offsets_by_key:
                offsets_by_key[part.partition] = {key: offset for offset, key in rows.items()}
            missing = offsets_by_key[part.partition]
            mask = []
            for key, offset, value in zip(
                self._identities(part), part.offsets, part.values or (), strict=True
            ):
                is_next = key in missing and missing[key] <= offset
                if is_next:
                    del missing[key]
                mask.append(is_next and value is not None)
            yield selected_records(part, mask)

    def _batches(self, newest: Newest | None) -> Iterator[Any]:
        for part in self._parts(newest):
            yield from self._flat(self._promoted(part, self._convert(part)), part.headers or ()).to_batches()

    def _parts(self, newest: Newest | None = None) -> Iterator[Columns]:
        return self._records() if newest is None else self._rows(self._records(), newest)

    def _records(self) -> Iterator[Columns]:
        if not (self._ranges or self._later):
            return
        with self._make_consumer() as consumer:
            for part in self._whole(self._read(consumer)):
                if self._skips_resent:
                    part = without_duplicates(part, self._make_consumer)
                if not part:
                    continue
                part = with_added_columns(part, self._added_columns)
                if self._imported is not None:
                    part = with_converted_imports(part, self._imported)
                if self._sql is not None:
                    part = with_sql_columns(part, self._sql)
                if self._text_keys is not None:
                    part = with_converted_keys(part, self._text_keys)
                yield part

    def _whole(self, parts: Generator[Columns]) -> Iterator[Columns]:
        if self._cluster is None or self._views is None:  # an end that the caller has given stays
            yield from parts
            return
        spans = [(tp.partition, range(*bounds)) for tp, bounds in self._ranges.items()]
        with closing(LogFollower(self._cluster, self._no_records.topic)) as follower:
            yield from follower.with_replacements(parts, spans + self._later, self._views)

    def _read(self, consumer: Consumer) -> Generator[Columns]:
        reject_recreated_topics(consumer)
        consumer.assign(list(self._ranges))
        if self._cluster is not None:  # the ranges may be those of an earlier topic
            check_topics(self._cluster, self._topic_ids)
        for tp, (start, _) in self._ranges.items():
            consumer.seek(tp, start)
        while self._ranges and not consumer.at_end:
            for part in consumer.poll_columns(fields=FIELDS):
                tp = TopicPartition(part.topic, part.partition)
                _, end = self._ranges[tp]
                if part.offsets[-1] + 1 >= end:
                    consumer.pause(tp)
                if part.offsets[-1] >= end:
                    part = part.between(0, bisect_left(part.offsets, end))
                if part:
                    yield part
        if self._cluster is not None:
            yield from LogFollower(self._cluster, self._no_records.topic).read_spans(self._later)

    # -- converting a block of records to a table ------------------------------------------------------------

    def _observed(self, parts: Callable[[], Iterable[Columns]], kept_max: int) -> Iterable[Any]:
        """Convert all records to find the types of the columns, and return up to `kept_max` blocks."""
        blocks = deque[Any](maxlen=kept_max)
        empty = self._schema
        declared = self._declared.get("value")  # it may be MessagePack
        decode = (lambda data: declared.decoded([data])[0]) if declared else DECODER.decode
        try:
            for part in parts():
                blocks.append(block := self._convert(part))
                self._csv.observe(block.column("value"), BatchTypes(part.headers or ()))
        except DeserializationError:
            if self._mixed or self._value != "json" or not (mixed := _mixed_paths(parts(), decode)):
                raise
        else:
            mixed = _mixed_paths(parts(), decode) if not self._mixed and self._may_round() else set()
        if mixed:
            self._mixed = mixed
            self._schema = empty
            self._csv = CsvColumns(self._arrow, self._topic_types)
            return self._observed(parts, kept_max)
        for name in sorted(".".join(filter(None, path)) or "value" for path in self._mixed):
            message = f"field {name!r} has become text, because no Arrow type holds all its values"
            warnings.warn(message, stacklevel=5)
        self._csv.warn_of_conflicts()
        return blocks

    def _convert(self, part: Columns) -> Any:
        """Convert records to a table and merge its schema with those of the earlier blocks.

        Raise DeserializationError if a record cannot be converted.
        """
        try:
            block, self._schema = self._unified(part)
            return block
        except self._conversion_errors as error:
            if not is_fault_of_record(error):
                raise
            # If a prefix fails, every longer prefix fails too, so bisection finds the first bad record.
            index = bisect_left(
                range(len(part) - 1), True, key=lambda last: bool(self._error_up_to(part, last))
            )
            cause = self._error_up_to(part, index) or error
            offset = part.offsets[index]
            reason = str(cause).rpartition("Unable to merge: ")[2].partition(" in row ")[0]
            raise DeserializationError(
                f"record {offset} of {part.topic}-{part.partition} cannot be converted to Arrow: {reason}; "
                f"{_ADVICE[self._value]}",
                topic=part.topic,
                partition=part.partition,
                offset=offset,
                next_offset=offset + 1,
            ) from cause

    def _error_up_to(self, part: Columns, last: int) -> Exception | None:
        try:
            self._unified(part.between(0, last + 1))
        except self._conversion_errors as error:
            return error
        return None

    def _unified(self, part: Columns) -> tuple[Any, Any]:
        block = self._block(part)
        return block, self._arrow.unify_schemas([self._schema, block.schema], promote_options="permissive")

    def _promoted(self, part: Columns, block: Any) -> Any:
        """Give the block of `part` the unified schema, promoting integers to floats where necessary."""
        if block.schema.equals(self._schema, check_metadata=True):
            return block
        try:
            return self._arrow.concat_tables(
                [self._schema.empty_table(), block], promote_options="permissive"
            )
        except self._arrow.ArrowInvalid, self._arrow.ArrowTypeError:
            # Only the parser converts large integers. Before pyarrow 21, only the parser can reorder fields too.
            field = self._schema.field("value")
            values = self._parsed(part.values or [], self._arrow.schema([field]))
            return block.set_column(len(RECORD_COLUMNS), field, values)

    def _block(self, part: Columns) -> Any:
        arrow = self._arrow
        count = len(part)
        registered = self._registered
        keys = registered.keys(part) if registered and self._key == "str" else part.keys
        if self._value != "json":
            values = self._string_or_binary(part.values, self._value)
        elif registered is None or (values := registered.values(part)) is None:
            values = self._values(part.values or [])
        partition, offset, timestamp = origin_types(arrow)
        return arrow.table(
            {
                "offset": integer_array(arrow, part.offsets, offset),
                "partition": arrow.repeat(arrow.scalar(part.partition, partition), count),
                "timestamp": integer_array(arrow, part.timestamps or (), timestamp),
                "key": self._keys(keys or []),
                "headers": self._headers(part.headers or []),
                "value": values,
            }
        )

    def _headers(self, column: Sequence[Headers]) -> Any:
        arrow = self._arrow
        kind = arrow.list_(arrow.struct([("key", arrow.string()), ("value", arrow.binary())]))
        if not column or column.count(column[0]) < len(column):
            return arrow.array(column, kind)
        # The records of an import have equal headers, which are half of their size. Their blocks share one array.
        if self._repeated is None or self._repeated[0] != column[0] or len(self._repeated[1]) < len(column):
            self._repeated = column[0], arrow.array(column[:1], kind).take(arrow.repeat(0, len(column)))
        return self._repeated[1].slice(0, len(column))

    def _keys(self, keys: list[bytes | None]) -> Any:
        declared = self._declared.get("key")
        if declared is None:
            return self._string_or_binary(keys, self._key)
        if declared.is_typed:
            return declared.array(keys)
        return self._string_or_binary(applied(written_key, with_floats(declared.decoded(keys))), "str")

    def _values(self, values: list[bytes | None]) -> Any:
        declared = self._declared.get("value")
        return declared.array(values) if declared and declared.is_typed else self._parsed(values)

    def _string_or_binary(self, column: list[bytes | None] | None, kind: str) -> Any:
        array = self._arrow.array(column, self._arrow.binary())
        return array.cast(self._arrow.string()) if kind == "str" else array

    def _parsed(self, values: list[bytes | None], types: Any = None) -> Any:
        if not values:
            return self._arrow.nulls(0)
        documents = [b"null" if value is None else value for value in values]
        if declared := self._declared.get("value"):  # it may be MessagePack
            documents = list(map(ENCODER.encode, declared.decoded(values)))
        elif types is None:
            deque(map(validate_json, documents), maxlen=0)
        if self._mixed:
            documents = [
                ENCODER.encode(_with_text(_decode_verbatim(data), self._mixed)) for data in documents
            ]
        data = b'{"value":' + b'}\n{"value":'.join(documents) + b"}\n"
        column = self._read_json(data, types)
        self._large.update(
            path for chunk in column.chunks for path, leaf in self._leaves(chunk) if has_large_numbers(leaf)
        )
        return column

    def _read_json(self, data: bytes, types: Any) -> Any:
        """Parse documents with the given schema, or else infer one in which times are strings."""
        if types is None and self._has_times:
            # The types of the earlier blocks usually save the second attempt.
            with suppress(self._arrow.ArrowException):
                return self._read_json(data, self._arrow.schema([self._schema.field("value")]))
        column = self._json.read_json(
            self._arrow.BufferReader(data),
            read_options=self._json.ReadOptions(use_threads=False, block_size=len(data) + 1),
            parse_options=self._json.ParseOptions(newlines_in_values=True, explicit_schema=types),
        ).column("value")
        as_text = self._without_times(column.type)
        if as_text == column.type:
            return column
        self._has_times = True
        return self._read_json(data, self._arrow.schema([("value", as_text)]))

    def _leaves(self, array: Any, path: Path = ()) -> Iterator[tuple[Path, Any]]:
        """Yield the arrays of numbers within an array of parsed values."""
        types = self._arrow.types
        if types.is_struct(array.type):
            for field, child in zip(array.type, array.flatten(), strict=True):
                yield from self._leaves(child, (*path, field.name))
        elif types.is_list(array.type):
            yield from self._leaves(array.flatten(), (*path, None))
        elif types.is_floating(array.type) or types.is_integer(array.type):
            yield path, array

    def _may_round(self) -> bool:
        """Return whether a field with large numbers has become one of doubles."""
        leaves = self._leaves(self._arrow.nulls(0, self._schema.field("value").type)) if self._large else ()
        return any(path in self._large and self._arrow.types.is_floating(leaf.type) for path, leaf in leaves)

    def _without_times(self, kind: Any) -> Any:
        arrow = self._arrow
        if arrow.types.is_timestamp(kind):
            return arrow.string()
        if arrow.types.is_struct(kind):
            return arrow.struct([(field.name, self._without_times(field.type)) for field in kind])
        if arrow.types.is_list(kind):
            return arrow.list_(self._without_times(kind.value_type))
        return kind

    def _flat(self, table: Any, headers: Sequence[Headers]) -> Any:
        """Turn JSON fields into columns. A name that clashes with RECORD_COLUMNS gets the prefix `value_`."""
        kind = table.schema.field("value").type
        if self._value != "json" or not (
            self._arrow.types.is_struct(kind) or self._arrow.types.is_null(kind)
        ):
            return table
        columns = {name: table.column(name) for name in RECORD_COLUMNS}
        if self._arrow.types.is_struct(kind):
            names = {field.name for field in kind}
            types = BatchTypes(headers)
            for field, column in zip(kind, table.column("value").flatten(), strict=True):
                name = field.name
                while name in RECORD_COLUMNS or (name != field.name and name in names):
                    name = f"value_{name}"
                columns[name] = self._csv.convert(field.name, column, types)
        return self._arrow.table(columns)


def _check_format(option: str, given: str, allowed: tuple[str, ...]) -> None:
    if given not in allowed:
        raise invalid_argument(
            option, given, f"one of {', '.join(map(repr, allowed))}", allowed=allowed, brief=True
        )


def _grouped(parts: Iterable[Columns]) -> Iterator[list[Columns]]:
    """Collect consecutive small parts, such as those of many partitions, until they have `GROUP_BYTES`."""
    group = []
    size_bytes = 0
    for part in parts:
        group.append(part)
        size_bytes += RECORD_BYTES * len(part)
        if size_bytes < GROUP_BYTES:
            size_bytes += sum(map(len, filter(None, part.values or ())))
        if size_bytes >= GROUP_BYTES:
            yield group
            group = []
            size_bytes = 0
    if group:
        yield group


def _mixed_paths(parts: Iterable[Columns], decode: Callable[[bytes], Any]) -> set[Path]:
    """Return the outermost positions at which JSON values have no exact Arrow type. Other values are ignored."""
    kinds: dict[Path, set[str]] = {}
    inexact: set[Path] = set()
    for part in parts:
        values = []
        for data in filter(None, part.values or ()):
            with suppress(ValueError, msgspec.DecodeError, RecursionError):
                values.append(decode(data))
        for path, column in nested_columns(values):
            kinds.setdefault(path, set()).update(kinds_of(column))
            for number in (value for value in column if type(value) is int and abs(value) > 2**53):
                if number not in INTEGERS:
                    kinds[path].add(MIXED)
                elif float(number) != number:
                    inexact.add(path)
    mixed = {path for path, seen in kinds.items() if seen and common_kind(seen) == MIXED}
    mixed |= {path for path in inexact if kinds[path] != {"integer"}}
    return {path for path in mixed if not any(path[:depth] in mixed for depth in range(len(path)))}


def _with_text(value: Any, mixed: set[Path], path: Path = ()) -> Any:
    """Replace the values at the `mixed` positions with their JSON, unless they are strings or null."""
    if path in mixed:
        return value if value is None or isinstance(value, str) else ENCODER.encode(value).decode()
    if isinstance(value, dict):
        return {name: _with_text(item, mixed, (*path, name)) for name, item in value.items()}
    return [_with_text(item, mixed, (*path, None)) for item in value] if isinstance(value, list) else value


def _pyarrow() -> tuple[Any, Any]:
    try:
        return import_module("pyarrow"), import_module("pyarrow.json")
    except ModuleNotFoundError as error:
        raise UnsupportedOperationError(
            "exporting to Arrow requires the 'arrow' extra: pip install 'streamlog-embedded[arrow]'"
        ) from error


def _ranges(
    consumer: Consumer, partitions: list[TopicPartition], start: object, end: object
) -> dict[TopicPartition, tuple[int, int]]:
    """Return the start and end offset of each partition, omitting empty ranges."""
    first = consumer.beginning_offsets(partitions)
    last = consumer.end_offsets(partitions)

    def offsets_for(
        option: str, given: object, otherwise: dict[TopicPartition, int]
    ) -> dict[TopicPartition, int]:
        if given is None:
            return otherwise
        if isinstance(given, datetime):
            found = consumer.offsets_for_times(dict.fromkeys(partitions, int(given.timestamp() * 1000)))
            return {tp: last[tp] if record is None else record.offset for tp, record in found.items()}
        if isinstance(given, bool) or not isinstance(given, int) or given < 0:
            raise ConfigError(
                f"invalid {option}={given!r:.80}: expected an offset, a datetime, or None for no limit",
                option=option,
                value=given,
                allowed="an int >= 0, a datetime or None",
            )
        return dict.fromkeys(partitions, given)

    starts = offsets_for("start", start, first)
    ends = offsets_for("end", end, last)
    ranges = {tp: (max(starts[tp], first[tp]), min(ends[tp], last[tp])) for tp in partitions}
    return {tp: (begin, stop) for tp, (begin, stop) in ranges.items() if begin < stop}
