"""Store checkpoints of folds, which are states computed by replaying a log.

A large checkpoint is split into pieces, so that each piece can be written in its own short transaction. There
are two sets of keys for pieces. The FOLD key then holds a "head": the current set and its number of pieces.

    one piece    FOLD -> the value
    larger       FOLD -> head(set 0)    set 0: piece | piece | piece
                                        set 1: receives the next checkpoint, piece by piece

The caller defines the contents of the pieces. A checkpoint is only a cache, so one with a missing piece
counts as absent.

Invariants:
 1. The head is written last, so a crash between two pieces leaves the old checkpoint intact.
 2. The set that the head refers to is never written to.
"""

from collections.abc import Sequence
from typing import Final

from streamlog.storage.checkpoints import Reader, get_extra
from streamlog.storage.env_transactions import EngineError
from streamlog.storage.keys import (
    CHECKPOINT_BASE,
    FOLD_HEAD,
    FOLD_HEAD_MARK,
    FOLD_PIECES,
    FOLD_PIECES_MAX,
    CheckpointKind,
    pack_key,
    unpack_key,
)

PIECE_BYTES_MAX: Final = 512 * 1024
"""The size of a piece, which takes about a millisecond to write."""

type Entry = tuple[int, bytes | None]
"""A checkpoint kind and the value to write, or None to delete it."""


def load_fold(reader: Reader, log_id: int) -> list[bytes] | None:
    """Return the pieces of a fold's checkpoint, or None if there is none. A missing piece is `b""`."""
    head = get_extra(reader, log_id, CheckpointKind.FOLD)
    if head is None:
        return None
    named = _parse_head(head)
    if named is None:
        return [head]
    piece_set, count = named
    kinds = range(_first_kind(piece_set), _first_kind(piece_set) + count)
    return [get_extra(reader, log_id, kind) or b"" for kind in kinds]


def plan_fold(reader: Reader, log_id: int, pieces: Sequence[bytes]) -> list[Entry]:
    """Return the ordered writes that store `pieces` as the checkpoint. Each can be its own transaction."""
    if len(pieces) == 1:
        return [(CheckpointKind.FOLD, pieces[0])]
    head = get_extra(reader, log_id, CheckpointKind.FOLD)
    named = None if head is None else _parse_head(head)
    piece_set = 0 if named is None else 1 - named[0]
    first = _first_kind(piece_set)
    entries: list[Entry] = [(first + number, piece) for number, piece in enumerate(pieces)]
    return [*entries, (CheckpointKind.FOLD, FOLD_HEAD.pack(FOLD_HEAD_MARK, piece_set, len(pieces)))]


def stale_pieces(reader: Reader, log_id: int) -> list[Entry]:
    """Return deletions for the pieces left over from older checkpoints and interrupted writes."""
    head = get_extra(reader, log_id, CheckpointKind.FOLD)
    named = None if head is None else _parse_head(head)
    live = range(0)
    if named is not None:
        live = range(_first_kind(named[0]), _first_kind(named[0]) + named[1])
    stale: list[Entry] = []
    try:
        cursor = reader.cursor()
        found = cursor.set_range(pack_key(log_id, CHECKPOINT_BASE + FOLD_PIECES))
        while found:
            found_log_id, number = unpack_key(cursor.key())
            kind = number - CHECKPOINT_BASE
            if found_log_id != log_id or not is_piece(kind):
                break  # aborted transactions are stored after the pieces
            if kind not in live:
                stale.append((kind, None))
            found = cursor.next()
    except EngineError as error:
        raise reader.environment.named(error) from error
    return stale


def split(value: bytes) -> list[bytes]:
    """Split a value into pieces that can be concatenated again."""
    return [value[start : start + PIECE_BYTES_MAX] for start in range(0, len(value), PIECE_BYTES_MAX)] or [
        b""
    ]


def is_piece(kind: int) -> bool:
    """Return whether a checkpoint kind denotes a piece."""
    return FOLD_PIECES <= kind < FOLD_PIECES + 2 * FOLD_PIECES_MAX


def _first_kind(piece_set: int) -> int:
    return FOLD_PIECES + piece_set * FOLD_PIECES_MAX


def _parse_head(head: bytes) -> tuple[int, int] | None:
    """Return the set and piece count of a head, or None if the value is an unsplit checkpoint."""
    if len(head) != FOLD_HEAD.size or head[0] != FOLD_HEAD_MARK:
        return None
    _, piece_set, count = FOLD_HEAD.unpack(head)
    if piece_set > 1 or count > FOLD_PIECES_MAX:
        return None
    return piece_set, count
