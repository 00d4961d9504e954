"""Retention and compaction of one replica: plan in a snapshot, and have its broker apply the result.

`housekeeping` and `closing_cleanup` decide when these run.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from typing import Final, cast

from streamlog.broker.partitions.key_indexes import RebuildKeyIndex
from streamlog.broker.partitions.maintenance import (
    RaiseLogStart,
    SaveCleanerCheckpoint,
    SwapCompacted,
    TrimHead,
)
from streamlog.broker.partitions.partition import Partition, is_untrimmed
from streamlog.broker.partitions.reading import aborted_of
from streamlog.broker.turns.pending import INTERNAL_WAIT_MS
from streamlog.errors import ClosedError, CorruptStoreError, DiskFullError, StoreFullError, StreamlogError
from streamlog.runtime import WARNING, Logger
from streamlog.storage.key_entries import INDEXED_SLICE_BYTES, LOOKUP_INDEX
lazy from streamlog.broker.broker import Broker
lazy from streamlog.broker.partitions.real_time import dated_by_arrival
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.cluster.holds.cleaning import Limits, LimitsOf
lazy from streamlog.config import TopicConfig
lazy from streamlog.core.cluster.cluster_image import TopicImage
lazy from streamlog.storage import cleaner, retention
lazy from streamlog.storage.cleaned_transactions import AbortedTransaction
lazy from streamlog.storage.cleaner import (
    RECHECK_MS,
    CleanerCheckpoint,
    Compaction,
    CompactionWork,
    ProducerTail,
    load_cleaner_checkpoint,
    unheld_end_offset,
)
lazy from streamlog.storage.env_transactions import Snapshot
lazy from streamlog.storage.log import Reader
lazy from streamlog.storage.retention import Outline

OUTLINES_PER_CHECK: Final = 1024


class ReadersUnknownError(Exception):
    """A replica may belong to a table whose readers are unknown right now. A later run compacts it."""


def has_expiring_rows(topic: TopicImage, config: TopicConfig) -> bool:
    """Return whether a topic's rows expire if it is a table. Without compaction, it needs a retention of its own."""
    return config.deletes and config.retention_ms >= 0 and (config.compacts or "retention.ms" in topic.config)


def try_to_retain(
    limits_of: LimitsOf, partition: Partition, retention_ms: int, must_pause: Callable[[], bool] = bool
) -> bool | None:
    """Apply retention, and return whether the log start offset advanced.

    Return None if an unfinished deletion still counts toward the log's size. If `must_pause` returns true, only
    the batches that have been examined so far are deleted. Raises ReadersUnknownError.
    """
    broker = partition.home
    view = partition.view
    config = partition.config
    if view is None or not config.deletes or view.log_start_offset == view.log_end_offset:
        return False
    topic = broker.topics.get(partition.topic)
    limits = (
        limits_of(partition) if topic and retention_ms >= 0 and has_expiring_rows(topic, config) else None
    )
    expired = limits and limits.expired
    if not partition.serves:
        return False  # a follower gets its log start offset from the leader
    view, snapshot = broker.reader.open(partition)
    with snapshot:
        if partition in broker.deletions.trimming or partition.view is not view:
            return None
        if is_untrimmed(snapshot, partition.log_id, view.log_start_offset):
            broker.post(TrimHead(partition))
            return None
        outlines = retention.iterate_outlines(snapshot, partition.log_id, view.log_start_offset)
        log = partition.topic_id, partition.number
        start = retention.plan_retention(
            _until(must_pause, dated_by_arrival(broker.clock, log, view.log_start_offset, outlines)),
            now_ms=expired.now_ms if expired else broker.clock.wall_ms(),
            retention_ms=retention_ms,
            retention_bytes=config.retention_bytes,
            size_bytes=view.size_bytes,
            log_start_offset=view.log_start_offset,
            high_watermark=view.high_watermark,
            time_end_offset=expired.end_offset if expired else None,
        )
    if start <= view.log_start_offset:
        return False
    broker.call(RaiseLogStart(partition, start, view.truncation_count), INTERNAL_WAIT_MS)
    return True


def _until(must_pause: Callable[[], bool], outlines: Iterable[Outline]) -> Iterator[Outline]:
    for count, outline in enumerate(outlines, 1):
        yield outline
        if not count % OUTLINES_PER_CHECK and must_pause():
            return


def due_compaction(
    cluster: BrokerCluster,
    partition: Partition,
    limits: Limits | None,
    *,
    force: bool = False,
    to_end: bool = False,
    is_short: bool = False,
) -> CompactionWork | None:
    """Return the compaction work for a partition, or None if it is not dirty enough.

    Args:
        limits: The records to keep, if the topic is a table.
        force: Ignore `min.cleanable.dirty.ratio`.
        to_end: Include the newest batch, and those within `min.compaction.lag.ms`.
        is_short: Examine only a limited dirty range, or continue a paused pass.
    """
    view = partition.view
    config = partition.config
    log_id = partition.log_id
    if view is None:
        return None
    now_ms = cluster.runtime.clock.wall_ms()
    stable_offset = min(view.last_stable_offset, limits.end_offset) if limits else view.last_stable_offset
    with partition.home.environment.snapshot() as snapshot:
        checkpoint = _checkpoint(snapshot, log_id)
        first_dirty = cleaner.first_dirty_offset(checkpoint, view.log_start_offset, view.log_end_offset)
        paused = checkpoint.paused if is_short and checkpoint is not None else None
        held_end = 0
        if paused and _can_resume(snapshot, log_id, limits, first_dirty, paused.end_offset, stable_offset):
            end_offset = paused.end_offset
        else:
            paused = None
            sample_end = cleaner.sample_end_offset(snapshot, log_id, first_dirty) if is_short else None
            limit = min(stable_offset, sample_end or stable_offset)
            cleanable_end = cleaner.cleanable_end_offset(
                snapshot, log_id, first_dirty, limit, now_ms, config.min_compaction_lag_ms
            )
            if to_end:
                cleanable_end = max(cleanable_end, stable_offset)
            end_offset = _unheld_end(snapshot, log_id, limits, first_dirty, cleanable_end)
            if limits and end_offset < cleanable_end:
                held_end = cleanable_end if limits.expires_tombstones else 0
                # A held backlog can grow for weeks, so it is not measured exactly in every run.
                sample_end = sample_end or cleaner.sample_end_offset(snapshot, log_id, end_offset)
            sample = None if sample_end is None else (sample_end, view.log_end_offset)
            dirtiness = cleaner.measure_dirty(
                snapshot, log_id, first_dirty, end_offset, view.size_bytes, cluster.runtime.give_way, sample
            )
            due_ms = _tombstones_due_ms(checkpoint, now_ms, force and limits is not None, held_end)
            if not cleaner.needs_compaction(
                dirtiness,
                now_ms=now_ms,
                min_cleanable_dirty_ratio=0.0 if force else config.min_cleanable_dirty_ratio,
                max_compaction_lag_ms=config.max_compaction_lag_ms,
                next_delete_horizon_ms=due_ms,
            ):
                return None
        aborted = _aborted_before(partition, snapshot, max(end_offset, view.last_stable_offset))
    return cleaner.CompactionWork(
        view.log_start_offset,
        first_dirty,
        end_offset,
        now_ms,
        config.delete_retention_ms,
        aborted,
        producers=producer_tails(partition),
        map_bytes_max=cluster.config.log_cleaner_dedupe_buffer_size,
        slice_bytes_max=INDEXED_SLICE_BYTES if config.index else cleaner.SLICE_BYTES,
        is_replicated=cluster.is_replicated,
        paused=paused,
        keeps_tombstone=limits.keeps_tombstone if limits else None,
        identities=limits.identities if limits else None,
        held_end_offset=held_end,
        stable_offset=view.last_stable_offset,
    )


def _checkpoint(snapshot: Reader, log_id: int) -> CleanerCheckpoint | None:
    try:
        return load_cleaner_checkpoint(snapshot, log_id)
    except CorruptStoreError:
        return None  # only a cache: the pass starts at the log start and writes a new one


def _can_resume(
    snapshot: Reader, log_id: int, limits: Limits | None, start: int, end: int, stable_offset: int
) -> bool:
    """Return whether the range of a paused pass may still be compacted."""
    return start <= end <= stable_offset and _unheld_end(snapshot, log_id, limits, start, end) == end


def _unheld_end(
    snapshot: Reader, log_id: int, limits: Limits | None, first_dirty: int, end_offset: int
) -> int:
    """Return the end of the part of a dirty range in which no reader holds the versions."""
    if limits is None or limits.versions_offset is None:
        return end_offset
    held_offset = max(first_dirty, limits.versions_offset)
    return max(first_dirty, unheld_end_offset(snapshot, log_id, held_offset, end_offset, limits.overdue_ms))


def _tombstones_due_ms(
    checkpoint: CleanerCheckpoint | None, now_ms: int, rechecks_now: bool, held_end: int
) -> int:
    """Return when a pass must next examine a log's tombstones, or -1 if it has none."""
    horizon_ms = -1 if checkpoint is None else checkpoint.next_delete_horizon_ms
    # It may be the time at which held tombstones are checked again.
    if 0 <= horizon_ms <= now_ms + RECHECK_MS:
        return now_ms if rechecks_now else horizon_ms
    return now_ms if held_end else horizon_ms


def _swap(request: SwapCompacted) -> int | None:
    """Apply a plan. A full store first gives up the log's key index, which the broker then builds again."""
    partition = request.partition
    call = partition.home.call
    try:
        return cast("int | None", call(request, INTERNAL_WAIT_MS))
    except StoreFullError, DiskFullError:
        if not partition.config.index:
            raise
    # The entries of a batch are spread over more pages than the store can copy. In order, they need only a few.
    while not call(RebuildKeyIndex(partition, LOOKUP_INDEX, is_clearing=True), INTERNAL_WAIT_MS):
        pass
    return cast("int | None", call(request, INTERNAL_WAIT_MS))


def compact_once(
    partition: Partition,
    truncations: int,
    work: CompactionWork,
    *,
    must_stop: Callable[[], bool] = bool,
    must_pause: Callable[[], bool] = bool,
) -> tuple[int, CleanerCheckpoint | None]:
    """Run one pass. Return the change in the log's size, and the new checkpoint unless the pass was abandoned.

    Args:
        truncations: The partition's count from before `work` was planned.
        must_stop: Returns whether to abandon the pass.
        must_pause: Returns whether to end the pass early and store its position.
    """
    broker = partition.home
    change = 0
    compaction = Compaction(broker.environment, partition.log_id, work, broker.runtime.give_way)
    for plan in compaction.plans(must_pause):
        if must_stop():
            return change, None
        swapped = _swap(SwapCompacted(partition, truncations, plan))
        if swapped is None:
            return change, None  # the log was truncated or its topic deleted
        change += swapped
    broker.call(SaveCleanerCheckpoint(partition, truncations, compaction.checkpoint), INTERNAL_WAIT_MS)
    return change, compaction.checkpoint


def _aborted_before(partition: Partition, snapshot: Snapshot, offset: int) -> Sequence[AbortedTransaction]:
    return [] if partition.producers is None else aborted_of(partition, snapshot, 0, offset)


def store_estimated_removals(cluster: BrokerCluster) -> None:
    """Upgrade the logs of format 5 or earlier, which did not record the tombstones that compaction removed.

    If this fails or is killed, the remaining logs are estimated whenever they are read, until they are compacted.
    """
    for topic, number, image in list(cluster.metadata.image.partitions()):
        for broker in cluster.brokers:
            if broker.id in image.replicas:
                with suppress(StreamlogError):
                    _store_estimate(broker, topic.name, number, image.log_id)


def _store_estimate(broker: Broker, topic: str, number: int, log_id: int) -> None:
    with broker.environment.snapshot() as snapshot:
        checkpoint = _checkpoint(snapshot, log_id)
    if checkpoint is not None:
        # The log has been compacted, and saving its checkpoint stores the estimate too.
        partition = broker.partition(topic, number)
        broker.call(SaveCleanerCheckpoint(partition, partition.truncations, checkpoint), INTERNAL_WAIT_MS)


def producer_tails(partition: Partition) -> dict[int, ProducerTail]:
    """Return the position of each producer's last batch. Compaction keeps that batch even if it is empty."""
    table = partition.producers
    if table is None:
        return {}
    return {
        producer_id: ProducerTail(state.last_offset if state.batches else None, state.producer_epoch)
        for producer_id, state in dict(table.states).items()
    }


def log_failure(error: StreamlogError) -> None:
    if isinstance(error, ClosedError):
        return  # the broker has stopped during the run, and its logs are cleaned after it has started again
    Logger("streamlog.cleaner").log(WARNING, "retention or compaction failed and will be retried: %s", error)
