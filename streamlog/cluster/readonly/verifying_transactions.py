"""Verify the checkpoint of the transactional ids against their log.

The checkpoint must contain exactly the latest value of each key below the checkpoint's offset.
"""

from collections.abc import Iterator

import msgspec

from streamlog.broker.partitions.log_fold import LogFold, decode_fold
from streamlog.core.transaction.transaction import decode_key
from streamlog.errors import CorruptRecordError, CorruptStoreError
from streamlog.storage import log
from streamlog.storage.env import Environment
from streamlog.storage.fold_checkpoints import load_fold

Finding = tuple[str, object, object]
"""A problem, as (description, expected, actual)."""


def check_transactional_ids(environment: Environment, log_id: int) -> Iterator[Finding]:
    """Yield the problems in one partition's checkpoint. Corruption of the log is reported elsewhere."""
    with environment.snapshot() as snapshot:
        try:
            pieces, ends = load_fold(snapshot, log_id), log.load_checkpoint(snapshot, log_id)
        except CorruptStoreError:
            return  # already reported
    if pieces is None or ends is None:
        return
    try:
        end_offset, saved = decode_fold(pieces)
        fold = LogFold(log_id)
        fold.offset = ends.log_start_offset
        for _ in fold.follow(environment, end_offset):
            pass
    except msgspec.DecodeError as error:
        yield "the checkpoint of the transactional ids cannot be decoded", "", error
        return
    except CorruptRecordError:
        return  # already reported
    stored = fold.latest
    for key in sorted(stored.keys() | saved.keys()):
        if stored.get(key) != saved.get(key):
            what = f"transactional id {decode_key(key)!r} in the checkpoint does not match the log"
            yield what, stored.get(key), saved.get(key)
