"""Warn about input records that the steps which read them cannot use as the program expects."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from streamlog import pitfalls
from streamlog.client.reading.latest import warn_of_missing_keys
from streamlog.streams.rows.batch import has_none
from streamlog.streams.rows.topology import Node, children_of, reached

if TYPE_CHECKING:
    from streamlog.columns import Columns
    from streamlog.streams.running.runnable import RunnableProgram

_KEEPING_KEYS: Final = (
    *("stream", "filter", "peek", "merge", "split", "branch", "move", "convert_keys"),
    *("map", "flat_map", "batches"),
)
_NEEDING_KEYS: Final = ("group_by_key", "join", "to_table")


class InputChecks:
    """The checks of one run."""

    def __init__(self, program: RunnableProgram) -> None:
        self._subject, topology = program.subject, program.topology
        self._children = children_of(topology.nodes)
        self._tables = program.table_topics | {spec.table_topic for spec, _ in topology.stores.values()}
        self._keyed_steps = {
            source.topic: step
            for source in topology.nodes
            if source.topic is not None
            for step in self._readers(source)
            if step.kind in _NEEDING_KEYS and len(step.parents) == 1 + (step.kind == "join")
        }
        """A step that drops the records without a key, for each input that has one."""
        self._checked: set[str] = set()

    def _readers(self, source: Node) -> list[Node]:
        """Return the steps that get a source's rows directly, or through steps that keep their keys."""

        def following(node: Node) -> list[Node]:
            is_passing = node.kind in _KEEPING_KEYS and not (
                node.kind == "filter" and "with_key" in node.arguments
            )
            return self._children[node] if is_passing else []

        steps = reached([source], following)
        return [node for node in self._children if node in steps]

    def check(self, columns: Columns) -> None:
        """Check the records that were read from one partition."""
        topic, keys = columns.topic, columns.keys or []
        if topic in self._tables and has_none(keys):
            warn_of_missing_keys(topic, keys.count(None))
        if topic in self._checked:
            return
        self._checked.add(topic)
        if topic in self._keyed_steps and topic not in self._tables and keys.count(None) == len(columns):
            message = f"its records have no keys, so {self._keyed_steps[topic]!r} drops them"
            pitfalls.warn("records-without-keys", f"{self._subject}, topic {topic!r}", message, count=0)
