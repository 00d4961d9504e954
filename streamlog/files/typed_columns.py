"""Read a batch of records as typed columns, for SQL, Arrow tables and the sinks.

    values --read_cells--> a list of cells for each field --BatchTypes, from the headers--> Python values

Invariant: a column gets the values that the converters of `column_types` give its cells. They are called for
each cell only if the column has an irregular one, or a type that no single call can parse.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from datetime import UTC
from decimal import Decimal
from functools import lru_cache
from itertools import chain, groupby, repeat
from math import isfinite
from operator import attrgetter
from types import NoneType
from typing import Annotated, Any, Final

import msgspec

from streamlog.dates import date, datetime
from streamlog.files.column_types import DATES, IEEE_DOUBLE, ColumnTypes, types_of
from streamlog.record import Headers, Record
from streamlog.values.numbers import EXACT

type Row = dict[str, Any]

_SCALARS: Final = {"integer": int, "double": float, "boolean": bool}
_Int64 = Annotated[int, msgspec.Meta(ge=-(2**63), le=2**63 - 1)]
_decode_integers: Final = msgspec.json.Decoder(list[_Int64]).decode
_DIGITS_TO_ZERO: Final = bytes.maketrans(b"123456789T", b"000000000 ")
_TIMESTAMP_LAYOUT: Final = re.compile(rb"0000-00-00 00:00:00(\.000|\.000000)?(Z|[+-]00:00)?")


class Cells:
    """The fields of a batch's values, as decoded JSON.

    Attributes:
        columns: The cells of each field, in the order in which the fields first appear. A missing one is None.
    """

    def __init__(self, count: int, columns: dict[str, list[Any]], rows: Sequence[Row] | None = None) -> None:
        """Create the cells. `rows` is needed unless all values have the same fields."""
        self.columns, self._count, self._rows = columns, count, rows

    def rows_with(self, name: str) -> Sequence[int]:
        """Return the indexes of the values that have a field, even if it is null."""
        if name not in self.columns:
            return ()
        if self._rows is None:
            return range(self._count)
        return [index for index, row in enumerate(self._rows) if name in row]


def read_cells(values: list[Any], decoder: msgspec.json.Decoder[Any], rows: Iterable[Row]) -> Cells:
    """Split values into columns.

    Args:
        values: The bytes of each value, or None.
        decoder: The decoder whose treatment of fractions applies.
        rows: The fields of each value, by the caller's rules for those that are not JSON objects. It is only
            iterated if there is such a value.
    """
    irregular = (msgspec.DecodeError, TypeError, ValueError, RecursionError)
    decode = msgspec.json.Decoder(dict[str, Any], float_hook=decoder.float_hook).decode
    with suppress(*irregular):  # structs take half the time and memory of dicts
        names = tuple(decode(values[0])) if values else ()
        fields = tuple((name, Any, msgspec.NODEFAULT) for name in names)
        structs = list(map(struct_decoder(fields, decoder.float_hook, is_closed=True).decode, values))
        return Cells(len(values), struct_columns(structs, names))
    try:
        objects = list(map(decode, values))
    except irregular:
        objects = list(rows)
    names = tuple(dict.fromkeys(chain.from_iterable(objects)))
    return Cells(len(values), {name: list(map(dict.get, objects, repeat(name))) for name in names}, objects)


@lru_cache(256)
def struct_decoder(
    fields: tuple[tuple[str, Any, Any], ...], float_hook: Callable[[str], Any] | None, *, is_closed: bool
) -> msgspec.json.Decoder[Any]:
    """Return a decoder of objects, given the name, type and default of each field.

    If `is_closed`, it rejects other fields. Raise ValueError if JSON escapes one of the names.
    """
    specs = [
        (f"f{at}", kind, msgspec.field(name=name, default=default))
        for at, (name, kind, default) in enumerate(fields)
    ]
    row = msgspec.defstruct("Row", specs, kw_only=True, forbid_unknown_fields=is_closed, gc=False)
    return msgspec.json.Decoder(row, float_hook=float_hook)


def struct_columns(rows: list[Any], names: Iterable[str]) -> dict[str, list[Any]]:
    """Return the leading fields of the results of a `struct_decoder` as columns."""
    return {name: field_reader(f"f{at}")(rows) for at, name in enumerate(names)}


@lru_cache(1024)
def field_reader(field: str) -> Callable[[list[Any]], list[Any]]:
    """Return a function that extracts the given attribute from each row."""
    loop: Callable[[list[Any]], list[Any]] = eval(f"lambda rows: [row.{field} for row in rows]")
    return loop


def examples(records: list[Record]) -> list[Record]:
    """Return the first of each run of records with equal headers, so that those are parsed only once."""
    return [next(run) for _, run in groupby(records, attrgetter("headers"))]


class BatchTypes:
    """The column types in the headers of a batch.

    Attributes:
        rows: The indexes of the records for each distinct header, and under None those without one.
    """

    def __init__(self, headers: Sequence[Headers]) -> None:
        self.rows: dict[ColumnTypes | None, Sequence[int]]
        if headers and not any(headers):
            self.rows = {None: range(len(headers))}
            return
        runs = [(types_of(header), len(list(same))) for header, same in groupby(headers)]
        if len({types for types, _ in runs}) == 1:
            self.rows = {runs[0][0]: range(len(headers))}
            return
        rows, start = dict[ColumnTypes | None, list[int]](), 0
        for types, count in runs:
            rows.setdefault(types, []).extend(range(start, start + count))
            start += count
        self.rows = {**rows}

    def __iter__(self) -> Iterator[ColumnTypes]:
        return filter(None, self.rows)

    def converted(
        self, cells: list[Any], convert: Callable[[ColumnTypes, list[Any]], list[Any]]
    ) -> list[Any]:
        """Return a column after calling `convert` with each header and its cells. The result may be `cells`."""
        values = cells
        for types in self:
            if len(self.rows) == 1:
                return convert(types, cells)
            rows, values = self.rows[types], list(cells) if values is cells else values
            for row, value in zip(rows, convert(types, [cells[row] for row in rows]), strict=True):
                values[row] = value
        return values


def typed_column(name: str, types: ColumnTypes, cells: list[Any]) -> list[Any]:
    """Return the Python values of a column whose records have one header. The result may be `cells` itself."""
    if name not in types.types:
        return cells
    spec, convert, classes = types.specs[name], types.converters[name], set(map(type, cells)) - {NoneType}
    if classes != {str}:
        is_typed = classes <= {_SCALARS.get(spec)} if types.is_native else str not in classes
        return cells if is_typed else list(map(convert, cells))
    is_parsed = not types.is_native or spec in (*DATES, "time")
    if is_parsed and (values := parsed_column(spec, cells, not types.is_native)) is not None:
        return values
    if (
        types.is_native
        and spec == "timestamp"
        and (values := parsed_column("timestamptz", cells)) is not None
    ):
        return values
    distinct = {cell: convert(cell) for cell in set(cells)}
    return list(map(distinct.__getitem__, cells))


def parsed_column(spec: str, cells: Sequence[Any], allows_empty: bool = False) -> list[Any] | None:
    """Parse strings and nulls together, or return None if one is irregular. If allowed, "" is null."""
    with suppress(KeyError, ValueError, ArithmeticError, msgspec.DecodeError):
        values = _PARSERS[spec](list(filter(None, cells)))
        if len(values) == len(cells):
            return values
        if allows_empty or "" not in cells:
            remaining = iter(values)
            return [next(remaining) if cell else None for cell in cells]
    return None


# -- parsers of whole columns, which raise an error if any cell is irregular ---------------------------------


def _integers(cells: list[str]) -> list[int]:
    values = _decode_integers(f"[{','.join(cells)}]")
    if len(values) != len(cells):  # a cell has a comma
        raise ValueError
    return values


def _doubles(cells: list[str]) -> list[float]:
    values = list(map(float, cells))
    if not isfinite(sum(values)):
        raise ValueError
    return values


def _decimals(cells: list[str]) -> list[Decimal]:
    if "".join(cells).encode().translate(None, b"0123456789+-.Ee"):  # Python also accepts NaN and 1_000
        raise ValueError
    return list(map(Decimal, cells, repeat(EXACT)))


def _timestamps(cells: list[str], is_utc: bool = False) -> list[datetime]:
    """Parse RFC 3339. The layouts are checked because msgspec would round nanoseconds."""
    text = "\n".join(cells).encode()
    layouts = map(_TIMESTAMP_LAYOUT.fullmatch, set(text.translate(_DIGITS_TO_ZERO).split(b"\n")))
    if not all(layout and bool(layout[2]) == is_utc for layout in layouts):
        raise ValueError
    values = msgspec.convert(cells, list[datetime])
    has_offsets = is_utc and text.count(b"Z") < len(cells)
    return list(map(datetime.astimezone, values, repeat(UTC))) if has_offsets else values


_PARSERS: Final[dict[str, Callable[[list[str]], list[Any]]]] = {
    "integer": _integers,
    "double": _doubles,
    IEEE_DOUBLE: _doubles,
    "decimal": _decimals,
    "date": lambda cells: msgspec.convert(cells, list[date]),
    "time": lambda cells: list(map(datetime.time, _timestamps([f"1970-01-01T{cell}" for cell in cells]))),
    "timestamp": _timestamps,
    "timestamptz": lambda cells: _timestamps(cells, is_utc=True),
}
