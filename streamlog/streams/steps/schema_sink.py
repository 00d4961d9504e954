"""Sinks whose keys or values use the schema registry. Each output topic has its own subjects."""

from collections.abc import Callable
from typing import Any

from streamlog.schemas import frames
from streamlog.streams.rows.arguments import described
from streamlog.streams.rows.batch import RowBatch
from streamlog.streams.rows.expressions import Selector
from streamlog.streams.rows.formats import Format, key_converter, written_format
from streamlog.streams.rows.records import OutputRecords
from streamlog.streams.rows.schema_formats import SchemaFormat
from streamlog.streams.rows.topology import Node
from streamlog.streams.steps.output_check import OutputCheck
from streamlog.streams.steps.sink import converted, sink_node
lazy from streamlog.streams.steps.sink import CheckOf, ConvertKey
lazy from streamlog.streams.tasks.task import Task


def schema_sink(
    parent: Node,
    topic: str | Selector,
    check_of: CheckOf,
    format: Format | None,
    converts: bool,
    read_key: Format,
    written_key: Format | None,
    convert_key: ConvertKey | None = None,
) -> Node:
    """Create a sink node, like `sink.sink`.

    Args:
        read_key: The format that the keys have.
        written_key: The format to convert them to, or None to write them as they are.
    """

    def value_encoder(name: str) -> Callable[[Any], Any]:
        if isinstance(format, SchemaFormat) and not format.has_input_subject:
            return format.bound(name).serialize
        encode = (format or written_format()).encode
        return lambda value: encode([value])[0]

    def write(task: Task, output: OutputCheck, rows: RowBatch) -> None:
        name = output.topic
        values, is_copy = rows.encoded, rows.encoded is not None and not converts
        if values is None or converts:
            (values,), rows = converted(task, value_encoder(name), rows.shown, rows, node)
        if isinstance(format, SchemaFormat) and (is_copy or format.has_input_subject):
            values, _ = format.adopted(name, values)
        keys, headers = rows.keys, rows.headers
        if isinstance(read_key, SchemaFormat):
            read_key.check_one_context(name)
        if isinstance(written_key, SchemaFormat):
            convert = key_converter(read_key, written_key.output_key_encoder(name))
            (keys, values), rows = converted(task, convert, read_key.decodable(rows), rows, node, values)
            headers = rows.headers and [frames.without_header(own, frames.KEY_HEADER) for own in rows.headers]
            keys, headers = written_key.with_id_headers(keys, headers)
        elif convert_key is not None:
            (keys, values), rows = converted(task, convert_key, read_key.decodable(rows), rows, node, values)
            headers = rows.headers and [frames.without_header(own, frames.KEY_HEADER) for own in rows.headers]
        elif isinstance(registered := read_key.base, SchemaFormat):
            if isinstance(read_key, SchemaFormat):
                headers = read_key.with_key_headers(rows)
            keys, headers = registered.adopted(name, keys, headers)
        if isinstance(format, SchemaFormat):
            values, headers = format.with_id_headers(values, headers)
        output.send(task, node, rows, OutputRecords(name, keys, values, rows.timestamps, headers=headers))

    arguments = described(key=written_key, value=format if converts else None)
    node = sink_node(parent, topic, check_of, write, converts, arguments)
    return node
