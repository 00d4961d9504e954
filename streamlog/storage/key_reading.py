"""Read a log through its `key_index`, and the committed records of one key of an event store.

    entries of the key's slot, then the unindexed batches --keep the key's records--> records
    a transactional batch --the next marker of its producer--> committed, aborted, or still open

As for a `read_committed` consumer, an open transaction hides its records and all later ones, but here only those
of the same key. A key's history therefore only ever grows at its end. The copy of a dead letter that is resent to one
group is no part of that history.
"""

from collections.abc import Iterator
from typing import Final

from google_crc32c import value as crc32c

from streamlog.errors import CorruptRecordError, InvalidRecordError
from streamlog.format.batch import ControlType, parse_batch, parse_header, records_of, single_record_of
from streamlog.format.batch_header import CONTROL, TRANSACTIONAL
from streamlog.format.resent_headers import is_copy_for_group
from streamlog.record import Record
from streamlog.storage.key_entries import EVENT_INDEX, KeyIndex, located_records, marker_slot
from streamlog.storage.keys import BATCH_START, INDEX_KEY, KEY, OFFSET_MAX, pack_key, unpack_key
from streamlog.storage.log import Reader, corrupt, iterate_values

_ATTRIBUTES_LOW: Final = BATCH_START + 22
_NO_LOCATIONS: Final = memoryview(b"")

type _Candidate = tuple[int, memoryview, memoryview]
"""A batch's last offset, its stored value, and the locations in its entry."""


def is_transactional(stored: memoryview) -> bool:
    """Return whether a stored batch belongs to a transaction."""
    return len(stored) > _ATTRIBUTES_LOW and bool(stored[_ATTRIBUTES_LOW] & TRANSACTIONAL)


class IndexReader:
    """The base of the readers of one log's index. It is valid while its snapshot or transaction is open.

    Its methods raise CorruptRecordError, with `log_id` and `last_offset`.
    """

    __slots__ = ("_index", "indexed_end", "_log_id", "_partition", "_reader", "_topic")

    def __init__(self, reader: Reader, index: KeyIndex, log_id: int, topic: str, partition: int) -> None:
        self._reader = reader
        self._log_id = log_id
        self._topic = topic
        self._partition = partition
        self._index = index
        self.indexed_end = index.stored_end(reader, log_id) or 0

    def _records(
        self, wanted: bytes | int, last_offset: int, stored: memoryview, locations: memoryview
    ) -> list[Record]:
        """Return a batch's records that have the wanted key, or any key of the wanted slot."""
        topic = self._topic
        partition = self._partition
        located = located_records(stored, last_offset, locations, topic, partition) if locations else None
        if located and len(self._selected(located, wanted)) == len(located):
            return located
        single = single_record_of(stored, topic, partition, last_offset, True, BATCH_START)
        if single is not None:
            return self._selected([single], wanted)
        try:
            records = records_of(
                data=stored,
                topic=topic,
                partition=partition,
                start_offset=0,
                check_crc=True,
                position=BATCH_START,
                last_offset=last_offset,
            )
        except (CorruptRecordError, InvalidRecordError) as error:
            raise corrupt(self._log_id, last_offset, error) from error
        return [] if stored[_ATTRIBUTES_LOW] & CONTROL else self._selected(records, wanted)

    def _selected(self, records: list[Record], wanted: bytes | int) -> list[Record]:
        if isinstance(wanted, int):
            return [record for record in records if self._index.slot_of(record.key) == wanted]
        return [record for record in records if record.key == wanted]

    def _marker(self, stored: memoryview, last_offset: int) -> tuple[int, ControlType] | None:
        """Return the offset and kind of the marker that ends the transaction of a batch, if there is one."""
        try:
            producer_id = parse_header(stored, BATCH_START).producer_id
            candidates = self._ascending(marker_slot(producer_id), last_offset + 1, OFFSET_MAX)
            for candidate in candidates:
                last_offset = candidate[0]  # for the error below
                batch = parse_batch(candidate[1], position=BATCH_START)
                if batch.is_control and batch.producer_id == producer_id:
                    return last_offset, batch.control_record().kind
        except (CorruptRecordError, InvalidRecordError) as error:
            raise corrupt(self._log_id, last_offset, error) from error
        return None

    def _last_offset_from(self, offset: int) -> int:
        """Return the last offset of the first batch that ends at or after `offset`, or `offset` if none does."""
        return next(iterate_values(self._reader, self._log_id, offset), (offset,))[0]

    def _ascending(self, slot: int, start_offset: int, end_offset: int) -> Iterator[_Candidate]:
        """Yield the batches that may have records of a slot in [start_offset, end_offset), oldest first."""
        log_id = self._log_id
        number = self._index.base + slot
        indexed = self.indexed_end
        cursor = self._reader.cursor()
        get = self._reader.transaction.get
        if start_offset < indexed and cursor.set_range(INDEX_KEY.pack(log_id, number, start_offset)):
            prefix = pack_key(log_id, number)
            for entry, locations in cursor.iternext():
                if entry[: KEY.size] != prefix or (last_offset := INDEX_KEY.unpack(entry)[2]) >= indexed:
                    break
                if (stored := get(pack_key(log_id, last_offset))) is not None:
                    yield last_offset, stored, locations
                    if last_offset >= end_offset:
                        return
        if indexed < end_offset:
            for last_offset, stored in iterate_values(self._reader, log_id, max(start_offset, indexed)):
                yield last_offset, stored, _NO_LOCATIONS
                if last_offset >= end_offset:
                    return

    def _descending(self, slot: int, start_offset: int, end_offset: int) -> Iterator[_Candidate]:
        """Yield the batches of `_ascending` that end before `end_offset`, newest first."""
        log_id = self._log_id
        number = self._index.base + slot
        indexed = self.indexed_end
        if indexed < end_offset:
            for key, stored in self._before(
                pack_key(log_id, max(start_offset, indexed)), pack_key(log_id, end_offset)
            ):
                yield unpack_key(key)[1], stored, _NO_LOCATIONS
        first = INDEX_KEY.pack(log_id, number, start_offset)
        end = INDEX_KEY.pack(log_id, number, min(indexed, end_offset))
        for key, locations in self._before(first, end):
            last_offset = INDEX_KEY.unpack(key)[2]
            if (stored := self._reader.transaction.get(pack_key(log_id, last_offset))) is not None:
                yield last_offset, stored, locations

    def _before(self, first: bytes, end: bytes) -> Iterator[tuple[bytes, memoryview]]:
        """Yield the store's entries with keys in [first, end), in descending order."""
        cursor = self._reader.cursor()
        has_entry = cursor.prev() if cursor.set_range(end) else cursor.last()
        while has_entry and (key := bytes(cursor.key())) >= first:
            yield key, cursor.value()
            has_entry = cursor.prev()


class KeyReader(IndexReader):
    """A reader of keys in one log of an event store."""

    __slots__ = ("_keeps_copies",)

    def __init__(
        self, reader: Reader, log_id: int, topic: str, partition: int, *, keeps_copies: bool = False
    ) -> None:
        super().__init__(reader, EVENT_INDEX, log_id, topic, partition)
        self._keeps_copies = keeps_copies

    def of_partition(self, log_id: int, partition: int) -> KeyReader:
        """Return a reader of another partition of the topic, whose log is in the same snapshot."""
        return KeyReader(self._reader, log_id, self._topic, partition, keeps_copies=self._keeps_copies)

    def read(self, key: bytes, start_offset: int, end_offset: int) -> tuple[list[Record], bool]:
        """Return a key's records in [start_offset, end_offset), and whether an open transaction ended the read.

        Raises CorruptRecordError, with `log_id` and `last_offset`.
        """
        records: list[Record] = []
        for last_offset, stored, locations in self._ascending(crc32c(key), start_offset, end_offset):
            matches, is_in_transaction = self._matches(key, last_offset, stored, locations)
            if matches and (matches[0].offset < start_offset or last_offset >= end_offset):
                matches = [record for record in matches if start_offset <= record.offset < end_offset]
            if matches and is_in_transaction:
                outcome = self._outcome(stored, last_offset)
                if outcome is None:
                    return records, True
                if outcome is not ControlType.COMMIT:
                    continue
            records += matches
        return records, False

    def last(
        self, key: bytes, start_offset: int, stable_offset: int, end_offset: int
    ) -> tuple[Record | None, bool]:
        """Return the last record that `read` would, and the same flag.

        No transaction that began before `stable_offset` may be open.
        """
        is_open = False
        if stable_offset < end_offset:
            records, is_open = self.read(key, max(start_offset, stable_offset), end_offset)
            if records:
                return records[-1], is_open
        for last_offset, stored, locations in self._descending(crc32c(key), start_offset, stable_offset):
            matches, is_in_transaction = self._matches(key, last_offset, stored, locations)
            if not matches or matches[-1].offset < start_offset:
                continue
            if not is_in_transaction or self._outcome(stored, last_offset) is ControlType.COMMIT:
                return matches[-1], is_open
        return None, is_open

    def _matches(
        self, key: bytes, last_offset: int, stored: memoryview, locations: memoryview
    ) -> tuple[list[Record], bool]:
        """Return a key's records in a batch, and whether they belong to a transaction."""
        records = self._records(key, last_offset, stored, locations)
        if not self._keeps_copies:
            records = [record for record in records if not (record.headers and is_copy_for_group(record))]
        return records, is_transactional(stored)

    def _outcome(self, stored: memoryview, last_offset: int) -> ControlType | None:
        """Return how the transaction of a batch ended, or None if it is open.

        A marker counts before it is replicated, because it is written only after the decision is final.
        """
        marker = self._marker(stored, last_offset)
        return None if marker is None else marker[1]
