"""The LMDB environments that a read-only cluster reads from.

They are opened here or, if this process owns the directory, borrowed from the cluster that is open for
writing (the owner), because LMDB allows only one environment per file in a process. This module also replays
the metadata log into a cluster image, which a reader does whenever that log has grown.
"""

import os
from collections.abc import Mapping, Sequence

from streamlog.broker.controller.metadata import METADATA_LOG_ID, fold_image
from streamlog.broker.controller.store_audit import (
    Audit,
    Fault,
    audit_stores,
    check_metadata_exists,
    open_existing,
)
from streamlog.config import ClusterConfig
from streamlog.core.cluster.cluster_image import ClusterImage
from streamlog.errors import ClosedError, CorruptRecordError, CorruptStoreError, UnsupportedFormatError
from streamlog.storage import log
from streamlog.storage.directory import ClusterDirectory
from streamlog.storage.env import Environment
from streamlog.storage.env_transactions import Snapshot
from streamlog.storage.filesystem import can_register_reader
from streamlog.storage.permissions import give_away
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.storage.backup import consistent_snapshots


class Stores:
    """The environments of a directory, either opened read-only or borrowed from the owner."""

    __slots__ = (
        "_audit",
        "_marks",
        "borrowed",
        "brokers",
        "incarnation",
        "is_protected",
        "metadata",
        "opened_commit",
        "owner",
        "unopened",
        "_visible_commits",
    )

    def __init__(
        self,
        metadata: Environment,
        brokers: dict[int, Environment],
        incarnation: str | None,
        is_protected: bool = True,
    ) -> None:
        self.metadata = metadata
        self.brokers = brokers
        self.borrowed = incarnation is not None
        self.incarnation = incarnation  # the owner's incarnation id, if the owner is in this process
        self.is_protected = is_protected  # whether readers can register in LMDB's lock file
        self.unopened: dict[int, Fault] = {}  # the stores that exist but cannot be opened
        self.owner: BrokerCluster | None = None  # set if the environments are borrowed
        self.opened_commit = -1  # the metadata store's commit id, read before opening the other stores
        self._marks: tuple[int, ...] = ()
        self._visible_commits: tuple[int, ...] = ()
        self._audit = Audit() if self.borrowed else None  # an owner audits each store that it opens

    def broker(self, broker_id: int) -> Environment:
        environment = self.brokers.get(broker_id)
        if environment is None:
            # The owner may have created the store later. ClosedError makes the reader reopen the stores.
            raise ClosedError(f"the store of broker {broker_id} is not open")
        return environment

    def is_closed(self, broker_id: int) -> bool:
        """Return whether a store is unreadable, because its broker belongs to this process and is down."""
        owner = self.owner
        return owner is not None and all(broker.id != broker_id for broker in owner.brokers)

    def audit(self, directory: ClusterDirectory) -> Audit:
        """Return the result of auditing the stores.

        The audit runs on first use, so that `verify` can check a file's pages before LMDB reads them.

        Raises:
            CorruptStoreError: The metadata store does not match the brokers' stores.
            ClosedError: An owner may have restored a store in the meantime. The reader reopens the stores.
        """
        audit = self._audit
        if audit is None:
            audit = self._audit = audit_environments(directory, self.metadata, self.brokers, self.unopened)
        if audit.faults or audit.lagging:
            self.check_unchanged()
        return audit

    def check_unchanged(self) -> None:
        """Raise ClosedError if the metadata store has changed since the stores were opened."""
        if self.opened_commit != visible_commit(self.metadata):
            raise ClosedError("the cluster's owner may have restored a store since this reader opened it")

    def sole_broker(self, image: ClusterImage) -> int | None:
        """Return the ID of the cluster's only broker if its store is sound and open, so that it serves every read."""
        audit = self._audit
        if len(image.brokers) != 1 or audit is None or audit.faults or audit.lagging:
            return None
        [broker_id] = image.brokers
        return broker_id if self.owner is None or self.owner.brokers else None

    def marks(self) -> tuple[int, ...]:
        """Return a value that changes with every commit of the owner. A snapshot is opened only after a commit."""
        environments = self.metadata, *self.brokers.values()
        known = self._visible_commits or (-1,) * len(environments)
        marks = self._visible_commits = tuple(
            [
                mark if environment.is_at(mark) else visible_commit(environment)
                for environment, mark in zip(environments, known, strict=True)
            ]
        )
        return marks

    def has_lost_commits(self) -> bool:
        """Return whether a store's latest commit is older than at the previous call, which no owner causes."""
        if self.borrowed or not self.is_protected:
            return False
        before = self._marks  # read first, because another thread may store later ones
        marks = self._marks = self.marks()
        return any(mark < earlier for mark, earlier in zip(marks, before, strict=False))

    def close(self) -> list[Environment]:
        """Close the environments opened here, and return those that a snapshot still keeps open."""
        if self.borrowed:
            return []
        return [e for e in (*self.brokers.values(), self.metadata) if not e.close()]


def visible_commit(environment: Environment) -> int:
    """Return the id of the latest commit that a snapshot can see.

    `last_transaction_id()` is not suitable. It reads the newest meta page, which LMDB writes and syncs (about
    a millisecond) before readers in other processes can see the commit. A poller that used it would mark
    the commit as seen before it could read it, and so miss its records.
    """
    with environment.snapshot() as snapshot:
        number: int = snapshot.transaction.id()
        return number


def open_stores(directory: ClusterDirectory, config: ClusterConfig, *, skips_corrupt: bool = True) -> Stores:
    """Open the stores of a directory for reading.

    Args:
        skips_corrupt: Whether to continue without a broker whose store cannot be opened.

    Raises:
        CorruptStoreError: The metadata store, or the store of every broker, cannot be opened.
    """
    opened: list[Environment] = []

    def open_one(path: str) -> Environment:
        replayed = directory.replayed.get(os.path.basename(path))
        opened.append(
            Environment.of_replayed(path, replayed)
            if replayed
            else Environment.open(
                path, read_only=True, max_readers=config.max_readers, allow_network_fs=config.allow_network_fs
            )
        )
        return opened[-1]

    try:
        check_metadata_exists(directory)
        metadata = open_one(directory.metadata_path)
        commit = visible_commit(metadata)
        brokers, unopened = open_existing(directory, directory.brokers(), open_one)
        if unopened and not (brokers and skips_corrupt):
            raise CorruptStoreError(Audit(unopened).describe(), path=directory.location)
        stores = Stores(
            metadata, brokers, None, bool(directory.replayed) or can_register_reader(directory.metadata_path)
        )
        stores.unopened, stores.opened_commit = unopened, commit
        return stores
    except BaseException:
        for environment in opened:
            environment.close()
        raise
    finally:
        give_away(directory.location)  # LMDB's lock files may be new


def audit_environments(
    directory: ClusterDirectory,
    metadata: Environment,
    brokers: Mapping[int, Environment],
    unopened: Mapping[int, Fault],
) -> Audit:
    """Audit stores that an owner may be writing to. Raises the errors of `audit_stores`."""
    snapshots = consistent_snapshots([*brokers.values(), metadata])
    try:
        return audit_snapshots(directory, list(brokers), snapshots, unopened)
    finally:
        for snapshot in snapshots:
            snapshot.close()


def audit_snapshots(
    directory: ClusterDirectory,
    broker_ids: list[int],
    snapshots: Sequence[Snapshot],
    unopened: Mapping[int, Fault],
) -> Audit:
    """Audit snapshots: one for each broker's store, followed by one of the metadata store."""
    *stores, metadata = snapshots
    image = ClusterImage()
    try:
        load_image(metadata, image, 0)
    except CorruptRecordError, CorruptStoreError, UnsupportedFormatError:
        # The error is not lost: any later read of the metadata log raises it, and `verify` reports it.
        return Audit(dict(unopened))
    return audit_stores(directory, image, metadata, dict(zip(broker_ids, stores, strict=True)), unopened)


def load_image(snapshot: Snapshot, image: ClusterImage, offset: int, *, use_checkpoint: bool = True) -> int:
    """Replay the metadata log into `image`, starting at `offset`, and return the offset reached.

    With `use_checkpoint`, start from the image's checkpoint if that is past `offset`. Raises the errors of
    `fold_image`.
    """
    checkpoint = log.load_checkpoint(snapshot, METADATA_LOG_ID)
    if checkpoint is None:
        return offset
    offset = max(offset, checkpoint.log_start_offset)
    fold_image(snapshot, image, offset, checkpoint.log_end_offset, use_checkpoint=use_checkpoint)
    return max(offset, checkpoint.log_end_offset)
