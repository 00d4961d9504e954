"""The keys that a producer's open transaction has sent to tables, which lookups do not see, and its reads.

A producer reports each batch that it opens. The keys are examined only if the transaction's caller reads the table.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Hashable, Iterable, Iterator
from typing import TYPE_CHECKING, Final

from streamlog import pitfalls
from streamlog.client.row_reads import RowRead, forget_reads, last_reads, take_read
from streamlog.record import Record
from streamlog.runtime.nonblocking import check_may_block

if TYPE_CHECKING:
    from streamlog.client.producing.producer_batch import ProducerBatch
    from streamlog.client.reading.record_decoder import Spelling
    from streamlog.client.topics.overwrites import Overwrites
    from streamlog.core.cluster.cluster_image import TopicImage
    from streamlog.runtime import Lock

READS_MAX: Final = 1_000
BATCHES_MAX: Final = 32
"""The limits for one table of the check for overwritten changes. A transaction with more batches is not checked."""
_REMEDY: Final = (
    "A transaction does not protect its reads. Change one row with update(). To change several together, send the "
    "request to a topic, and return the rows from a process() handler"
)
declared_tables: Final[set[str]] = set()
"""The names that this process has declared as tables, in any cluster. Other topics cannot have lookups."""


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
                if not item.is_sent:
                    return
                self.items[index] = item.keys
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

    def has(self, topic_id: str, key: bytes, spelling: Spelling, *, is_lookup: bool = False) -> bool:
        """Return whether a canonical key was sent. With `is_lookup`, note that the caller has missed its record."""
        batches = self._batches.get(topic_id)
        if batches is None:
            return False
        check_may_block()
        with self._lock:
            counts = self._counts.get((topic_id, spelling.name))
            if counts is None:
                counts = self._counts[topic_id, spelling.name] = _KeyCounts(batches, spelling.identify)
            count = counts.current()[key]
            if count and is_lookup:
                counts.missed.setdefault(key, count)
        return count > 0

    def note_read(self, read: RowRead) -> None:
        """Remember the last lookup of a key."""
        if (table := read.table()) is not None:
            read.is_taken = True
            reads = self._reads.setdefault(table, {})
            if len(reads) < READS_MAX or read.key in reads:
                reads[read.key] = read

    def take_recent_reads(self) -> None:
        """Remember the lookups that the caller made just before the transaction began."""
        for read in filter(take_read, last_reads()):
            self.note_read(read)

    def written_rows(self, topic: str) -> Iterator[Record]:
        """Yield the keys and offsets of a table's batches, if all of them were kept."""
        for batches in self._batches.values():
            kept = [batch for batch in batches.items if not isinstance(batch, list) and batch.settle()]
            if batches.topic == topic and len(kept) == len(batches.items):
                for batch in kept:
                    for index, key in enumerate(batch.keys):
                        yield Record(topic, batch.partition, batch.metadata(index).offset, key=key)

    def on_commit(self, written_rows: Callable[[str], Iterable[Record]]) -> None:
        """Forget the transaction, and warn if it has overwritten changes that followed its reads."""
        forget_reads()  # the caller's own commit must not look like another writer's
        try:
            self._warn_of_overwrites(written_rows)
        finally:
            self.clear()

    def _warn_of_overwrites(self, written_rows: Callable[[str], Iterable[Record]]) -> None:
        for table, reads in list(self._reads.items()):
            table.warn(table.changes(reads, written_rows(table.topic)), "a transaction", _REMEDY)

    def warn_of_lost_updates(self) -> None:
        """Warn of the keys that were sent again after a lookup had missed them."""
        for counts in list(self._counts.values()):
            with self._lock:
                keys = counts.sent_after_miss()
            if keys:
                pitfalls.warn(
                    "lost-update",
                    f"a transaction on topic {counts.batches.topic!r}",
                    f"it sent the key {keys[0]!r:.80} again after get() had missed its earlier record, which was "
                    "not committed yet",
                    count=len(keys),
                    remedy="Keep the transaction's rows in a dict, and call get() only for the keys that it lacks",
                )
