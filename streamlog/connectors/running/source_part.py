"""Exactly-once copying from a single source, by committing records and position in one transaction.

    fence previous producer --> read position --> source(position) --> (records, position) --> transaction
                                                         ^                                          |
                                                         +------------------ repeat <---------------+

Invariant: the position is read after fencing, so a worker that was presumed dead cannot write afterward.
"""

from collections.abc import Iterator
from typing import Any, Final, Self

from msgspec.structs import replace

from streamlog.client.handles import Handle, formats_of, name_of
from streamlog.client.producing.failures import rejection_of
from streamlog.client.services.internals import internal_producer, is_remote
from streamlog.connectors.running.destination import TABLE_TOPIC, Destination, create_topic
from streamlog.connectors.running.first_imports import FirstImports
from streamlog.connectors.running.positions import TOPIC, Position, Positions, wait_until_stable
from streamlog.connectors.running.refusals import PRODUCE, TRANSFORMATION, Refusal, Refusals
from streamlog.connectors.running.source import Batch, Deletions, Source, SourceFunction, as_source
from streamlog.errors import RecordTooLargeError, SerializationError, StreamlogError
from streamlog.record import NO_TIMESTAMP, Record
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.services.record_sizes import any_size
lazy from streamlog.client.topics.topic_records import TopicRecords

PREFIX: Final = "connect-"
"""The prefix of transactional IDs. A new connector fences any earlier one with the same name."""
REQUEST_BYTES_MIN: Final = 1 << 20
REQUEST_BYTES_MAX: Final = (1 << 24) + (1 << 16)
"""The range within which the producer of a file source adopts the topic's size limit: up to 16 MiB and headers."""
IMPORT_OPTIONS: Final = {"compression_level": 1, "batch_size": 500_000, "linger_ms": 1_000}
"""The producer's options for a topic as an import creates it. Each commit sends its batches immediately."""


class SourcePart:
    """Copy from one source into a topic, one batch at a time."""

    def __init__(
        self,
        cluster: Cluster,
        name: str,
        topic: str | Handle,
        refusals: Refusals,
        source: SourceFunction,
        is_transformed: bool = False,
    ) -> None:
        """Fence the previous producer. Call `start` before `write`."""
        self._cluster = cluster
        self._name = name
        formats = None if isinstance(source, Source) else formats_of(topic)  # built-in sources yield bytes
        self._topic = topic = name_of(topic)
        self._typed = None if formats is None else TopicRecords(cluster, topic, formats)
        self._is_transformed = is_transformed
        self._checks_keys = is_transformed and isinstance(source, Source)
        self.source = as_source(source)
        self._reporter = self.source.reporter
        self._refusals = refusals
        self._positions = Positions(cluster, name, topic, is_built_in=isinstance(source, Source))
        self._first_imports = FirstImports(cluster, name)
        self._is_first_pass = False
        """Whether the source has started without a position, and has had more to copy ever since."""
        self._batches: Iterator[Batch] | None = None
        self._originals: dict[int, Record] = {}
        """The source's record for each transformed record of the current batch, by `id`."""
        own_config = self.source.topic_config or {}
        is_import = TABLE_TOPIC.items() <= own_config.items() and dict(
            cluster.topic(topic).config_overrides
        ) in (own_config, TABLE_TOPIC)
        options: dict[str, Any] = {}
        if is_import:  # Only gzip is built into every Kafka client. The listener converts zstd for them.
            options = {**IMPORT_OPTIONS, "compression": "gzip" if is_remote(cluster) else "zstd"}
        if self._reporter is not None:
            allowed = int(cluster.topic(topic).config.get("max.message.bytes", 0))
            options["max_request_size"] = min(max(allowed, REQUEST_BYTES_MIN), REQUEST_BYTES_MAX)
        self._bytes_max: int = options.get("max_request_size", REQUEST_BYTES_MIN)
        if refusals.policy.dead_letters is not None:  # a letter has the whole record, however large
            options |= any_size(cluster)
        self._producer = internal_producer(cluster, transactional_id=PREFIX + name, **options)

    def start(self) -> None:
        """Read the stored position and pass it to the source."""
        position = self._read_position()
        self._is_first_pass |= position is None
        identity = self._positions.identity
        destination = Destination(
            self._cluster,
            self._name,
            self._topic,
            identity,
            self._is_transformed,
            self._positions.converts_keys,
        )
        destination.checks_keys = self._checks_keys
        if not self._refusals.policy.stops(SerializationError("a row does not fit")):
            destination.misfits = []
        self.source.attach(destination)
        self._batches = iter(self.source(position))

    def replace_position(self, position: Position | None) -> None:
        """Store a position without starting the source."""
        self._read_position()
        self.write([], position)

    def _read_position(self) -> Position | None:
        wait_until_stable(self._cluster, self._name)
        return self._positions.read()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: Any) -> None:
        try:
            self._close_source()
        finally:
            self._producer.__exit__(*exception)

    def suspend(self) -> None:
        """Close the source if it sets `closes_when_paused`. The next `copy` starts it again."""
        if self.source.closes_when_paused:
            self._close_source()

    def _close_source(self) -> None:
        close = getattr(self._batches, "close", None)
        self._batches = None
        if close is not None:
            close()

    def copy(self) -> int | None:
        """Copy the next batch. Return its number of records, or `None` if the source is exhausted."""
        if self._batches is None:
            self.start()
        assert self._batches is not None
        batch = next(self._batches, None)
        if batch is None:
            self.on_caught_up()
            return None
        self.write(*batch)
        return len(batch[0])

    def on_caught_up(self) -> None:
        """Note that the source has nothing more to copy for now."""
        self._is_first_pass = False
        self._first_imports.finish()

    def write(self, records: list[Record], position: Position | None) -> None:
        """Write records and store the position in one transaction."""
        self._originals = {}
        refused: list[Refusal] = []
        is_deletion = isinstance(records, Deletions)
        if is_deletion:
            records = self._deletions(records)
        elif not self._refusals.is_passthrough:
            pairs = list(self._refusals.changed(records, refused))
            records = [record for record, _ in pairs]
            self._originals = {id(record): original for record, original in pairs}
            if self._checks_keys and self.source.destination is not None:
                self.source.destination.check_transformed(pairs, self.source.names_topics)
        if self._typed is not None:
            records = list(_serialized(self._typed, records, refused))
            refused = [(_as_letter(self._typed, record), error) for record, error in refused]
        elif self.source.needs_conversion and self.source.destination is not None and not is_deletion:
            records = self._converted(self.source.destination, records, refused)
        knows_origins = self._reporter is not None and self.source.needs_conversion
        self._refusals.check(refused, TRANSFORMATION, self._origin if knows_origins else None)
        if (destination := self.source.destination) and destination.misfits:
            refused, destination.misfits = refused + destination.misfits, []
        changes = self._positions.changes(position)
        if not (records or refused or changes):
            self._positions.stored(position)
            return
        imported = self._imported_topics(records)
        rejected = self._oversized(records)
        records = _without(records, rejected)
        try:
            self._commit(records, refused, rejected, changes)
        except StreamlogError as error:
            if rejection_of(error) is None:
                raise
            rejected += self._find_rejected(records)
            self._commit(_without(records, rejected), refused, rejected, changes)
        self._positions.stored(position)
        self._refusals.count += len(refused) + len(rejected)
        self._first_imports.after_write(imported)

    def _imported_topics(self, records: list[Record]) -> set[str]:
        """Return the topics for which a batch can be part of the first import. Any other batch ends those."""
        if not records:
            return set()
        if not self.source.is_import(records):
            self._first_imports.finish()
            return set()
        topics = {record.topic for record in records} if self.source.names_topics else {self._topic}
        for topic in topics if self.source.names_topics else ():
            create_topic(self._cluster, topic, self.source.topic_config)
        for topic in topics:
            self._first_imports.before_write(topic, self._is_first_pass or self.source.awaits_first_rows)
        return topics

    def _deletions(self, records: list[Record]) -> list[Record]:
        """Let the user's functions drop or rewrite tombstones, but keep the keys that they have already changed.

        A function that raises does not recognize its own spelling of a key, so that tombstone stays as it is.
        """
        failed = list[Refusal]()
        pairs = self._refusals.changed(records, failed)
        changed = [replace(record, key=original.key) for record, original in pairs]
        return changed + [record for record, _ in failed]

    def _converted(
        self, destination: Destination, records: list[Record], refused: list[Refusal]
    ) -> list[Record]:
        """Convert the rows for declared topics, and add those that do not fit to `refused`."""
        names_topics = self.source.names_topics
        topics = {record.topic for record in records} if names_topics else {self._topic}
        if not any(map(destination.declared_rows, topics)):
            return records
        converted = []
        originals = {}
        misfits = list[Refusal]()
        for record in records:
            rows = destination.declared_rows(record.topic if names_topics else self._topic)
            try:
                converted.append(record if rows is None else rows.convert(record, self.source.has_cells))
                originals[id(converted[-1])] = self._originals.get(id(record), record)
            except SerializationError as error:
                misfits.append((record, error))
        if misfits and destination.refresh_declarations():  # a newer class may read them
            return self._converted(destination, records, refused)
        refused += misfits
        self._originals |= originals
        return converted

    def _origin(self, record: Record) -> str:
        """Return the location in the input of a record, which may have been transformed or converted."""
        assert self._reporter is not None
        return self._reporter.origin(self._originals.get(id(record), record))

    def _oversized(self, records: list[Record]) -> list[Refusal]:
        """Find the values that exceed the size limit, which is much cheaper than bisecting."""
        limit = self._bytes_max
        if self._reporter is None or (self._refusals.is_passthrough and not self._reporter.may_exceed(limit)):
            return []
        return [
            self._reject(record, RecordTooLargeError("the record is too large"))
            for record in records
            if record.value and len(record.value) > limit
        ]

    def _reject(self, record: Record, error: Exception) -> Refusal:
        """Apply the error policy to a record that the topic rejects. Raise if it is not tolerated."""
        if self._reporter is not None and isinstance(error, RecordTooLargeError):
            origin = self._origin(record)
            reason = (
                f"{len(record.value or b'')} bytes are too large for topic {self._topic!r}; its "
                f"max.message.bytes sets the limit, up to {REQUEST_BYTES_MAX >> 20} MiB"
            )
            error = RecordTooLargeError(f"{origin}: {reason}", topic=self._topic)
        self._refusals.check([(record, error)], PRODUCE)
        return record, error

    def _commit(
        self,
        records: list[Record],
        refused: list[Refusal],
        rejected: list[Refusal],
        changes: dict[bytes, bytes | None],
    ) -> None:
        with self._producer.transaction():
            self._send(records)
            self._refusals.keep(self._producer, refused, TRANSFORMATION)
            self._refusals.keep(self._producer, rejected, PRODUCE)
            if changes:
                self._producer.send_many(TOPIC, list(changes.items()))

    def _find_rejected(self, records: list[Record]) -> list[Refusal]:
        """Find the records that the topic rejects, by bisecting with transactions that are aborted."""
        transaction = self._producer.transaction()
        try:
            with transaction:
                self._send(records)
                self._producer.flush()
                transaction.abort()
            return []
        except StreamlogError as error:
            why = rejection_of(error)
            if why is None:
                raise
        if len(records) == 1:
            return [self._reject(records[0], why)]
        half = len(records) // 2
        return [*self._find_rejected(records[:half]), *self._find_rejected(records[half:])]

    def _send(self, records: list[Record]) -> None:
        if not self.source.names_topics:
            self._send_to(self._topic, records)
            return
        by_topic: dict[str, list[Record]] = {}
        for record in records:
            by_topic.setdefault(record.topic, []).append(record)
        for topic, some in by_topic.items():
            create_topic(self._cluster, topic, self.source.topic_config)
            self._send_to(topic, some)

    def _send_to(self, topic: str, records: list[Record]) -> None:
        timestamps = [record.timestamp for record in records]
        missing = timestamps.count(NO_TIMESTAMP)
        if 0 < missing < len(records) or [record for record in records if record.partition >= 0]:
            self._producer.send_many(topic, records)
            return
        self._producer.send_columns(
            topic,
            [record.value for record in records],
            [record.key for record in records],
            headers=[record.headers for record in records],
            timestamps=None if missing else timestamps,
        )


def _serialized(topic: TopicRecords, records: list[Record], refused: list[Refusal]) -> Iterator[Record]:
    """Yield typed records as bytes, and add those that do not fit the topic's types to `refused`."""
    for record in records:
        try:
            data = topic.serialized(record.value, record.key, record.headers)
        except SerializationError as error:
            refused.append((record, error))
        else:
            yield replace(record, key=data.key, value=data.value, headers=data.headers)


def _as_letter(topic: TopicRecords, record: Record) -> Record:
    """Serialize a rejected record. If that is impossible, describe its key and value as text."""
    key, value = (None if part is None else repr(part).encode() for part in (record.key, record.value))
    return next(_serialized(topic, [record], []), replace(record, key=key, value=value))


def _without(records: list[Record], rejected: list[Refusal]) -> list[Record]:
    ids = {id(record) for record, _ in rejected}
    return [record for record in records if id(record) not in ids] if ids else records
