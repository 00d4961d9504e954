"""Reject new declarations whose options contradict each other or would have no effect.

Only new statements are checked, so entries that are already in the catalogue remain valid.
"""

from collections.abc import Iterator, Mapping

from streamlog.dates import datetime
from streamlog.sql import syntax
from streamlog.sql.formats.event_time import EventTime
from streamlog.sql.functions.date_patterns import java_format
from streamlog.sql.functions.types import ANY, STRING, SqlType, decimal_error
from streamlog.sql.lexer import error_at
from streamlog.sql.persistent.catalogue.declarations import Declaration
from streamlog.sql.persistent.catalogue.options import SCHEMA_TYPES, delimiter_of, options_of, window_ms_of
from streamlog.sql.typedefs import OptionValues
lazy from streamlog.schemas.generating import schema_of
lazy from streamlog.sql.persistent.catalogue.schema_encoding import shape_of_columns
lazy from streamlog.values.shapes import Misfit

type Statement = syntax.Create | syntax.CreateAs
_TIME_TYPES = ("BIGINT", "INTEGER", "DOUBLE", "DECIMAL", "TIMESTAMP", "DATE", "STRING", ANY)


def check_options(text: str, statement: Statement, known: Declaration) -> None:
    """Check a CREATE statement against the declaration that it creates.

    Raises:
        SqlError: A column or option is repeated, or an option has no effect or is contradictory.
    """
    options = options_of(text, statement, statement.options)
    for errors in (_of_names, _of_values, _of_keys, _of_time, _of_topic, _of_schemas):
        for message in errors(statement, options, known):
            raise error_at(text, statement.at, statement.width, message)
    window_ms = window_ms_of(text, statement, options)
    if "window_size" in options and not window_ms:
        message = "window_size needs window_type='TUMBLING' or 'HOPPING'"
        raise error_at(text, statement.at, statement.width, message)
    if "window_type" in options and window_ms != known.keys.window_ms:
        message = "window_type and window_size must match the query's WINDOW clause"
        raise error_at(text, statement.at, statement.width, message)


def _of_names(statement: Statement, options: OptionValues, known: Declaration) -> Iterator[str]:
    given = ["value_format" if name == "format" else name for name, _ in statement.options]
    headers = set(map(str.upper, known.headers))  # Only quoted keys and fields may differ in case alone.
    for names in (given, known.order):
        seen = set()
        for name in names:
            key = name.upper() if name.upper() in headers else name
            if key in seen:
                yield f"{name} appears twice"
            seen.add(key)
    yield from filter(None, map(decimal_error, known.types.values()))


def _of_values(statement: Statement, options: OptionValues, known: Declaration) -> Iterator[str]:
    format = known.value_format
    if known.columns is None and format != "JSON":
        yield f"value_format={format!r} needs a list of columns, such as (id INT, city STRING)"
    if format == "NONE" and known.columns:
        yield f"value_format='NONE' cannot store {', '.join(known.columns)}; it allows only key columns"
    if "value_delimiter" in options:
        yield from _of_delimiter(options, "value", format)
    if "type_encoding" in options and format not in ("JSON", "DELIMITED"):
        yield f"type_encoding needs value_format='JSON' or 'DELIMITED', not {format!r}"
    if "wrap_single_value" in options:
        if len(known.value_names) != 1:
            yield f"wrap_single_value needs exactly one value column, not {len(known.value_names)}"
        if not options["wrap_single_value"] and format == "PROTOBUF":
            yield "wrap_single_value=false is not possible with value_format='PROTOBUF', whose values are messages"
        if options["wrap_single_value"] and format not in ("JSON", *SCHEMA_TYPES):
            yield f"wrap_single_value=true needs value_format='JSON', not {format!r}"
    if known.key_in_value and format not in ("JSON", *SCHEMA_TYPES):
        yield f"key_in_value=true needs value_format='JSON', not {format!r}"


def _of_delimiter(options: OptionValues, part: str, format: str) -> Iterator[str]:
    delimiter = delimiter_of(options, f"{part}_delimiter")
    if format != "DELIMITED":
        yield f"{part}_delimiter needs {part}_format='DELIMITED', not {format!r}"
    if len(delimiter) != 1 or delimiter in '"\r\n':
        yield f"{part}_delimiter={delimiter!r}: allowed: a character, 'TAB' or 'SPACE'"


def _of_keys(statement: Statement, options: OptionValues, known: Declaration) -> Iterator[str]:
    keys = known.keys
    query = statement.query if isinstance(statement, syntax.CreateAs) else None
    is_keyless = keys.format == "NONE" and known.kind == "STREAM"
    if "key_format" in options and not keys.columns and not is_keyless:
        fix = "write KEY after a column" if query is None else "PARTITION BY a selected column"
        yield f"key_format needs a key column: {fix}"
    is_materialized = query is not None and known.kind == "TABLE"
    if is_materialized and keys.format == "KAFKA" and {type for _, type in keys.columns} != {STRING}:
        yield "key_format='KAFKA' needs a STRING key here, because a query writes the keys of a table as text"
    if "key_delimiter" in options:
        yield from _of_delimiter(options, "key", keys.format)
    candidates = keys.names or (list(known.columns or ()) if query is None else [])
    if "key" in options and options["key"] not in candidates:
        yield f"key={options['key']!r}: allowed here: {', '.join(candidates) or 'none; use PARTITION BY'}"
    if "key_order" in options and query is not None:
        yield "key_order is not allowed here, because GROUP BY or PARTITION BY determines the order"
    if "null_keys" in options and (query is None or not query.group_by):
        yield "null_keys needs a query with GROUP BY"


def _of_time(statement: Statement, options: OptionValues, known: Declaration) -> Iterator[str]:
    if "timestamp_format" in options and known.event_time is None:
        yield "timestamp_format needs timestamp='column'"
    if known.event_time is not None and known.columns is not None:
        headers = {name: type for name, (_, type) in known.headers.items()}
        if message := event_time_error(known.event_time, {**known.keys.types, **known.types, **headers}):
            yield message
    if "timestamp_format" in options:
        try:
            java_format(datetime(2026, 1, 1), options["timestamp_format"])
        except ValueError as error:
            yield f"invalid timestamp_format: {error}"


def event_time_error(event_time: EventTime, columns: Mapping[str, SqlType]) -> str | None:
    """Return an error message if the timestamp column is not among `columns` or cannot hold a time."""
    name = event_time.column
    type = next((type for column, type in columns.items() if column.upper() == name.upper()), None)
    if type is None:
        return f"timestamp={name!r}: there is no such column; the columns are {', '.join(columns)}"
    if type.name not in _TIME_TYPES:
        return f"timestamp={name!r}: the column must be a BIGINT, TIMESTAMP, DATE or STRING, not {type}"
    if event_time.pattern is not None and type.name not in ("STRING", "BIGINT", "INTEGER", ANY):
        return None if type.is_from_text else f"timestamp_format is for strings, but {name} is {type}"
    return None


def _of_schemas(statement: Statement, options: OptionValues, known: Declaration) -> Iterator[str]:
    """Check that the format can express the columns that a query writes."""
    if not isinstance(statement, syntax.CreateAs):
        return
    values = {name: known.types[name] for name in known.value_names}
    for format, columns in ((known.value_format, values), (known.keys.format, dict(known.keys.columns))):
        if format in SCHEMA_TYPES:
            try:
                schema_of(SCHEMA_TYPES[format], shape_of_columns(columns, is_wrapped=True))
            except Misfit as error:
                yield str(error).replace("field", "column", 1)


def _of_topic(statement: Statement, options: OptionValues, known: Declaration) -> Iterator[str]:
    if "retention_ms" in options and "delete" not in known.topic_config["cleanup.policy"]:
        yield "retention_ms has no effect on a compacted topic; add cleanup_policy='compact,delete'"
