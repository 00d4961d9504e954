"""Apply the column types of records read from CSV to Arrow tables; see `streamlog.files.column_types`.

An Arrow column has one type, but the records of a topic can differ. Every block is therefore observed before
any is converted. A column whose records do not agree on a type keeps its original strings, with a warning.
"""

from __future__ import annotations

import warnings
from collections.abc import Iterator, Sequence
from contextlib import suppress
from decimal import Decimal
from importlib import import_module
from math import isfinite
from typing import Any, Final

from streamlog.files.column_types import ARROW_TYPES, ColumnTypes, types_of
from streamlog.record import Headers
from streamlog.values.inference import MIXED, common_kind, promoted
from streamlog.values.numbers import is_altered

_DECIMAL128_DIGITS: Final = 38
_DECIMAL256_DIGITS: Final = 76
_INTEGER_DIGITS: Final = 19


class CsvColumns:
    """The types of the CSV columns in one export."""

    def __init__(self, arrow: Any) -> None:
        self._arrow = arrow
        self._kinds: dict[str, str] = {}
        self._typed: set[str] = set()
        """The columns that some record has a type for."""
        self._digits: dict[str, tuple[int, int]] = {}
        """For each decimal column, the most digits before and after the point."""

    def observe(self, values: Any, headers: Sequence[Headers]) -> None:
        """Merge in the types of a block, given its column of parsed JSON values."""
        if not self._arrow.types.is_struct(values.type):
            return
        for types, rows in _groups(headers):
            selected = values if rows is None else values.take(rows)
            for field, cells in zip(values.type, selected.flatten(), strict=True):
                if field.type == self._arrow.string() and cells.null_count < len(cells):
                    kind = self._kind_of(field.name, cells, types)
                    kind = common_kind({self._kinds.get(field.name, kind), kind}, is_exact=False)
                    self._kinds[field.name] = "string" if kind == MIXED else kind

    def _kind_of(self, name: str, cells: Any, types: ColumnTypes | None) -> str:
        if types is None or name not in types.types:
            return "string"
        self._typed.add(name)
        if self._cast(cells, types, name) is not None:
            return types.types[name]
        for value in map(types.converters[name], cells.unique().to_pylist()):
            if isinstance(value, str):
                return "string"
            if isinstance(value, Decimal):
                before, after = self._digits.get(name, (_INTEGER_DIGITS, 0))
                scale = -int(value.as_tuple().exponent)
                self._digits[name] = max(before, value.adjusted() + 1), max(after, scale)
        return "string" if sum(self._digits.get(name, ())) > _DECIMAL256_DIGITS else types.types[name]

    def warn_of_conflicts(self) -> None:
        """Warn about the columns that remain strings although some records have a type for them."""
        if names := sorted(name for name in self._typed if self._kinds[name] == "string"):
            warnings.warn(
                f"the CSV columns {', '.join(map(repr, names))} remain strings, because some of their values do "
                "not fit the type of the others",
                stacklevel=5,
            )

    def convert(self, name: str, cells: Any, headers: Sequence[Headers]) -> Any:
        """Return the field `name` of an observed block with its final type."""
        if self._kinds.get(name, "string") == "string":
            return cells
        arrow, target = self._arrow, self._target(name)
        chunks = []
        order: list[int] = []
        for types, rows in _groups(headers):
            selected = cells.combine_chunks() if rows is None else cells.take(rows).combine_chunks()
            chunks.append(self._converted(name, selected, types, target))
            order += rows or ()
        column = arrow.chunked_array(chunks, target)
        return column.take(sorted(range(len(order)), key=order.__getitem__)) if order else column

    def _converted(self, name: str, cells: Any, types: ColumnTypes | None, target: Any) -> Any:
        if types is None or name not in types.types:
            return self._arrow.nulls(len(cells), target)  # otherwise the column would be a string
        if (cast := self._cast(cells, types, name)) is not None and cast.type == target:
            return cast
        encoded = cells.dictionary_encode()
        values = list(map(types.converters[name], encoded.dictionary.to_pylist()))
        if self._kinds[name] != types.types[name]:
            exact, values = values, [promoted(value, self._kinds[name]) for value in values]
            if is_altered(exact, values):
                warnings.warn(f"Arrow rounds numbers of the CSV column {name!r} to doubles", stacklevel=1)
        return self._arrow.array(values, target).take(encoded.indices)

    def _cast(self, cells: Any, types: ColumnTypes, name: str) -> Any:
        """Convert plain numbers with Arrow, which is faster. Return None if that is not possible."""
        target = {"integer": self._arrow.int64(), "double": self._arrow.float64()}.get(types.specs[name])
        if target is not None:
            with suppress(self._arrow.ArrowInvalid):
                cast = cells.cast(target)
                if isfinite(
                    import_module("pyarrow.compute").sum(cast).as_py() or 0
                ):  # the converters reject NaN and infinity
                    return cast
        return None

    def _target(self, name: str) -> Any:
        arrow = self._arrow
        if self._kinds[name] == "decimal":
            before, after = self._digits.get(name, (_INTEGER_DIGITS, 0))
            if before + after <= _DECIMAL128_DIGITS:
                return arrow.decimal128(_DECIMAL128_DIGITS, after)
            return arrow.decimal256(_DECIMAL256_DIGITS, after)
        kind = self._kinds[name]
        return (
            arrow.timestamp("us", "UTC") if kind == "timestamptz" else arrow.type_for_alias(ARROW_TYPES[kind])
        )


def _groups(headers: Sequence[Headers]) -> Iterator[tuple[ColumnTypes | None, list[int] | None]]:
    """Yield the distinct types of a block with their row indexes, or with None if they apply to all rows."""
    by_headers = {header: types_of(header) for header in dict.fromkeys(headers)}
    if len(distinct := set(by_headers.values())) == 1:
        yield distinct.pop(), None
        return
    rows: dict[ColumnTypes | None, list[int]] = {}
    for index, header in enumerate(headers):
        rows.setdefault(by_headers[header], []).append(index)
    yield from rows.items()
