"""The second half of `Topic.read(follow=True)`, which continues where the records of the call end."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import closing, suppress
from typing import TYPE_CHECKING, Any, Final

from streamlog.client.consuming.consumer import engine_of
from streamlog.client.services.staleness import AddedPartitions, check_topics, reject_recreated_topics
from streamlog.columns import FIELDS
from streamlog.errors import ClosedError
from streamlog.record import Record, TopicPartition

if TYPE_CHECKING:
    from streamlog.client.consuming.consumer import Consumer
    from streamlog.client.topics.topic_reading import Batch, TopicReading

POLL_SECONDS: Final = 0.25
"""The longest wait for records between two checks for added partitions."""


class NewRecords:
    """The consumer of a read that follows. The caller polls it, and calls `assign_added` after each poll."""

    def __init__(self, reading: TopicReading) -> None:
        cluster, topic = reading.cluster, reading.topic
        topic_id, views = reading.fix_start()
        self.consumer: Consumer = cluster.consumer(
            isolation_level="read_committed", auto_offset_reset="earliest"
        )
        try:
            engine_of(self.consumer).is_internal = True
            reject_recreated_topics(self.consumer)
            self.consumer.assign([TopicPartition(topic, number) for number in range(len(views))])
            for number, view in enumerate(views):
                self.consumer.seek(TopicPartition(topic, number), view.last_stable_offset)
            self._added = AddedPartitions(cluster, self.consumer)
            check_topics(cluster, {topic: topic_id})
        except BaseException:
            self.consumer.close()
            raise

    def assign_added(self) -> None:
        """Read the partitions that the topic has gained. The only new records may be in those."""
        self._added.assign(has_records=True)


class FollowedRecords(Generator[Record, None, None]):
    """The result of a blocking `read(follow=True)`. Unlike a plain generator, it can be closed while it waits."""

    def __init__(self, reading: TopicReading) -> None:
        reading.fix_start()
        # The generator must not refer to this object, so that dropping the object closes the consumer.
        self._source = _Source(reading)
        self._records = reading.policy.records(self._source.batches())

    def send(self, value: None) -> Record:
        source = self._source
        if not source.is_ended:
            record = next(self._records)
            if not source.is_ended:
                return record
        self.close()
        raise StopIteration

    def throw(self, *exception: Any) -> Record:
        return self._records.throw(*exception)

    def close(self) -> None:
        """End the iteration. Any thread may call this."""
        self._source.stop()
        with suppress(ValueError):  # another thread is inside the generator, and will end it
            self._records.close()


class _Source:
    """The batches of a read that follows."""

    def __init__(self, reading: TopicReading) -> None:
        self._cluster = reading.cluster
        self._reading = reading
        self._consumer: Consumer | None = None
        self._is_stopped = False

    @property
    def is_ended(self) -> bool:
        return self._is_stopped or self._cluster.closed

    def stop(self) -> None:
        self._is_stopped = True
        if (consumer := self._consumer) is not None:
            with suppress(ClosedError):
                consumer.wakeup()

    def batches(self) -> Generator[Batch, None, None]:
        try:
            yield from self._reading.batches()
            new_records = NewRecords(self._reading)
            with closing(new_records.consumer) as self._consumer:
                yield from self._polled(new_records)
        except ClosedError:
            if not self._cluster.closed:
                raise

    def _polled(self, new_records: NewRecords) -> Generator[Batch, None, None]:
        while not self.is_ended:
            yield from self._reading.decoded(new_records.consumer.poll_columns(POLL_SECONDS, fields=FIELDS))
            new_records.assign_added()
