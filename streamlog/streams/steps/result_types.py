"""Find the types of an application's results from its formats, its field expressions and its return annotations.

`Any` stands for a type that is unknown.
"""

import annotationlib
from contextlib import suppress
from enum import Enum
from typing import Any, Final, get_type_hints

from streamlog.client.declarations.descriptions import output_types_of, store_output_types
from streamlog.client.declared_formats import encoding_of
from streamlog.streams.rows.expressions import Expression, fields_in
from streamlog.streams.rows.topology import reached, upstream_of
from streamlog.values.class_fields import fields_of_class, has_fields
from streamlog.values.class_shapes import encoding_of_type
from streamlog.values.foreign_types import union_members
from streamlog.values.output_types import OutputTypes, common_types
from streamlog.values.shapes import ANY, TypeShape
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.streams.program import Program
lazy from streamlog.streams.rows.formats import Format
lazy from streamlog.streams.rows.topology import Node
lazy from streamlog.streams.steps.aggregates.composite import Aggregates
lazy from streamlog.streams.steps.typedefs import AnyStream, StreamOrTable

_KEEP_VALUES: Final = ("filter", "peek", "rekey", "split", "branch", "final")
_KEEP_TYPE: Final = ("reduce", "min_", "max_", "first", "last")
_WITHOUT_QUOTES: Final = ("boolean", "long", "double", "array", "map", "record")


def result_type(function: object, of: StreamOrTable) -> Any:
    """Return the type that a function or expression computes from the values of a stream or table."""
    if isinstance(function, type):
        return function
    with suppress(Exception):  # evaluating an annotation can raise anything
        if not isinstance(function, Expression):
            return _required(
                get_type_hints(function, format=annotationlib.Format.FORWARDREF).get("return", Any)
            )
        names, is_path = fields_in(function)
        found = _value_type(of) if is_path else Any
        for name in names:
            fields = fields_of_class(found) if has_fields(found) else ()
            found = next((_required(field.annotation) for field in fields if field.attribute == name), Any)
        return found
    return Any


def reduced_type(aggregates: Aggregates, of: StreamOrTable) -> Any:
    """Return the type of an aggregation's results, if it is that of the values that it combines."""
    part = aggregates.parts[0]
    if aggregates.is_single and part.name in _KEEP_TYPE and part.argument is not None:
        found = result_type(part.argument.given, of)
        # A sink may reuse the JSON of the store, in which even a `str` has quotes.
        return Any if _written_shape(found) is None else found
    return Any


def output_types(stream: AnyStream, sink: Node, cluster: Cluster) -> OutputTypes:
    """Return the types of the records that a sink writes for a stream."""
    # A declared output removes the quotes of a key, unless a window follows them.
    has_windows = any(map(stream.program.table_nodes.get, upstream_of([sink])))
    keeps_keys = sink.key_format is stream.key_format or has_windows
    key = _key_shape(stream.key_format, cluster) if keeps_keys else None
    if key is not None and key.actual.kind in _WITHOUT_QUOTES:
        key = None
    same_keys = reached([sink], lambda step: () if _drops_windows(step) else step.parents)
    has_plain_keys = not any(map(stream.program.table_nodes.get, same_keys))
    return OutputTypes(key, _value_shape(stream, sink.format), key is not None and has_plain_keys)


def _drops_windows(step: Node) -> bool:
    return step.kind == "rekey" or (step.kind == "to_stream" and step.detail == "windows")


def store_computed_types(program: Program) -> None:
    """Store the types of all outputs again, after a step has seen the type of its keys."""
    cluster = program.running_cluster()
    for topic in program.output_types.keys() & cluster.topics:
        types = [find_types(cluster) for find_types in program.output_types[topic]]
        store_output_types(cluster, topic, program.name, common_types(types))


def _key_shape(format: Format, cluster: Cluster) -> TypeShape | None:
    if not format.is_computed:
        if encoding_of(format.codec).format == "json" and (given := _format_type(format)) is not Any:
            return _written_shape(given)
        return None if format.key_topic is None else output_types_of(cluster, format.key_topic).key
    computed = Any if format.key_type is None else format.key_type()
    if computed is Any:
        computed = format.seen_type or _format_type(format.base)
    return _written_shape(computed)


def _value_shape(stream: AnyStream, format: Format | None) -> TypeShape | None:
    if format is None:
        return _written_shape(_value_type(stream))
    encoding = encoding_of(format.codec)
    if encoding.format != "json" or encoding.shape.fields:  # the description has those fields
        return None
    given = _format_type(format)
    shape = _written_shape(_value_type(stream) if given is Any else given)
    return None if shape == ANY else shape


def _written_shape(of_type: Any) -> TypeShape | None:
    """Return the shape of a type's JSON, or None if its values are written as they are."""
    if of_type is Any:
        return ANY
    is_class = type(of_type) is type or isinstance(of_type, type(Enum))
    if is_class and issubclass(of_type, (str, bytes)):
        return None
    shape = encoding_of_type("json", of_type).as_written().shape
    # A Literal or an alias may stand for `str`.
    return ANY if shape.actual.kind in ("string", "bytes") and not is_class else shape


def _value_type(of: StreamOrTable) -> Any:
    if (given := _format_type(of.value_format)) is not Any:
        return given
    node = of.node
    while node.kind in _KEEP_VALUES:
        node = node.parents[0]
    find_type = of.program.result_types.get(node)
    return Any if find_type is None else find_type()


def _format_type(format: Format | None) -> Any:
    return Any if format is None else _required(getattr(format.codec, "of_type", None) or Any)


def _required(annotation: Any) -> Any:
    """Return X for `X | None`, and any other annotation unchanged."""
    members = [member for member in union_members(annotation) if member is not type(None)]
    return members[0] if len(members) == 1 else annotation
