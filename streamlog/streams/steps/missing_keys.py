"""Fail the records that reach a step which needs their keys, and have none. SQL has its own rules for NULL."""

from typing import Any, Final

from streamlog.client.reading.latest import lacks_keys
from streamlog.errors import ConfigError
from streamlog.streams.rows.batch import RowBatch, has_none
from streamlog.streams.rows.topology import Node, reached
from streamlog.values.keys import NULL_KEY
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.streams.tasks.task import Task

NO_KEY: Final = "it has no key. Compute one with rekey(...), or drop such records with a filter"
NO_ROW_KEY: Final = (
    "a row of a table needs a key. To compute one, use app.stream(topic).rekey(...).to_table()"
)


def has_computed_keys(node: Node) -> bool:
    """Return whether a step's rows can come from `rekey`, for which None is a value like any other."""
    return any(step.kind == "rekey" for step in reached([node], lambda step: step.time_parents))


def with_null_keys(keys: list[Any]) -> list[Any]:
    """Replace None with the key under which its group is stored."""
    return [NULL_KEY if key is None else key for key in keys]


def keyed_rows(task: Task, rows: RowBatch, step: Node, message: str = NO_KEY) -> RowBatch:
    """Return the rows that have a key, after applying the error policy to the others, unless they are empty."""
    if not has_none(rows.keys):
        return rows
    for key, value, position in zip(rows.keys, rows.shown, rows.order, strict=True):
        if key is None and value is not None:
            task.judge(position, LookupError(message), step)
    return rows.where([key is not None for key in rows.keys])


def check_has_keys(cluster: Cluster, topic: str) -> None:
    """Raise ConfigError if no record of a table's topic has a key, because an error policy would skip all of them."""
    if lacks_keys(cluster, topic):
        message = f"cannot read {topic!r} as a table, because none of its records has a key: {NO_ROW_KEY}"
        raise ConfigError(message, option="topic", value=topic, allowed="records with keys", is_mistake=True)
