"""Reread a sink's topics, and report the records that they lost before the sink read them."""

from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from functools import partial
from typing import Final

from streamlog import pitfalls
from streamlog.client.cluster_core import is_remote
from streamlog.client.consuming.consumer import engine_of
from streamlog.client.declarations.holds import end_of_hold
from streamlog.client.groups.consumer_group import SINK_PREFIX
from streamlog.client.groups.resent_copies import records_for
from streamlog.client.reading.missed_tombstones import Missed, has_record_since, missed_by, note_harmless_ends
from streamlog.client.services.derived_topics import readable_config
from streamlog.connectors.running.schema_headers import value_schema
from streamlog.connectors.running.sink import Sink
from streamlog.connectors.running.sink_positions import current_positions
from streamlog.errors import ConnectorError, IllegalStateError
from streamlog.errors.wording import plural
from streamlog.files.json_paths import fields_of
from streamlog.values.described_values import UNDECODABLE, readable
from streamlog.values.descriptions import TABLE, Description
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.connectors.running.connector import Connector
lazy from streamlog.record import Record, TopicPartition

POLL_SECONDS: Final = 0.25
_KEEP_ROWS: Final = "or keep those rows with --append (append=True)"


class SinkHistory:
    """The records in one connector's topics."""

    def __init__(
        self,
        connector: Connector,
        stored_offset: Callable[[TopicPartition], int],
        prepare: Callable[[list[Record]], list[Record]],
    ) -> None:
        """Create the history. `prepare` converts polled records to those that the sink receives."""
        self._connector = connector
        self._cluster = connector.cluster
        self._stored_offset = stored_offset
        self.prepare = prepare
        self.topics = connector.topics

    def batches(
        self, only_written: bool = True, *, positions: Mapping[str, int] | None = None
    ) -> Iterator[list[Record] | None]:
        """Yield the records before the stored positions, or else all of them. `None` represents deleted ones."""
        # The sink's own positions include what it has written since they were loaded.
        present = current_positions(positions or {}).values()
        with self._consumer() as consumer:
            for tp, last in consumer.end_offsets(self._partitions(*self._connector.topics)).items():
                prefix = f"{self._connector.name} {tp.topic}-{tp.partition} "
                offsets = [position.offset for position in present if position.place.startswith(prefix)]
                end = min(last, max(offsets, default=self._stored_offset(tp))) if only_written else last
                consumer.assign([tp])
                if end and consumer.beginning_offsets([tp])[tp]:
                    yield None
                if only_written:
                    yield from map(self.prepare, self._read(consumer, tp, end))
                while not (only_written or engine_of(consumer).ends.stop_at({tp: end})):
                    yield self.prepare(self._poll(consumer))

    def stored(self, tp: TopicPartition, start: int = 0, end: int | None = None) -> Iterator[list[Record]]:
        """Yield the unconverted records that a partition still has from `start` to `end`, or to its present end."""
        with self._consumer() as consumer:
            consumer.assign([tp])
            consumer.seek(tp, max(start, consumer.beginning_offsets([tp])[tp]))
            last = consumer.end_offsets([tp])[tp]
            end = last if end is None else min(end, last)
            # Also while the connector stops, since its last write needs them.
            while consumer.position(tp) < end:
                polled = consumer.poll(POLL_SECONDS, max_records=Sink.records_max)
                own = records_for(SINK_PREFIX + self._connector.name, polled)
                yield [record for record in own if record.offset < end]

    def row_with_default(self, description: Description, topic: str, name: str) -> Record | None:
        """Return a written row that lacks a field and now gets its default, as the sink would receive it."""
        for tp in self._partitions(topic):
            end = self._stored_offset(tp)
            rows: dict[bytes | None, Record] = {}
            for records in self.stored(tp) if end else ():
                lacking = [
                    record
                    for record in records
                    if record.offset < end and not _has_field(record, description, name)
                ]
                filled = {row.offset: row for row in self.prepare(lacking) if _has_default(row, name)}
                if filled and description.kind != TABLE:
                    return filled[min(filled)]
                for record in records:
                    rows.pop(record.key, None)
                    if record.offset in filled:
                        rows[record.key] = filled[record.offset]
            if rows:
                return next(iter(rows.values()))
        return None

    def check_start(self, has_position: Callable[[TopicPartition], object]) -> None:
        """Warn of each topic that is new to the sink, and whose first records have been deleted."""
        for topic in self._connector.topics:
            if any(map(has_position, self._partitions(topic))):
                continue
            count = sum(partition.log_start_offset for partition in self._cluster.topic(topic))
            if count and readable_config(self._cluster, topic).get("cleanup.policy") != "compact":
                message = f"its copy lacks up to {plural(count, 'record')} that the topic has already deleted"
                subject = f"connector {self._connector.name!r} on topic {topic!r}"
                pitfalls.warn("sink-starts-late", subject, message, count=0)

    def check_tombstones(self, sink: Sink, offsets: Mapping[TopicPartition, int]) -> None:
        """Raise `ConnectorError` if a sink that resumes at some offsets may have rows whose tombstones are gone."""
        if not sink.keeps_rows:
            return
        note_harmless_ends(self._cluster, SINK_PREFIX + self._connector.name, offsets)
        missed = {topic: self._missed(topic, offsets) for topic in self._connector.topics}
        if all(evidence is Missed.NOTHING for evidence in missed.values()):
            return
        if hasattr(sink, "count_other_rows"):
            counts = sink.count_other_rows(self.batches(only_written=False))
            for table, count in counts.items():
                if count is not None:
                    raise ConnectorError(
                        f"table {table!r} has {plural(count, 'row')} whose key is not in the topic. Compaction may "
                        f"have removed tombstones before they were read: {end_of_hold('sink')}. Drop the table to "
                        f"have it written again, {_KEEP_ROWS}"
                    )
            if not counts:
                return
            remedy = f"Drop {', '.join(f'table {table!r}' for table in counts)} to have it written again"
        else:
            remedy = "Empty the target and reset the connector to have it written again"
        for topic, evidence in missed.items():
            if evidence is Missed.TOMBSTONE:
                raise ConnectorError(
                    f"the target may have rows that were deleted, because compaction has removed tombstones of "
                    f"{topic!r} before they were read: {end_of_hold('sink')}. {remedy}, {_KEEP_ROWS}"
                )

    def _missed(self, topic: str, offsets: Mapping[TopicPartition, int]) -> Missed:
        offsets = {tp: offset for tp, offset in offsets.items() if tp.topic == topic and offset}
        if not offsets:
            return Missed.NOTHING
        group_id = SINK_PREFIX + self._connector.name
        missed = missed_by(self._cluster, group_id, topic, offsets, partial(self._has_read_since, offsets))
        if missed is Missed.SUSPECTED and is_remote(self._cluster) and not self._has_gaps(offsets):
            return Missed.NOTHING
        return missed

    def _has_gaps(self, offsets: Mapping[TopicPartition, int]) -> bool:
        """Return whether any later offset has no record, as that of a removed tombstone has not."""
        with self._consumer() as consumer:
            for tp, end in consumer.end_offsets(list(offsets)).items():
                consumer.assign([tp])
                consumer.seek(tp, offsets[tp])
                if sum(map(len, self._read(consumer, tp, end))) < end - offsets[tp]:
                    return True
        return False

    def _has_read_since(self, offsets: Mapping[TopicPartition, int], time_ms: int) -> bool:
        """Return whether the sink has written a record from this time or later."""
        with self._consumer() as consumer:
            return has_record_since(consumer, offsets, time_ms)

    def _read(self, consumer: Consumer, tp: TopicPartition, end: int) -> Iterator[list[Record]]:
        while consumer.position(tp) < end:
            yield [record for record in self._poll(consumer) if record.offset < end]

    def _poll(self, consumer: Consumer) -> list[Record]:
        if self._connector.is_stopping:
            raise IllegalStateError(f"connector {self._connector.name!r} was stopped")
        return consumer.poll(POLL_SECONDS, max_records=Sink.records_max)

    def _consumer(self) -> Consumer:
        return self._cluster.consumer(isolation_level="read_committed", auto_offset_reset="earliest")

    def _partitions(self, *topics: str) -> list[TopicPartition]:
        return [partition.topic_partition for name in topics for partition in self._cluster.topic(name)]


def _has_field(record: Record, description: Description, name: str) -> bool:
    with suppress(*UNDECODABLE):
        return name in fields_of(readable(record.value, description.value) or b"")
    return False


def _has_default(row: Record, name: str) -> bool:
    """Return whether a converted row has a field with a default. In a union, only some classes may have it."""
    schema = value_schema(row)
    return schema is not None and name in schema.defaults and name not in schema.omitted
