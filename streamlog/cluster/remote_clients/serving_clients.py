"""Serve a broker's record batches, offsets and leader epochs to remote clients.

    stored batch, Kafka layout    --one copy-------------------> client, which verifies it as in Kafka
    stored batch, columnar layout --converted to Kafka layout--> client

Reads run in the caller's thread, without queuing at the broker (see `broker.partitions.reading`). The errors
are those of Kafka's Fetch and ListOffsets.

Sources: Kafka ReplicaManager.fetchMessages, Partition.fetchRecords, fetchOffsetForTimestamp; KIP-74, KIP-320.
"""

from typing import Final
lazy from base64 import urlsafe_b64encode
lazy from hashlib import blake2b

import msgspec

from streamlog.broker.partitions.reading import (
    READ_UNCOMMITTED,
    aborted_of,
    check_end_known,
    check_range,
    corrupt_at,
    end_for,
    view_of,
)
from streamlog.broker.requests.api import EARLIEST, LATEST, MAX_TIMESTAMP
from streamlog.cluster.remote_clients.wire_batches import for_clients
from streamlog.config import TopicConfig
from streamlog.errors import (
    CorruptRecordError,
    FencedLeaderEpochError,
    InvalidRecordError,
    OffsetOutOfRangeError,
    UnknownLeaderEpochError,
)
from streamlog.format.batch import MAGIC_V2, parse_batch
from streamlog.record import OffsetAndTimestamp
from streamlog.storage import log
from streamlog.storage.keys import BATCH_START
lazy from streamlog.broker.broker import Broker
lazy from streamlog.broker.controller.metadata import METADATA_LOG_ID, MetadataLog
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.broker.requests.api import CreatePartitions, CreateTopic
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.core.cluster.topic_changes import (
    decide_add_partitions,
    decide_change_config,
    decide_create_topic,
    validate_topic_name,
)
lazy from streamlog.core.replica.replica import ReplicaState
lazy from streamlog.core.share.share_events import ConfigureShareGroup
lazy from streamlog.core.share.share_machine import ShareMachine
lazy from streamlog.core.share.share_state import ShareSettings
lazy from streamlog.storage.cleaned_transactions import AbortedTransaction
lazy from streamlog.storage.env import Environment
lazy from streamlog.storage.env_transactions import Snapshot

MAGIC_AT: Final = BATCH_START + 16
NO_EPOCH: Final = -1
CONVERTED_BYTES_MAX: Final = 1024 * 1024
"""The limit on columnar data converted per read, to avoid delaying other clients served by this thread."""


class EncodedRead(msgspec.Struct, frozen=True):
    """Whole batches in Kafka's layout. The first may contain records below the requested offset."""

    view: "ReplicaState"
    batches: list[bytes]
    size_bytes: int
    aborted: "list[AbortedTransaction] | None"
    """For read_committed consumers, the aborted transactions whose records must be skipped."""
    is_converted: bool = False
    """Whether any batch was converted from the columnar layout, which costs about 1 us per record."""
    is_cut: bool = False
    """Whether more data is available that did not fit."""


def check_leader_epoch(broker: Broker, partition: Partition, client_epoch: int) -> None:
    """Check the client's leader epoch (KIP-320). Raises FencedLeaderEpochError, UnknownLeaderEpochError."""
    if client_epoch == NO_EPOCH:
        return
    current_epoch = broker.image.partition(partition.topic, partition.number).leader_epoch
    if client_epoch != current_epoch:
        kind = FencedLeaderEpochError if client_epoch < current_epoch else UnknownLeaderEpochError
        raise kind(
            f"{partition.name} is led in epoch {current_epoch}, the client knows of {client_epoch}",
            topic=partition.topic,
            partition=partition.number,
            leader_epoch=current_epoch,
        )


def read_encoded(
    broker: Broker,
    partition: Partition,
    offset: int,
    bytes_max: int,
    isolation_level: str = READ_UNCOMMITTED,
    *,
    is_first: bool = True,
) -> EncodedRead:
    """Read the batches from `offset` on, up to a total of `bytes_max`.

    If `is_first` is true, the first batch is returned even if it exceeds the limit (KIP-74).

    Raises OffsetOutOfRangeError, NotLeaderOrFollowerError or CorruptRecordError.
    """
    meters = partition.meters
    begun_ns = meters.begin_fetch()
    # With a replica selector, consumers may fetch from the nearest follower (see `replica_selection`).
    may_follow = broker.config.replica_selector_class is not None and not partition.serves
    view, snapshot = (broker.reader.open_follower if may_follow else broker.reader.open)(partition)
    try:
        check_range(partition, view, offset)
        end = end_for(view, isolation_level)
        batches: list[bytes] = []
        is_converted = is_cut = False
        if offset < end:
            batches, is_converted, is_cut = _encoded(snapshot, partition, offset, end, bytes_max, is_first)
        size_bytes = sum([len(batch) for batch in batches])
        aborted = None
        if isolation_level != READ_UNCOMMITTED:
            end = _offset_after(batches[-1]) if batches else offset
            aborted = [] if partition.producers is None else aborted_of(partition, snapshot, offset, end)
        if batches:  # a waiting fetch rereads often, so empty reads are not counted (as for local consumers)
            messages = sum([int.from_bytes(batch[57:61], "big") for batch in batches])
            meters.fetched(messages, size_bytes, begun_ns)
        return EncodedRead(view, batches, size_bytes, aborted, is_converted, is_cut)
    except (OffsetOutOfRangeError, CorruptRecordError) as error:
        meters.fetch_failed(error)
        raise
    finally:
        snapshot.close()


def _offset_after(batch: bytes) -> int:
    """Return the offset that follows an encoded batch, from its base offset and its last offset delta."""
    return int.from_bytes(batch[:8], "big") + int.from_bytes(batch[23:27], "big") + 1


def _encoded(
    snapshot: Snapshot, partition: Partition, offset: int, end_offset: int, bytes_max: int, is_first: bool
) -> tuple[list[bytes], bool, bool]:
    """Return the batches, whether any were converted, and whether more data did not fit."""
    batches: list[bytes] = []
    is_converted = is_cut = False
    left = bytes_max
    for last_offset, value in log.iterate_values(snapshot, partition.log_id, offset):
        if last_offset >= end_offset:
            break
        left -= len(value) - BATCH_START
        if left < 0 and (batches or not is_first):
            is_cut = True
            break
        if value[MAGIC_AT] == MAGIC_V2:
            batches.append(bytes(value[BATCH_START:]))
        else:
            if not is_converted:
                is_converted = True
                left = min(left, CONVERTED_BYTES_MAX)
            try:
                batches.append(for_clients(parse_batch(value, position=BATCH_START)))
            except (CorruptRecordError, InvalidRecordError) as error:
                if batches:
                    break
                raise corrupt_at(partition.topic, partition.number, offset, error, last_offset) from error
        if left <= 0:
            break
    return batches, is_converted, is_cut


def end_of_epoch(partition: Partition, epoch: int) -> tuple[int, int]:
    """Return the largest epoch not above `epoch` and its end offset, or (-1, -1) if it is unknown.

    Raises NotLeaderOrFollowerError.
    """
    view = view_of(partition)
    if not partition.epochs.entries:  # a sole replica that never lost records cannot have diverged
        return (epoch, view.log_end_offset) if NO_EPOCH < epoch <= view.leader_epoch else (NO_EPOCH, -1)
    return partition.epochs.end_of(epoch, view.log_end_offset)


def offset_at(
    broker: Broker, partition: Partition, timestamp: int, isolation_level: str = READ_UNCOMMITTED
) -> OffsetAndTimestamp | None:
    """Answer ListOffsets for one partition, by timestamp or for LATEST, EARLIEST or MAX_TIMESTAMP.

    Return None if no record is that recent.
    """
    if timestamp not in (LATEST, EARLIEST, MAX_TIMESTAMP):
        return broker.reader.offset_for_timestamp(partition, timestamp, isolation_level)
    view, snapshot = broker.reader.open(partition)
    with snapshot:
        start = view.log_start_offset
        end = end_for(view, isolation_level)
        if timestamp == EARLIEST:
            return OffsetAndTimestamp(start, -1, view.leader_epoch)
        check_end_known(partition, view)
        if timestamp == LATEST:
            return OffsetAndTimestamp(end, -1, view.leader_epoch)
        try:
            return log.offset_of_max_timestamp(snapshot, partition.log_id, start, end)
        except CorruptRecordError as error:
            raise corrupt_at(partition.topic, partition.number, None, error) from error


def check_name(name: str) -> None:
    """Raise InvalidTopicError if `name` is not a valid topic name."""
    validate_topic_name(name)


def check_new_topic(metadata: MetadataLog, create: CreateTopic) -> tuple[int, int]:
    """Validate a topic creation without performing it. Return the partition and replica counts."""
    _, image = metadata.copy_image()
    made = decide_create_topic(
        image, create.name, "", *metadata.counts_of(create), create.config, create.assignments
    )
    return len(made.assignments), len(made.assignments[0])


def check_new_partitions(metadata: MetadataLog, create: CreatePartitions) -> None:
    """Validate a request to add partitions without performing it."""
    _, image = metadata.copy_image()
    decide_add_partitions(image, create.name, create.total, create.assignments)


def check_topic_changes(cluster: BrokerCluster, name: str, changes: dict[str, str | None]) -> None:
    """Validate a change of a topic's options without performing it."""
    changed = decide_change_config(cluster.metadata.image, name, changes)
    error = TopicConfig.inherited(cluster.config).contradiction(changed.config)
    if error is not None:
        raise error


def check_share_options(group_id: str, settings: ShareSettings, event: ConfigureShareGroup) -> None:
    """Validate a change of a share group's options without performing it."""
    machine = ShareMachine(group_id)
    machine.state = msgspec.structs.replace(machine.state, settings=settings)
    [(_, reply)] = machine.handle(event, 0, 0).replies
    if isinstance(reply, Exception):
        raise reply


def cluster_id(environment: Environment) -> str:
    """Return the 22-character Kafka cluster id, which is stable for the lifetime of the directory.

    It is a hash of the metadata log's first batch, which is unique to the directory. `environment` must be
    the one that holds the metadata log.
    """
    with environment.snapshot() as snapshot:
        _, first = next(log.iterate_values(snapshot, METADATA_LOG_ID))
        return urlsafe_b64encode(blake2b(first, digest_size=16).digest()).decode().rstrip("=")


def has_requests(broker: Broker) -> bool:
    """Return whether the broker's inbox has requests that are queued or part of a turn in progress."""
    return bool(broker.inbox)


def run_stranded_requests(broker: Broker) -> bool:
    """Run any turns that an interrupted thread left undone, and return whether requests remain.

    A caller that blocks on a response does this itself (`RequestHandler.wait`). This function is for callers
    that use a callback instead.
    """
    if has_requests(broker) and not broker.paused:
        broker.advance()
    return has_requests(broker)
