"""Warn about input records that the steps which read them cannot use as the program expects."""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING, Final

from streamlog import pitfalls
from streamlog.client.reading.latest import warn_of_missing_keys
from streamlog.errors.wording import plural
from streamlog.files.column_types import DATES, ColumnTypes, types_of
from streamlog.streams.rows.batch import has_none
from streamlog.streams.rows.inspection import unconverted_fields
from streamlog.streams.rows.topology import Node, children_of, reached

if TYPE_CHECKING:
    from streamlog.columns import Columns
    from streamlog.streams.running.runnable import RunnableProgram

_PASSING: Final = ("stream", "filter", "peek", "merge", "split", "branch", "move", "convert_keys")
_KEEPING_KEYS: Final = (*_PASSING, "map", "flat_map", "batches")
_KEEPING_VALUES: Final = (*_PASSING, "rekey", "group_by", "group_by_key", "table", "to_table")
_NEEDING_KEYS: Final = ("group_by_key", "join", "to_table")
_TEXT_TYPES: Final = (*DATES, "time")
"""The column types whose cells functions often compare as text."""


class InputChecks:
    """The checks of one run."""

    def __init__(self, program: RunnableProgram) -> None:
        self._subject, topology = program.subject, program.topology
        self._children = children_of(topology.nodes)
        self._sources = [node for node in topology.nodes if node.topic is not None]
        self._tables = program.table_topics | {spec.table_topic for spec, _ in topology.stores.values()}
        self._keyed_steps = {
            source.topic: step
            for source in self._sources
            for step in self._readers(source, _KEEPING_KEYS)
            if step.kind in _NEEDING_KEYS and len(step.parents) == 1 + (step.kind == "join")
        }
        """A step that drops the records without a key, for each input that has one."""
        self._checked: set[str] = set()

    def _readers(self, source: Node, through: Collection[str]) -> list[Node]:
        """Return the steps that get a source's rows directly, or through some kinds of steps."""

        def following(node: Node) -> list[Node]:
            is_passing = node.kind in through and not (node.kind == "filter" and "with_key" in node.arguments)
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
        if columns.headers and (types := types_of(columns.headers[0])) is not None and not types.is_native:
            self._check_cells(topic, types)

    def _check_cells(self, topic: str, types: ColumnTypes) -> None:
        """Warn of the functions that compute with the cells of a CSV file, which they get as text."""
        typed = [name for name, kind in types.types.items() if kind not in _TEXT_TYPES]
        for source in self._sources:
            if source.topic != topic or source.format is None or source.format.name != "json":
                continue
            for step in self._readers(source, _KEEPING_VALUES):
                for function in step.functions:
                    if fields := unconverted_fields(function, typed, step.kind == "filter"):
                        message = (
                            f"its function gets {plural(len(fields), 'typed column')} of topic {topic!r} as "
                            f"text: {', '.join(fields)}"
                        )
                        pitfalls.warn("csv-cells-as-text", f"{self._subject}, {step!r}", message, count=0)
