"""Stamps, which identify the cluster directory that a broker's store belongs to, and the store's version.

Each broker's store holds one stamp, and the metadata store holds a copy of it. `cluster.store_recovery`
renews both whenever the broker starts or stops, and `broker.controller.store_audit` compares them.
"""

from typing import Final

import msgspec

from streamlog.errors import CorruptStoreError
from streamlog.storage.checkpoints import get_extra, put_extra
from streamlog.storage.env import Environment
from streamlog.storage.env_transactions import Snapshot
from streamlog.storage.keys import ENVIRONMENT_LOG_ID

OWN_KIND: Final = 0
"""The checkpoint kind, in log 0, of a store's own stamp."""
NO_VERSION: Final = (0, "")


class Stamp(msgspec.Struct, frozen=True, array_like=True):
    """The identity and version of a broker's store. Fields may only be added at the end, with a default."""

    directory_id: str
    broker_id: int
    version: tuple[int, str]
    """A count of starts and stops, and the incarnation (the id of one run of the cluster) that set it."""
    replaces: tuple[int, str] | None
    """The previous version. The metadata store's copy is updated later, so it may still have this version."""
    metadata_end_offset: int
    """The metadata log was at least this long when the stamp was written."""
    is_durable: bool
    """Whether every commit is synced or journaled, so that a power loss cannot explain missing records."""


def recorded_kind(broker_id: int) -> int:
    """Return the checkpoint kind, in log 0, of the metadata store's copy of a broker's stamp."""
    return OWN_KIND + 1 + broker_id


def encode_stamp(stamp: Stamp) -> bytes:
    return msgspec.msgpack.encode(stamp)


def read_stamp(snapshot: Snapshot, kind: int = OWN_KIND) -> Stamp | None:
    """Return a stamp, or None if the store has none. Raises CorruptStoreError."""
    value = get_extra(snapshot, ENVIRONMENT_LOG_ID, kind)
    if value is None:
        return None
    try:
        return msgspec.msgpack.decode(value, type=Stamp)
    except (msgspec.DecodeError, UnicodeDecodeError) as error:
        path = snapshot.environment.location
        raise CorruptStoreError(f"a stamp in {path} cannot be decoded: {error}", path=path) from error


def write_stamp(environment: Environment, stamp: Stamp) -> None:
    """Write a store's own stamp. No other thread may be writing to the store.

    The stamp is durable before any later commit of the metadata store or of this store. The journal
    guarantees that order, so only a store without one is synced here.
    """
    transaction = environment.write(reclaiming=True)
    try:
        transaction.may_defer_sync = True
        put_extra(transaction, ENVIRONMENT_LOG_ID, OWN_KIND, encode_stamp(stamp))
        transaction.commit()
    finally:
        transaction.abort()
    if environment.sync_mode != "full" and environment.journaled is None:
        environment.sync()
