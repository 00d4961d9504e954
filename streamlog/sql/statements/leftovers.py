"""Keep a new persistent query from taking over the consumer group or the rows that another program has left."""

from collections.abc import Sequence
from contextvars import ContextVar
from typing import Final

from streamlog import pitfalls
from streamlog.sql.lexer import error_at
lazy from streamlog.sql import syntax
lazy from streamlog.sql.context import Context
lazy from streamlog.sql.persistent.catalogue.entries import CatalogueEntry
lazy from streamlog.sql.persistent.edits.replacement import Decision
lazy from streamlog.sql.persistent.edits.stream_history import describe_gap
lazy from streamlog.streams.for_sql.deployment import ACCEPT, count_records, latest_rows

earlier_inserts: Final[ContextVar[Sequence[syntax.InsertQuery]]] = ContextVar("earlier_inserts", default=())
"""The INSERT ... SELECT statements that precede the current statement in its script."""


def check_leftovers(
    context: Context, text: str, node: syntax.Node, entry: CatalogueEntry, decision: Decision
) -> bool:
    """Raise SqlError if a new query's result would differ from its SELECT. Return whether it keeps earlier rows."""
    if entry.into is None and decision.on_change != ACCEPT and (gap := describe_gap(context, entry)):
        raise error_at(text, node.at, node.width, gap)
    read = {tp.topic for tp in context.cluster.consumer_group(entry.name).offsets()}
    rows = _earlier_rows(context, entry)
    if not (read or rows) or context.catalogue.find(entry.name) is not None:
        return False  # there is nothing, or another process has just created the same query
    if read:
        message = (
            f"the consumer group {entry.name} belongs to another program, which reads {min(read)}; choose another "
            "name, or delete that group"
        )
        raise error_at(text, node.at, node.width, message)
    if rows and decision.on_change != ACCEPT:
        problem, remedy = rows
        if not context.planner.is_ksqldb(entry):
            message = f"{problem}. {remedy}; to keep them, add WITH (on_change='accept')"
            raise error_at(text, node.at, node.width, message)
        pitfalls.warn("ksqldb-dialect", f"query {entry.name}", problem, count=0, remedy=remedy)
    return True


def _earlier_rows(context: Context, entry: CatalogueEntry) -> tuple[str, str] | None:
    """Describe the rows in a new query's topic that it would repeat or contradict, and how to delete them."""
    cluster, target = context.cluster, entry.target(context.catalogue.find)
    if target is None or (topic := target.declared.topic) not in cluster.topics:
        return None
    kind = target.declared.kind
    if kind == "TABLE":
        if entry.into is not None or all(value is None for value, _ in latest_rows(cluster, topic).values()):
            return None
        problem = f"the topic {topic} already has rows that this query did not compute"
    elif context.earlier_inputs(topic) & context.input_ids(entry) and count_records(cluster, topic, {}):
        problem = (
            f"the topic {topic} has rows that an earlier query wrote from the same input, which would repeat"
        )
    else:
        return None
    if entry.create_target is None and (entry.into is not None or topic == context.left_topic(entry.name)):
        return (
            problem,
            f"To start without them, run DROP {kind} {target.name} DELETE TOPIC, and create it again",
        )
    return problem, f"To start without them, delete the topic {topic}, as DROP {kind} ... DELETE TOPIC would"
