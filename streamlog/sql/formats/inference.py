"""Infer the columns of an undeclared topic from its records, and the actual types of its values."""

import re
from collections import Counter
from collections.abc import Collection, Iterable
from functools import cache, cached_property
from types import NoneType
from typing import Final

from msgspec.structs import replace

from streamlog.client.reading.topic_types import TopicTypes
from streamlog.files.column_types import DECIDES, INHERITED, MISFIT, TEXT, ColumnTypes, types_of
from streamlog.files.json_logs import LOG_FIELDS, LOG_FILE, is_logged
from streamlog.files.log_lines import GENERIC, columns_of, format_of, header_of, line_of
from streamlog.files.log_zones import header_values
from streamlog.files.number_cells import parse_number
from streamlog.sql.formats.column_decoders import json_values
from streamlog.sql.formats.log_values import LOG_TYPES, JsonLogValues, LineValues, LogReader
from streamlog.sql.formats.value_formats import NATIVE_KINDS, JsonValues, ValueDecoder
from streamlog.sql.functions.held_types import TIME_TEXT
from streamlog.sql.functions.types import (
    BIGINT,
    BOOLEAN,
    BYTES,
    DURATION,
    INTEGER_BOOLEAN,
    STRING,
    TEMPORAL,
    TYPES_BY_KIND,
    UNKNOWN,
    UUID,
    SqlType,
)
from streamlog.values.inference import KINDS, MIXED, common_kind
lazy from streamlog.client.reading.log_layouts import ReadTopic, TopicLayouts
lazy from streamlog.client.reading.log_records import CONTAINER_COLUMNS, MAIN_COLUMNS, LogRecords
lazy from streamlog.columns import Columns
lazy from streamlog.files.container_logs import container_lines, unwrapped
lazy from streamlog.files.csv_inference import FAMILIES, family_of
lazy from streamlog.sql.formats.schema_values import SchemaValues

SAMPLE_RECORDS: Final = 1_000
WHOLE: Final = SqlType("BIGINT", may_have_fractions=True, keeps_fractions=True)
"""The type of a field in which only integers have been seen."""
_TYPES: Final = {**TYPES_BY_KIND, "bytes": BYTES}
_TEXT_TYPES: Final = {"duration": DURATION, "uuid": UUID}
_RFC_3339: Final = re.compile(r"\d{4}-\d\d-\d\d[Tt ]\d\d:\d\d:\d\d(\.\d+)?([Zz]|[-+]\d\d:\d\d)?", re.ASCII)
OVERRIDABLE: Final = ("key", "value", "headers")
"""The pseudo-columns that a field of the same name replaces."""
_LOG_NAMES: Final = frozenset({*LOG_FIELDS["level"], *LOG_FIELDS["message"], "log"})
type Found = str | dict[str, SqlType]
"""An inferred schema: the name of a log format, or JSON fields and their types."""


class Inference:
    """The schema of the records that have been added so far."""

    def __init__(
        self,
        topic_types: TopicTypes,
        remembered: Found | None,
        is_stored: bool,
        is_described: bool = False,
        read_lines: ReadTopic | None = None,
        was_log: bool = False,
        truncates: bool = False,
    ) -> None:
        """Start with no records.

        Args:
            topic_types: The types that CSV columns have over all files.
            remembered: The schema that was inferred when a stored query was created.
            is_stored: Whether the query is stored.
            is_described: Whether the topic has a description. Its booleans may then be stored as 0 and 1.
            read_lines: The function that reads the topic, or None if its records cannot be log lines.
            was_log: Whether a stored query has taken its JSON objects for log lines.
            truncates: Whether a stored query divides the integers of CSV cells as integers.
        """
        self._truncates = truncates
        self.log_reader = LogReader()
        self._was_log = was_log
        self._has_containers = self._has_log_file = False
        self._read_lines = read_lines
        self.rare_columns: dict[str, SqlType] = {}
        """The columns of other layouts that a query names; see `add_rare_column`."""
        self.has_text = False
        """Whether any record so far may be a log line."""
        self._is_sampled = False
        self._topic_types = topic_types
        self._headers: set[ColumnTypes] = set()
        """The distinct headers of the CSV records."""
        self._with_other_types: set[str] = set()
        """The fields with misfits that have a type of their own, such as dates among numbers."""
        self.file_typed: Collection[str] = ()
        """The disputed fields that get their other type; see `columns.file_types`."""
        self._is_described = is_described
        self._integer_booleans: set[str] = set()
        self._remembered = remembered
        self._is_stored = is_stored
        self.has_keys = False
        self._has_cell_types = False
        self._fields: dict[str, set[str]] = {}
        """The JSON fields, and the kinds of their values."""
        self._from_text: set[str] = set()
        self._declared: dict[str, str] = {}
        """The kinds that a database has declared."""
        self._counts: Counter[tuple[str, type]] = Counter()
        """The number of values of each field and Python type, from the first batch with CSV types on."""
        self._numeric_strings: set[str] = set()
        """The fields with strings such as '02134', which a file has declared to be identifiers."""
        self.has_native_rows = False
        self._text_types: dict[str, SqlType] = {}
        """The fields that a header declares as durations or UUIDs."""
        self._are_times: dict[str, bool] = {}
        """For each field with strings, whether all of them are RFC 3339 times."""
        self._lines: list[bytes] = []
        self._values = self._objects = 0

    def add(self, part: Columns) -> None:
        """Widen the schema to include a batch of records."""
        self.has_keys = self.has_keys or any(key is not None for key in part.keys or ())
        if self._read_lines is not None and (containers := container_lines(part.values or [])):
            self._has_containers = True
            part = replace(part, values=unwrapped(part.values or [], containers))
        rows = json_values(part.values or [])
        if part.headers and any(part.headers):
            decided = cache(self._topic_types.decided)
            for row, headers in zip(rows, part.headers, strict=False):
                if isinstance(row, dict) and (types := types_of(headers)):
                    self._convert(row, decided(types) if types.undecided else types)
        objects = [row for row in rows if isinstance(row, dict)]
        examples = {(name, type(value)): value for row in objects for name, value in row.items()}
        for (name, python_type), value in examples.items():
            self._fields.setdefault(name, set()).update(
                () if value is None else [KINDS.get(python_type, MIXED)]
            )
            if python_type is str and _is_numeric(value):
                self._numeric_strings.add(name)
            if (
                python_type is str
                and self._are_times.get(name, True)
                and not (self._is_sampled and name in self._are_times)
            ):
                strings = (text for row in objects if type(text := row.get(name)) is str)
                self._are_times[name] = all(map(_RFC_3339.fullmatch, strings))
        if self._has_cell_types:
            self._counts.update((name, type(value)) for row in objects for name, value in row.items())
        present = [value for value in part.values or () if value is not None]
        self.has_text = self.has_text or (self._read_lines is not None and len(objects) < len(present))
        if not self._is_sampled:
            files = filter(None, set(header_values(part.headers, "file", 0)))
            self._has_log_file = self._has_log_file or any(map(LOG_FILE.search, files))
            self._values = self._values + len(present)
            self._objects = self._objects + len(objects)
            self._lines += present[: SAMPLE_RECORDS - len(self._lines)]

    def end_sample(self) -> None:
        """Let further records add fields, but not decide whether the topic has JSON or log lines."""
        self._is_sampled = True

    def _convert(self, row: dict[str, object], types: ColumnTypes) -> None:
        if not types.is_native:
            self._headers.add(types)
        self.has_native_rows |= types.is_native
        if types.text_types:
            self.add_text_types(types)
        for name, mark in types.marks.items():
            if mark.startswith(MISFIT) and isinstance(cell := row.get(name), str):
                self._note_misfit(name, cell, kind=mark.partition(":")[2])
        for name, kind in types.types.items():
            if types.is_native:
                self._declared[name] = NATIVE_KINDS.get(kind, kind)
                if kind == "boolean" and self._is_described and type(row.get(name)) is not bool:
                    self._integer_booleans.add(name)
                elif kind not in NATIVE_KINDS:
                    continue
            if name in row:
                row[name] = types.converters[name](row[name])
            self._has_cell_types = True
            self._from_text.add(name)

    def add_text_types(self, types: ColumnTypes) -> None:
        """Note the durations and UUIDs that a header declares. They apply to the rows that lack it too."""
        self._text_types |= {name: _TEXT_TYPES[kind] for name, kind in types.text_types.items()}

    @property
    def actual_types(self) -> dict[str, SqlType]:
        """The types that the strings in some fields hold."""
        times = (
            name for name, are_times in self._are_times.items() if are_times and name not in self._from_text
        )
        return dict.fromkeys(times, replace(STRING, holds=TIME_TEXT)) | self._text_types

    def _note_misfit(self, name: str, cell: str, kind: str) -> None:
        if _is_numeric(cell):
            self._numeric_strings.add(name)
        if kind and family_of(cell) not in (None, FAMILIES.get(kind, kind)):
            self._with_other_types.add(name)

    def add_later_files(self) -> None:
        """Widen the CSV columns of a sample as the files after it have done."""
        for name, kinds in self._fields.items():
            sampled = {types.types[name] for types in self._headers if name in types.types}
            if sampled in ({"integer"}, {"date"}) and sampled <= kinds:
                later = self._topic_types.state(name).kind
                if common_kind({*sampled, later}) != MIXED:
                    kinds.add(later)

    @property
    def disputed(self) -> list[str]:
        """The fields that may have another type if each file is typed by itself."""
        return [
            name
            for name in self._fields
            if not self._marks(name).isdisjoint((TEXT, INHERITED, DECIDES, MISFIT))
        ]

    def _marks(self, name: str) -> set[str]:
        return {types.marks[name].partition(":")[0] for types in self._headers if name in types.marks}

    def values(self) -> ValueDecoder:
        """Return the decoder for the schema."""
        remembered = self._remembered if isinstance(self._remembered, dict) else {}
        fields = {name: self._type(name) for name in self._fields if self._is_visible(name)} | remembered
        if self._truncates:
            fields |= {
                name: replace(type, keeps_fractions=False)
                for name, type in fields.items()
                if type.is_from_text
            }
        has_cell_types = self._has_cell_types or any(
            type.is_from_text for type in (remembered | self.rare_columns).values()
        )
        if self._read_lines is None or not self._is_sampled:
            return JsonValues(fields, has_cell_types=has_cell_types) if fields else ValueDecoder()
        reader = self.log_reader
        if self._format is None and fields:
            own = {name: type for name, type in fields.items() if name not in self.rare_columns}
        else:
            own = {name: LOG_TYPES[name] for name in (columns_of(self._format) if self._format else ())}
        rare = dict(self.rare_columns)
        if self.is_log:
            for name in (name for name in reader.omitted if name not in OVERRIDABLE):
                named = next((other for other in (*own, *rare) if other.lower() == name), name)
                own.setdefault(named, rare.pop(named, LOG_TYPES.get(name, UNKNOWN)))
            own, rare = ({name: self._in_log(name, some[name]) for name in some} for some in (own, rare))
        if self._format is None and fields:
            return JsonLogValues(own, rare, self._layouts, reader, has_cell_types, self.is_log)
        if self._format is None and not (own or rare):
            return ValueDecoder()
        values = LineValues(own, rare, self._format, self._layouts, reader, has_cell_types)
        values.objects.topic_types = self._topic_types
        return values

    # -- log lines ---------------------------------------------------------------------------------------

    @cached_property
    def _sampled_format(self) -> str | None:
        has_runtime_times = self._has_containers and 2 * self._objects < self._values
        return format_of(list(map(line_of, self._lines))) or (
            f"{GENERIC}+time" if has_runtime_times else None
        )

    @cached_property
    def is_log(self) -> bool:
        """Whether the records are log lines. JSON objects can also be other data, which keeps its own types."""
        if self._read_lines is None or self._format is not None or self._is_stored:
            return self._read_lines is not None and (self._format is not None or self._was_log)
        if self._has_containers:
            return True
        if self._has_cell_types or _LOG_NAMES.isdisjoint(map(str.lower, self._fields)):
            return False
        is_from_log = self._has_log_file or self._has_lines
        return any(
            isinstance(row, dict) and is_logged(row, is_from_log) for row in json_values([*self._lines])
        )

    def _in_log(self, name: str, type: SqlType) -> SqlType:
        """Return the type of a column in a topic of log lines. A stored query keeps its types."""
        if name.lower() in MAIN_COLUMNS and not self._is_stored:
            return LOG_TYPES[name.lower()]
        is_mixed = type == UNKNOWN and len(self._fields.get(name, ())) > 1
        return STRING if (is_mixed or name in self.log_reader.conflicts) and not self._is_stored else type

    @cached_property
    def _format(self) -> str | None:
        """The log format that gives the topic its columns, if any does."""
        if isinstance(self._remembered, str):
            return self._remembered
        if not self._is_stored:
            return self._sampled_format if 2 * self._objects < self._values else None
        # A stored query that remembers no log format did not use one, and keeps the columns of JSON.
        has_fields = self._remembered or any(map(self._is_visible, self._fields))
        return None if has_fields else self._sampled_format

    @cached_property
    def _has_lines(self) -> bool:
        """Whether the sample has a log line."""
        return self._objects < self._values and any(header_of(line_of(value)) for value in self._lines)

    @cached_property
    def _layouts(self) -> TopicLayouts:
        assert self._read_lines is not None
        is_expired = isinstance(self._remembered, str) and self._remembered != self._sampled_format
        return TopicLayouts(self._read_lines, self._format, str(self._remembered) if is_expired else "")

    def add_rare_column(self, name: str, parts: Iterable[Columns]) -> None:
        """Add a column that the topic lacks, if a log line in `parts` or a JSON line so far has it in any case.

        If both have it, and with different types, it is text.
        """
        if self._read_lines is None:
            return
        name = name.lower()
        fields = {field: self._type(field) for field in self._fields if field.lower() == name}
        if fields and self._format is None:
            return
        if name in MAIN_COLUMNS and self.is_log:
            fields = {name: LOG_TYPES[name]}
        elif (
            name in CONTAINER_COLUMNS
            and not fields
            and any(container_lines(part.values or []) for part in parts)
        ):
            fields = {name: STRING}
        elif name in LOG_TYPES and any(self._has_column(part, name) for part in parts):
            own = LOG_TYPES[name]
            fields = {name: own if all(type.name == own.name for type in fields.values()) else STRING}
        self.rare_columns = self.rare_columns | fields

    def _has_column(self, part: Columns, name: str) -> bool:
        if not self.is_log and all(not value or value.startswith(b"{") for value in part.values or ()):
            return False
        records = LogRecords(part, [name], self._layouts, self._format)
        nulls = [None] * len(records.object_rows)
        if self.is_log and name in LOG_FIELDS and any(records.column(name, nulls, lambda *_: None)):
            return True
        return any(name in records.lines.columns_in(at) for at in range(len(records.text_rows)))

    # -- fields ------------------------------------------------------------------------------------------

    def of_schema(self, values: SchemaValues) -> ValueDecoder:
        """Adapt the decoder of a registered schema to a stored query, which keeps the columns that it had."""
        remembered = self._remembered if isinstance(self._remembered, dict) else {}
        exact = {
            name: replace(type, may_have_fractions=False, keeps_fractions=False)
            for name, type in remembered.items()
        }
        values.columns = {
            name: type for name, type in values.columns.items() if self._is_visible(name)
        } | exact
        values.fixed = frozenset(exact)
        return values

    def _is_visible(self, name: str) -> bool:
        """Return false for a field that would replace a pseudo-column in a stored query."""
        return not (self._is_stored and name.lower() in OVERRIDABLE)

    def _type(self, name: str) -> SqlType:
        marks = self._marks(name)
        # A later import may have given a text column a type with an option.
        is_text = TEXT in marks and not self._topic_types.state(name).is_typed
        if marks and name in self.file_typed:
            if name in self._with_other_types:
                return UNKNOWN
            is_text = not is_text
        if is_text:
            return STRING
        inferred = _common_type(self._fields[name] or {self._declared.get(name, MIXED)})
        if inferred == UNKNOWN and name in self._from_text and self._counts[name, str]:
            inferred = self._mixed_type(name)
        if name in self._from_text and (inferred.is_number or inferred.name in (*TEMPORAL, "BYTES")):
            return replace(inferred, is_from_text=True)
        if self._declared.get(name) == "integer":
            return replace(inferred, keeps_fractions=False)
        return INTEGER_BOOLEAN if inferred == BOOLEAN and name in self._integer_booleans else inferred

    def _mixed_type(self, name: str) -> SqlType:
        """Return the type of a CSV column that is a string in some records only.

        A few cells such as 'approx. 12' leave the type as it is. Otherwise the files disagree, as with ZIP codes
        of which only some have leading zeros, and every cell is read as it was written.
        """
        typed = sum(self._counts[name, kind] for kind in KINDS if kind is not str)
        inferred = _common_type(self._fields[name] - {"string"})
        has_few = typed > self._counts[name, str] and name not in self._numeric_strings
        return inferred if has_few and (inferred.is_number or inferred.name in TEMPORAL) else STRING


def _is_numeric(cell: str) -> bool:
    return cell.isdigit() or any(parse_number(cell, mark) for mark in ".,")


def _common_type(kinds: set[str]) -> SqlType:
    kind = common_kind(kinds, is_exact=False) if kinds else MIXED
    return WHOLE if kind == "integer" else _TYPES.get(kind, UNKNOWN)


def actual_type(kind: type, expected: SqlType) -> SqlType:
    """Return the type that a value of a Python type has in a column. No other row has a say in it."""
    expected = BIGINT if expected.name == "INTEGER" else expected
    inferred = expected if kind is NoneType else TYPES_BY_KIND.get(KINDS.get(kind, MIXED), UNKNOWN)
    if kind is bytes and expected.name == "BYTES":
        return expected
    if expected.inexact_parts and kind in (list, dict, str):
        return expected
    if expected.holds is not None and expected.name != inferred.name and kind in (str, list, dict):
        return replace(inferred, holds=expected.holds)
    if inferred.name == expected.name or (inferred is BIGINT and expected.is_number):
        return expected  # In a DOUBLE column, 5 is treated as 5.0.
    return replace(inferred, is_from_text=True) if inferred.is_number and expected.is_from_text else inferred
