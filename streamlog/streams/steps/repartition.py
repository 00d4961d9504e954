"""Repartitioning: sends each record to its key's partition through an internal topic."""

from typing import cast
lazy from collections.abc import Iterable

from streamlog.streams.rows.arguments import described
from streamlog.streams.rows.batch import RowBatch
from streamlog.streams.rows.formats import written_format
from streamlog.streams.rows.records import OutputRecords
from streamlog.streams.rows.topology import THEN, VALUES, Node, Operate, RepartitionNode
from streamlog.streams.steps.source import decoded, format_for
from streamlog.streams.steps.typedefs import AnyStream
from streamlog.streams.tasks.written_times import with_written_times, without_written_times
lazy from streamlog.streams.steps.joins.lookup_context import LookupContext
lazy from streamlog.streams.tasks.task import Task


def moved(stream: AnyStream, partitions: int | None = None, name: str | None = None) -> AnyStream:
    """Repartition a stream."""
    node = stream.program.add(repartition_node(stream, partitions, name))
    return stream.program.stream(node, stream.key_format, stream.value_format)


def repartition_node(stream: AnyStream, partitions: int | None, name: str | None) -> RepartitionNode:
    """Create the step that repartitions a stream.

    Values are sent in their named format. Without one, they keep their types if a later step reads them, and
    are otherwise sent as the bytes that a sink would write.
    """
    program, own = stream.program, stream.value_format
    is_named = own is not None and own.is_named
    format = own if own is not None and is_named else (own or program.format("msgpack", "value")).exact

    def send(task: Task, topic: str) -> Operate:
        keeps_types = not is_named and format_for(format, node.wanted) is not None
        encode = (format if keeps_types else own or written_format()).encode
        contexts = cast("Iterable[LookupContext]", task.contexts.values())
        is_dated = any(node in context.dated_moves for context in contexts)

        def write(rows: RowBatch) -> None:
            values = encode(rows.shown) if keeps_types or rows.encoded is None else rows.encoded
            headers = with_written_times(task, rows) if is_dated else rows.headers
            task.sends.append(OutputRecords(topic, rows.keys, values, rows.timestamps, headers=headers))

        return write

    def receive(task: Task) -> Operate:
        seen = format_for(format, node.wanted)

        def read(rows: RowBatch) -> RowBatch:
            if rows.headers:
                headers = without_written_times(rows.headers)
                rows = RowBatch(rows.keys, None, rows.encoded, rows.timestamps, rows.order, headers=headers)
            if seen is None:
                return rows
            rows = decoded(task, seen, rows, node)
            return rows if is_named else rows.with_values(rows.shown)  # internal bytes must not be output

        return read

    node = RepartitionNode(
        stream.node,
        name or _default_name(stream),
        send=send,
        receive=receive,
        partitions=partitions,
    )
    node.asks = frozenset() if is_named else frozenset({VALUES})
    node.reuses_bytes, node.arguments = is_named, described(partitions=partitions)
    return node


def settled(stream: AnyStream) -> AnyStream:
    """Return the stream with equal keys in one partition, repartitioning it if its keys were changed."""
    if stream.key_format.merged:
        stream.key_format.compare()
    if not stream.is_moved:
        return stream
    known = stream.program.settled_streams
    if stream.node not in known:
        known[stream.node] = moved(stream).node
    elif isinstance(move := known[stream.node], RepartitionNode):
        move.namesakes.append(move)
    return stream.program.stream(known[stream.node], stream.key_format, stream.value_format)


def _default_name(stream: AnyStream) -> str:
    """Derive a name from the stream's own steps, so that other changes to the program keep it."""
    words = stream.node.meaning.split(THEN)
    text = "-".join(word.partition("(")[0] for word in words[1:]) or "records"
    topics = "-".join(sorted(node.topic for node in _sources(stream.node) if node.topic))
    return f"{topics}-{text}"


def _sources(node: Node) -> list[Node]:
    return [node] if node.topic else [source for parent in node.parents for source in _sources(parent)]
