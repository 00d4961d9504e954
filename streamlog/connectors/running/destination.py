"""Create and describe the topics of a source connector.

A topic is a table only while all of its records come from one source and have the same key columns. Each source
has one description per topic, which it replaces after a migration. Any other records are represented by
`_OTHER_RECORDS`, which counts as a second source. So are those whose keys a transform has changed.
"""

from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from functools import cache, partial
from itertools import islice
from typing import Final

import msgspec
from msgspec.structs import replace

from streamlog.client.declarations.descriptions import (
    declaration_of,
    declarations_of,
    describe,
    descriptions_of,
    source_tables_of,
    store_source_tables,
)
from streamlog.client.reading.newest_record import newest_record
from streamlog.client.services.internals import backend_of
from streamlog.connectors.running.committed_records import read_records
from streamlog.connectors.running.positions import stored_positions
from streamlog.connectors.running.row_descriptions import could_have_written, file_of
from streamlog.errors import ConnectorError, StreamlogError
from streamlog.files.column_types import types_of
from streamlog.values.descriptions import EVENTS, FILES, TABLE, Description, Encoding
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.reading.stored_keys import stored_keys
lazy from streamlog.connectors.running.declared_rows import DeclaredRows
lazy from streamlog.files.source_tables import SourceTable
lazy from streamlog.record import Record

TABLE_TOPIC: Final = {"retention.ms": "-1"}
"""The `topic_config` of a source of table rows. Compaction would reject rows without keys, and remove history."""
SAMPLE_RECORDS: Final = 1_000
"""The number of records per partition that are checked when a source first describes a topic."""
_OTHER_RECORDS: Final = Description(Encoding("bytes"), source="other records")


def create_topic(cluster: Cluster, name: str, config: Mapping[str, str] | None) -> None:
    """Create a source's topic, unless it exists."""
    if name not in cluster.topics:
        cluster.create_topic(name, config=config, exist_ok=True)


def _may_be_table(rows: Description) -> bool:
    return rows.has_versions or bool(rows.key_use)


class Destination:
    """The topics that one source writes to.

    Attributes:
        connector: The name under which the source's position is stored.
        topic: The connector's topic, which is only a prefix if the source names its topics.
        identity: The ID after which the source names external state; see `positions.identity_of`.
        is_transformed: Whether a user's function may change the records, so that their formats are unknown.
        checks_keys: Whether the connector passes the results of that function to `check_transformed`.
        converts_keys: Whether even stored keys get the spelling of a declared topic; see `positions.CHECKED`.
        misfits: The rows that the source itself has rejected since its last batch. It is None
            unless the error policy skips such rows.
    """

    def __init__(
        self,
        cluster: Cluster,
        connector: str,
        topic: str,
        identity: str,
        is_transformed: bool,
        converts_keys: bool = True,
    ) -> None:
        self.cluster = cluster
        self.connector = connector
        self.topic = topic
        self.identity = identity
        self.is_transformed = is_transformed
        self.checks_keys = False
        self.converts_keys = converts_keys
        self.misfits: list[tuple[Record, Exception]] | None = None
        self._described: dict[str, Description | None] = {}
        """The latest argument of `describe` for each topic ID."""
        self._rekeyed: set[str] = set()
        self._declared: dict[str, DeclaredRows | None] = {}

    def declared_rows(self, topic: str) -> DeclaredRows | None:
        """Return the conversion that a topic's declaration requires, if any. Raise if rows cannot be converted."""
        if topic not in self._declared:
            declared = declaration_of(self.cluster, topic)
            self._declared[topic] = None
            if declared and declared.key and declared.value:
                if declared.value.format == "schema" and not self.is_transformed:
                    raise ConnectorError(
                        f"topic {topic!r} is declared with a registered schema, which sources do not write; use "
                        "`streamlog produce` or another topic"
                    )
                if declared.value.format != "schema" and {declared.key.format, declared.value.format} != {
                    "bytes"
                }:
                    declarations = declarations_of(self.cluster, topic)
                    kept_keys = (
                        None if self.converts_keys else cache(partial(stored_keys, self.cluster, topic))
                    )
                    self._declared[topic] = DeclaredRows(
                        topic, declared.key, declared.value, declarations, kept_keys
                    )
        return self._declared[topic]

    def refresh_declarations(self) -> bool:
        """Discard the conversions of topics that were declared again, and return whether there were any."""
        outdated = [
            topic
            for topic, rows in self._declared.items()
            if rows and rows.declarations != declarations_of(self.cluster, topic)
        ]
        for topic in outdated:
            del self._declared[topic]
        return bool(outdated)

    def _holds_declared_rows(self, topic: str) -> bool:
        rows = self.declared_rows(topic)
        return rows is not None and rows.holds_rows

    def open_table(self, name: str) -> str:
        """Create a topic that keeps all rows of a table, or remove a retention that no user has set. Return its ID."""
        create_topic(self.cluster, name, TABLE_TOPIC)
        topic = self.cluster.topic(name)
        config = topic.config
        expires = "delete" in config.get("cleanup.policy", "") and config.get("retention.ms", "-1") != "-1"
        if (
            expires
            and "retention.ms" not in topic.config_overrides
            and not backend_of(self.cluster).config.has_retention
        ):
            topic.alter_config(TABLE_TOPIC)
        return topic.topic_id

    def check_not_renamed(self, topic: str, location: tuple[str, str] | None) -> None:
        """Raise `ConnectorError` if another connector has copied a table that this one is about to start on."""
        if location is None or self.is_transformed or topic not in self.cluster.topics:
            return
        sources = [other for other in descriptions_of(self.cluster, topic) if other.source]
        earlier = {other.source for other in sources if other.location == location} - {self.connector}
        if not earlier:
            return
        # A description keeps its first name, so after a rename only a position has the current one.
        names = {name for name, _ in stored_positions(self.cluster)} & earlier
        if not names and len(sources) == 1:
            names = self._writers(topic) - {self.connector}
        for name in sorted(names):
            raise ConnectorError(
                f"connector {name!r} has already copied {location[1]} to topic {topic!r}. Continue under that name, "
                f"or run `streamlog connect delete {name}` to copy all rows again"
            )

    def describe(
        self, topic: str, rows: Description | None = None, *, deletes_old_keys: bool = False
    ) -> None:
        """Describe the records that the source is about to write. Repeating a call is cheap.

        Args:
            topic: An existing topic.
            rows: The description, or None if nothing is known. That matters only if the topic has another source.
            deletes_old_keys: Whether the source deletes its earlier rows when the key columns change.
        """
        topic_id = self.cluster.topic(topic).topic_id
        if (topic_id, rows) in self._described.items():
            return
        stored = descriptions_of(self.cluster, topic)
        if rows is None or not self.knows_keys(topic) or (self.is_transformed and not _may_be_table(rows)):
            self._describe_other_records(topic, stored)
        elif self._holds_declared_rows(topic):
            self._store(topic, replace(rows, key=None, value=None), stored, deletes_old_keys)
        else:
            self._store(topic, rows, stored, deletes_old_keys)
        self._described[topic_id] = rows

    def knows_keys(self, topic: str) -> bool:
        """Return whether the source may describe the keys. A transform's changes to them are then noticed."""
        return not self.is_transformed or (self.checks_keys and not declarations_of(self.cluster, topic))

    def check_transformed(self, pairs: Iterable[tuple[Record, Record]], names_topics: bool) -> None:
        """Stop describing a topic as a table if a transform has changed a key, or has given a tombstone a value."""
        for record, original in pairs:
            if record.key != original.key or (original.value is None and record.value is not None):
                topic = original.topic if names_topics else self.topic
                if topic not in self._rekeyed:
                    self._describe_other_records(topic, descriptions_of(self.cluster, topic))
                    self._rekeyed.add(topic)

    def _describe_other_records(self, topic: str, stored: Sequence[Description]) -> None:
        if any(other.source for other in stored) and not any(other.is_declared for other in stored):
            describe(self.cluster, topic, _OTHER_RECORDS)

    def describe_tables(self, topic: str, tables: list[SourceTable]) -> bool:
        """Store the columns of a described topic's tables, and return whether readers will use them.

        Call this after the tables' first rows were written. A sink takes a table without records for an empty one.
        """
        store_source_tables(self.cluster, topic, [] if self.is_transformed else tables)
        return source_tables_of(self.cluster, topic) == tables

    def is_only_source(self) -> bool:
        """Return whether the topic's records are the unchanged rows of this source, as far as that is described."""
        descriptions = descriptions_of(self.cluster, self.topic)
        return not self.is_transformed and sum(bool(description.source) for description in descriptions) == 1

    def written_columns(self) -> set[str]:
        """Return the fields of the topic's newest row, or none if they may not be the columns of the source."""
        if not self.is_only_source() or self._holds_declared_rows(self.topic):
            return set()
        if (record := newest_record(self.cluster, self.topic)) is not None:
            with suppress(msgspec.DecodeError, UnicodeError):
                return set(msgspec.json.decode(record.value, type=dict[str, msgspec.Raw]))
        return set()

    def written_types(self) -> Mapping[str, str]:
        """Return the column types of the topic's newest row, or none if they may not be those of the source."""
        record = newest_record(self.cluster, self.topic) if self.is_only_source() else None
        types = None if record is None else types_of(record.headers)
        return types.specs if types else {}

    def _store(
        self, topic: str, rows: Description, stored: Sequence[Description], deletes_old_keys: bool
    ) -> None:
        # Another connector may copy the same table without the transform. All files count as one source.
        location = None if self.is_transformed and rows.location != FILES else rows.location
        own = next(
            (
                description
                for description in stored
                if description.source == self.connector or description.location == location is not None
            ),
            None,
        )
        if own is None:
            is_accounted_for = any(other.source or other.is_declared for other in stored)
            is_mixed = not is_accounted_for and self._has_other_records(topic, rows)
        else:
            has_new_format = own.key and rows.key and own.key.format != rows.key.format
            has_new_keys = has_new_format or own.key_columns != rows.key_columns
            is_mixed = bool(has_new_keys) and not deletes_old_keys and any(self.cluster.topic(topic).read())
        if is_mixed and not self._holds_declared_rows(topic):  # converted keys all have the declared format
            describe(self.cluster, topic, _OTHER_RECORDS)
        rows = replace(rows, source=self.connector if own is None else own.source)
        if self.is_transformed:
            rows = replace(rows, key=None, value=None, location=location, has_row_keys=False)
        if rows != own:
            describe(self.cluster, topic, rows, replaces_own=True)

    def _has_other_records(self, topic: str, rows: Description) -> bool:
        """Return whether a topic that no source has described has records that this connector did not write."""
        sample = [
            record
            for partition in self.cluster.topic(topic)
            for record in islice(read_records(self.cluster, partition.topic_partition), SAMPLE_RECORDS)
        ]
        if not sample or rows.location == FILES:
            return not all(
                file_of(record) and (record.key is None) == (rows.key is None) for record in sample
            )
        is_only_writer = self._writers(topic) == {self.connector}
        return not is_only_writer or not all(could_have_written(rows, record) for record in sample)

    def _writers(self, topic: str) -> set[str]:
        """Return the connectors that have a position for a topic."""
        return {
            name
            for (name, written), position in stored_positions(self.cluster).items()
            if written == topic
            or f"topic {topic}" in position
            or (name, written) == (self.connector, self.topic)
        }


def kind_in_sql(cluster: Cluster, topic: str) -> str | None:
    """Return `TABLE` or `EVENTS` if SQL has a table or stream on a topic."""
    with suppress(StreamlogError):  # the user may not be allowed to read SQL's catalogue
        for kind, statement in (TABLE, "SHOW TABLES"), (EVENTS, "SHOW STREAMS"):
            if any(row["topic"] == topic for row in cluster.sql(statement)):
                return kind
    return None
