"""Check that the stores of a directory belong together. Nothing is changed here.

Two kinds of evidence are used:

 1. Each store has a stamp, which records its identity and version (`storage.stamps`). Stamps reveal a store
    that comes from another broker or directory, or that was copied before the broker last started or stopped.
    They also reveal a metadata store that is older than a broker's store.
 2. Comparing replicas reveals a stale copy that is too recent for the stamps to detect, and also works in
    directories that have no stamps yet. Every in-sync or eligible replica must have all records below the
    high watermark of any other, and a leader must have every batch of its own epoch.

All snapshots must show the same instant.
"""

from collections.abc import Callable, Iterable, Mapping
from enum import Enum
from typing import Final

import msgspec

from streamlog.broker.controller.metadata import METADATA_LOG_ID
from streamlog.errors import CorruptRecordError, CorruptStoreError
from streamlog.storage import log
from streamlog.storage.env import Environment
from streamlog.storage.env_files import has_data
from streamlog.storage.env_transactions import EngineError
from streamlog.storage.filesystem import DATA_FILE
from streamlog.storage.keys import pack_key
from streamlog.storage.stamps import NO_VERSION, Stamp, read_stamp, recorded_kind
lazy from streamlog.core.cluster.cluster_image import ClusterImage, PartitionImage
lazy from streamlog.storage.directory import ClusterDirectory
lazy from streamlog.storage.env_transactions import Snapshot

NAMES_SHOWN_MAX: Final = 5


class FaultKind(Enum):
    MISSING = "missing"
    STALE = "stale"
    UNUSABLE = "unusable"
    """Corrupt or not this broker's. It may hold irreplaceable data, so only the user may remove it."""


class Fault(msgspec.Struct, frozen=True):
    """The reason why a broker's store cannot be trusted."""

    kind: FaultKind
    reason: str


class Audit(msgspec.Struct, frozen=True):
    """The findings about a directory."""

    faults: dict[int, Fault] = {}
    """The faults, by broker id."""
    lagging: dict[int, set[int]] = {}
    """By log id, the in-sync and eligible replicas that lack records which another replica has."""

    def good_replicas(self, partition: PartitionImage) -> list[int]:
        """Return the in-sync and eligible replicas that can be trusted."""
        lagging = self.lagging.get(partition.log_id, ())
        return [
            broker for broker in partition.electable if broker not in self.faults and broker not in lagging
        ]

    def unrecoverable(self, image: ClusterImage) -> list[str]:
        """Return the names of the partitions that have no good replica."""
        return [
            f"{topic.name}-{number}"
            for topic, number, partition in image.partitions()
            if not self.good_replicas(partition)
        ]

    def describe(self) -> str:
        return "; ".join(fault.reason for _, fault in sorted(self.faults.items()))


def list_names(names: list[str]) -> str:
    """Join partition names for a message, leaving out all but the first few."""
    more = len(names) - NAMES_SHOWN_MAX
    return ", ".join(names[:NAMES_SHOWN_MAX]) + (f" and {more} more" if more > 0 else "")


def check_metadata_exists(directory: ClusterDirectory) -> None:
    """Raise CorruptStoreError if brokers have or had stores but the metadata store is missing or empty."""
    if not has_data(directory.metadata_path) and directory.has_had_stores():
        raise metadata_lost(directory)


def metadata_lost(directory: ClusterDirectory) -> CorruptStoreError:
    brokers = ", ".join(map(str, directory.brokers()))
    return CorruptStoreError(
        f"{directory.location} has {f'broker stores ({brokers})' if brokers else 'a journal'}, but its "
        "metadata log is missing or empty; nothing was modified; restore a backup",
        path=directory.location,
    )


def open_existing(
    directory: ClusterDirectory, broker_ids: Iterable[int], open_store: Callable[[str], Environment]
) -> tuple[dict[int, Environment], dict[int, Fault]]:
    """Open the stores that exist. Return them, and the faults of those that cannot be opened."""
    opened = {}
    faults = {}
    for broker_id in broker_ids:
        path = directory.broker_path(broker_id)
        try:
            if has_data(path):
                opened[broker_id] = open_store(path)
        except CorruptStoreError as error:
            faults[broker_id] = Fault(FaultKind.UNUSABLE, str(error))
    return opened, faults


def audit_stores(
    directory: ClusterDirectory,
    image: ClusterImage,
    metadata: Snapshot,
    stores: Mapping[int, Snapshot],
    unopened: Mapping[int, Fault],
    only: int | None = None,
) -> Audit:
    """Find the stores and replicas that cannot be trusted.

    Args:
        stores: A snapshot of each store that could be opened, by broker id.
        unopened: The faults of the stores that could not.
        only: The one broker to check, by its stamp alone. By default all are checked.

    Raises:
        CorruptStoreError: The metadata store does not match the brokers' stores.
    """
    if stores and not image.brokers:
        raise metadata_lost(directory)
    faults = dict(unopened)
    durable = set()
    for broker_id in sorted({*image.brokers, *stores}) if only is None else [only]:
        path = directory.broker_path(broker_id)
        recorded = read_stamp(metadata, recorded_kind(broker_id))
        if broker_id not in stores:
            if not has_data(path) and (recorded is not None or _is_electable(image, broker_id)):
                faults[broker_id] = Fault(FaultKind.MISSING, f"{path}/{DATA_FILE} is missing or empty")
            continue
        try:
            stamp, has_logs, has_unknown_logs = _inspect(stores[broker_id], image)
        except CorruptStoreError as error:
            faults[broker_id] = Fault(FaultKind.UNUSABLE, str(error))
            continue
        fault = _compare_stamps(path, broker_id, stamp, recorded, has_logs)
        if fault is not None:
            faults[broker_id] = fault
        elif has_unknown_logs or broker_id not in image.brokers or _is_ahead(stamp, recorded, metadata):
            raise CorruptStoreError(
                f"{path} has changes that are not in the metadata log: either {directory.metadata_path} was "
                "replaced by an older copy, or one of the two comes from another directory; nothing was "
                "modified; put the correct store back or restore a backup",
                path=directory.location,
            )
        elif stamp is not None and stamp.is_durable:
            durable.add(broker_id)
    audit = Audit(faults)
    trusted = {broker_id: store for broker_id, store in stores.items() if broker_id not in faults}
    if len(trusted) > 1:
        _compare_replicas(audit, image, trusted, durable)
    return audit


def _is_electable(image: ClusterImage, broker_id: int) -> bool:
    return any(broker_id in partition.electable for _, _, partition in image.partitions())


def _inspect(store: Snapshot, image: ClusterImage) -> tuple[Stamp | None, bool, bool]:
    """Return a store's stamp, whether it has any logs, and whether any has an id that was never assigned."""
    try:
        cursor = store.cursor()
        return (
            read_stamp(store),
            cursor.set_range(pack_key(1, 0)),
            cursor.set_range(pack_key(image.next_log_id, 0)),
        )
    except EngineError as error:
        raise store.environment.named(error) from error


def _compare_stamps(
    path: str, broker_id: int, stamp: Stamp | None, recorded: Stamp | None, has_logs: bool
) -> Fault | None:
    if stamp is None:
        if recorded is None:
            return None  # a new store, or one written before stores had stamps
        if not has_logs:
            return Fault(FaultKind.MISSING, f"{path} is an empty store")
        return Fault(
            FaultKind.UNUSABLE,
            f"{path} has no identity stamp: it is an old copy or comes from another directory",
        )
    if recorded is not None and stamp.directory_id != recorded.directory_id:
        return Fault(FaultKind.UNUSABLE, f"{path} and the metadata log come from different directories")
    if stamp.broker_id != broker_id:
        return Fault(FaultKind.UNUSABLE, f"{path} holds the store of broker {stamp.broker_id}")
    if recorded is not None and stamp.version[0] < recorded.version[0]:
        return Fault(FaultKind.STALE, f"{path} is an older copy of the broker's store")
    return None


def _is_ahead(stamp: Stamp | None, recorded: Stamp | None, metadata: Snapshot) -> bool:
    """Return whether a store's stamp refers to a different or newer metadata store than this one."""
    if stamp is None:
        return False
    if (NO_VERSION if recorded is None else recorded.version) not in (stamp.version, stamp.replaces):
        return True
    position = _position(metadata, METADATA_LOG_ID)
    return position is not None and position[0] < stamp.metadata_end_offset


def _compare_replicas(
    audit: Audit, image: ClusterImage, stores: Mapping[int, Snapshot], durable: set[int]
) -> None:
    """Add the in-sync and eligible replicas that lack records to `audit`.

    A store that syncs every commit cannot lose records, so if it lacks any, it must be a stale copy.
    """
    for topic, number, partition in image.partitions():
        if len(partition.replicas) == 1:
            continue
        positions = {
            broker_id: position
            for broker_id in partition.electable
            if broker_id in stores
            and (position := _position(stores[broker_id], partition.log_id)) is not None
        }
        high_watermark = max((mark for _, mark in positions.values()), default=0)
        truncated = {broker_id for broker_id, (end, _) in positions.items() if end < high_watermark}
        leader = partition.leader
        epoch = partition.leader_epoch
        if not partition.isr and partition.last_known_leader not in durable:
            leader = partition.last_known_leader
            epoch -= 1  # losing the leader began a new epoch
        # A leader that does not sync every commit may lose records in a power loss and still lead, as the
        # last in-sync replica. An out-of-sync replica with more records therefore proves the leader stale
        # only if the leader syncs every commit.
        witnesses = partition.replicas if leader in durable else partition.electable
        if leader in positions and any(
            _has_batch_of_epoch(stores[broker_id], partition.log_id, positions[leader][0], epoch)
            for broker_id in witnesses
            if broker_id != leader and broker_id in stores
        ):
            truncated.add(leader)
        if not truncated:
            continue
        # The high watermark on disk can be behind what was acknowledged, so only the longest logs are safe.
        longest = max(
            (end for broker_id, (end, _) in positions.items() if broker_id not in truncated), default=0
        )
        shorter = {broker_id for broker_id, (end, _) in positions.items() if end < longest}
        audit.lagging[partition.log_id] = truncated | shorter
        for broker_id in truncated & durable:
            path = stores[broker_id].environment.location
            reason = (
                f"{path} is an older copy of the broker's store: it lacks records of {topic.name}-{number}"
            )
            audit.faults.setdefault(broker_id, Fault(FaultKind.STALE, reason))


def _position(store: Snapshot, log_id: int) -> tuple[int, int] | None:
    """Return a log's end offset and high watermark, or None if its checkpoint is corrupt."""
    try:
        checkpoint = log.load_checkpoint(store, log_id)
        newest = log.newest_batch_end(store, log_id)
    except CorruptRecordError, CorruptStoreError:
        return None
    if checkpoint is None:
        return (0, 0) if newest is None else None
    end_offset = checkpoint.log_end_offset
    if checkpoint.high_watermark > end_offset or (newest is not None and newest[0] + 1 != end_offset):
        return None
    return end_offset, checkpoint.high_watermark


def _has_batch_of_epoch(store: Snapshot, log_id: int, offset: int, leader_epoch: int) -> bool:
    """Return whether a replica has a batch at or after `offset` that the leader of this epoch wrote."""
    try:
        first = next(log.iterate_headers(store, log_id, offset), None)
    except CorruptRecordError, CorruptStoreError:
        return False
    return first is not None and first.header.leader_epoch == leader_epoch
