"""The keys that a producer's open transaction has sent to tables, which lookups do not see, and its reads.

A producer reports each batch that it opens. The keys are examined only if the transaction's caller reads the table.
The commit then fails if one of its rows may be based on a read that was out of date.
"""

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence
from typing import Final

from streamlog.client.handles import declared_tables
from streamlog.errors import IllegalStateError, RowConflictError
from streamlog.record import Record
from streamlog.runtime.nonblocking import check_may_block
lazy from streamlog.client.producing.producer_batch import ProducerBatch
lazy from streamlog.client.reading.record_decoder import Spelling
lazy from streamlog.client.topics.overwrites import Overwrites, RowRead
lazy from streamlog.core.cluster.cluster_image import TopicImage
lazy from streamlog.runtime import Lock

BATCHES_MAX: Final = 32
"""The number of a table's batches above which only the keys and offsets of the written ones are kept."""


class _WrittenKeys(list[bytes | None]):
    """The keys of a batch that has been written, with their offsets."""

    def __init__(self, batch: ProducerBatch) -> None:
        super().__init__(batch.keys)
        self.partition = batch.partition
        first = batch.metadata(0).offset
        self.offsets: Sequence[int] = range(first, first + len(self))
        if batch.starts is not None:  # it was split
            self.offsets = [metadata.offset for metadata in batch.metadata_of(0, len(self))]


def _keys_of(batch: ProducerBatch) -> list[bytes | None]:
    """Return the keys of a batch whose delivery result is known."""
    return _WrittenKeys(batch) if batch.keys and batch.error is None else batch.keys


class _Batches:
    """The batches for one table. Once they are many, the sent ones are replaced by their keys, to free their values."""

    def __init__(self, topic: str) -> None:
        self.topic = topic
        self.items: list[ProducerBatch | list[bytes | None]] = []
        self._replaced = 0

    def add(self, batch: ProducerBatch | list[bytes | None]) -> None:
        self.items.append(batch)
        if len(self.items) <= BATCHES_MAX:
            return
        for index in range(self._replaced, len(self.items)):
            item = self.items[index]
            if not isinstance(item, list):
                if not item.settle():
                    return
                self.items[index] = _keys_of(item)
            self._replaced = index + 1


class _KeyCounts:
    """The number of records of each canonical key in some batches."""

    def __init__(self, batches: _Batches, identify: Callable[[Record], bytes]) -> None:
        self.batches = batches
        self.missed: dict[bytes, int] = {}
        """The count of each key when a lookup first missed its records."""
        self._identify = identify
        self._counts: Counter[bytes] = Counter()
        self._known_batches = 0
        self._growing: dict[int, int] = {}
        """By the index of each batch that may get more records, the number that have been counted."""

    def sent_after_miss(self) -> list[bytes]:
        """Return the keys that were sent again after a lookup had missed them."""
        current = self.current()
        return [key for key, count in self.missed.items() if current[key] > count]

    def current(self) -> Counter[bytes]:
        total = len(self.batches.items)
        self._growing.update(dict.fromkeys(range(self._known_batches, total), 0))
        self._known_batches = total
        for index, counted in list(self._growing.items()):
            batch = self.batches.items[index]
            is_complete = isinstance(batch, list) or batch.is_sent
            keys = batch[counted:] if isinstance(batch, list) else batch.keys_from(counted)
            records = (Record(self.batches.topic, key=key) for key in keys if key is not None)
            self._counts.update(map(self._identify, records))
            self._growing[index] += len(keys)
            if is_complete:
                del self._growing[index]
        return self._counts


class SentKeys:
    """The keys of one producer's current transaction, by topic ID. Thread-safe."""

    def __init__(self, lock: Lock) -> None:
        self._lock = lock
        self._batches: dict[str, _Batches] = {}
        self._counts: dict[tuple[str, Hashable], _KeyCounts] = {}
        self._reads: dict[Overwrites, dict[bytes, RowRead]] = {}

    def clear(self) -> None:
        """Forget the transaction."""
        self._batches = {}
        self._counts = {}
        self._reads = {}

    def add(self, topic: TopicImage, batch: ProducerBatch | list[bytes | None]) -> None:
        """Note a new batch, or the keys of some records."""
        if topic.name in declared_tables:
            self._batches.setdefault(topic.topic_id, _Batches(topic.name)).add(batch)

    def note_read(self, table: Overwrites, read: RowRead, spelling: Spelling) -> None:
        """Remember the last lookup of a key before it is sent."""
        if not self._misses_own_record(read.found.topic_id, read.key, spelling):
            self._reads.setdefault(table, {})[read.key] = read

    def _misses_own_record(self, topic_id: str, key: bytes, spelling: Spelling) -> bool:
        """Return whether a canonical key was sent, and if so note that a lookup has missed its record."""
        batches = self._batches.get(topic_id)
        if batches is None:
            return False
        check_may_block()
        with self._lock:
            counts = self._counts.get((topic_id, spelling.name))
            if counts is None:
                counts = self._counts[topic_id, spelling.name] = _KeyCounts(batches, spelling.identify)
            count = counts.current()[key]
            if count:
                counts.missed.setdefault(key, count)
        return count > 0

    @property
    def has_reads(self) -> bool:
        return bool(self._reads or self._counts)

    def written_rows(self, topic: str) -> Iterator[Record]:
        """Yield the keys and offsets of a table's batches, which must all have been written."""
        for batches in self._batches.values():
            for item in batches.items if batches.topic == topic else ():
                keys = item if isinstance(item, list) else item.settle() and _keys_of(item)
                if isinstance(keys, _WrittenKeys):
                    for key, offset in zip(keys, keys.offsets, strict=True):
                        yield Record(topic, keys.partition, offset, key=key)

    def check_reads(self, written_rows: Callable[[str], Iterable[Record]]) -> None:
        """Raise an error if committing the written records would undo a change that a lookup has not seen."""
        for counts in list(self._counts.values()):
            with self._lock:
                keys = counts.sent_after_miss()
            if keys:
                raise IllegalStateError(
                    f"the transaction was aborted, because it sent the key {keys[0]!r:.80} to {counts.batches.topic!r} "
                    "again after get() had missed its earlier record, which was not committed yet; keep the "
                    "transaction's rows in a dict, and call get() only for the keys that it lacks",
                    topic=counts.batches.topic,
                    is_mistake=True,
                )
        for table, reads in list(self._reads.items()):
            if not any(read.found.topic_id in self._batches for read in reads.values()):
                continue  # a table of the same name may be in another cluster
            key = table.overwritten_key(table.changes(reads, written_rows(table.topic)))
            if key is not None:
                raise RowConflictError(
                    f"the transaction was aborted, because another writer has written the row {key!r:.80} of "
                    f"{table.topic!r} since get() read it; run the transaction again",
                    topic=table.topic,
                )
