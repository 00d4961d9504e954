"""Reopen a single-broker cluster whose broker was stopped or restarted during an earlier run.

A single broker normally runs without a controller or replication, so nothing elects it or records its leader
epochs. Once it has been stopped, it needs an election and a record of the new epochs. This module does both
when the directory is reopened, before the broker serves any request.
"""

from streamlog.broker.controller.metadata import AppendMetadata
from streamlog.broker.partitions.partition import load_epochs, load_state, save_epochs
from streamlog.errors import CorruptRecordError, CorruptStoreError
lazy from streamlog.broker.broker import Broker
lazy from streamlog.core.cluster import broker_states
lazy from streamlog.core.cluster.cluster_image import PartitionImage
lazy from streamlog.core.replica.leader_epochs import EpochHistory


def resume_leading(broker: Broker) -> None:
    """Make the only broker the leader of every partition, in the epoch given by the metadata log."""
    metadata = broker.metadata
    if not metadata.image.brokers[broker.id].is_active:
        epoch = metadata.image.controller_epoch
        metadata.call(
            AppendMetadata(broker_states.register(metadata.image, broker.id, broker.incarnation), epoch)
        )
        metadata.call(AppendMetadata(broker_states.unfence(metadata.image, [broker.id]), epoch))
    _enter_epochs(broker)


def _enter_epochs(broker: Broker) -> None:
    images = [image for _, _, image in broker.metadata.image.partitions() if image.leader_epoch]
    changed = {
        image.log_id: epochs for image in images if (epochs := _with_new_epoch(broker, image)) is not None
    }
    if not changed:
        return
    transaction = broker.environment.write(reclaiming=True)
    try:
        for log_id, epochs in changed.items():
            save_epochs(transaction, log_id, epochs)
        transaction.commit()
    finally:
        transaction.abort()


def _with_new_epoch(broker: Broker, image: PartitionImage) -> EpochHistory | None:
    """Return the log's epoch list with the current epoch added, or None if it needs no change."""
    try:
        state, _ = load_state(broker.environment, image.log_id, image.leader_epoch)
        with broker.environment.snapshot() as snapshot:
            epochs = load_epochs(snapshot, image.log_id, state)
    except CorruptRecordError, CorruptStoreError:
        return None  # reported when the partition is used; the others must stay available
    if not epochs.entries:
        return None  # the log is empty, so all of its batches will have the current epoch
    entered = epochs.entered(image.leader_epoch, state.log_end_offset)
    return None if entered is epochs else entered
