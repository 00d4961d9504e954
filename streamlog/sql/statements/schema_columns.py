"""Take the columns of CREATE statements from AVRO, PROTOBUF and JSON_SR schemas, and register new schemas.

The columns are written into the stored statement, so a stream keeps them when its subject gets a new version.
"""

from collections.abc import Collection

from msgspec.structs import replace

from streamlog.errors import IncompatibleSchemaError, SerializationError, SqlError
from streamlog.sql import syntax
from streamlog.sql.functions.types import BIGINT, SqlType
from streamlog.sql.lexer import error_at, quoted, words_of
from streamlog.sql.parsing.parser import parse
from streamlog.sql.persistent.catalogue.declarations import Declaration
from streamlog.sql.persistent.catalogue.entries import type_text
from streamlog.sql.persistent.catalogue.options import SCHEMA_TYPES, options_of
from streamlog.sql.persistent.planner import spelled
from streamlog.sql.typedefs import OptionValues
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.schemas.registry import registry_of
lazy from streamlog.schemas.tables import TopicSchema, latest_version
lazy from streamlog.sql.context import Context
lazy from streamlog.sql.formats.shape_types import columns_of, type_of_shape


def _format(options: OptionValues, part: str) -> str | None:
    format = options.get(f"{part}_format", options.get("format"))
    return format if format in SCHEMA_TYPES else None


def with_schema_columns(
    context: Context, text: str, made: syntax.Create, written: str
) -> tuple[str, syntax.Create, str]:
    """Add the key or value columns that a statement omits, if its format has a registered schema.

    Returns:
        The new values of the last three arguments: the text for errors, the statement and its own text.

    Raises:
        SqlError: There is no schema, or it has another format.
    """
    options, columns = options_of(text, made, made.options), made.columns or ()
    topic = str(options.get("kafka_topic", spelled(made.name, context.cluster.topics) or made.name))
    taken, added = {column.name.upper() for column in columns}, []
    for part, role in (("key", " PRIMARY KEY" if made.kind == "TABLE" else " KEY"), ("value", "")):
        format = _format(options, part)
        if format is None or any((column.role or "") == role.strip() for column in columns):
            continue
        found = _columns(context, text, made, topic, part, format)
        if found is None and part == "value" and not columns:
            message = (
                f"there is no schema for {topic}-value; register one, or list the columns, as in (id INT)"
            )
            raise error_at(text, made.at, made.width, message)
        new = {name: type for name, type in (found or {}).items() if name.upper() not in taken}
        taken.update(map(str.upper, new))
        added += [f"{quoted(name)} {type_text(type)}{role}" for name, type in new.items()]
    if not added:
        return text, made, written
    if not columns and _format(options, "value") is None and options.get("value_format") != "NONE":
        added += _inferred_columns(context, made.name, topic, taken)
    written = _with_columns(written, ", ".join(added), has_list=made.columns is not None)
    (statement,) = parse(written)
    assert isinstance(statement, syntax.Create)
    return written, statement, written


def versions_of(context: Context, known: Declaration) -> dict[str, int]:
    """Return the latest versions of the subjects that a declaration reads."""
    formats = {"key": known.keys.format, "value": known.value_format}
    parts = [part for part, format in formats.items() if format in SCHEMA_TYPES]
    if not parts:
        return {}
    return {part: latest_version(registry_of(context.cluster), f"{known.topic}-{part}") for part in parts}


def _inferred_columns(context: Context, name: str, topic: str, taken: Collection[str]) -> list[str]:
    """Return the definitions of a topic's JSON fields. Once a stream has key columns, no others are inferred."""
    fields = context.planner.topic(topic).inferred_fields if topic in context.cluster.topics else {}
    if not fields:
        raise SqlError(
            f"the value columns of {name} cannot be inferred, because topic {topic!r} has no JSON objects; "
            "list them, as in (total INT), or set value_format='NONE'"
        )
    new = {field.upper(): field for field in fields if field.upper() not in taken}
    return [f"{quoted(field)} {type_text(fields[field])}" for field in new.values()]


def _columns(
    context: Context, text: str, node: syntax.Node, topic: str, part: str, format: str
) -> dict[str, SqlType] | None:
    sample = (
        context.planner.topic(topic).registered
        if part == "value" and topic in context.cluster.topics
        else None
    )
    schema = (
        sample.schema() if sample else TopicSchema(registry_of(context.cluster), topic, is_key=part == "key")
    )
    if schema.type is None:
        return None
    if schema.type != SCHEMA_TYPES[format]:
        actual = next(name for name, type in SCHEMA_TYPES.items() if type == schema.type)
        raise error_at(
            text, node.at, node.width, f"{part}_format={format!r}: the schema of {topic}-{part} is {actual}"
        )
    return columns_of(schema.shape) or {"rowkey" if part == "key" else "value": type_of_shape(schema.shape)}


def _with_columns(create: str, columns: str, has_list: bool) -> str:
    depth = 0
    for word in words_of(create):
        depth += (word.upper == "(") - (word.upper == ")")
        if not depth and word.upper == (")" if has_list else "WITH"):
            break
    return create[: word.at] + (f", {columns}" if has_list else f"({columns}) ") + create[word.at :]


def exact_columns(
    columns: dict[str, SqlType], keys: Collection[str], options: OptionValues
) -> dict[str, SqlType]:
    """Return the result columns of a query. With a schema, a column that has had only integers is a BIGINT.

    So is a computed INTEGER outside the key, because the schema would reject it once it exceeds 32 bits.
    """
    if _format(options, "value") is None:
        return columns
    return {
        name: replace(type if name in keys else _with_room(type), may_have_fractions=False)
        for name, type in columns.items()
    }


def _with_room(type: SqlType) -> SqlType:
    return type.mapped(lambda part: BIGINT if part.may_overflow else part)


def register_schemas(
    cluster: Cluster, text: str, node: syntax.Node, known: Declaration, copies: bool
) -> None:
    """Register the schemas that a query will write with. Raise SqlError if a subject rejects one.

    `copies` is true if the query copies its values unchanged.
    """
    target = known.bound(cluster)
    try:
        for rows in filter(None, (target.keys.registered, target.registered_values())):
            rows.prepare()
            if rows.problem and (rows is target.keys.registered or not copies):
                raise SerializationError(rows.problem)
    except (IncompatibleSchemaError, SerializationError) as error:
        raise error_at(text, node.at, node.width, str(error)) from error
