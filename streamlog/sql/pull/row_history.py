"""Warn when a query reads the changes of a database table as if they were its current rows."""

from __future__ import annotations

from typing import Final

from streamlog import pitfalls
from streamlog.client.rows import ResultWarning
from streamlog.columns import Columns
from streamlog.files.change_headers import replaces_rows
from streamlog.files.column_types import types_of
from streamlog.sql import syntax
from streamlog.sql.columns.topic_source import TopicSource
from streamlog.sql.execution import warn
from streamlog.sql.formats import object_keys
from streamlog.sql.parsing.tree_transforms import parts_of
from streamlog.sql.persistent.catalogue.entries import quoted

_NAME: Final = "query-reads-history"
_OF_HISTORY: Final = ("HEADERS", "ROWOFFSET", "ROWTIME", "LATEST_BY_OFFSET", "EARLIEST_BY_OFFSET")
"""The columns and functions which show that a query is meant to read changes."""


class RowHistory:
    """The check of one source of a query."""

    def __init__(self, topic: TopicSource, source: syntax.TableReference, query: syntax.Query) -> None:
        self._topic = topic
        names = (part.name for part in parts_of(query) if isinstance(part, (syntax.Name, syntax.Call)))
        self.is_active = topic.first_change is not None and not (
            source.is_topic
            or pitfalls.is_ignored(_NAME)
            or any(name.upper() in _OF_HISTORY for name in names)
        )
        """Whether `inspect` needs further records, with their headers."""

    def inspect_all(self, table: str) -> None:
        """Read the topic up to its first update or delete, for the query of a new table."""
        for part in self._topic.records() if self.is_active else ():
            self.inspect(part, f"DROP TABLE {quoted(table)} DELETE TOPIC; ")
            if not self.is_active:
                return

    def inspect(self, part: Columns, undo: str = "") -> None:
        """Add a warning to the statement's result if one of these records updates or deletes rows."""
        if not self.is_active or not any(map(replaces_rows, set(part.headers or ()))):
            return
        self.is_active, name = False, self._topic.name
        subject, remedy = f"topic {name!r}", self._remedy(undo)
        message = "rows were updated or deleted, and the query also reads their earlier versions"
        pitfalls.record(_NAME, subject, message, count=0, remedy=remedy)
        warn([ResultWarning(pitfalls.describe(_NAME, subject, message, remedy), 0, name)])

    def _remedy(self, undo: str) -> str | None:
        """Return the remedy with a complete declaration, if the topic has a single table with a primary key."""
        topic = self._topic
        key, headers = topic.first_change or (None, ())
        keys = object_keys.key_names(key)
        if not keys or not set(keys) <= set(topic.inferred_fields):
            return None
        types = {name: str(type) for name, type in topic.inferred_fields.items()}
        if declared := types_of(headers):
            types |= {name: f"DECIMAL{digits}" for name, digits in declared.digits.items()}
        columns = ", ".join(
            f"{quoted(name)} {type}{' PRIMARY KEY' * (name in keys)}" for name, type in types.items()
        )
        return (
            f"For the current rows, repeat the statement after: {undo}CREATE TABLE {quoted(topic.name)} ({columns}); "
            f"for the history, write FROM TOPIC '{topic.name}'"
        )
