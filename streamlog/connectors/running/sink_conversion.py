"""Convert polled records to those that a sink receives.

built-in sink:  registered schemas, SQL's types --> predicate, transform --> the topic's description
function:       the formats of handles          --> predicate, transform
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cached_property
from typing import TYPE_CHECKING, NamedTuple

import msgspec

from streamlog.client.record_serdes import bound_deserializer, declared_deserializers, record_deserializer
from streamlog.client.services.schema_presence import may_have_schemas
from streamlog.connectors.running.copied_tables import CopiedTables
from streamlog.connectors.running.decided_records import with_decided_types
from streamlog.connectors.running.described_records import DescribedRecords
from streamlog.connectors.running.key_layouts import KeyLayouts
from streamlog.connectors.running.sink import CustomSink, Sink
from streamlog.errors import DeserializationError

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.client.handles import Handle
    from streamlog.client.services.sql_exports import SqlExport
    from streamlog.connectors.running.key_scales import KeyScales
    from streamlog.connectors.running.refusals import Refusal, Refusals
    from streamlog.connectors.running.sink_readings import SinkReadings
    from streamlog.record import Record


class Converted(NamedTuple):
    """A batch for a sink. Rejected records have their stored bytes, which their dead letters keep."""

    records: list[Record]
    originals: list[Record]
    """The stored form of each record. A list of pairs would trigger full garbage collections."""
    undecodable: list[Refusal]
    failed: list[Refusal]
    """The records for which the predicate or the transform has raised an error."""


class SinkConversion:
    """The conversion of one connector."""

    def __init__(
        self,
        cluster: Cluster,
        sink: Sink,
        topics: list[str | Handle],
        refusals: Refusals,
        readings: SinkReadings,
    ) -> None:
        self._cluster = cluster
        self._sink = sink
        self._refusals = refusals
        self._readings = readings
        sink.stops_at_misfits = refusals.policy.stops(ValueError("a value does not fit its column"))
        self._key_layouts = KeyLayouts(cluster)
        self.tables = CopiedTables(cluster, sink)
        self._described: dict[str, DescribedRecords] = {}
        takes_objects = isinstance(sink, CustomSink) and sink.reads is None
        self._deserializers = {
            option.removesuffix("_deserializer"): function
            for option, spec in declared_deserializers(topics if takes_objects else (), cluster).items()
            if (function := record_deserializer(bound_deserializer(spec, option, cluster), option))
        }

    @property
    def _uses_descriptions(self) -> bool:
        return self._sink.reads is not None and not isinstance(self._sink, CustomSink)

    @cached_property
    def _key_scales(self) -> KeyScales:
        from streamlog.connectors.running.key_scales import KeyScales

        return KeyScales(self._cluster)

    def start(self, topics: list[str]) -> None:
        """Choose how to read the topics, before the sink stores a position."""
        if self._uses_descriptions:
            self._readings.start(topics)

    def start_batch(self, polled: list[Record]) -> None:
        """Look up the defaults of added columns. Functions and sinks of raw bytes get rows as they were captured."""
        if self._uses_descriptions:
            self.tables.start_batch(polled)

    def converted(self, polled: list[Record], sql: SqlExport | None) -> Converted:
        """Convert a batch. `sql` has the types of the topics that SQL has declared."""
        undecodable: list[Refusal] = []
        failed: list[Refusal] = []
        decoded, originals = self._decoded(polled, sql, undecodable)
        records = arguments = decoded
        if not self._refusals.is_passthrough:
            stored = dict(zip(map(id, decoded), originals, strict=True))
            records = []
            arguments = []
            for result, argument in self._refusals.changed(decoded, failed):
                records.append(result)
                arguments.append(argument)
            originals = [stored[id(record)] for record in arguments]
            failed = [(stored[id(record)], error) for record, error in failed]
        if self._uses_descriptions and self._needs_descriptions(polled):
            for topic, described in self._described.items():
                described.check_batch([record for record in originals if record.topic == topic])
            records, originals = _each(self._with_description, originals, undecodable, records, arguments)
        return Converted(records, originals, undecodable, failed)

    def _decoded(
        self, records: list[Record], sql: SqlExport | None, refused: list[Refusal]
    ) -> tuple[list[Record], list[Record]]:
        """Return the arguments of the transform, and their originals."""
        if self._deserializers:
            return _each(self._deserialized, records, refused)
        reads = self._sink.reads
        decoded = originals = records
        if reads in ("json", "columns") and may_have_schemas(self._cluster):
            from streamlog.connectors.running.registered_records import decoded_records

            decoded, originals = decoded_records(self._cluster, records, reads, refused, self._key_scales)
        decoded = self.tables.completed(decoded)
        if reads == "columns":
            decoded = with_decided_types(self._cluster, decoded)
        if reads == "columns" and sql is not None:
            decoded = sql.with_types(decoded)
        if self._sink.stores_keys_as_text:
            decoded = self._key_layouts.aligned(decoded)
        return decoded, originals

    def _deserialized(self, record: Record) -> Record:
        parts = {part: deserialize(record) for part, deserialize in self._deserializers.items()}
        return msgspec.structs.replace(record, **parts)

    def _needs_descriptions(self, polled: list[Record]) -> bool:
        """Bring the descriptions up to date, and return whether any of them changes records."""
        known = self._described
        self._described = {
            topic: known[topic]
            if topic in known and known[topic].description == now
            else DescribedRecords(now, self._sink.omits_keys)
            for topic, now in self._readings.current({record.topic for record in polled}).items()
        }
        for described in self._described.values():
            self._sink.expect_untyped_decimals(described.untyped_decimals)
        return any(described.changes_records for described in self._described.values())

    def _with_description(self, stored: Record, record: Record, argument: Record) -> Record:
        described = self._described.get(stored.topic)
        return record if described is None else described.converted(record, argument, stored)


def _each(
    convert: Callable[..., Record], originals: list[Record], refused: list[Refusal], *others: list[Record]
) -> tuple[list[Record], list[Record]]:
    """Like `map`, but add undecodable records to `refused`. Return the results and their originals."""
    results = []
    kept = []
    for arguments in zip(originals, *others, strict=True):
        try:
            results.append(convert(*arguments))
            kept.append(arguments[0])
        except DeserializationError as error:
            refused.append((arguments[0], error))
    return results, kept
