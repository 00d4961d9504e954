"""Apply the column types of records read from CSV to Arrow tables; see `streamlog.files.column_types`.

An Arrow column has one type, but the records of a topic can differ. Every block is therefore observed before
any is converted. A column whose records do not agree on a type keeps its original strings, with a warning.
"""

import warnings
from collections.abc import Iterator, Sequence
from importlib import import_module
from typing import Any, Final

from streamlog.client.reading.topic_types import TopicTypes
from streamlog.files.arrow_columns import typed_array
from streamlog.files.arrow_types import (
    ARROW_TYPES,
    DECIMAL128_DIGITS,
    DECIMAL256_DIGITS,
    decimal_type,
    named_type,
)
from streamlog.files.column_types import ColumnTypes
from streamlog.files.typed_columns import BatchTypes, typed_column
from streamlog.values.inference import column_kind, kinds_of, promoted
from streamlog.values.numbers import digits_of, is_altered

_INTEGER_DIGITS: Final = 19


def has_large_numbers(numbers: Any) -> bool:
    """Return whether an array reaches the range in which doubles lack some integers."""
    limits = import_module("pyarrow.compute").min_max(numbers).as_py().values()
    return any(limit is not None and abs(limit) >= 2**53 for limit in limits)


class CsvColumns:
    """The types of the CSV columns in one export."""

    def __init__(self, arrow: Any, topic_types: TopicTypes) -> None:
        self._topic_types = topic_types
        self._arrow = arrow
        self._kinds: dict[str, str] = {}
        self._typed: set[str] = set()
        """The columns that some record has a type for."""
        self._exact: set[str] = set()
        """The columns with a number that a double would round."""
        self._digits: dict[str, tuple[int, int]] = {}
        """For each decimal column, the most digits before and after the point."""

    def observe(self, values: Any, types: BatchTypes) -> None:
        """Merge in the types of a block, given its column of parsed JSON values."""
        if not self._arrow.types.is_struct(values.type):
            return
        for header, rows in self._decided(types):
            selected = values if len(rows) == len(values) else values.take(rows)
            for field, cells in zip(values.type, selected.flatten(), strict=True):
                if field.type == self._arrow.string() and cells.null_count < len(cells):
                    kind = self._kind_of(field.name, cells, header)
                    kind = column_kind({self._kinds.get(field.name, kind), kind}, is_exact=False)
                    self._kinds[field.name] = (
                        "string" if kind == "double" and field.name in self._exact else kind
                    )

    def _decided(self, types: BatchTypes) -> Iterator[tuple[ColumnTypes | None, Sequence[int]]]:
        for header, rows in types.rows.items():
            yield header and self._topic_types.decided(header), rows

    def _kind_of(self, name: str, cells: Any, types: ColumnTypes | None) -> str:
        if types is None or name not in types.types or types.is_text(name):
            return "string"
        self._typed.add(name)
        array = typed_array(self._arrow, name, types, cells)
        if array is not None and not (types.types[name] == "integer" and has_large_numbers(array)):
            return types.types[name]
        values = typed_column(name, types, cells.unique().to_pylist())
        if str in set(map(type, values)):
            return "string"
        if kinds_of(values) == {"timestamptz"}:  # a native timestamp may have an offset
            return "timestamptz"
        if types.types[name] in ("integer", "decimal") and is_altered(
            values, [promoted(value, "double") for value in values]
        ):
            self._exact.add(name)
        if types.types[name] == "decimal":
            before, after = digits_of(value for value in values if value is not None)
            known = self._digits.get(name, (_INTEGER_DIGITS, 0))
            self._digits[name] = max(before, known[0]), max(after, known[1])
        return "string" if sum(self._digits.get(name, ())) > DECIMAL256_DIGITS else types.types[name]

    def warn_of_conflicts(self) -> None:
        """Warn about the columns that remain strings although some records have a type for them."""
        if names := sorted(name for name in self._typed if self._kinds[name] == "string"):
            warnings.warn(
                f"the CSV columns {', '.join(map(repr, names))} remain strings, because some of their values do "
                "not fit the type of the others",
                stacklevel=5,
            )

    def convert(self, name: str, cells: Any, types: BatchTypes) -> Any:
        """Return the field `name` of an observed block with its final type."""
        if self._kinds.get(name, "string") == "string":
            return cells
        arrow = self._arrow
        target = self._target(name)
        chunks = []
        order: list[int] = []
        for header, rows in self._decided(types):
            is_whole = len(rows) == len(cells)
            selected = (cells if is_whole else cells.take(rows)).combine_chunks()
            chunks.append(self._converted(name, selected, header, target))
            order += () if is_whole else rows
        column = arrow.chunked_array(chunks, target)
        return column.take(sorted(range(len(order)), key=order.__getitem__)) if order else column

    def _converted(self, name: str, cells: Any, types: ColumnTypes | None, target: Any) -> Any:
        if types is None or name not in types.types:
            return self._arrow.nulls(len(cells), target)  # otherwise the column would be a string
        if (array := typed_array(self._arrow, name, types, cells)) is not None and array.type == target:
            return array
        encoded = cells.dictionary_encode()
        values = typed_column(name, types, encoded.dictionary.to_pylist())
        if self._kinds[name] != types.types[name]:
            values = [promoted(value, self._kinds[name]) for value in values]
        return self._arrow.array(values, target).take(encoded.indices)

    def _target(self, name: str) -> Any:
        arrow = self._arrow
        if self._kinds[name] == "decimal":
            before, after = self._digits.get(name, (_INTEGER_DIGITS, 0))
            precision = DECIMAL128_DIGITS if before + after <= DECIMAL128_DIGITS else DECIMAL256_DIGITS
            return decimal_type(arrow, precision, after)
        return named_type(arrow, ARROW_TYPES[self._kinds[name]])
