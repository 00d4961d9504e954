"""The options for reading CSV, shared by the file source and `streamlog produce`."""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from streamlog.errors import ConfigError
from streamlog.files.column_states import ColumnStates
from streamlog.files.column_types import DATE_ORDERS, DECIMAL_MARKS, TYPES, is_spec

DELIMITERS: Final = "\t;|,"
"""The delimiters that are detected. The first wins a tie; the comma is last because it appears in numbers."""
ALL_COLUMNS: Final = "*"
SKIP_ROWS_MAX: Final = 1_000
_TABS: Final = ("tab", "\\t")
_TYPE_ALIASES: Final = {
    "varchar": "string",
    "text": "string",
    "str": "string",
    "bool": "boolean",
    "int": "integer",
    "bigint": "integer",
    "float": "double",
    "datetime": "timestamp",
}


class CsvOptions(NamedTuple):
    """Validated options, as described in `streamlog.connectors.files`. None means detect."""

    encoding: str | None = None
    header: bool | None = None
    columns: Sequence[str] | None = None
    delimiter: str | None = None
    decimal: str | None = None
    date_order: str | None = None
    types: Mapping[str, str] | None = None
    skip_rows: int | None = None
    null_values: Sequence[str] | None = None
    declared_kind: Callable[[str], str] | None = None
    """Returns the kind of a column's field in the topic's class, or `"any"`. This is not a user's option."""
    earlier_order: Callable[[str], str | None] | None = None
    """Returns the date order that a column had in earlier files, if it is known. Nor is this a user's option."""
    earlier_mark: Callable[[str, str], str | None] | None = None
    """Returns the decimal mark that a column had in earlier files with a delimiter, in the same way."""
    states: ColumnStates | None = None
    """The types that the topic's columns have so far, or None if the file is read by itself."""
    spelled: Callable[[Sequence[str]], list[str]] | None = None
    """Returns a file's column names in the letter case that the topic has. Parquet files use it too."""


def csv_options(format: str | None, **given: Any) -> CsvOptions:
    """Validate the fields of `CsvOptions`.

    Raises:
        ConfigError: An option is invalid, or is set although `format` is not "csv".
    """
    options = CsvOptions(**given)
    for name, value in given.items():
        if value is not None and format != "csv" and (name != "encoding" or format == "parquet"):
            raise _invalid(name, value, "this option only with format='csv' (--format csv)")
    if options.encoding is not None:
        check_encoding(options.encoding)
    if options.header is not None and not isinstance(options.header, bool):
        raise _invalid("header", options.header, "true or false")
    if options.skip_rows is not None and (
        type(options.skip_rows) is not int or not 0 <= options.skip_rows <= SKIP_ROWS_MAX
    ):
        raise _invalid("skip_rows", options.skip_rows, f"an integer from 0 to {SKIP_ROWS_MAX:,}")
    if options.decimal not in (None, *DECIMAL_MARKS):
        raise _invalid("decimal", options.decimal, "'.' or ','")
    if options.date_order not in (None, *DATE_ORDERS):
        raise _invalid("date_order", options.date_order, "'dmy', 'mdy' or 'ymd'")
    return options._replace(
        columns=None if options.columns is None else _columns(options.columns),
        delimiter=None if options.delimiter is None else _delimiter(options.delimiter),
        types=None if options.types is None else _types(options.types),
        null_values=None if options.null_values is None else _null_values(options.null_values),
    )


def check_encoding(encoding: str) -> None:
    try:
        DELIMITERS.encode(encoding)
    except LookupError, UnicodeError, TypeError:
        raise _invalid("encoding", encoding, "an encoding such as 'cp1252' or 'utf-16'") from None


def _columns(columns: object) -> list[str]:
    names = list(columns) if isinstance(columns, (list, tuple)) else []
    if not names or not all(isinstance(name, str) and name for name in names):
        raise _invalid("columns", columns, "a list of column names")
    if len({name.casefold() for name in names}) < len(names):
        raise _invalid("columns", columns, "distinct names")
    return names


def _null_values(given: object) -> list[str]:
    strings = [given] if isinstance(given, str) else given
    if not isinstance(strings, (list, tuple, set)) or not all(isinstance(string, str) for string in strings):
        raise _invalid("null_values", given, "a list of strings, such as ['NULL', 'n/a']")
    return sorted(strings)


def _delimiter(delimiter: object) -> str:
    if delimiter in _TABS:
        return "\t"
    if not isinstance(delimiter, str) or len(delimiter.encode()) != 1 or delimiter in '"\r\n\0':
        raise _invalid("delimiter", delimiter, "'tab' or one ASCII character other than a quote or newline")
    return delimiter


def _types(types: object) -> dict[str, str]:
    if not isinstance(types, Mapping) or not all(isinstance(name, str) for name in types):
        raise _invalid("types", types, "a mapping from column names to types, such as {'zip': 'string'}")
    specs = {}
    for name, given in types.items():
        kind, colon, spelling = str(given).lower().partition(":")
        specs[name] = _TYPE_ALIASES.get(kind, kind) + colon + spelling
        if not is_spec(specs[name]):
            raise _invalid("types", {name: given}, f"one of the types {', '.join(TYPES)}")
    return specs


def _invalid(option: str, value: object, expected: str) -> ConfigError:
    return ConfigError(f"invalid {option}={value!r:.80}: expected {expected}", option=option, value=value)
