"""The layouts of keys and values in the store. The layout of a batch is in `streamlog.format.batch`.

    log 7                                                        log 8
    | 7,3 | 7,9 | 7,10 | ... newest batch | 7,2**63+0 | +1 | ... | 8,0 | ...
      batches, by last offset              checkpoints, by kind

1. There is one unnamed database. A key is (log id, number) in big-endian, so LMDB's byte order is log order.
2. A batch is keyed by its *last* offset, so `set_range(log id, n)` finds the batch that contains offset n, or
   the next one if compaction left a gap. Compaction preserves the last offset, so it never moves a batch.
3. Checkpoints sort after every offset, so they follow the newest batch, usually on the same page. Appending a
   batch and writing its checkpoint then dirties one leaf (7.2 us per commit, compared with 10.5 us with
   checkpoints in a separate database).
4. Log id 0 is reserved for values that describe the whole LMDB environment. Other log ids come from the
   metadata log and are never reused.
5. The `*_LAYOUT` tuples below define the format. The struct formats are derived from them, and
   docs/internals/storage-format.md reproduces them.
"""

from enum import IntEnum
from functools import lru_cache
from struct import Struct
from typing import Final

import msgspec

from streamlog.errors import StreamlogError
from streamlog.format.batch import parse_batch


class Field(msgspec.Struct, frozen=True, gc=False):
    """One field of a layout. `code` is its struct format code, or None for all remaining bytes."""

    name: str
    code: str | None
    meaning: str


KEY_LAYOUT: Final = (
    Field("log_id", "I", "ID of the log; 0 is reserved for the environment itself"),
    Field(
        "number",
        "Q",
        "for a batch, its last offset (below 2^63); for a checkpoint, 2^63 + its kind; for an aborted "
        "transaction, 2^63 + 2^62 + its marker's offset. 2^64 - 1, with an empty value, marks a log that "
        "is being deleted and whose remaining entries are invalid",
    ),
)
BATCH_VALUE_LAYOUT: Final = (
    Field(
        "running_max_timestamp",
        "q",
        "largest timestamp in the log, including this batch, when the batch was appended",
    ),
    Field("batch", None, "the batch's header and body, as `streamlog.format.batch` defines them"),
)
LOG_CHECKPOINT_LAYOUT: Final = (
    Field("version", "B", "1"),
    Field("leader_epoch", "i", "newest leader epoch known to the log"),
    Field("log_start_offset", "q", "first offset that may be read"),
    Field("log_end_offset", "q", "offset of the next record to be appended"),
    Field("high_watermark", "q", "offset below which all in-sync replicas have the records"),
    Field(
        "size_bytes", "q", "total size of the stored batches, excluding each one's 8-byte timestamp prefix"
    ),
    Field("max_timestamp", "q", "running maximum timestamp of the newest batch; -1 = none"),
)
PAUSED_CLEANER_VERSION: Final = 2
CLEANER_CHECKPOINT_LAYOUT: Final = (
    Field("version", "B", "1, or 2 if the position of a paused pass follows"),
    Field("first_dirty_offset", "q", "offset below which the log has been compacted at least once"),
    Field(
        "next_delete_horizon_ms",
        "q",
        "earliest time at which a tombstone or marker below that offset may be removed; -1 = none",
    ),
)
REMOVED_TOMBSTONES_LAYOUT: Final = (
    Field(
        "end_offset",
        "q",
        "offset after the last tombstone that was removed while it was its key's last record",
    ),
    Field("estimated_end_offset", "q", "upper bound on that offset for the removals before format 6"),
)

ABORTED_TRANSACTION_LAYOUT: Final = (
    Field("producer_id", "q", "ID of the transaction's producer"),
    Field("first_offset", "q", "offset of the transaction's first record in this log"),
)

INDEX_KEY_LAYOUT: Final = (
    Field("log_id", "I", "ID of the log"),
    Field(
        "number",
        "Q",
        "the slot, plus 2^63 + 2^61 in the index of an event store, or 2^63 + 2^61 + 2^60 in any other",
    ),
    Field("last_offset", "Q", "last offset of a batch that has such a key or marker"),
)
INDEX_LOCATION_LAYOUT: Final = (
    Field("distance", "I", "last offset of the batch minus the offset of the record"),
    Field("timestamp", "q", "timestamp of the record"),
    Field("key_start", "I", "position of the key's bytes, counted from the batch's `attributes` field"),
    Field("key_size", "I", "size of the key"),
    Field("value_start", "I", "position of the value's bytes"),
    Field("value_size", "I", "size of the value"),
    Field("checksum", "I", "CRC-32C of the batch's `crc`, this location with a checksum of 0, and the value"),
)

FOLD_HEAD_LAYOUT: Final = (
    Field("mark", "B", "0xC1, a byte that no msgpack value starts with"),
    Field(
        "piece_set",
        "B",
        "the current set, 0 or 1; new pieces are written to the other set before this field changes",
    ),
    Field("pieces", "I", "number of pieces"),
)


def layout_struct(layout: tuple[Field, ...]) -> Struct:
    """Build the Struct for a layout, leaving out a final variable-length field."""
    return Struct(">" + "".join(field.code for field in layout if field.code is not None))


class CheckpointKind(IntEnum):
    """The kinds of checkpoint, stored at 2**63 + kind. The numbers are on disk, so never change them.

    Checkpoints are caches, and deleting one only costs time. The exceptions are REMOVED_TOMBSTONES, and a
    log whose batches have all been deleted: only its LOG checkpoint records where it ends.
    """

    LOG = 0  # LOG_CHECKPOINT_LAYOUT
    CLEANER = 1  # CLEANER_CHECKPOINT_LAYOUT
    PRODUCER_STATE = 2  # this and the following kinds are defined by higher layers, and opaque here
    LEADER_EPOCHS = 3
    ABORTED_TRANSACTIONS = 4  # unused; each aborted transaction has its own key, above ABORTED_BASE
    FOLD = 5  # a fold's saved state, or FOLD_HEAD_LAYOUT if the state is split into pieces
    PRODUCER_STATE_BEFORE = 6  # the previous PRODUCER_STATE, used after truncation below the newest one
    KEY_INDEX = 7  # INDEXED_END: the offset below which the batches are in the key index (`key_index`)
    LOOKUP_INDEX = 8  # INDEXED_END: the same for the index of a topic with `index=true`
    COMPACTED_END = 9  # INDEXED_END: compaction has removed records only in favor of those below this offset
    REMOVED_TOMBSTONES = 10  # REMOVED_TOMBSTONES_LAYOUT


FOLD_PIECES: Final = 1 << 16
"""The start of the checkpoint kinds that hold the pieces of a large FOLD checkpoint (see `fold_checkpoints`).

A piece's kind is FOLD_PIECES + piece set * FOLD_PIECES_MAX + piece number.
"""

FOLD_PIECES_MAX: Final = 1 << 20
FOLD_HEAD_MARK: Final = 0xC1  # no msgpack value starts with this byte

ENVIRONMENT_LOG_ID: Final = 0
LOG_ID_MAX: Final = (1 << 32) - 1
OFFSET_MAX: Final = (1 << 63) - 1
CHECKPOINT_BASE: Final = 1 << 63
CHECKPOINT_VERSION: Final = 1
INDEX_BASE: Final = CHECKPOINT_BASE + (1 << 61)
"""The entries of an event store's key index (INDEX_KEY_LAYOUT) are stored at this number plus their slot."""
LOOKUP_INDEX_BASE: Final = INDEX_BASE + (1 << 60)
"""The same for the index of a topic with `index=true`."""
INDEX_SLOTS: Final = 1 << 36
"""An upper bound on the slots of either index."""
MARKER_SLOTS: Final = 1 << 32
"""The first slot of transaction markers, and the number of their slots."""
ABORTED_BASE: Final = CHECKPOINT_BASE + (1 << 62)
"""An aborted transaction (ABORTED_TRANSACTION_LAYOUT) is stored at this number plus its marker's offset."""
OFFSET_BITS_MAX: Final = 1 << 62
"""An upper bound on the offset of a marker."""

DOOMED: Final = (1 << 64) - 1
"""The key that marks a partly deleted log. It sorts last, so it is deleted last."""

KEY: Final = layout_struct(KEY_LAYOUT)
BATCH_VALUE_PREFIX: Final = layout_struct(BATCH_VALUE_LAYOUT)
LOG_CHECKPOINT: Final = layout_struct(LOG_CHECKPOINT_LAYOUT)
CLEANER_CHECKPOINT: Final = layout_struct(CLEANER_CHECKPOINT_LAYOUT)
REMOVED_TOMBSTONES: Final = layout_struct(REMOVED_TOMBSTONES_LAYOUT)
FOLD_HEAD: Final = layout_struct(FOLD_HEAD_LAYOUT)
ABORTED_TRANSACTION: Final = layout_struct(ABORTED_TRANSACTION_LAYOUT)
INDEX_KEY: Final = layout_struct(INDEX_KEY_LAYOUT)
INDEX_LOCATION: Final = layout_struct(INDEX_LOCATION_LAYOUT)
INDEXED_END: Final = Struct(">q")

BATCH_START: Final = BATCH_VALUE_PREFIX.size

pack_key: Final = KEY.pack  # (log id, last offset)
unpack_key: Final = KEY.unpack_from  # also accepts the longer keys of a key index, which start like any other
unpack_running_max: Final = BATCH_VALUE_PREFIX.unpack_from


@lru_cache(4096)
def checkpoint_key(log_id: int, kind: int) -> bytes:
    """Return the key of one of a log's checkpoints."""
    return pack_key(log_id, CHECKPOINT_BASE + kind)


def is_index_key(key: bytes | memoryview) -> bool:
    """Return whether a key of a store is that of an entry in a key index."""
    if len(key) != INDEX_KEY.size:
        return False
    number: int = unpack_key(key)[1]
    return 0 <= number - INDEX_BASE < 2 * MARKER_SLOTS or 0 <= number - LOOKUP_INDEX_BASE < INDEX_SLOTS


def is_corrupt_batch(key: bytes | memoryview, value: bytes | memoryview) -> bool:
    """Return whether an entry of a store is a batch with a wrong size or CRC."""
    if len(key) != KEY.size or unpack_key(key)[1] >= CHECKPOINT_BASE:
        return False
    try:
        parse_batch(value, position=BATCH_START)
    except StreamlogError:
        return True
    return False
