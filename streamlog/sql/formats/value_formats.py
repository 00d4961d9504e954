"""Decoders that turn record values into columns, one class per value format."""

from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from decimal import Decimal
from functools import partial
from typing import Any, Final
lazy from csv import Error, reader

import msgspec

from streamlog._native import speedups
from streamlog.dates import date
from streamlog.files.column_types import ColumnTypes
from streamlog.files.log_lines import line_of
from streamlog.files.number_cells import is_identifier
from streamlog.files.typed_columns import BatchTypes, field_reader, struct_decoder, typed_column
from streamlog.sql.formats.column_decoders import (
    INVALID,
    Report,
    can_be_field,
    from_cells,
    from_json,
    json_value,
    json_values,
    parsed_strings,
    plain,
    report_losses,
    strings,
)
from streamlog.sql.functions.timestamps import of_ms, to_timestamp
from streamlog.sql.functions.types import NESTED, UNKNOWN, SqlType
from streamlog.sql.functions.zone_marks import without_zone
from streamlog.sql.typedefs import Column
from streamlog.streams.for_sql.rows import SECONDS
from streamlog.values.inference import kinds_of
lazy from streamlog.client.reading.topic_types import TopicTypes
lazy from streamlog.columns import Columns
lazy from streamlog.sql.formats.typed_json import FieldReader, typed_reader

NOT_AN_OBJECT: Final = "the value (not a JSON object)"
NATIVE_KINDS: Final = {
    "decimal": "decimal", "double": "double", "date": "date", "time": "time", "timestamp": "timestamp",
    "timestamptz": "timestamp", "binary": "bytes",
}  # fmt: skip
"""The types of database columns that JSON cannot express fully, and their kinds after conversion."""
_SECONDS_END: Final = of_ms(SECONDS.stop)
_json_fields = getattr(speedups, "json_fields", None)
_decode: Final = msgspec.json.Decoder().decode


class ValueDecoder:
    """A decoder for record values. This base class reads them as strings and defines no columns."""

    has_schemas = False
    """Whether the values have registered schemas, whose ids may be in the headers."""
    entire_type = UNKNOWN
    """The type of the results of `entire`."""
    is_result = False
    """Whether a query wrote the values. Its quotients can have more digits than their type."""
    rare_columns: Mapping[str, SqlType] = {}
    """The columns of log layouts other than that of the first records. They are not part of `*`."""

    def __init__(self, columns: dict[str, SqlType] | None = None) -> None:
        self.columns = {} if columns is None else columns

    def fields(self, name: str) -> set[str]:
        """Return the record fields that are needed to decode a column."""
        return {"value"}

    def read(self, part: Columns, names: Sequence[str], report: Report) -> list[Column]:
        """Decode the named columns, and report the values that become NULL."""
        return []

    def regular_reader(self, names: Sequence[str]) -> FieldReader | None:
        """Return the fast path that `read` tries for records without headers, if it has one for these columns."""
        return None

    def entire(self, values: list[bytes | None], report: Report) -> Column:
        """Decode the entire values, for the `rowvalue` column."""
        return strings(values)

    def _converted(
        self,
        name: str,
        given: Column,
        convert: Callable[[Sequence[Any], SqlType], Sequence[Any]],
        report: Report,
    ) -> Column:
        type = self.columns[name]
        if convert is from_json and (parsed := parsed_strings(given, type)) is not None:
            return parsed
        converted = convert(given, type)
        if not (self.is_result and type.name == "DECIMAL" and None not in converted):
            report_losses(name, type, given, converted, report)
        return converted


class JsonValues(ValueDecoder):
    """A decoder for JSON objects. It decodes only the requested fields."""

    topic_types: TopicTypes | None = None
    """The source of the types for CSV cells that were undecided when they were imported."""
    name_form: Callable[[str], str] = staticmethod(str.upper)
    """Returns the form in which the name of a field matches that of a declared column."""

    def __init__(
        self, columns: dict[str, SqlType], is_declared: bool = False, has_cell_types: bool = False
    ) -> None:
        """Create a decoder.

        Args:
            columns: The column types, by name.
            is_declared: Whether to convert the values to those types, and to match names in any case.
            has_cell_types: Whether to apply the column types in the headers of records read from CSV.
        """
        super().__init__(columns)
        self._is_declared = is_declared
        self.has_cell_types = has_cell_types

    def fields(self, name: str) -> set[str]:
        return {"value", "headers"} if self.uses_cell_types(name) else {"value"}

    def uses_cell_types(self, name: str) -> bool:
        """Return whether CSV cells are converted for this column."""
        type = self.columns[name]
        if self.is_result and type.name == "DECIMAL":  # The query has replaced the file's spelling.
            return False
        return self.has_cell_types and (type.is_from_text or type.name not in ("STRING", "BYTES", *NESTED))

    def read(self, part: Columns, names: Sequence[str], report: Report) -> list[Column]:
        values = part.values or []
        types = BatchTypes(part.headers or ())
        has_cells = not all(header.is_native for header in types)
        read_regular = None if has_cells else self.regular_reader(names)
        if read_regular is not None and (typed := read_regular(values)) is not None:
            return typed
        exact = [
            name
            for name in names
            if (self._is_declared or self.columns[name].is_from_text)
            and self.columns[name].contains("DECIMAL")
        ]
        block: dict[str, Sequence[Any]] = {}
        for is_exact, some in ((False, [name for name in names if name not in exact]), (True, exact)):
            if some:
                columns = _fields(values, tuple(some), is_exact, report)
                if self._is_declared:
                    match_in_any_case(values, some, columns, is_exact, self.columns, self.name_form)
                block |= zip(some, columns, strict=True)
        for name in names:
            # A declared type, or one that a stored query inferred without the header, suffices for native JSON.
            if self.uses_cell_types(name) and part.headers and (has_cells or self.columns[name].is_from_text):
                block[name] = self._typed_cells(name, block[name], types)
            if self._is_declared:
                block[name] = self._converted(name, block[name], from_json, report)
        return [block[name] for name in names]

    def regular_reader(self, names: Sequence[str]) -> FieldReader | None:
        read = typed_reader(names, self.columns) if self._is_declared else None
        times = [position for position, name in enumerate(names) if self.columns[name].name == "TIMESTAMP"]
        if read is None or not times:
            return read

        def read_with_times(values: list[bytes | None]) -> list[Column] | None:
            typed = read(values)
            return None if typed is None or any(_may_have_seconds(typed[at]) for at in times) else typed

        return read_with_times

    def _typed_cells(self, name: str, cells: Column, types: BatchTypes) -> Column:
        """Convert the cells of a column according to each record's header."""
        column = types.converted(list(cells), partial(self._typed_column, name))
        if self.columns[name].name == "TIMESTAMP":  # Files in one topic can differ.
            return [to_timestamp(value) if type(value) is date else value for value in column]
        if self.columns[name].name == "DOUBLE" and Decimal in set(map(type, column)):
            return [float(value) if type(value) is Decimal else value for value in column]
        return column

    def _typed_column(self, name: str, types: ColumnTypes, cells: list[Any]) -> list[Any]:
        """Convert the cells of a column that have one header. Timestamps lose their zone, as everywhere in SQL."""
        if types.undecided and self.topic_types is not None:
            types = self.topic_types.decided(types)
        if types.is_text(name) and self.columns[name] == UNKNOWN and not self._is_declared:
            return cells
        if self._is_declared and name not in types.types:
            name = next(iter(_spellings(name, types.types, self.columns, self.name_form)), name)
        values = typed_column(name, types, cells)
        if types.is_text(name) and self.columns[name].is_csv_number:
            pairs = zip(cells, values, strict=True)
            return [cell if type(cell) is str and is_identifier(cell) else value for cell, value in pairs]
        kind = types.types.get(name)
        has_zones = kind == "timestamptz" or (
            types.is_native and kind == "timestamp" and "timestamptz" in kinds_of(values)
        )
        return list(map(without_zone, values)) if has_zones else values

    def entire(self, values: list[bytes | None], report: Report) -> Column:
        return _valid(values, json_values(values), report)


def _may_have_seconds(times: Column) -> bool:
    """Return whether a timestamp may have been a number of seconds, which the fast path does not reject."""
    return min(filter(None, times), default=_SECONDS_END) < _SECONDS_END


def _valid(values: Sequence[bytes | None], decoded: list[Any], report: Report) -> list[Any]:
    """Replace the values that are not JSON with NULL, and report them."""
    if INVALID not in decoded:
        return decoded
    report("the value (not JSON)", [index for index, value in enumerate(decoded) if value is INVALID], values)
    return [None if value is INVALID else value for value in decoded]


def _fields(
    values: list[bytes | None], names: tuple[str, ...], is_exact: bool, report: Report
) -> list[list[Any]]:
    """Return the named fields of JSON objects as columns. If `is_exact`, fractions are Decimals."""
    is_supported = not is_exact and len(set(names)) == len(names) and all(map(can_be_field, names))
    found = _json_fields(values, names, _decode) if _json_fields is not None and is_supported else None
    if found is None:
        return _fields_in_python(values, names, is_exact, report)
    columns: list[list[Any]] = found[0]
    if rejected := found[1]:

        def report_rejected(what: str, indexes: Sequence[int], given: Sequence[Any]) -> None:
            report(what, [rejected[index] for index in indexes], values)

        rest = _fields_in_python([values[row] for row in rejected], names, is_exact, report_rejected)
        for column, some in zip(columns, rest, strict=True):
            for row, value in zip(rejected, some, strict=True):
                column[row] = value
    return columns


def _fields_in_python(
    values: list[bytes | None], names: tuple[str, ...], is_exact: bool, report: Report
) -> list[list[Any]]:
    """Implement `_fields` without the C extension."""
    if not all(map(can_be_field, names)):
        objects = _objects(values, range(len(values)), is_exact, report)
        return [[fields.get(name) for fields in objects] for name in names]
    specs = tuple((name, Any, None) for name in names)
    decoder: Any = struct_decoder(specs, Decimal if is_exact else None, is_closed=False)
    rows: list[Any] = []
    failed = []
    remaining = iter(values)
    while True:
        try:
            rows.extend(map(decoder.decode, remaining))
            break
        except TypeError, msgspec.MsgspecError, UnicodeDecodeError, RecursionError:
            failed.append(len(rows))
            rows.append(None)
    for index, fields in zip(failed, _objects(values, failed, is_exact, report), strict=True):
        rows[index] = decoder.type(**{f"f{number}": fields.get(name) for number, name in enumerate(names)})
    return [field_reader(f"f{number}")(rows) for number in range(len(names))]


def _objects(
    values: list[bytes | None], indexes: Sequence[int], is_exact: bool, report: Report | None = None
) -> list[dict[str, Any]]:
    """Decode the values at `indexes` as JSON objects. Any other value yields an empty object."""
    decoded = [None if (data := values[index]) is None else json_value(data, is_exact) for index in indexes]
    failed = [
        index for index, value in zip(indexes, decoded, strict=True) if not isinstance(value, dict | None)
    ]
    if failed and report is not None:
        report(NOT_AN_OBJECT, failed, values)
    return [value if isinstance(value, dict) else {} for value in decoded]


def match_in_any_case(
    values: list[bytes | None],
    names: Sequence[str],
    columns: list[list[Any]],
    is_exact: bool,
    declared: Container[str],
    form: Callable[[str], str] = str.upper,
) -> None:
    """Fill in the fields whose names have the same `form`, such as `page` for the declared column PAGE."""
    incomplete = [(name, column) for name, column in zip(names, columns, strict=True) if None in column]
    indexes = sorted(
        {index for _, column in incomplete for index, value in enumerate(column) if value is None}
    )
    objects = _objects(values, indexes, is_exact)
    spellings = set().union(*objects)
    for name, column in incomplete:
        others = _spellings(name, spellings, declared, form)
        for index, fields in zip(indexes, objects, strict=True) if others else ():
            if name not in fields:
                column[index] = next((fields[other] for other in others if other in fields), None)


def _spellings(
    name: str, fields: Iterable[str], declared: Container[str], form: Callable[[str], str]
) -> list[str]:
    """Return the other fields that can fill a column, starting with those that differ only in case.

    A field that is itself a `declared` column belongs only to that one.
    """
    others = sorted(field for field in fields if form(field) == form(name) and field not in declared)
    return sorted(others, key=lambda field: field.upper() != name.upper())


class UnwrappedValues(ValueDecoder):
    """A decoder for a single column that is the entire JSON value, such as an array."""

    def read(self, part: Columns, names: Sequence[str], report: Report) -> list[Column]:
        (name,) = self.columns
        values = part.values or []
        decoded = _valid(values, json_values(values, self.columns[name].contains("DECIMAL")), report)
        return [self._converted(name, decoded, from_json, report)] * len(names)

    def entire(self, values: list[bytes | None], report: Report) -> Column:
        return _valid(values, json_values(values), report)


class DelimitedValues(ValueDecoder):
    """A decoder for delimited text, such as CSV."""

    def __init__(self, columns: dict[str, SqlType], delimiter: str) -> None:
        super().__init__(columns)
        self._delimiter = delimiter

    def read(self, part: Columns, names: Sequence[str], report: Report) -> list[Column]:
        values = part.values or []
        rows = [[] if value is None else cells_of(line_of(value), self._delimiter) for value in values]
        if None in rows:
            failed = [index for index, row in enumerate(rows) if row is None]
            report("the value (not one line of delimited text)", failed, values)
        columns = []
        for name in names:
            at = list(self.columns).index(name)
            cells = [row[at] if row and at < len(row) and row[at] else None for row in rows]
            columns.append(self._converted(name, cells, from_cells, report))
        return columns


def cells_of(line: str, delimiter: str) -> list[str] | None:
    """Split delimited text. Return None if it has several lines or a cell that is too long."""
    try:
        return next(reader([line], delimiter=delimiter), [])
    except Error:
        return None


class PlainValues(ValueDecoder):
    """A decoder for a single column written by Kafka's primitive serializers."""

    def read(self, part: Columns, names: Sequence[str], report: Report) -> list[Column]:
        return [
            self._converted(name, part.values or [], lambda data, type: plain(data, type, True), report)
            for name in names
        ]
