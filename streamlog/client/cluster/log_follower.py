"""Read what a topic has gained since an earlier read, for the replicas of tables and of streams stores."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Final

from streamlog.client.cluster.derived_topics import readable_config
from streamlog.client.cluster.internals import backend_of
from streamlog.client.retrying import retried
from streamlog.columns import FIELDS, Columns
from streamlog.errors import StreamlogTimeoutError
from streamlog.record import TopicPartition

if TYPE_CHECKING:
    from streamlog.client.cluster.cluster import Cluster
    from streamlog.client.consuming.consumer import Consumer
    from streamlog.core.replica.replica import ReplicaState

ASSUMED_TOMBSTONE_RETENTION_MS: Final = 600_000
"""A cautious value for `delete.retention.ms` if the user may not read the topic's options."""
EMPTY_POLLS_MAX: Final = 30
"""A read fails after this many consecutive polls, of one second each, that return no records."""
FETCH_WAIT_MS: Final = 10
"""On Kafka, a seek takes effect only after the pending fetch has returned."""


class LogFollower:
    """Reads ranges of a topic's committed records with one consumer. Only `views` is thread-safe."""

    def __init__(self, cluster: Cluster, topic: str) -> None:
        self._cluster, self._backend, self._topic = cluster, backend_of(cluster), topic
        self._consumer: Consumer | None = None

    @property
    def consumer(self) -> Consumer:
        """The consumer, which has no assignment between reads."""
        if self._consumer is None:
            from streamlog.client.consuming.consumer import engine_of  # not needed to write a table

            self._consumer = self._cluster.consumer(
                isolation_level="read_committed",
                auto_offset_reset="earliest",
                stop_at_end=True,
                fetch_max_wait_ms=FETCH_WAIT_MS,
            )
            engine_of(self._consumer).is_internal = True
        return self._consumer

    def close(self) -> None:
        """Close the consumer. A later read creates another."""
        consumer, self._consumer = self._consumer, None
        if consumer is not None and not self._cluster.closed:
            consumer.close()

    @retried
    def views(self) -> tuple[str, Sequence[ReplicaState]]:
        """Return the topic's ID and the current offsets of each partition."""
        return self._backend.topic_views(self._topic)

    def pause_ms_max(self) -> int:
        """Return the time between two reads above which compaction may have removed unread tombstones."""
        config = readable_config(self._cluster, self._topic)
        return int(config.get("delete.retention.ms", ASSUMED_TOMBSTONE_RETENTION_MS)) // 2

    def read(self, ranges: Mapping[int, range], apply: Callable[[Columns], object]) -> None:
        """Call `apply` with the records in each partition's range of offsets, which must all be stable.

        After an exception, some of the records may have been applied.
        """
        unread = {
            TopicPartition(self._topic, number): offsets for number, offsets in ranges.items() if offsets
        }
        if not unread:
            return
        try:
            self._read(self.consumer, unread, apply)
        except BaseException:
            self.close()  # an interrupted consumer cannot be used again
            raise

    def _read(
        self, consumer: Consumer, unread: dict[TopicPartition, range], apply: Callable[[Columns], object]
    ) -> None:
        _assign(consumer, {tp: offsets.start for tp, offsets in unread.items()})
        empty_polls = 0
        while unread:
            parts = consumer.poll_columns(1.0, fields=FIELDS)
            for part in parts:
                if count := bisect_left(
                    part.offsets, unread[TopicPartition(part.topic, part.partition)].stop
                ):
                    apply(part if count == len(part) else part.between(0, count))
            for tp in [tp for tp, offsets in unread.items() if consumer.position(tp) >= offsets.stop]:
                del unread[tp]
                consumer.pause(tp)
            empty_polls = 0 if parts else empty_polls + 1
            if unread and empty_polls >= EMPTY_POLLS_MAX:
                raise StreamlogTimeoutError(
                    f"{min(unread)} could not be read to its end: no records arrived for {EMPTY_POLLS_MAX} seconds"
                )
            if unread and consumer.at_end:
                # The offsets came from a store, which shows a commit just before its broker does.
                self._backend.runtime.waiter().wait(empty_polls**2)
                _assign(consumer, {tp: consumer.position(tp) for tp in unread})
        consumer.unsubscribe()


def stable_ranges(views: Sequence[ReplicaState]) -> dict[int, range]:
    """Return the offsets of each partition that precede its first open transaction."""
    return {
        number: range(view.log_start_offset, view.last_stable_offset) for number, view in enumerate(views)
    }


def _assign(consumer: Consumer, starts: Mapping[TopicPartition, int]) -> None:
    """Make a consumer read from the given offsets to the present end of their partitions."""
    if consumer.assignment:
        consumer.unsubscribe()
    consumer.assign(starts)
    for tp, offset in starts.items():
        consumer.seek(tp, offset)
