"""Convert polled records to those that a sink receives.

built-in sink:  registered schemas, SQL's types --> predicate, transform --> the topic's description,
                                                                             a view's grouping columns
function:       the formats of handles          --> predicate, transform
"""

import re
from collections.abc import Callable
from contextlib import suppress
from itertools import groupby
from operator import attrgetter
from typing import Final, NamedTuple, cast

import msgspec

from streamlog.client.record_serdes import bound_deserializer, declared_deserializers, record_deserializer
from streamlog.client.services.schema_presence import has_remote_registry, may_have_schemas
from streamlog.connectors.running.copied_tables import CopiedTables
from streamlog.connectors.running.decided_records import with_decided_types
from streamlog.connectors.running.described_records import DescribedRecords
from streamlog.connectors.running.group_columns import with_group_columns
from streamlog.connectors.running.key_layouts import KeyLayouts
from streamlog.connectors.running.schema_headers import plain_key
from streamlog.connectors.running.sink import CustomSink, Sink
from streamlog.errors import DeserializationError
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.handles import Handle
lazy from streamlog.client.services.sql_exports import SqlExport
lazy from streamlog.connectors.running.key_forms import KeyForms
lazy from streamlog.connectors.running.key_scales import KeyScales
lazy from streamlog.connectors.running.refusals import Refusal, Refusals
lazy from streamlog.connectors.running.registered_records import decoded_records
lazy from streamlog.connectors.running.sink_readings import SinkReadings
lazy from streamlog.record import Record
lazy from streamlog.schemas.opening import remote_registry
lazy from streamlog.schemas.registry import Registry, registry_of
lazy from streamlog.schemas.remote import RemoteRegistry

_UNDECODED: Final = re.compile("[\udc80-\udcff]")


class Converted(NamedTuple):
    """A batch for a sink. Rejected records have their stored bytes, which their dead letters keep."""

    records: "list[Record]"
    originals: "list[Record]"
    """The stored form of each record. A list of pairs would trigger full garbage collections."""
    undecodable: "list[Refusal]"
    failed: "list[Refusal]"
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
        forms: KeyForms,
        registry_url: str | None,
    ) -> None:
        self._cluster = cluster
        self._sink = sink
        self._refusals = refusals
        self._readings = readings
        sink.stops_at_misfits = refusals.policy.stops(ValueError("a value does not fit its column"))
        self._forms = forms
        self._key_layouts = KeyLayouts(forms)
        self._registry_url = None if has_remote_registry(cluster) else registry_url
        self._named_registry: Registry | None = None
        self._key_scales: dict[Registry, KeyScales] = {}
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

    def close(self) -> None:
        """Release connections. The conversion may be used again."""
        if self._named_registry is not None:
            cast("RemoteRegistry", self._named_registry).close()
        self._named_registry = None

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
        rekeyed = set()
        if sql is not None and not self._refusals.is_passthrough:
            changes = zip(originals, records, arguments, strict=True)
            rekeyed = {id(stored) for stored, result, argument in changes if result.key != argument.key}
        if self._uses_descriptions and self._needs_descriptions(polled):
            for topic, described in self._described.items():
                described.check_batch([record for record in originals if record.topic == topic])
            records, originals = _each(self._with_description, originals, undecodable, records, arguments)
            for topic, described in self._described.items():
                if self._sink.keeps_positions:
                    self._readings.note_undeclared(topic, described.undeclared)
                described.undeclared.clear()
        if self._uses_descriptions:
            records = _in_utf8(records)
            if sql is not None:
                records = self._with_group_columns(records, originals, rekeyed, sql)
        return Converted(records, originals, undecodable, failed)

    def _with_group_columns(
        self, records: list[Record], originals: list[Record], rekeyed: set[int], sql: SqlExport
    ) -> list[Record]:
        """Convert the rows of views, except those whose originals are in `rekeyed` by their `id`."""
        topics = filter(self._readings.has_group_columns, self._described)
        views = {topic: view for topic in topics if (view := sql.view_keys(topic))}
        if not views:
            return records
        by_route: dict[tuple[str, str], list[int]] = {}
        for at, (record, stored) in enumerate(zip(records, originals, strict=True)):
            if stored.topic in views and stored.key is not None and id(stored) not in rekeyed:
                by_route.setdefault((stored.topic, record.topic), []).append(at)
        records = list(records)
        for (topic, _), places in by_route.items():
            rows, keys = [records[at] for at in places], [originals[at].key for at in places]
            for at, row in zip(places, with_group_columns(self._sink, views[topic], rows, keys), strict=True):
                records[at] = row
        return records

    def identities(self, records: list[Record]) -> list[bytes | None]:
        """Return a value for each record's key that is equal for all its spellings."""
        keys = [record.key for record in records]
        has_schemas = self._registry_url or may_have_schemas(self._cluster)
        if not has_schemas and not any(key and key[0] in b'{"' for key in keys):
            return keys
        decoded = originals = [msgspec.structs.replace(record, value=None) for record in records]
        indexes = {id(record): at for at, record in enumerate(originals)}
        if has_schemas:
            decoded, originals = self._without_schemas(originals, "json", [])
        for record, original in zip(self._key_layouts.aligned(decoded), originals, strict=True):
            keys[indexes[id(original)]] = None if record.key is None else plain_key(record, is_canonical=True)
        return keys

    def _decoded(
        self, records: list[Record], sql: SqlExport | None, refused: list[Refusal]
    ) -> tuple[list[Record], list[Record]]:
        """Return the arguments of the transform, and their originals."""
        if self._deserializers:
            return _each(self._deserialized, records, refused)
        reads = self._sink.reads
        decoded = originals = records
        if reads in ("json", "columns") and (self._registry_url or may_have_schemas(self._cluster)):
            decoded, originals = self._without_schemas(records, reads, refused)
        decoded = self.tables.completed(decoded)
        if reads == "columns":
            decoded = with_decided_types(self._cluster, decoded)
        if reads == "columns" and sql is not None:
            decoded = sql.with_types(decoded)
        if self._sink.stores_keys_as_text:
            decoded = self._key_layouts.aligned(decoded)
        self._forms.save()
        return decoded, originals

    def _without_schemas(
        self, records: list[Record], reads: str, refused: list[Refusal]
    ) -> tuple[list[Record], list[Record]]:
        """Decode registered data with the registry of each topic."""
        own = registry_of(self._cluster)
        if self._registry_url and self._named_registry is None:
            self._named_registry = remote_registry({"schema_registry_url": self._registry_url})
        decoded: list[Record] = []
        originals: list[Record] = []
        for topic, run in (
            groupby(records, attrgetter("topic")) if self._named_registry else [("", iter(records))]
        ):
            registry = self._named_registry or own
            if registry is not own and any(own.latest(f"{topic}-{part}") for part in ("key", "value")):
                registry = own
            scales = self._key_scales.setdefault(registry, KeyScales(self._forms, registry))
            converted, kept = decoded_records(registry, list(run), reads, refused, scales)
            decoded += converted
            originals += kept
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
            else DescribedRecords(now)
            for topic, now in self._readings.current({record.topic for record in polled}).items()
        }
        for topic, described in self._described.items():
            if described.description.key_columns:
                self._sink.expect_key_fields(topic)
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


def _in_utf8(records: list[Record]) -> list[Record]:
    """Escape the bytes of values that are not UTF-8, as SQL shows them. JSON with such bytes remains JSON."""
    with suppress(UnicodeDecodeError, TypeError):  # a transform may have returned a string
        if all(map(bytes.decode, filter(None, map(attrgetter("value"), records)))):
            return records
    return [
        msgspec.structs.replace(record, value=_escaped(record.value))
        if isinstance(record.value, bytes)
        else record
        for record in records
    ]


def _escaped(value: bytes) -> bytes:
    text = value.decode("utf-8", "surrogateescape")
    document = _UNDECODED.sub(lambda match: rf"\\x{ord(match[0]) & 0xFF:02x}", text).encode()
    with suppress(msgspec.DecodeError, RecursionError):
        msgspec.json.decode(document, type=msgspec.Raw)
        return document
    return value.decode("utf-8", "backslashreplace").encode()
