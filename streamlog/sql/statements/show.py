"""The read-only statements SHOW, DESCRIBE and PRINT."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING, Any

from streamlog.client.rows import Rows
from streamlog.sql import syntax
from streamlog.sql.functions.aggregates import AGGREGATES
from streamlog.sql.functions.functions import FUNCTIONS
from streamlog.sql.lexer import error_at
from streamlog.sql.parsing.parser import Part
from streamlog.sql.persistent.planner import spelled
from streamlog.sql.pull.pull_query import answer

if TYPE_CHECKING:
    from streamlog.sql.context import Context


def show(context: Context, text: str, part: Part, parameters: Sequence[Any]) -> Rows:
    made = part.statement
    assert isinstance(made, syntax.Show)
    if made.what == "FUNCTIONS":
        kinds = [*((name, "scalar") for name in FUNCTIONS), *((name, "aggregate") for name in AGGREGATES)]
        return Rows(["function", "kind"], sorted(kinds))
    if made.what in ("TOPICS", "ALL TOPICS"):
        topics = context.cluster.topics if made.what == "ALL TOPICS" else context.planner.topics
        return Rows(["topic", "partitions"], [(name, len(context.cluster.topic(name))) for name in topics])
    entries = context.catalogue.entries().values()
    if made.what == "QUERIES":
        states = [(one, context.state_of(one)) for one in entries if one.query]
        return Rows(["name", "state", "query"], [(one.name, state, one.query) for one, state in states])
    known = [one.declared for one in entries if one.create]
    return Rows(
        ["name", "topic", "format"],
        [(one.name, one.topic, one.value_format) for one in known if f"{one.kind}S" == made.what],
    )


def describe(context: Context, text: str, part: Part, parameters: Sequence[Any]) -> Rows:
    made = part.statement
    assert isinstance(made, syntax.Describe)
    if made.is_function:
        function = FUNCTIONS.get(made.name.upper())
        if function is None:
            raise error_at(text, made.at, made.width, f"there is no function {made.name!r}")
        return Rows(["function", "least", "most"], [(function.name, function.least, function.most)])
    source = context.planner.source(text, syntax.Source(made.name, at=made.at, width=made.width))
    return Rows(["column", "type"], [(name, str(type)) for name, type in source.columns.items()])


def print_topic(context: Context, text: str, part: Part, parameters: Sequence[Any]) -> Rows:
    made = part.statement
    assert isinstance(made, syntax.Print)
    names = [syntax.Selected(syntax.Name(name)) for name in ("rowtime", "key", "value")]
    topic = spelled(made.topic, context.cluster.topics)
    if topic is None:
        raise error_at(text, made.at, made.width, f"there is no topic {made.topic!r}")
    query = syntax.Query(tuple(names), syntax.Source(topic), limit=made.limit)
    return answer(text, query, context.planner.topic(topic), (), names[0].expression).rows
