"""Save checkpoints of state that is computed by replaying a log (a "fold"), to shorten later replays.

    checkpoint due --housekeeping thread--> fold the stored log --> encode in pieces --> PutCheckpoints

The fold of a coordinator's partition is the latest value of each key, and that of the metadata log is the
cluster image. A checkpoint is built outside the broker's turns (rounds of request processing) and split into
pieces. A turn writes at most one piece, however many keys the fold has. The last turn switches to the new
pieces, and until then the old checkpoint stays valid. The new checkpoint is discarded if the log is compacted
or truncated in the meantime, because it would bring back deleted records.

Invariants:
 1. Only one thread at a time saves a given fold. `Housekeeping` ensures this.
 2. A checkpoint at offset n reflects exactly the records below n.
"""

from collections.abc import Callable, Sequence
from typing import Final

import msgspec

from streamlog.broker.partitions.log_fold import LogFold, encode_fold
from streamlog.broker.partitions.maintenance import PutCheckpoints
from streamlog.broker.turns.pending import INTERNAL_WAIT_MS
from streamlog.core.cluster.cluster_image import ClusterImage
from streamlog.errors import StreamlogError, UnknownTopicOrPartitionError
from streamlog.storage.fold_checkpoints import load_fold, plan_fold, split, stale_pieces
lazy from streamlog.broker.broker import Broker
lazy from streamlog.broker.controller.metadata import MetadataLog
lazy from streamlog.broker.turns.turn import RequestHandler
lazy from streamlog.core.replica.replica import ReplicaState
lazy from streamlog.storage.env import Environment

SLICE_BYTES: Final = 32 * 1024
PAUSE_MS: Final = 1
"""The pause after each slice of the log. A slice takes about a millisecond to process.

Every LMDB call releases the GIL, and a turn makes several. If this thread never paused, each of those calls
would wait for a 5 ms switch interval to get the GIL back.
"""
_STALE_PIECES_MAX: Final = 8
"""The maximum number of stale pieces to delete in one turn."""


def save_fold(broker: Broker, topic: str, number: int) -> int | None:
    """Save the fold of a coordinator's partition. Return its key count, or None if it was not saved."""
    try:
        partition = broker.partition(topic, number)
    except UnknownTopicOrPartitionError:
        return None
    seen = (partition.truncations, partition.compactions)
    view = partition.view
    if view is None:
        return None
    end_offset = view.last_stable_offset  # later records may belong to undecided transactions
    waiter = broker.runtime.waiter()

    def pause() -> None:
        waiter.wait(PAUSE_MS)

    latest = _folded(broker.environment, partition.log_id, view, pause)

    def is_current() -> bool:
        # If the current turn truncates the log, `truncations` increases only when the turn is applied.
        is_whole = partition.view is not None and not partition.is_cutting
        return is_whole and (partition.truncations, partition.compactions) == seen

    pieces = encode_fold(end_offset, latest, pause)
    return len(latest) if _put(broker, partition.log_id, pieces, is_current) else None


def save_image(metadata: MetadataLog, log_id: int) -> bool:
    """Save the current cluster image, and return whether it was saved."""
    offset, image = metadata.copy_image()
    pieces = split(msgspec.msgpack.encode((offset, image.checkpoint())))
    if not _put(metadata, log_id, pieces, lambda: True):
        return False
    metadata.saved_offset = offset
    return True


def copy_of(image: ClusterImage) -> ClusterImage:
    """Return a snapshot of an image. Its values are immutable, so copying the tables is enough."""
    copied = ClusterImage()
    for name, value in vars(image).items():
        setattr(copied, name, value.copy() if hasattr(value, "copy") else value)
    return copied


def _folded(
    environment: Environment, log_id: int, view: ReplicaState, pause: Callable[[], object]
) -> dict[bytes, bytes]:
    """Return the latest committed value of each key below the last stable offset.

    The log is read past that offset to find the markers of transactions that began below it.
    """
    fold = LogFold(log_id)
    end_offset = view.last_stable_offset
    with environment.snapshot() as snapshot:
        pieces = load_fold(snapshot, log_id)
    if fold.start(pieces, pause) and fold.offset > end_offset:
        fold = LogFold(log_id)
    fold.offset = max(fold.offset, view.log_start_offset)
    for _ in fold.follow(environment, end_offset, SLICE_BYTES):
        pause()
    while fold.held and fold.offset < view.high_watermark:
        with environment.snapshot() as snapshot:
            fold.advance(snapshot, view.high_watermark, SLICE_BYTES, only_markers=True)
        pause()
    return fold.latest


def _put(
    handler: RequestHandler, log_id: int, pieces: Sequence[bytes], is_current: Callable[[], bool]
) -> bool:
    with handler.environment.snapshot() as snapshot:
        plan = plan_fold(snapshot, log_id, pieces)
    for entry in plan:
        if not handler.call(PutCheckpoints(log_id, (entry,), is_current), INTERNAL_WAIT_MS):
            return False
    with handler.environment.snapshot() as snapshot:
        stale = stale_pieces(snapshot, log_id)
    for start in range(0, len(stale), _STALE_PIECES_MAX):
        handler.call(
            PutCheckpoints(log_id, tuple(stale[start : start + _STALE_PIECES_MAX]), is_current),
            INTERNAL_WAIT_MS,
        )
    return True


def try_to_save(save: Callable[[], object]) -> None:
    """Save a checkpoint, ignoring errors such as a full or closing store.

    A checkpoint only saves time, and the next one will cover the same records.
    """
    try:
        save()
    except StreamlogError:
        pass
