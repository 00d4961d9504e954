"""Read the rows of a Parquet file as JSON objects, with their types in a header (see `column_types.py`).

Times are truncated to microseconds, and timestamps with a zone are converted to UTC. Maps become objects.
Hive's `field=value` directories add the columns that partitioning has removed from the file.
"""

import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager
from itertools import takewhile
from pathlib import PurePath
from typing import IO, Any, Final
from urllib.parse import unquote
lazy from tempfile import TemporaryFile

from streamlog.errors import ConfigError, UnsupportedOperationError
from streamlog.files.column_types import decimal_spec, native_headers
from streamlog.values.keys import unquoted, written_key
from streamlog.values.numbers import ENCODER, with_finite_numbers

BATCH_ROWS: Final = 4_096
BUFFER_BYTES: Final = 1 << 20
HIVE_NULL: Final = "__HIVE_DEFAULT_PARTITION__"
_INTEGER: Final = re.compile(r"0|-?[1-9][0-9]{0,17}")


def arrow() -> Any:
    """Return pyarrow with its Parquet module. Raise `ConfigError` if it is not installed."""
    try:
        import pyarrow.parquet
    except ImportError as error:
        message = "reading Parquet needs pyarrow: pip install 'streamlog-embedded[arrow]'"
        raise ConfigError(message, option="format") from error
    return pyarrow


@contextmanager
def spooled(chunks: Iterable[bytes]) -> Iterator[IO[bytes]]:
    """Copy a pipe or decompressed content to a temporary file, because Parquet is read from its end."""
    with TemporaryFile() as file:
        file.writelines(chunks)
        yield file


class ParquetRows:
    """An open Parquet file. Failures raise `UnsupportedOperationError`, whose message follows the file's name.

    Attributes:
        headers: The record headers with the column types.
    """

    def __init__(
        self, file: IO[bytes], path: str, spelled: Callable[[Sequence[str]], list[str]] | None = None
    ) -> None:
        """Open a file. `spelled` returns the names under which its columns are written."""
        with _reading():
            self._file = arrow().parquet.ParquetFile(
                file, buffer_size=BUFFER_BYTES, pre_buffer=False, coerce_int96_timestamp_unit="us"
            )
            schema = self._file.schema_arrow
        if len(set(schema.names)) < len(schema):
            raise UnsupportedOperationError("has several columns with the same name")
        self._partition = {name: value for name, value in _partition(path) if name not in schema.names}
        self._names = (spelled or list)([*schema.names, *self._partition])
        specs = (_spec(_readable(field.type)) for field in schema)
        self.headers = native_headers(dict(zip(self._names, specs, strict=False)))

    def batches(self, start: int = 0) -> Iterator[list[bytes]]:
        """Yield the rows from index `start`."""
        for group in range(self._file.num_row_groups):
            if start >= (count := self._file.metadata.row_group(group).num_rows):
                start -= count
                continue
            with _reading():
                for batch in self._file.iter_batches(BATCH_ROWS, [group], use_threads=False):
                    if start < len(batch):
                        yield self._encoded(batch.slice(start))
                    start = max(0, start - len(batch))

    def _encoded(self, batch: Any) -> list[bytes]:
        columns = list(map(_values, batch.schema.names, batch.columns))
        columns += [[value] * len(batch) for value in self._partition.values()]
        return [
            ENCODER.encode(dict(zip(self._names, row, strict=True))) for row in zip(*columns, strict=True)
        ]


@contextmanager
def _reading() -> Iterator[None]:
    errors = arrow().ArrowException, OSError, UnicodeError
    try:
        yield
    except errors as error:
        raise UnsupportedOperationError(f"is not a complete, valid Parquet file ({error})") from error


def _partition(path: str) -> Iterator[tuple[str, str | int | None]]:
    directories = takewhile(lambda part: "=" in part[1:], reversed(PurePath(path).parent.parts))
    for directory in reversed(list(directories)):
        name, value = map(unquote, directory.split("=", 1))
        yield name, None if value == HIVE_NULL else int(value) if _INTEGER.fullmatch(value) else value


def _readable(kind: Any) -> Any:
    """Return the closest type that converts to Python without pandas or a time zone database."""
    pa = arrow()
    if pa.types.is_dictionary(kind):
        return _readable(kind.value_type)
    if pa.types.is_timestamp(kind):
        return pa.timestamp("us", kind.tz and "+00:00")
    if pa.types.is_time(kind):
        return pa.time64("us")
    if pa.types.is_duration(kind):
        return pa.duration("us")
    if pa.types.is_floating(kind):
        return pa.float64()
    if pa.types.is_map(kind):
        return pa.map_(_readable(kind.key_type), _readable(kind.item_type))
    if pa.types.is_struct(kind):
        return pa.struct([field.with_type(_readable(field.type)) for field in kind])
    if pa.types.is_list(kind) or pa.types.is_large_list(kind) or pa.types.is_fixed_size_list(kind):
        return pa.large_list(_readable(kind.value_type))
    return kind


def _spec(kind: Any) -> str | None:
    types = arrow().types
    if types.is_decimal(kind):
        return decimal_spec(kind.precision, kind.scale)
    if getattr(kind, "extension_name", None) == "arrow.uuid":
        return "uuid"
    if types.is_timestamp(kind):
        return "timestamptz" if kind.tz else "timestamp"
    specs = {
        types.is_boolean: "boolean",
        types.is_uint64: decimal_spec(20, 0),
        types.is_integer: "integer",
        types.is_floating: "double",
        types.is_duration: "duration",
        types.is_date: "date",
        types.is_time: "time",
        types.is_binary: "binary",
        types.is_large_binary: "binary",
        types.is_binary_view: "binary",
        types.is_fixed_size_binary: "binary",
    }
    return next((spec for matches, spec in specs.items() if matches(kind)), None)


def _values(name: str, column: Any) -> list[Any]:
    types, kind = arrow().types, _readable(column.type)
    if types.is_float32(column.type):
        column = column.cast("string")  # so that 19.99 does not become 19.9899997
    try:
        values: list[Any] = (column if kind == column.type else column.cast(kind, safe=False)).to_pylist()
    except OverflowError as error:
        message = f"has a date outside the years 1 to 9999 in the column {name!r}"
        raise UnsupportedOperationError(message) from error
    if "map<" in str(kind):
        values = [_with_objects(value, kind, types) for value in values]
    return with_finite_numbers(values) if "double" in str(kind) else values


def _with_objects(value: Any, kind: Any, types: Any) -> Any:
    """Replace the lists of pairs that pyarrow returns for maps with dicts."""
    if value is None or not types.is_nested(kind):
        return value
    if types.is_map(kind):
        return {_name(key): _with_objects(item, kind.item_type, types) for key, item in value}
    if types.is_struct(kind):
        return {field.name: _with_objects(value[field.name], field.type, types) for field in kind}
    return [_with_objects(item, kind.value_type, types) for item in value]


def _name(key: Any) -> str:
    return key if isinstance(key, str) else unquoted(written_key(key)).decode("utf-8", "backslashreplace")
