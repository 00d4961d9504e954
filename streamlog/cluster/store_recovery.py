"""Open the brokers' stores for writing: audit them, recover those that were lost, and renew their stamps.

A stamp records a store's identity and version, so that a stale or foreign store can be detected (see
`storage.stamps`).

Invariants:
 1. If a store cannot be recovered, CorruptStoreError is raised before anything is changed.
 2. A broker leaves the in-sync sets before its store is created, cleared or stamped. A crash in between is
    therefore harmless, and a good replica never truncates its log to match a bad one.
 3. A stamp is on disk in the broker's store before the metadata store records it, so a crash never makes a
    store look stale.
"""

from collections.abc import Mapping
from contextlib import ExitStack, suppress
from typing import Final

import msgspec

from streamlog.broker.controller.metadata import AppendMetadata
from streamlog.broker.controller.store_audit import Audit, FaultKind, audit_stores, list_names, open_existing
from streamlog.broker.partitions.maintenance import PutCheckpoints
from streamlog.errors import CorruptStoreError, DiskFullError, StoreFullError, StreamlogError
from streamlog.errors.wording import plural
from streamlog.runtime import WARNING, Logger
from streamlog.storage import log
from streamlog.storage.env import Environment
from streamlog.storage.filesystem import DATA_FILE, remove_files
from streamlog.storage.keys import ENVIRONMENT_LOG_ID
from streamlog.storage.stamps import NO_VERSION, Stamp, encode_stamp, read_stamp, recorded_kind, write_stamp
lazy from streamlog.broker.broker import Broker
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.core.cluster.broker_states import fence, replace_lost
lazy from streamlog.core.cluster.cluster_image import ClusterImage
lazy from streamlog.core.cluster.partition_changes import ElectionRules

METADATA_WAIT_MS: Final = 30_000
DELETED_PER_COMMIT_BYTES: Final = 4 * 1024 * 1024


def open_stores(cluster: BrokerCluster, only: int | None = None) -> dict[int, Environment]:
    """Open the stores of all brokers, or that of broker `only` while the cluster is running.

    Raises:
        CorruptStoreError: A store is corrupt or foreign, or the only good replica of a partition was lost.
    """
    directory, metadata = cluster.directory, cluster.metadata
    if only is None:
        offset, image = metadata.state.log_end_offset, metadata.image
        broker_ids = sorted({*image.brokers, *directory.brokers()})
    else:
        (offset, image), broker_ids = metadata.copy_image(), [only]
    stores, unopened = open_existing(directory, broker_ids, cluster.open_environment)
    try:
        with ExitStack() as stack:
            snapshots = {
                broker_id: stack.enter_context(store.snapshot()) for broker_id, store in stores.items()
            }
            recorded = stack.enter_context(metadata.environment.snapshot())
            audit = audit_stores(directory, image, recorded, snapshots, unopened, only)
        if audit.faults or audit.lagging:
            _recover(cluster, audit, image, offset, stores)
    except CorruptStoreError:
        for store in stores.values():  # close them so that the user can replace the files
            cluster.close_environment(store)
        raise
    if cluster.journal is not None:
        cluster.journal.sync()  # it may still describe a store that the audit has found to be lost
    created = [
        broker_id for broker_id in broker_ids if broker_id in image.brokers and broker_id not in stores
    ]
    for broker_id in created:
        remove_files(directory.broker_path(broker_id), DATA_FILE)  # it is empty if it exists
        stores[broker_id] = cluster.open_environment(directory.broker_path(broker_id))
    try:
        with cluster.stores_lock:
            _stamp(cluster, stores, is_starting=True)
    except DiskFullError, StoreFullError:
        if created or audit.faults:
            raise
        # The old stamps remain valid, and a full store must open so that records can be deleted.
    return dict(sorted(stores.items()))


def stamp_stopped(cluster: BrokerCluster, brokers: list[Broker]) -> None:
    """Stamp the stores of stopped brokers, so that copies taken while they ran are recognized as stale."""
    stores = {broker.id: broker.environment for broker in brokers if broker.stopped}
    # After a failure the old stamps remain valid, and the broker must still be able to stop.
    with cluster.stores_lock, suppress(StreamlogError):
        _stamp(cluster, stores, is_starting=False)


def _recover(
    cluster: BrokerCluster, audit: Audit, image: ClusterImage, offset: int, stores: Mapping[int, Environment]
) -> None:
    """Make every partition recover from its good replicas. `image` is the metadata as of `offset`."""
    rules = ElectionRules(min_isr=cluster.metadata.min_isr_for_elr)
    lost = audit.unrecoverable(image)
    _check_recoverable(cluster, audit, image, lost)
    records = replace_lost(image, audit.faults, audit.lagging, rules)
    if records:
        cluster.metadata.call(AppendMetadata(records, image.controller_epoch, offset), METADATA_WAIT_MS)
    # Fence them so that they cannot win an unclean election before better replicas have registered.
    records = fence(cluster.metadata.image, audit.faults, rules) if len(image.brokers) > 1 else []
    if records:
        cluster.metadata.call(AppendMetadata(records, image.controller_epoch), METADATA_WAIT_MS)
    for broker_id in audit.faults.keys() & stores.keys():
        # A stale store may come from a copy of the directory that has diverged, so its logs are copied from
        # scratch.
        for _, _, partition in cluster.metadata.image.partitions():
            if broker_id not in partition.electable:
                with cluster.stores_lock:
                    _delete_log(stores[broker_id], partition.log_id)
    found = (
        audit.describe()
        or f"some in-sync replicas in {cluster.directory.location} lack records that other replicas have"
    )
    if lost:
        outcome = f"records of {list_names(lost)} may be lost, as allowed by unclean_leader_election_enable"
    else:
        outcome = "restoring the records from the other in-sync replicas"
    Logger().log(WARNING, f"{found}; {outcome}")


def _check_recoverable(cluster: BrokerCluster, audit: Audit, image: ClusterImage, lost: list[str]) -> None:
    """Raise CorruptStoreError unless recovery is automatic. `lost` names the unrecoverable partitions."""
    unusable = [broker_id for broker_id, fault in audit.faults.items() if fault.kind is FaultKind.UNUSABLE]
    folders = " and ".join(map(cluster.directory.broker_path, unusable))
    missing = [broker_id for broker_id, fault in audit.faults.items() if fault.kind is FaultKind.MISSING]
    if lost and len({*missing, *unusable}) == len(image.brokers):
        advice = (
            f"the metadata log has {plural(len(image.topics), 'topic')}, but no broker has a usable store; "
            "put the correct files back or restore a backup"
        )
    elif lost and (unusable or not cluster.config.unclean_leader_election_enable):
        advice = (
            f"there is no other in-sync replica of {list_names(lost)}; put the correct files back or "
            "restore a backup; to accept the loss of records instead, "
            f"{f'move {folders} away and ' if unusable else ''}open the cluster with "
            "unclean_leader_election_enable=True"
        )
    elif unusable:
        advice = (
            f"put the correct files back, or move {folders} away to have it restored from the other replicas"
        )
    else:
        return
    raise CorruptStoreError(
        f"{audit.describe()}; nothing was modified; {advice}",
        path=cluster.directory.location,
        partitions=lost,
    )


def _delete_log(store: Environment, log_id: int) -> None:
    is_done = False
    while not is_done:
        transaction = store.write(reclaiming=True)
        try:
            is_done = log.delete_all_slice(transaction, log_id, DELETED_PER_COMMIT_BYTES)
            transaction.commit()
        finally:
            transaction.abort()


def _stamp(cluster: BrokerCluster, stores: Mapping[int, Environment], *, is_starting: bool) -> None:
    """Advance the stamps of stores that no broker is writing to. The caller holds `cluster.stores_lock`."""
    if cluster.directory.in_memory or not stores:
        return
    metadata = cluster.metadata
    with metadata.environment.snapshot() as snapshot:
        recorded = {
            broker: read_stamp(snapshot, recorded_kind(broker)) for broker in list(metadata.image.brokers)
        }
    directory_id = next((stamp.directory_id for stamp in recorded.values() if stamp), cluster.incarnation)
    stamps = {}
    for broker_id, store in stores.items():
        before = recorded[broker_id]
        replaces = NO_VERSION if before is None else before.version
        version = (replaces[0] + 1, cluster.incarnation)
        stamps[broker_id] = Stamp(
            directory_id,
            broker_id,
            version,
            replaces,
            metadata.state.log_end_offset,
            store.sync_mode == "full" or store.journaled is not None,
        )
        write_stamp(store, stamps[broker_id])
    entries = tuple((recorded_kind(broker_id), encode_stamp(stamp)) for broker_id, stamp in stamps.items())
    metadata.call(PutCheckpoints(ENVIRONMENT_LOG_ID, entries, lambda: True), METADATA_WAIT_MS)
    if is_starting:
        # Clear `replaces`, so that an older copy of the metadata store is rejected from now on, even if the
        # process is killed.
        for broker_id, store in stores.items():
            write_stamp(store, msgspec.structs.replace(stamps[broker_id], replaces=None))
