"""Warn when a query reads the changes of a table as if they were its current rows, or the reverse.

The changes of a database table have a header that marks updates and deletes. In a compacted topic, and in the
output of a streams table, a record replaces the earlier one with its key. A described table is normally read as
its current rows instead; see `persistent.catalogue.readings`.
"""

from __future__ import annotations

from collections.abc import Container, Iterable, Iterator
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import msgspec

from streamlog import pitfalls
from streamlog.client.declarations.descriptions import descriptions_of
from streamlog.client.reading.compacted_offsets import is_compacted_after
from streamlog.client.services.derived_topics import readable_config
from streamlog.client.services.flow_registry import components
from streamlog.columns import Columns
from streamlog.errors import SqlError, StreamlogError
from streamlog.files.change_headers import replaces_rows
from streamlog.files.column_types import types_of
from streamlog.sql import syntax
from streamlog.sql.columns.topic_source import TopicSource
from streamlog.sql.execution import warn_by_name
from streamlog.sql.formats import object_keys
from streamlog.sql.lexer import quoted
from streamlog.sql.persistent.catalogue.added_versions import added_versions_advice
from streamlog.sql.persistent.catalogue.readings import (
    HISTORY_WARNING,
    asks_for_changes,
    reads_changes_for_rowtime,
)
from streamlog.sql.persistent.common.volatility import is_clock
from streamlog.values.descriptions import TABLE

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster

_KEYS_MAX: Final = 100_000
"""The number of keys whose updates are detected."""


class RowHistory:
    """The check of one source of a query."""

    def __init__(
        self,
        cluster: Cluster,
        topic: TopicSource,
        source: syntax.TableReference,
        query: syntax.Query,
        is_pull: bool = False,
    ) -> None:
        self._topic = topic
        self._is_described_table = topic.reading is not None and topic.reading.description.kind == TABLE
        self.fields: set[str] = set()
        """The parts of the records that `inspected` needs. It is empty if there is nothing to check."""
        self._is_for_rowtime = False
        """Whether that pseudo-column has turned a described table into its changes."""
        self._versions_advice: tuple[str, str] | None = None
        """The message and the remedy, if an aggregate gets the changes of a table."""
        self._cluster = cluster
        self._asks_for_past = is_pull and source.as_of is not None and not is_clock(source.as_of)
        """Whether the query asks for the rows of an earlier time, which a pull query does not look up."""
        if self._asks_for_past:
            self.fields = {"key", "value"}
        if topic.has_definition or topic.is_table or source.is_topic or source.as_of is not None:
            return
        if pitfalls.is_ignored(HISTORY_WARNING):
            return
        if asks_for_changes(query):
            self._is_for_rowtime = self._is_described_table and reads_changes_for_rowtime(query)
            self.fields = {"key", "value"} if self._is_for_rowtime else set()
            self._watch_aggregates(source, query)
            return
        if topic.first_change is not None:
            self.fields = {"headers"}
        elif topic.reading is not None and topic.reading.description.is_declared:
            self._watch_aggregates(source, query)
        elif topic.has_keys and (self._is_described_table or _holds_table(cluster, topic.name)):
            self.fields = {"key"}
        elif topic.has_keys:
            self._watch_aggregates(source, query)

    def _watch_aggregates(self, source: syntax.TableReference, query: syntax.Query) -> None:
        if not self.fields:
            self._versions_advice = added_versions_advice(self._topic, source, query)
            self.fields = {"key"} if self._versions_advice else set()

    def inspect_all(self, table: str) -> None:
        """Read the topic up to its first update or delete, for the query of a new table."""
        parts = self._topic.records() if self.fields else ()
        for _ in self.inspected(parts, f"DROP TABLE {quoted(table)} DELETE TOPIC; "):
            if not self.fields:
                return

    def check_joined(self, stream: str) -> None:
        """Warn if a new stream is joined with the changes of a table, each of which would repeat its records."""
        if self.fields and self._is_described_table and not (self._is_for_rowtime or self._versions_advice):
            message = (
                "the join reads every version of a row, so an update of the table repeats earlier results"
            )
            self._warn(f"DROP STREAM {quoted(stream)} DELETE TOPIC; ", message)

    def inspected(self, parts: Iterable[Columns], undo: str = "") -> Iterator[Columns]:
        """Yield the records, and add a warning to the statement's result if one updates or deletes rows.

        Raises:
            SqlError: One does, and a pull query asks for the rows of an earlier time.
        """
        earlier_keys: set[bytes] = set()
        if self._asks_for_past and self._has_lost_versions():
            raise self._past_error()
        for part in parts:
            if self._replaces_rows(part, earlier_keys):
                if self._asks_for_past:
                    raise self._past_error()
                self._warn(
                    undo, "rows were updated or deleted, and the query also reads their earlier versions"
                )
            yield part

    def _replaces_rows(self, part: Columns, earlier_keys: set[bytes]) -> bool:
        if "key" not in self.fields:
            return "headers" in self.fields and any(map(replaces_rows, set(part.headers or ())))
        keys = list(filter(None, part.keys or ()))
        is_repeated = len(set(keys)) < len(keys) or not earlier_keys.isdisjoint(keys)
        if len(earlier_keys) < _KEYS_MAX or self._asks_for_past:
            earlier_keys.update(keys)
        return is_repeated or ((self._is_for_rowtime or self._asks_for_past) and None in (part.values or ()))

    def _has_lost_versions(self) -> bool:
        """Return whether compaction has removed records, which it does only to rows that have changed."""
        partitions = self._cluster.topic(self._topic.name).partitions
        return any(
            is_compacted_after(self._cluster, partition.topic_partition, 0) for partition in partitions
        )

    def _past_error(self) -> SqlError:
        return SqlError(
            f"a pull query cannot look up {self._topic.name} FOR SYSTEM_TIME AS OF an earlier time, because its rows "
            "were updated or deleted. For the rows as of each record's time, run the query with CREATE STREAM ... AS "
            "or CREATE TABLE ... AS, and select from that. For the current rows, omit the clause"
        )

    def _warn(self, undo: str, message: str) -> None:
        self.fields = set()
        name = self._topic.name
        subject = f"topic {name!r}"
        remedy = None
        # A persistent query, which has an `undo`, cannot read FROM TOPIC.
        history = (
            f"read a stream from CREATE STREAM changes WITH (kafka_topic='{name}')"
            if undo
            else f"write FROM TOPIC '{name}'"
        )
        if self._versions_advice:
            message, remedy = self._versions_advice
        elif self._is_for_rowtime:
            message = "the query uses rowtime, so it also reads the table's replaced and deleted rows"
            subquery = (
                f", or write FROM (SELECT *, rowtime FROM TOPIC '{name}' QUALIFY ROW_NUMBER() OVER (PARTITION BY "
                "rowkey ORDER BY rowoffset DESC) = 1 AND rowvalue IS NOT NULL)"
            )
            remedy = f"For the history, {history}. For the current rows, omit rowtime"
            remedy += "" if undo else subquery
        elif declaration := self._declaration():
            remedy = (
                f"For the current rows, repeat the statement after: {undo}CREATE TABLE {quoted(name)} {declaration}; "
                f"for the history, {history}"
            )
        warn_by_name(HISTORY_WARNING, subject, message, name, remedy)

    def _declaration(self) -> str | None:
        """Return the columns and options of CREATE TABLE, if the topic has a single table with a primary key."""
        topic = self._topic
        types = {name: str(type) for name, type in topic.inferred_fields.items()}
        if topic.first_change is None:
            return self._declaration_by_record_key(types)
        key, headers = topic.first_change
        keys = object_keys.key_names(key)
        if not keys or not set(keys) <= set(types):
            return None
        if declared := types_of(headers):
            types |= {name: f"DECIMAL{digits}" for name, digits in declared.digits.items()}
        return _column_list(types, keys)

    def _declaration_by_record_key(self, types: dict[str, str]) -> str | None:
        topic = self._topic
        key = {topic.key_name: "STRING"}
        if types:
            return _column_list(key | types, key)
        if topic.value_columns:  # The values have a schema, or are log lines.
            return None
        values = (value for part in topic.records() for value in part.values or () if value)
        try:
            msgspec.json.decode(next(values, b""))
        except (msgspec.DecodeError, ValueError):
            return _column_list(key | {"value": "STRING"}, key) + " WITH (value_format='KAFKA')"
        return _column_list(key | {"value": "ANY"}, key) + " WITH (wrap_single_value=false)"


def _column_list(types: dict[str, str], keys: Container[str]) -> str:
    columns = (f"{quoted(name)} {type}{' PRIMARY KEY' * (name in keys)}" for name, type in types.items())
    return f"({', '.join(columns)})"


def _holds_table(cluster: Cluster, topic: str) -> bool:
    """Return whether a topic is compacted, or an application or import writes a table to it."""
    with suppress(StreamlogError):  # The user may not be allowed to read the descriptions.
        if any(source.has_row_keys for source in descriptions_of(cluster, topic)):
            return True
        return "compact" in readable_config(cluster, topic).get("cleanup.policy", "") or any(
            topic in component.tables for component in components(cluster).values()
        )
    return False
