"""Find the committed records of some keys in the log of a topic with `index=true`.

    the slots of the keys, and of their other spellings   --+
    every slot of the forms that the reader cannot place  --+--> batches --committed--> records

The results are those of a scan. A reader compares keys by its own rule, which the broker does not know. It names the
forms (see `key_slots`) in which it can compute the slots of a key. A key of any other form is a *stray*: it could
equal any key, so every search returns it, and the reader compares it.
"""

from collections.abc import Collection, Iterator
from heapq import merge
from typing import Final

import msgspec

from streamlog.format.batch import ControlType
from streamlog.storage.key_entries import LOOKUP_INDEX
from streamlog.storage.key_reading import IndexReader, is_transactional
from streamlog.storage.key_slots import FORM_SLOTS, NO_KEY_SLOT, KeyForm, slot_of
from streamlog.storage.keys import INDEX_KEY, KEY
lazy from streamlog.record import Record
lazy from streamlog.storage.log import Reader

STRAYS_MAX: Final = 256
"""The number of entries of strays in a log, above which a search gives up."""
_NOT_KEYS: Final = (KeyForm.MARKER, KeyForm.NO_KEY)


class TooManyStraysError(Exception):
    """The index does not suit a reader, because the log has too many keys that the reader cannot place."""


class KeySearch(msgspec.Struct, frozen=True, gc=False):
    """The stored keys that may equal some wanted keys."""

    keys: Collection[bytes]
    """Keys that are wanted with exactly these bytes."""
    slots: Collection[int] = ()
    """Slots whose keys are all wanted."""
    known_forms: Collection[KeyForm] | None = None
    """The forms in which `keys` and `slots` have every spelling of the wanted keys, or None for all forms."""


class KeyFinder(IndexReader):
    """A search in one log. It is valid while its snapshot is open.

    Args:
        offsets: The log start offset, the last stable offset and the high watermark.
    """

    __slots__ = ("_high_watermark", "_stable_offset", "_start_offset")

    def __init__(
        self, reader: Reader, log_id: int, topic: str, partition: int, offsets: tuple[int, int, int]
    ) -> None:
        super().__init__(reader, LOOKUP_INDEX, log_id, topic, partition)
        self._start_offset, self._stable_offset, self._high_watermark = offsets

    @property
    def is_complete(self) -> bool:
        """Whether every readable batch is in the index. The other methods would scan the rest for each slot."""
        return max(self.indexed_end, self._start_offset) >= self._high_watermark

    def stop_at(self, high_watermark: int) -> None:
        """Ignore the records from an earlier high watermark on."""
        self._high_watermark = high_watermark
        self._stable_offset = min(self._stable_offset, high_watermark)

    def has_keyless_records(self) -> bool:
        """Return whether any record may lack a key."""
        return any(self._ascending(NO_KEY_SLOT, self._start_offset, self._high_watermark))

    def has_entries(self, search: KeySearch) -> bool:
        """Return whether a search may find anything. Unlike the others, this result does not depend on the offsets."""
        cursor = self._reader.cursor()
        for slot, _ in self._targets(search):
            first = LOOKUP_INDEX.key(self._log_id, slot)
            if cursor.set_range(first) and cursor.key()[: KEY.size] == first[: KEY.size]:
                return True
        return False

    def latest(self, search: KeySearch, skipped: Collection[int] = ()) -> list[Record]:
        """Return the last committed record of each stored key, apart from those at the `skipped` offsets."""
        return self._outermost(search, skipped, is_backward=True)

    def earliest(self, keys: Collection[bytes], skipped: Collection[int] = ()) -> list[Record]:
        """Like `latest`, but return the first record of each key."""
        return self._outermost(KeySearch(keys), skipped, is_backward=False)

    def _outermost(self, search: KeySearch, skipped: Collection[int], is_backward: bool) -> list[Record]:
        found: dict[bytes, Record] = {}
        offsets = range(self._start_offset, self._high_watermark)
        for slot, key in self._targets(search):
            for record in self._committed(slot, key, offsets, is_backward):
                if record.offset not in skipped:
                    found.setdefault(record.key, record)
                    if key is not None:
                        break
        return list(found.values())

    def records(self, search: KeySearch, offsets: range, is_backward: bool) -> Iterator[Record]:
        """Return the committed records in a range, in the order of their offsets or in the opposite one."""
        offsets = range(max(offsets.start, self._start_offset), min(offsets.stop, self._high_watermark))
        each = [self._committed(slot, key, offsets, is_backward) for slot, key in self._targets(search)]
        return each[0] if len(each) == 1 else merge(*each, key=_offset_of, reverse=is_backward)

    def undecided(self, search: KeySearch) -> list[Record]:
        """Return the records that belong to open transactions."""
        found: list[Record] = []
        start = max(self._start_offset, self._stable_offset)
        end = self._high_watermark
        for slot, key in self._targets(search) if start < end else ():
            for last_offset, stored, locations in self._ascending(slot, start, end):
                if last_offset < end and self._visible_outcome(stored, last_offset) is None:
                    found += self._records(slot if key is None else key, last_offset, stored, locations)
        return found

    def _targets(self, search: KeySearch) -> list[tuple[int, bytes | None]]:
        """Return the slots to read, each with the wanted key, or None for all keys. Raises TooManyStraysError."""
        if search.known_forms is None and not search.slots:
            return [(slot_of(key), key) for key in search.keys]
        whole = {*search.slots, *self._stray_slots(search.known_forms or list(KeyForm))}
        exact = [(slot, key) for key in search.keys if (slot := slot_of(key)) not in whole]
        return [*exact, *[(slot, None) for slot in sorted(whole)]]

    def _stray_slots(self, known_forms: Collection[KeyForm]) -> list[int]:
        log_id = self._log_id
        slots = list[int]()
        first, end = LOOKUP_INDEX.bounds(log_id)
        cursor = self._reader.cursor()
        has_entry = cursor.set_range(first)
        while has_entry and (entry := bytes(cursor.key())) < end:
            slot = INDEX_KEY.unpack(entry)[1] - LOOKUP_INDEX.base
            form = slot // FORM_SLOTS
            if form in known_forms or form in _NOT_KEYS:
                has_entry = cursor.set_range(LOOKUP_INDEX.key(log_id, (form + 1) * FORM_SLOTS))
            elif len(slots) < STRAYS_MAX:
                slots.append(slot)
                has_entry = cursor.next()
            else:
                raise TooManyStraysError
        return slots

    def _committed(self, slot: int, key: bytes | None, offsets: range, is_backward: bool) -> Iterator[Record]:
        if not offsets:
            return
        if is_backward:
            candidates = self._descending(slot, offsets.start, self._end_of_batch(offsets.stop))
        else:
            candidates = self._ascending(slot, offsets.start, offsets.stop)
        for last_offset, stored, locations in candidates:
            outcome = self._visible_outcome(stored, last_offset)
            if outcome is None or outcome is ControlType.ABORT:
                continue
            records = self._records(slot if key is None else key, last_offset, stored, locations)
            for record in reversed(records) if is_backward else records:
                if record.offset in offsets:
                    yield record

    def _end_of_batch(self, end_offset: int) -> int:
        """Return the end of the batch that has the offset before `end_offset`."""
        if end_offset == self._high_watermark:
            return end_offset
        return self._last_offset_from(end_offset - 1) + 1

    def _visible_outcome(self, stored: memoryview, last_offset: int) -> ControlType | None:
        """Return how a batch's transaction ended, or None if it is open. A batch outside one counts as committed.

        As for a scan, a transaction after the last stable offset is open until its marker is replicated.
        """
        if not is_transactional(stored):
            return ControlType.COMMIT
        marker = self._marker(stored, last_offset)
        if last_offset < self._stable_offset:
            return ControlType.COMMIT if marker is None else marker[1]
        return None if marker is None or marker[0] >= self._high_watermark else marker[1]


def _offset_of(record: Record) -> int:
    return record.offset
