"""Corrupt a stored batch."""

from typing import Any

from streamlog.backends.local.admin import brokers_of
from streamlog.storage.keys import BATCH_START, pack_key


def stored_key(cluster: Any, last_offset: int) -> bytes:
    return pack_key(brokers_of(cluster).partition("t", 0).log_id, last_offset)


def flip(cluster: Any, last_offset: int, position: int, bit: int = 0) -> None:
    """Flip one bit of the stored batch that ends at `last_offset`.

    `position` counts bytes from the start of the batch, or from the end if it is negative.
    """
    environment = brokers_of(cluster).broker.environment
    key = stored_key(cluster, last_offset)
    with environment.snapshot() as snapshot:
        value = bytearray(snapshot.get(key))
    value[BATCH_START + position if position >= 0 else position] ^= 1 << bit
    transaction = environment.write()
    transaction.put(key, bytes(value))
    transaction.commit()
