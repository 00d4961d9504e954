"""The compacted topic `_sql` as a key-value store that several processes can update safely.

A write is conditional. Its header `base` holds the end offset of the topic when the writer last read it, and
every reader ignores the record if its key has changed since then. The writer of an ignored record writes the
effective value again, so that compaction keeps that one. Records without the header always apply.
"""

from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from typing import Final, NamedTuple

from streamlog.client.retrying import TRANSIENT_ERRORS
from streamlog.client.services.derived_topics import COMPACTED, DerivedTopics
from streamlog.client.services.internals import backend_of, internal_producer, runtime_of
from streamlog.client.services.sql_exports import CATALOGUE
from streamlog.errors import UnknownTopicOrPartitionError
from streamlog.runtime import new_lock
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.record import Record

TOPIC: Final = CATALOGUE
BASE: Final = "base"
RECORDS_MAX: Final = 2**31 - 1
RETRY_MS: Final = 5


class Snapshot(NamedTuple):
    """The contents of the topic up to an offset."""

    topic_id: str
    end: int
    values: Mapping[str, bytes]
    """The value of each key, in the order in which the keys were created."""
    offsets: Mapping[str, int]
    """The offset of the effective record of each key, including deleted keys."""
    ignored: frozenset[int]
    """The offsets of the conditional writes that failed."""

    def after(self, records: Iterable[Record]) -> Snapshot:
        """Return the snapshot that results from applying further records."""
        end, values, offsets, ignored = self.end, dict(self.values), dict(self.offsets), set(self.ignored)
        for record in records:
            key, base = (record.key or b"").decode(), dict(record.headers).get(BASE)
            end = record.offset + 1
            if base is not None and int(base) <= offsets.get(key, -1):
                ignored.add(record.offset)
                continue
            offsets[key] = record.offset
            if record.value is None:
                values.pop(key, None)
            else:
                values[key] = record.value
        return Snapshot(self.topic_id, end, values, offsets, frozenset(ignored))


EMPTY: Final = Snapshot("", 0, {}, {}, frozenset())


class CatalogueLog:
    """Reads the topic incrementally and writes to it. Any thread may use it."""

    def __init__(self, cluster: Cluster) -> None:
        self._cluster = cluster
        self.latest = EMPTY
        """The newest result of `read`."""
        self._lock = new_lock()

    def read(self) -> Snapshot:
        """Return the current contents."""
        known = self.latest
        if known is EMPTY and TOPIC not in self._cluster.topics:
            return EMPTY
        try:
            found = self._refreshed(known)
        except UnknownTopicOrPartitionError:
            found = EMPTY
        if found is not known:
            with self._lock:  # A slow thread must not replace the newer snapshot of another.
                if self.latest is known or self.latest.end < found.end:
                    self.latest = found
        return found

    def _refreshed(self, known: Snapshot) -> Snapshot:
        with suppress(*TRANSIENT_ERRORS):  # This is the faster check, but it does not wait for a leader.
            if backend_of(self._cluster).topic_views(TOPIC)[1][0].high_watermark == known.end:
                return known
        topic = self._cluster.topic(TOPIC)
        partition = topic[0]
        end = partition.high_watermark
        if end == known.end:
            return known
        if topic.topic_id == known.topic_id and partition.log_start_offset <= known.end < end:
            records = partition.read(known.end, RECORDS_MAX, isolation_level="read_uncommitted")
            # After a gap, read everything again, because compaction may have removed a tombstone.
            if records and records[-1].offset == known.end + len(records) - 1:
                return known.after(records)
        fresh = EMPTY._replace(topic_id=topic.topic_id).after(
            partition.read(0, RECORDS_MAX, isolation_level="read_uncommitted")
        )
        return fresh._replace(end=max(fresh.end, end))

    def update(self, key: str, change: Callable[[bytes | None], bytes | None]) -> None:
        """Atomically replace a key's value by `change(value)`, where None means that the key is absent.

        `change` is called again if another writer gets there first, and may raise to abandon the update.
        """
        while True:
            snapshot = self.read()
            value = change(snapshot.values.get(key))
            if value == snapshot.values.get(key) or self.write(key, value, snapshot):
                return

    def touch(self, key: str) -> None:
        """Write a key's value again, if it has one, which gives it a new offset."""
        while (value := (snapshot := self.read()).values.get(key)) and not self.write(key, value, snapshot):
            pass

    def write(self, key: str, value: bytes | None, base: Snapshot) -> bool:
        """Write a value unless the key has changed since the snapshot `base`, and return whether it applied."""
        offset, snapshot = self._append(key, value, base)
        if offset not in snapshot.ignored:
            return True
        while offset in snapshot.ignored and snapshot.offsets.get(key, -1) < offset:
            offset, snapshot = self._append(key, snapshot.values.get(key), snapshot)
        return False

    def _append(self, key: str, value: bytes | None, base: Snapshot) -> tuple[int, Snapshot]:
        """Append a conditional write, and return its offset and a snapshot that includes it."""
        DerivedTopics(self._cluster).ensure(TOPIC, 1, COMPACTED)
        with internal_producer(self._cluster, acks="all") as producer:
            headers = [(BASE, str(base.end).encode())]
            offset = producer.send(TOPIC, value, key=key.encode(), headers=headers).result().offset
        while (snapshot := self.read()).end <= offset:
            runtime_of(self._cluster).waiter().wait(RETRY_MS)
        return offset, snapshot
