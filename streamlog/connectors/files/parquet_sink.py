"""Write topics as Parquet files for DuckDB, pandas, Spark and other readers.

    {"city": "Ulm", "amount": 7}    ->    key | city | amount | _partition | _offset | _timestamp

The fields of a JSON object become columns, and any other value goes into the column `value`. A column keeps
the type of its first values, but may be widened (see `parquet_columns.py`). Other values make it text, or
are rejected (see `may_become_text`). A new field adds a column to all files. Lists and objects are stored as
JSON strings. Once a value has its own, different field named `key`, record keys go into the column `_key`.

Sources: Apache Parquet and pyarrow; Hive's `field=value` directories and its name for missing values.
"""

import os
from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from datetime import UTC
from functools import partial
from itertools import chain
from operator import attrgetter
from typing import Any, Final
lazy from urllib.parse import quote

import msgspec
lazy import pyarrow

from streamlog.config.durations import Duration, in_unit_of
from streamlog.connectors.files import parquet_columns
from streamlog.connectors.files.file_names import CSV_NAME
from streamlog.connectors.files.lake_sink import FILES, Encoded, LakeSink, WideningError
from streamlog.connectors.files.output_formats import Layout
from streamlog.connectors.files.parquet_columns import (
    BOOLEAN,
    DECIMAL,
    DOUBLE,
    INT64,
    PLAIN_KEY,
    RECORD_KEY,
    STRING,
    STRINGS,
    UNTYPED,
    array_of,
    arrow_type,
    declared_type,
    exact_type,
    header_type,
    in_one_zone,
    inferred_type,
    rescaled_type,
)
from streamlog.connectors.running.refusals import Refusal, Refused
from streamlog.connectors.running.row_descriptions import file_of, schema_of_table
from streamlog.connectors.running.sink import BatchLimits
from streamlog.dates import date, datetime
from streamlog.errors import ConfigError
from streamlog.files import FilePath
from streamlog.files.arrow_types import ARROW_TYPES, origin_types
from streamlog.files.column_states import state_in
from streamlog.files.column_types import (
    HEADER,
    NATIVE_HEADER,
    ColumnTypes,
    converter,
    encoded_header,
    types_of,
)
from streamlog.files.json_paths import fields_of as raw_fields
from streamlog.record import NO_TIMESTAMP, Record
from streamlog.values.inference import kinds_of
from streamlog.values.numbers import ENCODER, parse_fraction
from streamlog.values.shapes import from_json
lazy from streamlog.connectors.databases.column_values import json_text, warn_of_text
lazy from streamlog.connectors.databases.entries import ALTERNATE_KEY, KEY, ORIGIN, fields_of, hides_key
lazy from streamlog.connectors.databases.text_columns import (
    decided_value,
    late_types,
    may_become_text,
    warn_of_late_type,
)
lazy from streamlog.connectors.files.exported_keys import BASE64, TEXT, UNDECIDED, key_cell, key_form
lazy from streamlog.connectors.files.parquet_cells import ParquetCells
lazy from streamlog.connectors.files.stores import store_at
lazy from streamlog.connectors.running.extras import library
lazy from streamlog.connectors.running.schema_headers import (
    VALUE_SCHEMA,
    ValueSchema,
    key_schema,
    plain_key,
    value_schema,
)
lazy from streamlog.files.arrow_columns import integer_array, text_arrays, typed_array
lazy from streamlog.files.change_headers import is_change
lazy from streamlog.files.json_numbers import LOSSLESS, may_be_inexact
lazy from streamlog.files.source_tables import SourceTable
lazy from streamlog.files.typed_columns import (
    BatchTypes,
    Cells,
    Row,
    examples,
    field_reader,
    read_cells,
    typed_column,
)
lazy from streamlog.values.durations import parse_duration
lazy from streamlog.values.keys import NULL_KEY

DAY: Final = "day"
MISSING: Final = "__HIVE_DEFAULT_PARTITION__"
FOLDER_BYTES_MAX: Final = 250

_FLOATS: Final = msgspec.json.Decoder(dict[str, Any])
_EXACT: Final = msgspec.json.Decoder(dict[str, Any], float_hook=parse_fraction)


def parquet(
    place: FilePath,
    *,
    partition_by: str | Iterable[str] = (),
    by_day: bool = False,
    file_records_max: int = FILES.records_max,
    file_bytes_max: int = FILES.bytes_max,
    file_ms_max: Duration = FILES.ms_max,
    append: bool = False,
) -> LakeSink:
    """Create a sink that writes Parquet files to a directory or bucket.

    Args:
        place: The destination, such as `"lake/"` or `"s3://bucket/orders"`.
        partition_by: The fields to partition by. For example, `"country"` creates `country=de/`.
        by_day: Whether to partition by the UTC date of the record timestamp, as in `day=2026-12-24/`.
        file_records_max: Write a file once this many records are buffered.
        file_bytes_max: Write a file once this many bytes are buffered.
        file_ms_max: Write a file once the oldest buffered record has waited this many milliseconds.
        append: Whether to write the history of a table, with the column `_op`, instead of its current rows. The
            files may then also keep the records of a topic that was deleted and created again.

    Raises:
        ConfigError: A limit is not a positive integer, `by_day` is combined with a partition field named
            `day`, `place` is a URL with another scheme, or pyarrow is not installed.
    """
    fields = [partition_by] if isinstance(partition_by, str) else list(partition_by)
    if by_day and DAY in fields:
        raise ConfigError(
            "by_day=True and partition_by both create directories named `day`; allowed: one of them",
            option="partition_by",
            value=DAY,
        )
    bounds = {
        "file_records_max": file_records_max,
        "file_bytes_max": file_bytes_max,
        "file_ms_max": in_unit_of("ms", file_ms_max),
    }
    for option, value in bounds.items():
        if not isinstance(value, int) or isinstance(value, bool) or value < 1:
            raise ConfigError(
                f"{option}={value!r:.80}; allowed: a positive integer",
                option=option,
                value=repr(value)[:80],
            )
    return LakeSink(store_at(place), ParquetFormat(fields, by_day), BatchLimits(*bounds.values()), append)


class ParquetFormat:
    """The Parquet file format for `LakeSink`."""

    suffix = ".parquet"
    reads = "columns"

    wider = staticmethod(parquet_columns.wider)

    def __init__(self, partition_by: list[str], by_day: bool) -> None:
        library("pyarrow.parquet", "Parquet needs pyarrow", "arrow", "place")
        self._arrow: Any = pyarrow
        self._partition_by = partition_by
        self._by_day = by_day

    def encode(
        self,
        records: list[Record],
        columns: Mapping[str, str],
        layout: Layout,
        fixed: Collection[str] = (),
        stops_at_misfits: bool = False,
    ) -> Encoded:
        """Return the file content for each directory, and the updated column types.

        Args:
            records: The records of one partition.
            columns: The column types of the existing files.
            layout: Has the form of the keys, or receives it.
            fixed: The columns that must not be widened.
            stops_at_misfits: Whether a rejected record would stop the connector.

        Raises:
            Refused: Some records do not fit the columns or cannot be partitioned.
        """
        refused: dict[int, ValueError] = {}
        kinds = dict(columns)
        if layout.keys == UNDECIDED:
            layout.keys = key_form(records)
        schemas = _schemas(records)
        types = BatchTypes([record.headers for record in records])
        fields = self._text_cells(records, types, schemas) or _cells(records, schemas)
        if renamed := _other_spellings([*columns, *self._partition_by], fields.columns):
            return self._encode_renamed(records, renamed, columns, layout, fixed, stops_at_misfits)
        by_name = fields.columns | _key_columns(records, fields, kinds, refused, layout.keys)
        folders = self._folders(records, fields, by_name, refused)
        omitted = dict.fromkeys(name for schema in schemas for name in schema.omitted)
        for name in self._partition_by:
            by_name.pop(name, None)
            omitted.pop(name, None)
        arrays = {}
        is_table = all(map(_is_table_row, examples(records)))
        widens_json = may_become_text(examples(records), stops_at_misfits)
        for name in dict.fromkeys(chain(columns, [_key_column(kinds)], by_name, omitted)):
            if name in ORIGIN:
                refused.update(dict.fromkeys(fields.rows_with(name), _reserved(name)))
                continue
            cells = by_name.get(name) or [None] * len(records)
            known = kinds.get(name)
            if known == UNTYPED:
                known = STRING if name in fixed else None
            column = self._column(
                name, cells, types, schemas, known, name in fixed, is_table, widens_json, refused
            )
            if column is not None:
                kinds[name], arrays[name] = column
            elif name in kinds or _is_field(name, records, fields):
                kinds[name] = UNTYPED
                arrays[name] = array_of(self._arrow, cells, STRING) if isinstance(cells, list) else cells
        arrays = {name: arrays[name] for name in kinds}  # the order of all other files
        if refused:
            raise Refused((records[number], error) for number, error in sorted(refused.items()))
        for name, kind in late_types(
            (name for name in kinds if kinds[name] == STRING), examples(records)
        ).items():
            warn_of_late_type(name, kind, "the Parquet files")
        if _has_plain_keys(columns) and kinds.get(_key_column(kinds)) in STRINGS:
            kinds[_key_column(kinds)] = PLAIN_KEY
        table = self._arrow.table({**arrays, **self._origins(records)})
        if len(folders) == 1:
            return {folder: self._file(table) for folder in folders}, kinds
        return {folder: self._file(table.take(numbers)) for folder, numbers in folders.items()}, kinds

    def _encode_renamed(self, records: list[Record], names: Mapping[str, str], *arguments: Any) -> Encoded:
        """Encode records whose fields differ from columns in case, which DuckDB and Spark cannot tell apart."""
        results = {}
        refused: list[Refusal] = []
        for record in records:
            try:
                result = _renamed(record, names)
                results[id(result)] = result, record
            except ValueError as error:
                refused.append((record, error))
        if refused:
            raise Refused(refused)
        try:
            return self.encode([result for result, _ in results.values()], *arguments)
        except Refused as error:
            raise Refused((results[id(result)][1], why) for result, why in error.refusals) from None

    def _text_cells(
        self, records: list[Record], types: BatchTypes, schemas: list[ValueSchema]
    ) -> Cells | None:
        """Return the fields of CSV rows as Arrow arrays, or None for other records."""
        if schemas or any(header is None or header.is_native for header in types.rows):
            return None
        arrays = text_arrays(self._arrow, [record.value or b"" for record in records])
        reserved = {KEY, ALTERNATE_KEY, *ORIGIN, *[DAY] * self._by_day}
        if not arrays or reserved & arrays.keys():  # for these, a null field differs from a missing one
            return None
        return Cells(
            len(records),
            arrays | {name: arrays[name].to_pylist() for name in arrays.keys() & self._partition_by},
        )

    def _regular_column(
        self, name: str, cells: Any, types: BatchTypes, known: str | None
    ) -> tuple[str, Any] | None:
        """Return the type and the values of an Arrow array, unless a cell is irregular or the type must change."""
        header, *others = types
        if cells.null_count == len(cells) or any(
            other.specs.get(name) != header.specs.get(name) for other in others
        ):
            return None
        if known == STRING or (known is None and name not in header.specs):
            return STRING, cells
        kind = ARROW_TYPES.get(header.specs.get(name, ""))
        if kind is None or known not in (None, kind):
            return None
        values = typed_array(self._arrow, name, header, cells)
        return None if values is None else (kind, values)

    def widening(
        self,
        columns: Mapping[str, str],
        records: list[Record],
        written: Callable[[], Iterable[Record]],
        table: SourceTable | None,
    ) -> Callable[[bytes], bytes | None]:
        """Return the conversion of earlier files. New columns get the defaults of the records' class or of `table`."""
        defaults = {name: schema for schema in _schemas(records) for name in schema.defaults}
        if table is not None:
            defaults |= dict.fromkeys((column.name for column in table.added), schema_of_table(table))
        return partial(self._widened, columns, defaults, ParquetCells(written))

    def _widened(
        self,
        columns: Mapping[str, str],
        defaults: Mapping[str, ValueSchema],
        cells: ParquetCells,
        content: bytes,
    ) -> bytes | None:
        arrow = self._arrow
        try:
            file = arrow.parquet.ParquetFile(arrow.BufferReader(content))
        except arrow.ArrowInvalid:  # another tool has replaced it
            return None
        types = {field.name: field.type for field in file.schema_arrow}
        names = [
            name
            for name, kind in columns.items()
            if name not in types or (kind != UNTYPED and types[name] != arrow_type(arrow, kind))
        ]
        if not names:
            return None
        table = file.read()
        arrays = dict.fromkeys(columns) | dict(zip(types, table.columns, strict=True))
        for name in names:
            if columns[name] == INT64 and types.get(name) == arrow.bool_():
                arrays[name] = table[name].cast(arrow.int64())
                continue
            if name not in types:
                values = _defaults(table, name, defaults.get(name))
            elif columns[name] == STRING and types.keys() >= set(ORIGIN):
                values = cells.restored(table, name)
            else:
                values = table[name].to_pylist()
            try:
                if types.get(name) == arrow.string() and columns[name] not in STRINGS:
                    values = [decided_value(cell or "", columns[name] == BOOLEAN) for cell in values]
                arrays[name] = array_of(arrow, values, columns[name])
            except ValueError:
                raise WideningError(name) from None
        return self._file(arrow.table(arrays))

    def _folders(
        self,
        records: list[Record],
        fields: Cells,
        columns: dict[str, list[Any]],
        refused: dict[int, ValueError],
    ) -> Mapping[str, Sequence[int]]:
        """Group record indexes by destination directory."""
        if not self._partition_by and not self._by_day:
            return {"": range(len(records))}
        folders: dict[str, list[int]] = {}
        for number, record in enumerate(records):
            row = {name: columns[name][number] if name in columns else None for name in self._partition_by}
            try:
                folders.setdefault(self._folder(record, row), []).append(number)
            except ValueError as error:
                refused[number] = error
        for number in fields.rows_with(DAY) if self._by_day else ():
            refused[number] = ValueError(
                f"{DAY!r} is reserved for directory names; to divide the files by this field, use "
                f"partition_by={DAY!r} instead of by_day=True, or else rename the field with transform="
            )
        return folders

    def _folder(self, record: Record, row: Row) -> str:
        """Return a record's directory, given its partition fields.

        Raises:
            ValueError: No directory name can be built for the record.
        """
        parts = {DAY: _day(record), **row} if self._by_day else row
        folders = []
        for name, value in parts.items():
            if isinstance(value, (dict, list)):
                raise ValueError(f"{name!r} is {value!r:.80}, which cannot be a directory name")
            text = str(value) if isinstance(value, (str, date)) else json_text(value)
            folder = f"{quote(name, safe='')}={MISSING if value in (None, '') else quote(text, safe='')}"
            if len(folder) > FOLDER_BYTES_MAX:
                raise ValueError(f"{name!r} is {text!r:.80}, which is too long for a directory name")
            folders.append(f"{folder}/")
        return "".join(folders)

    def _column(
        self,
        name: str,
        cells: Any,
        types: BatchTypes,
        schemas: list[ValueSchema],
        known: str | None,
        is_fixed: bool,
        is_table: bool,
        widens_json: bool,
        refused: dict[int, ValueError],
    ) -> tuple[str, Any] | None:
        """Return a column's type and array, or `None` if it has only had nulls or undecided cells.

        A column whose records have types in a header becomes a string column if its cells have no common type.
        """
        if known is None and all(header and _is_undecided(header, name) for header in types.rows):
            return None
        if known is None and any(header.is_text(name) for header in types) and _has_strings(cells):
            known = STRING
        if not isinstance(cells, list):
            if regular := self._regular_column(name, cells, types, known):
                return regular
            cells = cells.to_pylist()
        shapes = [schema.shapes[name] for schema in schemas if name in schema.shapes]
        values, applied = _typed_values(name, cells, types, known)
        native = next((header_type(header, name) for header in reversed(applied) if header.is_native), None)
        is_typed = bool(applied) or any(name in schema.described for schema in schemas)
        is_typed = is_typed or (is_table and str in map(type, cells))  # headers do not list text columns
        if native == INT64 and known in (None, BOOLEAN) and kinds_of(cells) == {"integer"}:
            values = cells
            known = INT64  # a BOOLEAN of MySQL or SQLite may hold any integer
        kind = known if known and is_fixed else inferred_type(values, known)
        if (
            known is None
            and native
            and (kind is None or (kind.startswith(DECIMAL) and native.startswith(DECIMAL)))
        ):
            with suppress(ValueError):
                return native, array_of(self._arrow, values, native)
        declared = declared_type(shapes) if shapes else None
        if kind is None or (known is None and declared and declared.startswith(DECIMAL)):
            kind = declared
        if kind is None and any(cells):  # they are all null markers
            kind = next(header_type(header, name) for header in applied if name in header.types)
        if kind is None:
            return None
        if is_typed and kind != STRING:
            rescaled = None if is_fixed else rescaled_type(known or kind, declared or inferred_type(values))
            for candidate in filter(None, (kind, rescaled)):
                with suppress(ValueError):
                    return candidate, array_of(self._arrow, values, candidate)
            kind = STRING
        if kind == STRING and (known or declared or native or kind) not in STRINGS:
            warn_of_text(name, "the Parquet files")
        with suppress(ValueError):
            return kind, array_of(self._arrow, cells, kind)
        kind = exact_type(kind, cells, is_fixed)
        if widens_json:
            with suppress(ValueError):
                return kind, array_of(self._arrow, cells, kind)
            warn_of_text(name, "the Parquet files")
            kind = STRING
        return kind, self._array(name, cells, kind, refused)

    def _array(self, name: str, values: list[Any], kind: str, refused: dict[int, ValueError]) -> Any:
        """Build an Arrow column. Values that do not fit are added to `refused` by index."""
        with suppress(ValueError):
            return array_of(self._arrow, values, kind)
        for number, value in enumerate(values):
            try:
                array_of(self._arrow, [value], kind)
            except ValueError:
                shown = repr(value) if isinstance(value, str) else json_text(value)
                refused[number] = ValueError(
                    f"column {name!r} is {arrow_type(self._arrow, kind)} here, and does not hold {shown:.80}"
                )
        return None

    def _origins(self, records: list[Record]) -> dict[str, Any]:
        arrow = self._arrow
        types = origin_types(arrow)
        columns = {}
        for name, kind in zip(ORIGIN, types, strict=True):
            numbers = field_reader(name.removeprefix("_"))(records)
            if name == "_timestamp" and NO_TIMESTAMP in numbers:
                columns[name] = arrow.array(
                    [None if time == NO_TIMESTAMP else time for time in numbers], kind
                )
            else:
                columns[name] = integer_array(arrow, numbers, kind)
        return columns

    def _file(self, table: Any) -> bytes:
        sink = self._arrow.BufferOutputStream()
        self._arrow.parquet.write_table(table, sink, compression="zstd")
        return bytes(sink.getvalue())


def _other_spellings(columns: list[str], fields: Iterable[str]) -> dict[str, str]:
    """Return the column of each field that has no column of its own name, but one in another case."""
    first_names = {name.lower(): name for name in reversed(columns) if name not in (KEY, ALTERNATE_KEY)}
    return {
        name: first
        for name in fields
        if name not in columns and (first := first_names.setdefault(name.lower(), name)) != name
    }


def _renamed(record: Record, names: Mapping[str, str]) -> Record:
    """Rename fields, also in the headers with their types. Raise `ValueError` if two get one name."""

    def renamed(fields: Mapping[str, Any]) -> dict[str, Any]:
        return {names.get(name, name): value for name, value in fields.items()}

    headers = []
    for name, content in record.headers:
        if name == VALUE_SCHEMA and (schema := value_schema(record)):
            lists = {
                part: tuple(renamed(dict.fromkeys(getattr(schema, part))))
                for part in ("omitted", "described")
            }
            content = msgspec.json.encode(
                msgspec.structs.replace(
                    schema, shapes=renamed(schema.shapes), defaults=renamed(schema.defaults), **lists
                )
            )
        elif name == HEADER and (types := types_of(record.headers)):
            content = encoded_header(renamed(types.specs), renamed(types.marks))
        elif name == NATIVE_HEADER and content:
            content = msgspec.json.encode(renamed(msgspec.json.decode(content)))
        headers.append((names.get(name, name), content))
    value = record.value
    if "value" in names and not (value or b"").lstrip().startswith(b"{"):
        value = ENCODER.encode(fields_of(record, LOSSLESS))
    with suppress(msgspec.DecodeError):
        fields = raw_fields(value or b"")
        if len(renamed(fields)) < len(fields):
            name = next(name for name in names if name in fields)
            raise ValueError(f"field {name!r} differs from another field only in case")
        value = msgspec.json.encode(renamed(fields))
    return msgspec.structs.replace(record, value=value, headers=tuple(headers))


def _has_strings(cells: Any) -> bool:
    """Return whether a list or an Arrow array of CSV cells has a string. A transform may have converted them."""
    return str in map(type, cells) if isinstance(cells, list) else bool(cells.null_count < len(cells))


def _is_table_row(record: Record) -> bool:
    """Return whether a record is from a database or a file with columns. With only text, it has no type header."""
    is_csv = CSV_NAME.search(os.fsdecode(file_of(record) or b""))
    return bool(
        is_csv or is_change(record.headers) or (types_of(record.headers) and not value_schema(record))
    )


def _schemas(records: list[Record]) -> list[ValueSchema]:
    return list({id(schema): schema for schema in map(value_schema, examples(records)) if schema}.values())


def _cells(records: list[Record], schemas: Iterable[ValueSchema]) -> Cells:
    """Return the fields of the records, with fractions as floats unless that would lose digits."""
    decoder = LOSSLESS if any(schema.may_have_decimals for schema in schemas) else _EXACT
    values = [record.value or b"" for record in records]
    if not any(may_be_inexact(b"".join(values[at : at + 1_000])) for at in range(0, len(values), 1_000)):
        decoder = _FLOATS
    return read_cells(values, decoder, (fields_of(record, decoder) for record in records))


def _key_columns(
    records: list[Record], fields: Cells, kinds: dict[str, str], refused: dict[int, ValueError], form: str
) -> dict[str, list[Any]]:
    """Return the columns for the record keys and their windows. If the keys move to `_key`, record that in `kinds`."""
    key_of = partial(plain_key, is_canonical=form == TEXT) if _has_plain_keys(kinds) else attrgetter("key")
    keys: list[Any] = [
        None if record.key is None else key_of(record).decode("utf-8", "backslashreplace")
        for record in records
    ]
    if form == TEXT:  # the group of a view in which the key is NULL
        keys = [None if record.key == NULL_KEY else key for record, key in zip(records, keys, strict=True)]
    hidden = [at for at in fields.rows_with(KEY) if hides_key({KEY: fields.columns[KEY][at]}, keys[at])]
    if hidden:
        kinds.setdefault(ALTERNATE_KEY, RECORD_KEY)
    name = _key_column(kinds)
    refused.update(dict.fromkeys(hidden if name == KEY else fields.rows_with(name), _reserved(name)))
    if form == BASE64:
        keys = [record.key if name == KEY else key_cell(record, form) for record in records]
    columns: dict[str, list[Any]] = defaultdict(lambda: [None] * len(records), {name: keys})
    if form != BASE64 and any(key_schema(record).is_described for record in examples(records)):
        for at, schema in enumerate(map(key_schema, records)):
            is_null = form == TEXT and schema.windowed and records[at].key[:2] == NULL_KEY + b"@"
            keys[at] = None if is_null else converter(schema.types.get("", "string"))(keys[at])
            for bound, time in schema.window(records[at].key, fields.columns).items():
                columns[bound][at] = time
    for at in fields.rows_with(name):
        keys[at] = fields.columns[name][at]
    return dict(columns)


def _is_undecided(types: ColumnTypes, name: str) -> bool:
    """Return whether a column's cells are null markers or NO, which a later file may give any type."""
    state = state_in(types, name) if name in types.undecided and name not in types.types else None
    return state is not None and state.kind in ("", "boolean")


def _typed_values(
    name: str, cells: list[Any], types: BatchTypes, known: str | None
) -> tuple[list[Any], list[ColumnTypes]]:
    """Return a column's converted values, and the headers that apply to it.

    A column that was started without a native header keeps its strings, integers or doubles.
    """
    applied = []

    def convert(header: ColumnTypes, own: list[Any]) -> list[Any]:
        if header.text_types.get(name) == "duration":
            applied.append(header)
            return [cell if (span := parse_duration(cell)) is None else span for cell in own]
        keeps_numbers = (
            header.is_native and known in (INT64, DOUBLE) and header.types.get(name) in ("decimal", "boolean")
        )
        if (header.is_native and name not in header.types) or (keeps_numbers and str not in map(type, own)):
            return own
        applied.append(header)
        values = typed_column(name, header, own)
        if header.is_native and header.types.get(name) == "timestamp":
            return in_one_zone(values, known)
        if keeps_numbers:
            return [value if type(cell) is str else cell for cell, value in zip(own, values, strict=True)]
        return values

    return cells if known in STRINGS else types.converted(cells, convert), applied


def _defaults(table: Any, name: str, schema: ValueSchema | None) -> list[Any]:
    """Return the values of a new column for the rows of an earlier file. Those of tombstones stay null."""
    if schema is None:
        return [None] * len(table)
    convert = from_json(schema.shapes[name]) or (lambda default: default)
    defaults = {member: convert(default) for member, default in schema.defaults[name].items()}
    rows = table.select([field for field in schema.described if field in table.column_names]).to_pylist()
    untagged = "" if name == schema.tag else schema.defaults.get(schema.tag, {}).get("", "")
    return [
        defaults.get(str(row.get(schema.tag, untagged)))
        if any(cell is not None for cell in row.values())
        else None
        for row in rows
    ]


def _is_field(name: str, records: list[Record], fields: Cells) -> bool:
    """Return whether a column comes from record values, rather than from keys or tombstones."""
    return name not in (KEY, ALTERNATE_KEY) and any(
        records[at].value is not None for at in fields.rows_with(name)
    )


def _key_column(kinds: Mapping[str, str]) -> str:
    return ALTERNATE_KEY if kinds.get(ALTERNATE_KEY) in (RECORD_KEY, PLAIN_KEY) else KEY


def _has_plain_keys(kinds: Mapping[str, str]) -> bool:
    return PLAIN_KEY in kinds.values() or _key_column(kinds) not in kinds


def _day(record: Record) -> str | None:
    if record.timestamp == NO_TIMESTAMP:
        return None
    try:
        return datetime.fromtimestamp(record.timestamp / 1000, UTC).date().isoformat()
    except (OverflowError, OSError) as error:
        raise ValueError(f"the timestamp {record.timestamp} is out of range for a date") from error


def _reserved(name: str) -> ValueError:
    return ValueError(f"the column name {name!r} is reserved; rename the field with transform=")
