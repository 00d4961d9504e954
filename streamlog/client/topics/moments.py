"""One moment of several topics, at which a pull query or a `transact` function reads all of them.

A moment is the offsets of each partition after one commit, and a time for the expiry of rows. It holds no snapshot:

    a scan of a log         stops at the moment's offsets
    an index                is searched up to those offsets
    the copy of a table     keeps the rows that it replaces while the moment lasts (`EarlierRows`)

Compaction can remove a record of the moment in favor of a later one. The moment is then lost, and the reader starts
again. So that this ends, a reader can ask for a moment whose compacted topics are read into memory first.

Only a directory with one broker has moments, because no commit spans the stores of several.
"""

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from contextlib import closing, nullcontext, suppress
from typing import cast

from streamlog.client.cluster_core import backend_of, runtime_of
from streamlog.client.reading.committed_records import CommittedRecords
from streamlog.client.reading.log_follower import LogFollower, Opened
from streamlog.client.topics.stored_rows import EarlierRows
from streamlog.client.topics.table_replica import TableReplica, replica_of
from streamlog.errors import UnknownTopicOrPartitionError
from streamlog.storage.checkpoints import load_compacted_end
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.client.backend import LogBackend
lazy from streamlog.client.services.cluster_clients import ClusterClients
lazy from streamlog.columns import Columns
lazy from streamlog.core.replica.replica import ReplicaState
lazy from streamlog.storage.env_transactions import Snapshot


class Moment:
    """A context manager for one reader. The moment is fixed when it is first used."""

    def __init__(self, cluster: ClusterClients, topics: Iterable[str] = (), *, loads: bool = False) -> None:
        """Prepare a moment. With `loads`, its compacted topics are read into memory, so that it cannot be lost."""
        self._cluster = cluster
        self.topics = list(topics)
        """The topics that will be read, apart from the first one. Those that do not exist are ignored."""
        self._loads = loads
        self._is_fixed = False
        self._replicas: dict[str, TableReplica] = {}
        self._earlier: dict[str, EarlierRows] = {}
        self._loaded: dict[str, list[Columns]] = {}
        self.wall_ms: int | None = None
        """The time of the moment, once it is fixed."""

    def __enter__(self) -> Moment:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Let the copies of the tables forget their earlier rows."""
        for topic, replica in self._replicas.items():
            replica.earlier.pop(self._earlier[topic], None)

    def of(self, topic: str) -> EarlierRows | None:
        """Return a topic's offsets and rows at the moment, or None if it is not one of the moment's topics."""
        if not self._is_fixed:
            self._is_fixed = True
            self._fix(topic)
        earlier = self._earlier.get(topic)
        return earlier if earlier is not None and earlier.views else None

    def loaded(self, topic: str) -> list[Columns] | None:
        """Return the committed records of a topic, if they were read into memory. They must be used in its place."""
        return None if self.of(topic) is None else self._loaded.get(topic)

    def without_later(self, part: Columns) -> Columns:
        """Return the records that precede the moment."""
        if (earlier := self.of(part.topic)) is None:
            return part
        end = earlier.end_of(part.partition)
        return part if not part or part.offsets[-1] < end else part.between(0, bisect_left(part.offsets, end))

    def is_lost(self) -> bool:
        """Return whether what has been read so far may lack records of the moment."""
        return any(self._is_lost(topic) for topic in self._earlier if topic not in self._loaded)

    def _is_lost(self, topic: str) -> bool:
        earlier = self._earlier[topic]
        try:
            topic_id, views = self._replicas[topic].views() if earlier.views else ("", earlier.views)
        except UnknownTopicOrPartitionError:
            return True
        if views is earlier.views:
            return False
        if topic_id != earlier.topic_id:
            return True
        grown = [
            (number, range(then.high_watermark))
            for number, (then, now) in enumerate(zip(earlier.views, views, strict=False))
            if now.high_watermark > then.high_watermark
        ]
        with closing(LogFollower(self._cluster, topic).replacements(grown, earlier.views)) as replacements:
            return any(True for _ in replacements)

    def _fix(self, first: str) -> None:
        backend = cast("LogBackend", backend_of(self._cluster))
        if backend.kind == "kafka" or len(backend.brokers) > 1:
            return
        existing = backend.topics
        for topic in dict.fromkeys([first, *self.topics]):
            if topic in existing:
                # The copy must keep its rows from before the offsets are read, or it could pass them.
                self._earlier[topic] = earlier = EarlierRows()
                self._replicas[topic] = replica = replica_of(self._cluster, topic)
                replica.earlier[earlier] = None
        with suppress(UnknownTopicOrPartitionError):  # the read reports it
            self._read_offsets()
            if self._loads:
                self._load([topic for topic in self._earlier if backend.topic_config(topic).compacts])

    def _read_offsets(self) -> None:
        backend = cast("LogBackend", backend_of(self._cluster))
        names = list(self._earlier)
        found = backend.views_of(names) if len(names) > 1 else map(backend.topic_views, names)
        for earlier, (topic_id, views) in zip(self._earlier.values(), found, strict=True):
            earlier.topic_id, earlier.views = topic_id, views
        self.wall_ms = runtime_of(self._cluster).clock.wall_ms()

    def _load(self, topics: Sequence[str]) -> None:
        """Read some topics from one snapshot. Move the moment if compaction passed it before that was opened."""
        backend = cast("LogBackend", backend_of(self._cluster))
        views: dict[str, Sequence[ReplicaState]] = {}
        while topics:
            earlier_views, views = views, {topic: self._earlier[topic].views for topic in topics}
            partitions = {
                topic: [backend.partition(topic, number) for number in range(len(views[topic]))]
                for topic in topics
            }
            first = partitions[topics[0]][0]
            with backend.leader_of(first).reader.open(first)[1] as snapshot:
                logs = [
                    _FixedLog(self._cluster, partitions[topic], views[topic], snapshot) for topic in topics
                ]
                # A log that has been truncated can seem to be compacted past its end.
                if views == earlier_views or all(log.is_whole() for log in logs):
                    self._loaded = {topic: log.committed() for topic, log in zip(topics, logs, strict=True)}
                    return
            self._read_offsets()


class _FixedLog(LogFollower):
    """A topic at some offsets, which is read from one snapshot that was opened after them."""

    def __init__(
        self,
        cluster: ClusterClients,
        partitions: Sequence[Partition],
        views: Sequence[ReplicaState],
        snapshot: Snapshot,
    ) -> None:
        super().__init__(cluster, partitions[0].topic)
        self._partitions = partitions
        self._views = views
        self._snapshot = snapshot

    def is_whole(self) -> bool:
        """Return whether compaction has removed no record in favor of one that was not yet committed."""
        return all(
            load_compacted_end(self._snapshot, partition.log_id) <= view.last_stable_offset
            for partition, view in zip(self._partitions, self._views, strict=True)
        )

    def committed(self) -> list[Columns]:
        return list(self.read_spans(CommittedRecords(self).advance(self._views)))

    def _open(self, number: int) -> Opened:
        return self._partitions[number], self._views[number], nullcontext(self._snapshot)
