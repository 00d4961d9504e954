"""Warn when the input of a persistent `SELECT *` gains a field, which the query's columns do not include."""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING

from streamlog import pitfalls
from streamlog.files.log_lines import FORMATS, GENERIC, columns_of
from streamlog.sql import syntax
from streamlog.sql.columns.sampled_lines import LineSampler, sample_of
from streamlog.sql.columns.topic_source import OF_RECORDS
from streamlog.sql.formats.column_decoders import json_values
from streamlog.sql.formats.log_values import MAIN_COLUMNS
from streamlog.sql.lexer import quoted
from streamlog.sql.persistent.planner import query_of

if TYPE_CHECKING:
    from streamlog.columns import Columns
    from streamlog.sql.persistent.catalogue.entries import CatalogueEntry


def selects_all(entry: CatalogueEntry, columns: Collection[str]) -> bool:
    """Return whether a query selects these columns with `*`, which is stored as their quoted names."""
    text, items = entry.query or "", query_of(entry).select
    names = {
        item.expression.name for item in items if isinstance(item.expression, syntax.Name) and not item.alias
    }
    return (
        entry.into is None
        and bool(columns)
        and all(name in names and quoted(name) in text for name in columns)
    )


def warn_of_dropped(query: str, topic: str, fields: Collection[str], remedy: str | None = None) -> None:
    """Report the fields that a query's `*` does not include."""
    message = f"its * was expanded when it was created, so its results lack {', '.join(sorted(fields)):.200}"
    pitfalls.warn("star-omits-field", f"query {query}, topic {topic!r}", message, count=0, remedy=remedy)


class DroppedFields:
    """A check of a sample of the records in the undeclared topics that a query selects with `*`."""

    def __init__(self, entry: CatalogueEntry) -> None:
        self._name = entry.name
        self._known: dict[str, set[str]] = {}
        self._text_logs: set[str] = set()
        for topic, found in entry.found.items():
            is_format = isinstance(found, str) and found.partition("+")[0] in (*FORMATS, GENERIC)
            fields = list(found) if isinstance(found, dict) else columns_of(found) if is_format else []
            if fields and selects_all(entry, set(fields).difference(OF_RECORDS)):
                self._known[topic] = set(map(str.lower, fields))
                if is_format:
                    self._text_logs.add(topic)
        self._sampler = LineSampler(query_of(entry)) if self._known else None
        selected = query_of(entry).select if self._known else ()
        self._selected = {
            item.expression.name.lower() for item in selected if isinstance(item.expression, syntax.Name)
        }

    def check(self, columns: Columns) -> None:
        """Check records that were read, including the newest one."""
        topic = columns.topic
        if (known := self._known.get(topic)) is None or not columns.values:
            return
        rows = [] if topic in self._text_logs else json_values(sample_of(columns))
        objects = [row for row in rows if isinstance(row, dict)]
        if new := {name for row in objects for name in row if name.lower() not in known}:
            del self._known[topic]
            warn_of_dropped(self._name, topic, new)
        elif not objects or len(objects) < len(rows):
            self._check_lines(columns, known | self._selected)

    def _check_lines(self, columns: Columns, known: set[str]) -> None:
        """Check for the lines of other log layouts, whose columns even a new `*` would lack."""
        assert self._sampler is not None
        for line in () if "value" in known else self._sampler.lines(columns):
            omitted = line.columns - known
            if omitted and (
                columns.topic in self._text_logs if line.is_json else not omitted.isdisjoint(MAIN_COLUMNS)
            ):
                del self._known[columns.topic]
                remedy = "Add the columns of other log layouts after `*`, or add value for the whole line"
                warn_of_dropped(self._name, columns.topic, omitted, remedy)
                return
