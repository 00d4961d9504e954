"""Find the records that are newer than a batch, but that this worker's consumer does not deliver.

They were written before the worker got its partitions, or are in the partitions of other workers. A sink needs them
to recognize an outdated record of a key that is in several partitions. They are found by timestamp, so a sink whose
new records are the newest ones rereads nothing.
"""

from collections.abc import Iterator

lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.connectors.running.sink_history import SinkHistory
lazy from streamlog.record import Record, TopicPartition


class NewerRecords:
    """The search of one worker. It is valid until the consumer's next seek or rebalance."""

    def __init__(self, cluster: Cluster, history: SinkHistory) -> None:
        self._cluster = cluster
        self._history = history
        self.has_other_workers = False
        """Whether a search has met a partition that this worker lacks."""
        self._searched: dict[TopicPartition, tuple[int, range]] = {}
        """For each partition, the lowest timestamp that was looked up and the offsets that were yielded."""

    def find(self, consumer: Consumer, polled: list[Record]) -> Iterator[list[Record]]:
        """Yield the records that may be newer than a polled one, as the sink receives them, and each only once."""
        topics = self._history.topics
        for topic in topics:
            batch = polled if len(topics) == 1 else [record for record in polled if record.topic == topic]
            if batch and len(partitions := self._cluster.topic(topic)) > 1:
                oldest_ms = max(0, min([record.timestamp for record in batch]))
                for partition in partitions:
                    yield from self._search(consumer, partition.topic_partition, batch, oldest_ms)

    def _search(
        self, consumer: Consumer, tp: TopicPartition, batch: list[Record], oldest_ms: int
    ) -> Iterator[list[Record]]:
        since_ms, known = self._searched.get(tp, (None, None))
        if tp not in consumer.assignment:
            self.has_other_workers = True
            end = consumer.end_offsets([tp])[tp]
        elif known is None:
            offsets = (record.offset for record in batch if record.partition == tp.partition)
            end = next(offsets, consumer.position(tp))
        else:
            end = known.stop
        known = range(end, end) if known is None else known
        start = known.start
        if since_ms is None or oldest_ms < since_ms:
            since_ms = oldest_ms
            if start and (first := consumer.offsets_for_times({tp: oldest_ms + 1})[tp]):
                start = min(start, first.offset)
        for offsets_from, offsets_to in (start, known.start), (known.stop, end):
            if offsets_from < offsets_to:
                yield from map(self._history.prepare, self._history.stored(tp, offsets_from, offsets_to))
        self._searched[tp] = since_ms, range(start, end)
