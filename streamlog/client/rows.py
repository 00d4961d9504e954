"""The results of SQL statements: rows with named columns, convertible to pandas and Arrow."""

import sys
from collections.abc import Iterator, Sequence
from datetime import timedelta
from functools import cache
from importlib import import_module
from itertools import repeat
from typing import Any, Final, overload

import msgspec

from streamlog.dates import datetime
from streamlog.errors import UnsupportedOperationError
lazy from streamlog.client.arrow.sql_results import ColumnType, array_of
lazy from streamlog.client.rows_html import html_of

_EXAMPLES: Final = {
    "BOOLEAN": False, "INTEGER": 0, "BIGINT": 0, "DOUBLE": 0.0, "STRING": "", "TIMESTAMP": datetime(1970, 1, 1),
    "INTERVAL": timedelta(),
}  # fmt: skip
"""A value of each SQL type for which pandas has a dtype."""
_POLARS_CONSTRUCTORS: Final = "polars._utils.construction.dataframe"
_FASTAPI_ENCODERS: Final = "fastapi.encoders"


class ResultWarning(msgspec.Struct, frozen=True):
    """A reason why a SQL result may be incomplete, such as records that could not be decoded.

    Attributes:
        message: A description of the problem, including the count and the first occurrence.
        count: The number of affected values or records.
        topic: The topic of the first affected record, or `None` if it is unknown.
        partition: The partition of that record.
        offset: The offset of that record.
    """

    message: str
    count: int
    topic: str | None = None
    partition: int | None = None
    offset: int | None = None

    def __str__(self) -> str:
        return self.message


class Row:
    """One row of a SQL result.

    Access a value as `row.level`, `row["level"]` or `row[0]`. Column names are case-insensitive. A slice is a
    tuple. Iterating over a row yields its values, and `row._asdict()` returns them by column name.
    """

    __slots__ = ("_columns", "_values")

    def __init__(self, columns: Sequence[str], values: Sequence[Any]) -> None:
        self._columns = columns
        self._values = values

    def __repr__(self) -> str:
        shown = ", ".join(
            f"{name}={value!r}" for name, value in zip(self._columns, self._values, strict=True)
        )
        return f"Row({shown})"

    def __reduce__(self) -> tuple[Any, ...]:
        # By default, `__getattr__` would be called before the slots that it reads are set.
        return _restored_row, (self._columns, self._values)

    def __getattr__(self, name: str) -> Any:
        if name in self._columns:
            return self._values[self._columns.index(name)]
        try:
            return self[name]
        except KeyError as error:
            raise AttributeError(error.args[0], name=name, obj=self) from None

    def __getitem__(self, key: str | int | slice) -> Any:
        if isinstance(key, int):
            return self._values[key]
        if isinstance(key, slice):
            return tuple(self._values[key])
        if key in self._columns:
            return self._values[self._columns.index(key)]
        for number, name in enumerate(self._columns):
            if name.upper() == key.upper():
                return self._values[number]
        raise KeyError(f"this row has no column {key!r}; available columns: {', '.join(self._columns)}")

    def __iter__(self) -> Iterator[Any]:
        return iter(self._values)

    def __len__(self) -> int:
        return len(self._values)

    def __eq__(self, other: object) -> bool:
        if isinstance(other, Row):
            return self._columns == other._columns and tuple(self._values) == tuple(other._values)
        return tuple(self._values) == other

    __hash__ = None  # type: ignore[assignment]

    def _asdict(self) -> dict[str, Any]:
        return dict(zip(self._columns, self._values, strict=True))


class Rows(Sequence[Row]):
    """The result of a SQL statement, as a sequence of `Row` objects. Notebooks display it as a table.

    Attributes:
        columns (tuple[str, ...]): The column names.
        types (tuple): The SQL type of each column, which `str` converts to its name, or None if it is unknown.
        message (str): A status message, or the details that `DESCRIBE ... EXTENDED` adds.
    """

    is_finite = True
    """Whether iteration ends on its own. It does not for a push query (`EMIT CHANGES`)."""
    warnings: tuple[ResultWarning, ...] = ()
    """The reasons why the result may be incomplete, such as records that a persistent query has set aside."""

    def __init__(
        self,
        columns: Sequence[str],
        values: Sequence[Sequence[Any]],
        message: str = "",
        types: Sequence[ColumnType | None] = (),
    ) -> None:
        """Create a result.

        Args:
            columns: The column names.
            values: One sequence of values per row.
            message: A status message.
            types: The type of each column, if they are known.
        """
        self.columns = tuple(columns)
        self.types = tuple(types) or (None,) * len(self.columns)
        self.message = message
        self._values = values
        if _FASTAPI_ENCODERS in sys.modules:
            _register_with_fastapi(type(self))

    def __setstate__(self, state: dict[str, Any]) -> None:
        vars(self).update(state)
        if _FASTAPI_ENCODERS in sys.modules:  # this process may not have executed any SQL
            _register_with_fastapi(type(self))

    def __repr__(self) -> str:
        text = f"Rows {len(self)}: {', '.join(self.columns)}" if self.columns else f"Rows: {self.message}"
        return f"<{'; '.join([text, *map(str, self.warnings)])}>"

    def _repr_html_(self) -> str | None:
        """Return a table for notebooks, or None for a push query, whose rows would have to be waited for."""
        return html_of(self) if self.is_finite else None

    def __len__(self) -> int:
        return len(self._values)

    def __iter__(self) -> Iterator[Row]:
        if _POLARS_CONSTRUCTORS in sys.modules:
            _register_with_polars()
        return map(Row, repeat(self.columns), self._values)

    @overload
    def __getitem__(self, key: int) -> Row: ...
    @overload
    def __getitem__(self, key: slice) -> Rows: ...
    def __getitem__(self, key: int | slice) -> Row | Rows:
        if isinstance(key, slice):
            rows = Rows(self.columns, self._values[key], types=self.types)
            rows.warnings = self.warnings
            return rows
        return Row(self.columns, self._values[key])

    def __arrow_c_stream__(self, requested_schema: object = None) -> object:
        """Export the rows through the Arrow PyCapsule interface, with their declared types."""
        return self._table(is_strict=True).__arrow_c_stream__(requested_schema)

    def dicts(self) -> list[dict[str, Any]]:
        """Convert the rows to dicts, for example to return them from a web handler as JSON.

        Returns:
            For each row, a dict of its values by column name.

        Raises:
            UnsupportedOperationError: This is a push query.
        """
        return [dict(zip(self.columns, row, strict=True)) for row in zip(*self._by_column(), strict=True)]

    def arrow(self) -> Any:
        """Convert the rows to an Arrow table with the types of their values, or the declared ones where there are none.

        Integers are `int64` and maps are structs. `pyarrow.table(rows)` gives exactly the declared types.

        Returns:
            A `pyarrow.Table`.

        Raises:
            UnsupportedOperationError: pyarrow is not installed, or this is a push query.
        """
        return self._table(is_strict=False)

    def _table(self, is_strict: bool) -> Any:
        arrow = _imported("pyarrow", "conversion to Arrow" if is_strict else "arrow()")
        arrays = [
            array_of(arrow, *pair, is_strict) for pair in zip(self._by_column(), self.types, strict=True)
        ]
        return arrow.table(arrays, names=list(self.columns))

    def df(self) -> Any:
        """Convert the rows to a pandas data frame.

        Returns:
            A `pandas.DataFrame`.

        Raises:
            UnsupportedOperationError: pandas is not installed, or this is a push query.
        """
        pandas = _imported("pandas", "df()")
        columns = [_series(pandas, *pair) for pair in zip(self._by_column(), self.types, strict=True)]
        return pandas.DataFrame(dict(zip(self.columns, columns, strict=True)))

    def _by_column(self) -> list[list[Any]]:
        if not self.is_finite:
            raise UnsupportedOperationError(
                "a push query cannot be converted; remove EMIT, or iterate over its rows"
            )
        if not self._values:
            return [[] for _ in self.columns]
        return [list(column) for column in zip(*self._values, strict=True)]


def _restored_row(columns: Sequence[str], values: Sequence[Any]) -> Row:
    """Create a row that was pickled or copied, possibly in a process that has not executed any SQL."""
    if _FASTAPI_ENCODERS in sys.modules:
        _register_with_fastapi(Rows)
    return Row(columns, values)


@cache
def _register_with_polars() -> None:
    """Make `polars.DataFrame(rows)` read a result through Arrow.

    polars ignores the Arrow interface of a `Sequence`, and dispatches on the type of its first element instead. It has
    no public way to add a type, so without this private one, only `polars.from_dataframe` works.
    """
    polars, dispatcher = (
        sys.modules["polars"],
        getattr(sys.modules[_POLARS_CONSTRUCTORS], "_sequence_to_pydf_dispatcher", None),
    )

    def frame_of(first: Row, data: Sequence[Row], schema: Any, **options: Any) -> Any:
        rows = data if isinstance(data, Rows) else Rows(first._columns, list(map(tuple, data)))
        return polars.DataFrame(
            rows._table(is_strict=True), schema, schema_overrides=options.get("schema_overrides")
        )._df

    if dispatcher is not None:
        dispatcher.register(Row, frame_of)


@cache
def _register_with_fastapi(kind: type[Rows]) -> None:
    """Make FastAPI encode a result as a list of objects, and a row as one object.

    It would try `dict(rows)`, which takes rows with two columns for the entries of one dict. `Rows` cannot be a `list`
    instead, because `pyarrow.table` would then take the rows for columns.
    """
    encoders = sys.modules[_FASTAPI_ENCODERS]
    encoders.ENCODERS_BY_TYPE[kind] = lambda rows: encoders.jsonable_encoder(rows.dicts())
    encoders.ENCODERS_BY_TYPE[Row] = lambda row: encoders.jsonable_encoder(row._asdict())


def _series(pandas: Any, values: list[Any], declared: ColumnType | None) -> Any:
    """Return a column for a data frame. One without values gets the dtype that it would have with some."""
    kinds = set(map(type, values))
    if declared is not None and declared.name in _EXAMPLES and kinds <= {type(None)}:
        column = pandas.Series(_series(pandas, [_EXAMPLES[declared.name], *values], None))
        return column.iloc[1:].reset_index(drop=True)
    if kinds == {int, type(None)}:  # By default, pandas would turn these into floats.
        return pandas.array(values)
    if {int, float} <= kinds and any(type(value) is int and abs(value) > 2**53 for value in values):
        return pandas.Series(values, dtype=object)
    return values or pandas.Series([], dtype=object)


def _imported(module: str, caller: str) -> Any:
    try:
        return import_module(module)
    except ModuleNotFoundError as error:
        raise UnsupportedOperationError(f"{caller} requires {module}: pip install {module}") from error
