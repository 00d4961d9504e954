"""Recognize the records that a `process` handler, or another thread of its process, has written to a table.

The log does not show who wrote a record, so each writer reports it (`producing/watched_topics.py`). A write is the
handler's if it is made in the handler's context. A helper thread has no such context, and looks like any other thread.
"""

from collections import deque
from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress

from msgspec import Struct

from streamlog.client.groups.worker import current_worker
from streamlog.client.producing.producer_batch import ProducerBatch, SendFuture
from streamlog.client.producing.watched_topics import Write, watchers
from streamlog.errors import StreamlogError
from streamlog.record import NO_OFFSET, Record
from streamlog.runtime import new_lock


class KnownRecords(Struct):
    """Some records of one partition."""

    offsets: set[int] = set()
    contents: set[tuple[bytes | None, bytes | None]] = set()
    """The key and value of each record that was sent with `acks=0`, whose offset is not reported."""

    def __contains__(self, record: Record) -> bool:
        return record.offset in self.offsets or (record.key, record.value) in self.contents


class _Writes:
    """Reported writes, whose offsets are looked up when they are first needed. Any thread may add one."""

    def __init__(self, writes: Iterable[Write] = ()) -> None:
        self.pending = deque(writes)
        self._lock = new_lock()
        self._known: dict[tuple[str, int], KnownRecords] = {}

    def stored_in(self, topic_id: str, partition: int) -> KnownRecords:
        """Return the records that are known to be in a partition."""
        with self._lock:
            self._add_pending()
        return self._known.setdefault((topic_id, partition), KnownRecords())

    def _add_pending(self) -> None:
        for _ in range(len(self.pending)):
            write = self.pending.popleft()
            if not self._add(write):
                self.pending.append(write)

    def _add(self, write: Write) -> bool:
        """Add the stored records of a write, and return whether each of its records has an outcome."""
        is_finished = True
        for key, value, result in zip(write.keys, write.values, write.results, strict=True):
            if isinstance(result, SendFuture):
                if not result.done():
                    is_finished = False
                    continue
                if result.batch.error is not None:
                    continue  # reading the failure would count as reporting it to the sender
                result = result.batch.metadata(result.index)
            known = self._known.setdefault((write.topic_id, result.partition), KnownRecords())
            if result.offset == NO_OFFSET:
                known.contents.add((key, value))
            else:
                known.offsets.add(result.offset)
        return is_finished


class OwnWrites:
    """The writes of this process during one worker's current poll.

    Attributes:
        is_handling: Whether the handler may be running. The worker's own outputs are not reported.
        contested: By topic, the stored keys of the rows that the worker has lost.
        by_handler: The handler's writes.
        by_others: The plain writes of other threads and tasks to contested rows.
    """

    def __init__(self, worker: object) -> None:
        self._worker = worker
        self._topics: set[str] = set()
        self._is_closed = False
        self.is_handling = False
        self.contested: Mapping[str, set[bytes | None]] = {}
        self.by_handler = _Writes()
        self.by_others = _Writes()

    def watch(self, topic: str) -> None:
        """Start to collect the writes to a table. This is idempotent."""
        if topic not in self._topics and not self._is_closed:  # a handler's task can outlive the worker
            self._topics.add(topic)
            watchers.setdefault(topic, {})[self._note] = None

    def close(self) -> None:
        self._is_closed = True
        for topic in list(self._topics):
            watchers.get(topic, {}).pop(self._note, None)

    def clear(self) -> None:
        """Forget all writes, except the handler's that have yet to reach the log."""
        if not self._topics:
            return
        writes = self.by_handler.pending.copy()
        self.by_handler = _Writes(write for write in writes if _unsettled_batches(write))
        self.by_others = _Writes()

    def _note(self, write: Write) -> None:
        if current_worker.get() is self._worker:
            if self.is_handling:
                self.by_handler.pending.append(write)
        elif write.is_plain and (keys := self.contested.get(write.topic)) and not keys.isdisjoint(write.keys):
            self.by_others.pending.append(write)

    def flush(self, topics: Collection[str]) -> None:
        """Wait for the handler's records in some topics. One that lingers would replace the handler's output."""
        for write in self.by_handler.pending.copy():
            for batch in _unsettled_batches(write) if write.topic in topics else ():
                with suppress(StreamlogError):  # the record's own producer reports it
                    batch.producer.await_batch(batch, None)


def _unsettled_batches(write: Write) -> set[ProducerBatch]:
    return {result.batch for result in write.results if isinstance(result, SendFuture) and not result.done()}
