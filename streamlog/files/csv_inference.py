"""Infer the types of CSV columns, one batch of rows at a time.

The first batch in which a column has values decides its family: numbers, dates, times, booleans or strings.
A column is typed only if all of those values fit. Later batches can widen the type within the family. A later
cell that does not fit is a string in its own record.

A column such as `1.234` or `01/02/2024` can be read in two ways. It is settled by, in this order: an option,
another cell of the column, the other columns of the file, the convention that goes with the delimiter for numbers, and
earlier files. If none of these applies, the file cannot be read, and the error names
the option.
"""

import math
import re
from collections import Counter
from collections.abc import Hashable, Iterable, Mapping, Sequence
from itertools import filterfalse, islice
from typing import Final, NamedTuple
lazy from shlex import quote

from streamlog.dates import datetime
from streamlog.errors import UnsupportedOperationError
from streamlog.files.cell_masks import masks_of
from streamlog.files.column_types import (
    BOOLEANS,
    DATE_ORDERS,
    DATES,
    DECIMAL_MARKS,
    NUMBERS,
    TEXT_KINDS,
    encoded_header,
    is_missing,
)
from streamlog.files.csv_options import ALL_COLUMNS, CsvOptions
from streamlog.files.number_cells import is_identifier, parse_number
from streamlog.values.inference import INTEGERS, LONG, common_kind
from streamlog.values.times import parse_date, parse_time, parse_timestamp

_SAMPLE_CELLS: Final = 30
_DECIMAL_DIGITS_MAX: Final = 38
_PYTHON_NUMBER: Final = re.compile(r"\s*[+-]?[0-9]*(?:\.[0-9]+)?(?:[eE][+-]?[0-9]+)?\s*")
_SHORT_DASHED: Final = re.compile(r"\s*\d\d-\d\d-\d\d(?!\d)")
_VERSION_NAME: Final = re.compile(r"(?:(?<![A-Za-z])(?i:ver|version|firmware|revision)|Version)$")
_IP_ADDRESS: Final = re.compile(r"[0-9]{1,3}(?:\.(?:1[0-9][0-9]|2[0-4][0-9]|25[0-5]|[0-9]{1,2})){3}")
_DOTTED: Final = re.compile(r"\s*\d\d?\.")
FAMILIES: Final = {**dict.fromkeys(NUMBERS, "number"), **dict.fromkeys(DATES, "date")}


class AmbiguousDates(UnsupportedOperationError):
    """A file does not show its order of day and month, which a later file of its topic may do."""


class Column(NamedTuple):
    """The inferred type of a column. `kind` is empty until the column has had a value."""

    kind: str = ""
    spelling: str = ""
    unit: str = ""

    @property
    def is_typed(self) -> bool:
        """Whether the column has a type other than string."""
        return self.kind not in ("", "string")

    @property
    def spec(self) -> str:
        """The type as it appears in the record header."""
        return f"{self.kind}:{self.spelling}" if self.spelling else self.kind

    @property
    def stored(self) -> str:
        """The type as it appears in a file's position."""
        return f"{self.spec} {self.unit}".strip()

    @classmethod
    def parse(cls, stored: str) -> Column:
        """Parse `spec` or `stored`."""
        spec, _, unit = stored.partition(" ")
        kind, _, spelling = spec.partition(":")
        return cls(kind, spelling, unit)


_STRING: Final = Column("string")


def family_of(cell: str) -> str | None:
    """Return "number", "date", "time" or "boolean" if a cell can be read as one in any spelling."""
    if cell.strip().lower() in BOOLEANS:
        return "boolean"
    if any(parse_number(cell, mark) for mark in DECIMAL_MARKS):
        return "number"
    if parse_time(cell):
        return "time"
    return "date" if any(parse_timestamp(cell, order) for order in DATE_ORDERS) else None


class Inference:
    """The column types of one file.

    Attributes:
        columns: The current type of each column, by name.
    """

    def __init__(self, columns: dict[str, Column], delimiter: str, options: CsvOptions) -> None:
        """Continue from `columns`."""
        self.columns = columns
        self._delimiter = delimiter
        self._options = options
        self._kind_of = options.declared_kind or (lambda name: "any")
        self._inherited: dict[str, str] = {}
        """The kind that other files have given each column which has none in this file yet."""
        self._text_columns: set[str] = set()
        """The columns that other files have made text, so that their spelling does not matter."""
        given = {name.casefold(): Column.parse(spec) for name, spec in (options.types or {}).items()}
        self._declared = {
            name: column for name in columns if (column := given.get(name.casefold(), given.get(ALL_COLUMNS)))
        }

    def row_types(self, columns: Sequence[Sequence[str]]) -> list[bytes | None]:
        """Update the types from the cells of each column, and return each row's header value.

        The value is None for a row whose columns are all strings.

        Raises:
            UnsupportedOperationError: The date order or the decimal mark of a column is unknown.
        """
        cells = dict(zip(self.columns, columns, strict=True))
        strings: dict[int, set[str]] = {}
        for name, misfits in self._update(cells).items():
            for index, cell in enumerate(cells[name]):
                if cell in misfits:
                    strings.setdefault(index, set()).add(name)
        types = [self._header(set())] * len(columns[0])
        for index, names in strings.items():
            types[index] = self._header(names)
        return types

    def _header(self, strings: set[str]) -> bytes | None:
        specs = {
            name: column.spec
            for name, column in self.columns.items()
            if column.is_typed and name not in strings
        }
        return encoded_header(specs, {})

    def _update(self, batch: Mapping[str, Sequence[str]]) -> dict[str, set[str]]:
        """Infer or widen the types from the cells of each column, and return the cells that do not fit."""
        families: dict[str, str] = {}
        masks: dict[str, Sequence[Hashable]] = {}
        values: dict[str, list[str]] = {}
        for name, cells in batch.items():
            column = self._declared.get(name, self.columns[name])
            family = FAMILIES.get(column.kind, column.kind) or self._family(name, cells)
            if family and name in self._inherited:
                family = FAMILIES.get(self._inherited[name], self._inherited[name])
            if family in ("", "string"):
                self.columns[name] = column._replace(kind=family)
                continue
            masks[name] = cells if name in self._declared else masks_of(cells, family)
            examples = dict(zip(masks[name], cells, strict=True)).values()
            families[name] = family
            values[name] = list(filterfalse(is_missing, examples))
            if not column.kind and name not in self._inherited and _are_codes(family, values[name]):
                self.columns[name] = _STRING
                del families[name]
        spellings = {
            name: self._own_spelling(name, family, values[name]) for name, family in families.items()
        }
        misfits = {}
        for name, family in families.items():
            spelling = spellings[name]
            if spelling is None:
                others = [*spellings.values(), *(column.spelling for column in self.columns.values())]
                spelling = self._settle(name, family, values[name], others)
            if unfit := set(self._fit(name, family, spelling, values[name])):
                pairs = list(zip(masks[name], batch[name], strict=True))
                unfit_masks = {mask for mask, cell in pairs if cell in unfit}
                misfits[name] = {cell for mask, cell in pairs if mask in unfit_masks}
        if self._delimiter == ",":
            self._check_decimal_marks(values, misfits)
        return misfits

    def _check_decimal_marks(self, values: Mapping[str, list[str]], misfits: Mapping[str, set[str]]) -> None:
        """Raise if one column has a decimal comma and another a decimal point. "3,10" may then be a list."""
        examples: dict[str, list[tuple[str, str]]] = {mark: [] for mark in DECIMAL_MARKS}
        for name, cells in values.items():
            column = self.columns[name]
            declared = self._declared.get(name)
            mark = "," if column.spelling == "," else "."
            has_given_type = declared is not None or self._kind_of(name) != "any"
            is_confirmed = (
                self._options.decimal or (declared and declared.spelling) or (has_given_type and mark == ",")
            )
            if column.kind in NUMBERS and not is_confirmed and name not in self._text_columns:
                fractions = (cell for cell in cells if mark in cell and cell not in misfits.get(name, ()))
                examples[mark] += [(name, cell) for cell in islice(fractions, 1)]
        for name, cell in examples[","] if examples["."] else ():
            other_name, other_cell = examples["."][0]
            raise UnsupportedOperationError(
                f"has {cell!r:.40} with a comma in column {name!r}, but {other_cell!r:.40} with a decimal point in "
                f"column {other_name!r}; use --types {quote(f'{name}=string')} to keep the text, or "
                f"--types {quote(f'{name}=double')} to read numbers"
            )

    def _family(self, name: str, cells: Sequence[str]) -> str:
        """Return the family of at least half of a sample of the cells, or "" if there are no values."""
        if self._kind_of(name) in TEXT_KINDS:
            return "string"
        sample = list(filterfalse(is_missing, _spread(cells)))
        if len(sample) * 2 < _SAMPLE_CELLS:
            sample = list(_spread(list(filterfalse(is_missing, cells))))
        if not sample:
            return ""
        if all(map(_IP_ADDRESS.fullmatch, sample)):
            return "string"  # 192.168.100.200 is also a number with digit groups
        counts = Counter(filter(None, map(family_of, sample)))
        family, count = counts.most_common(1)[0] if counts else ("string", 0)
        is_version = family == "number" and _VERSION_NAME.search(name) and any("." in cell for cell in cells)
        return "string" if count * 2 < len(sample) or is_version else family

    # -- spellings -------------------------------------------------------------------------------------------

    def _own_spelling(self, name: str, family: str, cells: list[str]) -> str | None:
        """Return the spelling that an option or the column itself implies, or None if it is ambiguous.

        The result is empty if the cells mean the same in every spelling.
        """
        column = self.columns[name]
        declared = self._declared.get(name, _STRING).spelling
        if family == "number":
            implied = "." if column.kind in ("double", "decimal") and name not in self._declared else ""
            return declared or self._options.decimal or column.spelling or implied or _decimal_mark(cells)
        if family == "date":
            return declared or self._options.date_order or column.spelling or _date_order(cells)
        return ""

    def _settle(self, name: str, family: str, cells: list[str], others: Iterable[str | None]) -> str | None:
        """Choose a spelling for an ambiguous column. Return None if it needs none, because it is text in any."""
        evidence = set(others).intersection(DECIMAL_MARKS if family == "number" else DATE_ORDERS)
        if len(evidence) == 1:
            return evidence.pop()
        if family == "date":
            if not evidence and self._options.earlier_order and (order := self._options.earlier_order(name)):
                return order
        elif self._delimiter != ";" and not any("," in cell for cell in cells):
            return "."
        elif (
            not evidence
            and self._options.earlier_mark
            and (mark := self._options.earlier_mark(name, self._delimiter))
        ):
            return mark
        has_type = self.columns[name].kind or name in (*self._declared, *self._inherited)
        _, misfits = _read(family, Column(), "dmy" if family == "date" else ".", cells)
        if name in self._text_columns or (misfits and not has_type and self._kind_of(name) == "any"):
            return None
        if family == "date":
            example = next(cell for cell in cells if not parse_timestamp(cell, ""))
            raise AmbiguousDates(
                f"has ambiguous dates such as {example!r:.40} in column {name!r}; use --date-order dmy or "
                "--date-order mdy (date_order=)"
            )
        example = next(cell for cell in cells if _marks(cell) == DECIMAL_MARKS)
        raise UnsupportedOperationError(
            f"has ambiguous numbers such as {example!r:.40} in column {name!r}; name the decimal mark with "
            "--decimal , or --decimal . (decimal=)"
        )

    # -- checking cells --------------------------------------------------------------------------------------

    def _fit(self, name: str, family: str, spelling: str | None, cells: list[str]) -> list[str]:
        """Update the type of a column, and return the cells that must be strings in their records."""
        before = self.columns[name]
        declared = self._declared.get(name)
        if declared is not None:
            # The type also applies to the cells that do not fit it, which converters return unchanged.
            spelling = "." if family == "number" and spelling == "" and _has_units(cells) else spelling
            self.columns[name] = Column(declared.kind, spelling or "")
            return []
        if name in self._inherited:
            return self._fit_inherited(name, family, spelling, cells)
        column, misfits = _read(family, before, spelling, cells)
        # A class converts or rejects each cell that does not fit, so the others keep their type.
        if not before.kind and (spelling is None or (misfits and self._kind_of(name) == "any")):
            self.columns[name] = _STRING
            return []
        self.columns[name] = column
        return misfits

    def _fit_inherited(self, name: str, family: str, spelling: str | None, cells: list[str]) -> list[str]:
        """Read a file's first values of a column in the family that other files have given it."""
        start = Column()
        if family == "number":
            if _VERSION_NAME.search(name) or all(map(_IP_ADDRESS.fullmatch, cells)):
                spelling = None  # only plain integers are numbers
            if 2 * sum("%" in cell for cell in cells) <= len(set(cells) - {"0"}):
                start = Column("integer")  # so a stray percentage is the cell that does not fit
        column, misfits = _read(family, start, spelling, cells)
        if len(misfits) < len(cells):
            self.columns[name] = column
        return misfits


def _spread(cells: Sequence[str]) -> Sequence[str]:
    """Return an evenly spaced sample."""
    return cells[:: len(cells) // _SAMPLE_CELLS + 1]


def _are_codes(family: str, cells: list[str]) -> bool:
    """Return whether cells that look like numbers or booleans are identifiers, or Norway's country code."""
    return any(map(is_identifier, cells)) if family == "number" else cells == ["NO"]


def _marks(cell: str) -> tuple[str, ...]:
    """Return the decimal marks with which a cell that contains a point or comma is a number."""
    if "." not in cell and "," not in cell:
        return ()
    return tuple(mark for mark in DECIMAL_MARKS if parse_number(cell, mark))


def _decimal_mark(cells: list[str]) -> str | None:
    """Return the decimal mark that most cells require, "" if none has one, or None if it is ambiguous."""
    votes: Counter[str] = Counter()
    is_ambiguous = False
    for marks in filter(None, map(_marks, cells)):
        is_ambiguous = True
        if len(marks) == 1:
            votes[marks[0]] += 1
            if votes[marks[0]] == _SAMPLE_CELLS:
                break
    return votes.most_common(1)[0][0] if votes else None if is_ambiguous else ""


def _date_order(cells: list[str]) -> str | None:
    """Return the order that fits most cells, "" if none needs one, or None if it is ambiguous."""
    numeric = [cell for cell in cells if not parse_timestamp(cell, "")]
    if not numeric:
        return ""
    has_year_first = _SHORT_DASHED.match(numeric[0]) or numeric[0].isdigit()
    orders = DATE_ORDERS if has_year_first else ("dmy", "mdy")
    counts = {order: sum(parse_timestamp(cell, order) is not None for cell in numeric) for order in orders}
    best = [order for order in orders if counts[order] == max(counts.values())]
    if not counts[best[0]]:
        return ""
    return best[0] if len(best) == 1 or _DOTTED.match(numeric[0]) else None


def _has_units(cells: list[str]) -> bool:
    """Return whether some numbers need more than Python's syntax, such as a currency or digit groups."""
    return any(parse_number(cell, ".") for cell in filterfalse(_PYTHON_NUMBER.fullmatch, cells))


def _read(family: str, before: Column, spelling: str | None, cells: list[str]) -> tuple[Column, list[str]]:
    """Return the narrowest type, at least as wide as `before`, for the cells, and those that do not fit."""
    if family == "number":
        return _read_numbers(before, spelling, cells)
    if family == "date":
        return _read_dates(before, spelling or "", cells)
    if family == "time":
        return Column("time"), list(filterfalse(parse_time, cells))
    return Column("boolean"), [cell for cell in cells if cell.strip().lower() not in BOOLEANS]


def _read_numbers(before: Column, mark: str | None, cells: list[str]) -> tuple[Column, list[str]]:
    kinds = {before.kind or "integer"}
    is_plain = not before.spelling
    unit = before.unit
    misfits = []
    for cell in cells:
        number = (
            None
            if is_identifier(cell) or (mark is None and _marks(cell))
            else parse_number(cell, mark or ".")
        )
        kind = number and _number_kind(number.literal)
        if number is None or kind is None or not _agrees(number.unit, unit, is_new=not before.kind):
            misfits.append(cell)
        else:
            kinds.add(kind)
            unit = unit or number.unit
            is_plain = (
                is_plain and (mark != "," or "." not in cell) and _PYTHON_NUMBER.fullmatch(cell) is not None
            )
    if unit == "%":
        kinds.add("double")
        # 5 among percentages could mean 5% or 500%.
        misfits += [cell for cell in cells if "%" not in cell and cell != "0"]
    return Column(common_kind(kinds), "" if is_plain else mark or ".", unit), misfits


def _agrees(unit: str, known: str, is_new: bool) -> bool:
    """Return whether a cell's unit fits its column. Only a new column can become one of percentages."""
    return unit in ("", known) or (not known and (is_new or unit != "%"))


def _number_kind(literal: str) -> str | None:
    """Return the narrowest kind that keeps all digits of a number, or None if there is none."""
    if "e" in literal or "E" in literal:
        return "double" if math.isfinite(float(literal)) else None
    if len(literal) > _DECIMAL_DIGITS_MAX:
        return None
    _, point, fraction = literal.partition(".")
    if not point:
        integer = int(literal)
        return None if integer not in INTEGERS else "integer" if float(integer) == integer else LONG
    value = float(literal)
    is_kept = repr(value) == literal.rstrip("0") or f"{value:.{len(fraction)}f}" == literal
    return "double" if is_kept else "decimal"


def _read_dates(before: Column, order: str, cells: list[str]) -> tuple[Column, list[str]]:
    if before.kind in ("", "date") and all(parse_date(cell, order) for cell in cells):
        return Column("date", order), []
    parsed: list[datetime | None] = [parse_timestamp(cell, order) for cell in cells]
    is_aware = before.kind == "timestamptz"
    if not before.kind:
        zones = Counter(value.tzinfo is not None for value in islice(filter(None, parsed), _SAMPLE_CELLS))
        is_aware = zones[True] > zones[False]
    fits = [value is not None and (value.tzinfo is not None) == is_aware for value in parsed]
    has_times = before.kind == "timestamp" or any(
        is_fit and not parse_date(cell, order) for cell, is_fit in zip(cells, fits, strict=True)
    )
    kind = "timestamptz" if is_aware else "timestamp" if has_times else "date"
    return Column(kind, order), [cell for cell, is_fit in zip(cells, fits, strict=True) if not is_fit]
