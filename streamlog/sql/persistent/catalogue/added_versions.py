"""Find the sources in which an aggregate would add up several versions of a row, and choose the advice."""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from streamlog.client.services.flow_registry import FlowStep, components
from streamlog.errors import StreamlogError
from streamlog.sql.persistent.catalogue.readings import adds_up_versions
from streamlog.values.descriptions import TABLE

if TYPE_CHECKING:
    from streamlog.sql import syntax
    from streamlog.sql.columns.topic_source import TopicSource

_STATELESS_STEPS: Final = ("to", "map", "filter", "peek", "rekey", "repartition", "to_stream")


def added_versions_advice(
    topic: TopicSource, source: syntax.TableReference, query: syntax.Query
) -> tuple[str, str] | None:
    """Return the message and the remedy for a repeated key, or None if that needs no warning."""
    if topic.has_definition or topic.is_table or source.is_topic or not adds_up_versions(source, query):
        return None
    history = (
        f"For the history, write FROM TOPIC '{topic.name}' in a pull query, or else read a stream from "
        f"CREATE STREAM changes WITH (kafka_topic='{topic.name}')"
    )
    description = None if topic.reading is None else topic.reading.description
    if description and description.kind == TABLE:
        return (
            "the query reads the table's changes, so its aggregates also include replaced and deleted rows",
            f"{history}. For the current rows, use no window, rowtime, "
            "LATEST_BY_OFFSET or EARLIEST_BY_OFFSET; GROUP BY can take the DATE_TRUNC of a time column",
        )
    assert topic.cluster is not None
    writers = []
    with suppress(StreamlogError):  # The user may not be allowed to read the descriptions.
        writers = [writer for writer in components(topic.cluster).values() if writer.kind == "application"]
    for writer in writers:
        if description and description.is_declared and topic.name in writer.tables:
            return (
                f"application {writer.name!r} writes a table to it, and the query's aggregates include replaced rows",
                "For the current rows, declare the topic with table=True, replace=True. Then drop its views "
                f"with DELETE TOPIC, and create them again. {history}",
            )
        sinks = [step for step in writer.steps if step.name == "to" and step.detail == repr(topic.name)]
        if any(_writes_window_updates(sink, writer.steps) for sink in sinks):
            return (
                f"application {writer.name!r} writes every update of a window to it, so the query's aggregates "
                "can include a window several times",
                'For one row per window, write to a new topic, with emit("final") or without '
                f"to_stream(windows=True). {history}",
            )
    return None


def _writes_window_updates(sink: FlowStep, steps: Sequence[FlowStep]) -> bool:
    """Return whether a sink gets the results of `to_stream(windows=True)` before they are final."""
    step = sink
    has_windows = False
    while step.name in _STATELESS_STEPS and step.parents:
        has_windows = has_windows or step.name == "to_stream"
        step = steps[step.parents[0]]
    return has_windows and step.name == "aggregate"
