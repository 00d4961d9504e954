"""Build, clear and verify a log's key index, which lists the batches that may hold a key or a producer's marker.

    log 7:  [ batches ... ][ checkpoints ][ base + slot, last offset: locations ] ... [ aborted ... ]

A *slot* is the hash of a key or, for transaction markers, of a producer ID. `key_entries` computes the entries of a
batch. `key_reading` reads the index of an event store, and `key_finding` that of a topic with `index=true`.

Invariants:
 1. Every batch below the log's *indexed end* has an entry in each of its slots. Readers scan the batches after
    it, so their results never depend on how far the index has been built.
 2. An entry is only a hint, because hashes collide.
 3. A location is valid only if it points to the key, and its checksum of the batch's CRC and the value matches.
 4. While a log has the checkpoint of `LOOKUP_INDEX`, a batch's entries change in the same transaction as the
    batch. In an event store, truncation only lowers the indexed end.
"""

from collections import Counter
from collections.abc import Iterator
from itertools import islice

from streamlog.errors import CorruptStoreError
from streamlog.format.batch import parse_batch
from streamlog.storage import log
from streamlog.storage.env_transactions import EngineError
from streamlog.storage.key_entries import KEY_INDEXES, LOOKUP_INDEX, UNREADABLE, KeyIndex, is_spent_marker
from streamlog.storage.keys import BATCH_START, INDEX_KEY, pack_key
lazy from streamlog.storage.env import Environment
lazy from streamlog.storage.env_transactions import WriteTransaction

SLICE_OFFSETS = 4096
"""The number of offsets that are indexed, verified or removed per transaction. Tests lower it."""
type Problem = tuple[int, str]
"""The last offset of a batch, or -1, and a description."""


# -- writing -------------------------------------------------------------------------------------------------


def extend(
    transaction: WriteTransaction,
    index: KeyIndex,
    log_id: int,
    start_offset: int,
    end_offset: int,
    stop_offset: int,
) -> int:
    """Index the batches from `start_offset` until one reaches `stop_offset`, and return the new indexed end.

    `end_offset` is the log end offset. At a batch that cannot be decoded, the indexed end stays before it and
    one of UNREADABLE is raised. The transaction can still be committed.
    """
    offset = start_offset
    entries: list[tuple[bytes, bytes]] = []
    failure = None
    try:
        while offset < stop_offset:
            batches = log.read(transaction, log_id, offset, end_offset, 1)
            if not batches:
                offset = end_offset  # the rest was deleted or compacted before the topic had the index
            for batch in batches:
                entries += index.entries_of(log_id, batch)
                offset = batch.next_offset
    except UNREADABLE as error:
        failure = error
    entries.sort()  # LMDB is faster if it visits each page once
    transaction.put_all(entries)
    index.put_end(transaction, log_id, offset)
    if failure is not None:
        raise failure
    return offset


def clear_slice(transaction: WriteTransaction, index: KeyIndex, log_id: int) -> bool:
    """Remove one slice of a log's index, and return whether nothing is left."""
    index.discard(transaction, log_id)
    first, end = index.bounds(log_id)
    try:
        cursor = transaction.cursor()
        cursor.set_range(first)
        for _ in range(SLICE_OFFSETS):
            if not first <= bytes(cursor.key()) < end:
                return True
            transaction.delete_at(cursor)
    except EngineError as error:
        raise transaction.environment.named(error) from error
    return False


# -- verifying -----------------------------------------------------------------------------------------------


def problems(environment: Environment, log_id: int) -> Iterator[Problem]:
    """Yield each indexed batch that a reader would miss, and each batch that has outdated entries."""
    for index in KEY_INDEXES:
        expected: Counter[int] = Counter()
        offset: int | None = 0
        while offset is not None:
            with environment.snapshot() as snapshot:
                slice_problems, offset = _check_slice(snapshot, index, log_id, offset, expected)
            yield from slice_problems
        if index is LOOKUP_INDEX:
            yield from _outdated(environment, log_id, expected)


def _check_slice(
    snapshot: log.Reader, index: KeyIndex, log_id: int, offset: int, expected: Counter[int]
) -> tuple[list[Problem], int | None]:
    """Return the problems in one slice, and the offset of the next one if there is any.

    The entries that exist are added to `expected`, by the `_region` of their batch.
    """
    try:
        checkpoint = log.load_checkpoint(snapshot, log_id)
    except CorruptStoreError:
        checkpoint = None
    if checkpoint is None:
        return [], None  # reported with the log's structure
    end_offset = index.end(snapshot, log_id)
    if end_offset > checkpoint.log_end_offset:
        return [(-1, f"the key index ends at offset {end_offset}, after the log")], None
    missed = []
    offset = max(offset, checkpoint.log_start_offset)
    for last_offset, stored in log.iterate_values(snapshot, log_id, offset):
        if last_offset >= end_offset:
            break
        try:
            batch = parse_batch(stored, position=BATCH_START)
            slots = index.slots_of(batch, offset)
        except UNREADABLE:
            continue  # reported with the log's batches
        count = sum([snapshot.get(index.key(log_id, slot, last_offset)) is not None for slot in slots])
        expected[_region(last_offset)] += count
        if count < len(slots) and not is_spent_marker(batch):
            missed.append((last_offset, "the key index lacks the batch; `streamlog vacuum` rebuilds it"))
        if last_offset >= offset + SLICE_OFFSETS:
            return missed, last_offset + 1
    return missed, None


def _outdated(environment: Environment, log_id: int, expected: Counter[int]) -> Iterator[Problem]:
    """Yield the batches that have an entry which belongs to none of their records.

    Comparing each entry would decode a batch for each, so the entries are counted first. The log may have changed
    since `expected` was counted, and a different count is therefore only a reason to compare.
    """
    stored: Counter[int] = Counter()
    for _, entries in _entry_slices(environment, log_id):
        stored.update([_region(last_offset) for _, last_offset in entries])
    regions = {region for region, count in stored.items() if count != expected[region]}
    outdated: set[int] = set()
    for snapshot, entries in _entry_slices(environment, log_id) if regions else ():
        slots_of_batch: dict[int, set[int] | None] = {}
        for slot, last_offset in entries:
            if _region(last_offset) in regions:
                if last_offset not in slots_of_batch:
                    slots_of_batch[last_offset] = _stored_slots(snapshot, log_id, last_offset)
                slots = slots_of_batch[last_offset]
                if slots is not None and slot not in slots:
                    outdated.add(last_offset)
    for last_offset in sorted(outdated):
        yield last_offset, "the key index has entries of removed records; `streamlog vacuum` rebuilds it"


def _region(last_offset: int) -> int:
    return last_offset // SLICE_OFFSETS


def _entry_slices(
    environment: Environment, log_id: int
) -> Iterator[tuple[log.Reader, list[tuple[int, int]]]]:
    """Yield the slot and last offset of each entry of `LOOKUP_INDEX`, in slices that have their own snapshot."""
    start, end = LOOKUP_INDEX.bounds(log_id)
    while True:
        with environment.snapshot() as snapshot:
            cursor = snapshot.cursor()
            if LOOKUP_INDEX.stored_end(snapshot, log_id) is None or not cursor.set_range(start):
                return  # an index without a checkpoint is being cleared
            keys = [bytes(key) for key in islice(cursor.iternext(values=False), SLICE_OFFSETS)]
            yield snapshot, _entries_below(end, keys)
        if len(keys) < SLICE_OFFSETS or keys[-1] >= end:
            return
        start = keys[-1] + b"\0"


def _entries_below(end: bytes, keys: list[bytes]) -> list[tuple[int, int]]:
    fields = [INDEX_KEY.unpack(key) for key in keys if key < end and len(key) == INDEX_KEY.size]
    return [(number - LOOKUP_INDEX.base, last_offset) for _, number, last_offset in fields]


def _stored_slots(snapshot: log.Reader, log_id: int, last_offset: int) -> set[int] | None:
    """Return the slots in which a batch may have entries, or None if it cannot be decoded."""
    stored = snapshot.get(pack_key(log_id, last_offset))
    if stored is None or last_offset >= LOOKUP_INDEX.end(snapshot, log_id):
        return set()
    try:
        return LOOKUP_INDEX.slots_of(parse_batch(stored, position=BATCH_START))
    except UNREADABLE:
        return None
