"""Read and change the topic `_schemas`, which several processes may do at the same time.

All writers use one transactional id. Creating a producer fences the previous writer, so a change is committed
only if nothing else was committed after its writer read the topic. A fenced writer starts over.

Invariants:
 1. One id is never given to two schemas, and a change of several records applies entirely or not at all.
 2. A change is visible to every reader before `change` returns.
"""

import os
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Final

from streamlog import errors
from streamlog.client.services.derived_topics import COMPACTED, DerivedTopics
from streamlog.client.services.internals import backend_of, internal_producer, is_remote
from streamlog.client.services.schema_presence import TOPIC
from streamlog.errors.schemas import SchemaRegistryError, SchemaRegistryUnavailableError
from streamlog.record import TopicPartition
from streamlog.runtime import WARNING, Logger
from streamlog.schemas.rules import not_permitted
from streamlog.schemas.state import COUNTER_KEY, Change, State, with_counter
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.columns import Columns

OTHER_REGISTRY: Final = "schema-registry"
"""The group in which the instances of Confluent's registry and Karapace elect their writer."""
CLIENT_ID: Final = "streamlog-schemas"
TIMEOUT_MS: Final = 60_000
_POLL_MS: Final = 2
_BACKOFF_MS_MAX: Final = 1_000
_PARTITION: Final = TopicPartition(TOPIC, 0)
_CONFLICTS: Final = (
    errors.ProducerFencedError,
    errors.InvalidProducerEpochError,
    errors.InvalidProducerIdMappingError,
    errors.InvalidTxnStateError,
    errors.ConcurrentTransactionsError,
    errors.TransactionAbortableError,
)


class SchemaLog:
    """The topic and the state that it results in. Any thread may use it."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster, self._backend = cluster, backend_of(cluster)
        self.is_on_kafka = is_remote(cluster)
        self._reset()

    def _reset(self) -> None:
        self._pid, self._lock = os.getpid(), self._backend.runtime.lock()
        self._state, self._topic_id, self._position = State(), "", 0

    @property
    def exists(self) -> bool:
        """Whether anything has ever been registered or configured."""
        return TOPIC in backend_of(self._cluster).topics

    def read[T](self, inspect: Callable[[State], T]) -> T:
        """Call a function with the current state, which it must neither modify nor keep."""
        with self._using():
            self._refresh()
            return inspect(self._state)

    def change[T](self, decide: Callable[[State], tuple[T, list[Change]]]) -> T:
        """Call a function of `rules` with the current state, write its records, and return its result."""
        with self._using():
            self._refresh()
            result, changes = decide(self._state)
            if not changes:
                return result
            self._check_may_write()
            if not self.exists:
                DerivedTopics(self._cluster).create(TOPIC, 1, COMPACTED)
            runtime, backoff_ms = self._backend.runtime, 8
            deadline_ms = runtime.clock.monotonic_ms() + TIMEOUT_MS
            while True:
                try:
                    return self._write(decide, deadline_ms)
                except _CONFLICTS as error:
                    if isinstance(error.__cause__, errors.RecordTooLargeError):
                        raise SchemaRegistryError(
                            f"the schema cannot be stored: {error.__cause__}"
                        ) from error
                    if runtime.clock.monotonic_ms() >= deadline_ms:
                        raise _unavailable(error) from error
                runtime.waiter().wait(1 + runtime.random.randrange(backoff_ms))
                backoff_ms = min(2 * backoff_ms, _BACKOFF_MS_MAX)

    @contextmanager
    def _using(self) -> Iterator[None]:
        if self._pid != os.getpid():  # a thread of the parent process may have been using the state
            self._reset()
        with self._lock:
            try:
                yield
            except errors.StreamlogError as error:
                if error.retriable and not isinstance(error, SchemaRegistryError):
                    raise _unavailable(error) from error
                raise

    def _check_may_write(self) -> None:
        if self.is_on_kafka:
            raise errors.ReadOnlyError(
                "the schemas of a Kafka cluster can be changed only through its registry; pass "
                "schema_registry_url= to connect()"
            )
        backend_of(self._cluster).check_may_write("change the schema registry")
        if self._cluster.consumer_group(OTHER_REGISTRY).state not in ("Empty", "Dead"):
            raise not_permitted(
                f"another registry is using {TOPIC}, because the group {OTHER_REGISTRY!r} has members; make the "
                "change through that registry, or stop it"
            )

    def _write[T](self, decide: Callable[[State], tuple[T, list[Change]]], deadline_ms: int) -> T:
        with internal_producer(self._cluster, transactional_id=TOPIC, client_id=CLIENT_ID) as producer:
            # The markers of the previous writer's transaction may still be on their way.
            self._catch_up(self._cluster.topic(TOPIC)[0].high_watermark, deadline_ms)
            result, changes = decide(self._state)
            if not changes:
                return result
            changes = with_counter(changes, self._state.id_max)
            with producer.transaction():
                sent = [producer.send(TOPIC, value, key, partition=0) for key, value in changes]
        self._catch_up(sent[-1].result().offset + 1, deadline_ms)
        return result

    def _catch_up(self, offset: int, deadline_ms: int) -> None:
        """Read until every transaction before an offset has ended."""
        runtime = self._backend.runtime
        self._refresh()
        while self._position < offset:
            if runtime.clock.monotonic_ms() >= deadline_ms:
                raise _unavailable(f"a transaction is still open at offset {self._position}")
            runtime.waiter().wait(_POLL_MS)
            self._refresh()

    def _refresh(self) -> None:
        topic = self._cluster.topic(TOPIC) if self.exists else None
        topic_id, end = ("", 0) if topic is None else (topic.topic_id, topic[0].high_watermark)
        if topic_id != self._topic_id or end < self._position:
            self._state, self._topic_id, self._position = State(), topic_id, 0
        if end == self._position:
            return
        parts, position = self._records(self._position)
        state = self._state
        if self._position and _may_lack_tombstones(parts, self._position):
            state, (parts, position) = State(), self._records(0)
        for part in parts:
            for offset, key, value in zip(part.offsets, part.keys or (), part.values or (), strict=True):
                try:
                    state.apply(key or b"", value)
                except ValueError as error:
                    Logger("streamlog.schemas").log(
                        WARNING, "ignoring record %d of %s: %s", offset, TOPIC, error
                    )
        self._state, self._position = state, position

    def _records(self, start: int) -> tuple[list[Columns], int]:
        """Return the committed records from an offset on, and the offset at which to continue."""
        with self._cluster.consumer(
            isolation_level="read_committed", stop_at_end=True, client_id=CLIENT_ID
        ) as consumer:
            consumer.assign([_PARTITION])
            consumer.seek(_PARTITION, max(start, consumer.beginning_offsets([_PARTITION])[_PARTITION]))
            return self._read_to_end(consumer), consumer.position(_PARTITION)

    def _read_to_end(self, consumer: Consumer) -> list[Columns]:
        parts: list[Columns] = []
        clock = self._backend.runtime.clock
        deadline_ms = clock.monotonic_ms() + TIMEOUT_MS
        while not consumer.at_end:
            if found := consumer.poll_columns(fields=("key", "value")):
                parts += found
            elif clock.monotonic_ms() >= deadline_ms:
                raise _unavailable("its records could not be read in time")
        return parts


def _may_lack_tombstones(parts: list[Columns], start: int) -> bool:
    """Return whether compaction may have removed a tombstone from among the records that follow `start`."""
    is_complete = bool(parts) and parts[-1].offsets[-1] + 1 == start + sum(map(len, parts))
    return not is_complete and any(COUNTER_KEY in (part.keys or ()) for part in parts)


def _unavailable(reason: object) -> SchemaRegistryUnavailableError:
    return SchemaRegistryUnavailableError(f"the schema registry's topic {TOPIC} is unavailable: {reason}")
