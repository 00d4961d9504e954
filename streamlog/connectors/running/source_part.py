"""Exactly-once copying from a single source, by committing records and position in one transaction.

    fence previous producer --> read position --> source(position) --> (records, position) --> transaction
                                                         ^                                          |
                                                         +------------------ repeat <---------------+

Invariant: the position is read after fencing, so a worker that was presumed dead cannot write afterward.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, Final

from streamlog.client.producing.failures import rejection_of
from streamlog.connectors.running.positions import TOPIC, Position, Positions
from streamlog.connectors.running.refusals import PRODUCE, TRANSFORMATION, Refusal, Refusals
from streamlog.errors import StreamlogError
from streamlog.record import NO_TIMESTAMP, Record

if TYPE_CHECKING:
    from typing_extensions import Self

    from streamlog.client.cluster.cluster import Cluster

Batch = tuple[list[Record], Position]
Source = Callable[[Any], Iterable[Batch]]

PREFIX: Final = "connect-"
"""The prefix of transactional IDs. A new connector fences any earlier one with the same name."""


class SourcePart:
    """Copy from one source into a topic, one batch at a time."""

    def __init__(self, cluster: Cluster, name: str, topic: str, refusals: Refusals, source: Source) -> None:
        self._cluster = cluster
        self._topic = topic
        self._names_topics = getattr(source, "names_topics", False)
        """Whether the source's records specify their own destination topics."""
        self._refusals = refusals
        self._positions = Positions(cluster, name, topic)
        self._producer = cluster.producer(transactional_id=PREFIX + name)
        try:
            position = self._positions.read()
            introduce = getattr(source, "introduce", None)
            if callable(introduce):  # the source needs a unique name for its external state
                introduce(name, cluster.topic(TOPIC).topic_id, topic)
            self._batches = iter(source(position))
        except BaseException:
            self._producer.close()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *exception: Any) -> None:
        close = getattr(self._batches, "close", None)
        try:
            if close is not None:
                close()
        finally:
            self._producer.__exit__(*exception)

    def copy(self) -> int | None:
        """Copy the next batch. Return its number of records, or `None` if the source is exhausted."""
        batch = next(self._batches, None)
        if batch is None:
            return None
        self.write(*batch)
        return len(batch[0])

    def write(self, records: list[Record], position: Position | None) -> None:
        """Write records and store the position in one transaction."""
        refused: list[Refusal] = []
        made = records
        if not self._refusals.leaves_all:
            made = [record for record, _ in self._refusals.changed(records, refused)]
        self._refusals.check(refused, TRANSFORMATION)
        changes = self._positions.changes(position)
        if not (made or refused or changes):
            return
        not_taken: list[Refusal] = []
        try:
            self._commit(made, refused, not_taken, changes)
        except StreamlogError as error:
            if rejection_of(error) is None:
                raise
            not_taken = self._not_taken(made)
            gone = {id(record) for record, _ in not_taken}
            made = [record for record in made if id(record) not in gone]
            self._commit(made, refused, not_taken, changes)
        self._positions.stored(position)
        self._refusals.count += len(refused) + len(not_taken)

    def _commit(
        self,
        records: list[Record],
        refused: list[Refusal],
        not_taken: list[Refusal],
        changes: dict[bytes, bytes | None],
    ) -> None:
        with self._producer.transaction():
            self._send(records)
            self._refusals.keep(self._producer, refused, TRANSFORMATION)
            self._refusals.keep(self._producer, not_taken, PRODUCE)
            if changes:
                self._producer.send_many(TOPIC, list(changes.items()))

    def _not_taken(self, records: list[Record]) -> list[Refusal]:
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
            found: list[Refusal] = [(records[0], why)]
            self._refusals.check(found, PRODUCE)
            return found
        half = len(records) // 2
        return [*self._not_taken(records[:half]), *self._not_taken(records[half:])]

    def _send(self, records: list[Record]) -> None:
        if not self._names_topics:
            self._send_to(self._topic, records)
            return
        by_topic: dict[str, list[Record]] = {}
        for record in records:
            by_topic.setdefault(record.topic, []).append(record)
        for topic, some in by_topic.items():
            if topic not in self._cluster.topics:
                self._cluster.create_topic(topic, exist_ok=True)
            self._send_to(topic, some)

    def _send_to(self, topic: str, records: list[Record]) -> None:
        timestamps = [record.timestamp for record in records]
        if any(record.partition >= 0 for record in records) or NO_TIMESTAMP in timestamps != [
            NO_TIMESTAMP
        ] * len(records):
            self._producer.send_many(topic, records)
            return
        self._producer.send_columns(
            topic,
            [record.value for record in records],
            [record.key for record in records],
            headers=[record.headers for record in records],
            timestamps=None if NO_TIMESTAMP in timestamps else timestamps,
        )
