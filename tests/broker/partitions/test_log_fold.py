"""The fold of a compacted log, and its checkpoint in pieces."""

import msgspec
import pytest

from streamlog.broker.partitions.log_fold import decode_fold, encode_fold
from streamlog.storage.fold_checkpoints import PIECE_BYTES_MAX


def test_fold_round_trips_through_pieces() -> None:
    latest = {b"%06d" % number: b"v" * 50 for number in range(10_000)}
    pieces = encode_fold(77, latest)
    assert len(pieces) > 2 and decode_fold(pieces) == (77, latest)
    assert decode_fold(encode_fold(0, {})) == (0, {})
    large = {b"%d" % number: bytes(PIECE_BYTES_MAX // 2) for number in range(5)}
    assert decode_fold(encode_fold(1, large)) == (1, large)
    assert len(encode_fold(1, large)) == 5


def test_corrupt_pieces_raise_decode_error() -> None:
    pieces = encode_fold(77, {b"%06d" % number: b"v" for number in range(10_000)})
    for damaged in ([b"", *pieces[1:]], [encode_fold(76, {b"k": b"v"})[0], *pieces[1:]], [b"\xc1"]):
        with pytest.raises(msgspec.DecodeError):
            decode_fold(damaged)
