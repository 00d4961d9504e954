"""Retention, compaction and other long-running work, done in the background or on request.

    every log.retention.check.interval.ms    retention: plan in a snapshot, apply in a turn
    every log.cleaner.backoff.ms             compaction: rewrite batches from a snapshot, swap in a turn
    every offsets.retention.check.interval.ms
                                             coordinators remove expired offsets and transactional ids
    when a fold's checkpoint is due          encode the checkpoint, then store it over one or more turns
    every minute                             free the LMDB reader slots of killed processes, which pin freed
                                             pages, and warn about readers that keep a snapshot open
    every second                             suspend writes if the directory was deleted, moved or replaced

A cluster that closes before these runs are due catches up in `closing_cleanup`.

`storage.retention`, `storage.cleaner` and `core.replica` make the decisions. This module schedules them,
selects the partitions and passes the results to the broker. A compaction is discarded if its log was
truncated or deleted in the meantime. An error in one partition, such as a corrupt batch, does not keep the
others from being cleaned.

A turn is one round in which a broker processes its queued requests in one LMDB transaction. Slow work is
prepared outside turns, so that it does not delay requests. A fold is state that is computed by replaying a
log, such as a coordinator's groups.

Sources: Kafka LogManager.cleanupLogs, LogCleanerManager.grabFilthiestCompactedLog.
"""

from collections.abc import Callable
from contextlib import suppress
from typing import Final, NoReturn

import msgspec

from streamlog.broker.broker import Broker
from streamlog.broker.partitions.checkpointing import try_to_save
from streamlog.broker.partitions.partition import Partition
from streamlog.broker.turns.pending import INTERNAL_WAIT_MS, FailUnreplicated, Pending, Tick
from streamlog.broker.turns.retries import RETRY_MS, is_transient
from streamlog.core.cluster.cluster_image import FLOW_TOPIC
from streamlog.errors import (
    PolicyViolationError,
    ReplicaNotAvailableError,
    StreamlogError,
    StreamlogTimeoutError,
    UnknownTopicOrPartitionError,
)
from streamlog.runtime import WARNING, Logger, Service, ThreadedRuntime
lazy from streamlog.cluster.closing_cleanup import ClosingCleanup
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.cluster.holds.cleaning import Limits, LimitsOf, RunLimits, TableHolds
lazy from streamlog.cluster.partition_cleaning import (
    ReadersUnknownError,
    compact_once,
    due_compaction,
    log_failure,
    producer_tails,
    try_to_retain,
)
lazy from streamlog.storage.cleaner_report import CleanerReport
lazy from streamlog.storage.env import Environment
lazy from streamlog.storage.statistics import OldReader

FIRST_RUN_AFTER_MS: Final = 30_000
"""The maximum delay of the first run, so that it does not slow startup (log.initial.task.delay.ms)."""
BUSY_POLL_MS: Final = 1
STABLE_WAIT_MS: Final = 5_000
"""The time for which `compact` waits for open transactions and for replication."""
STALE_READERS_MS: Final = 60_000
"""The interval between checks for killed readers, whose snapshots pin freed pages and grow the file."""
DIRECTORY_CHECK_MS: Final = 1_000
READER_CHECKS_TO_WARN: Final = 2
"""Warn after this many checks find the same snapshot.

A snapshot is normally open for microseconds, so such a reader is suspended or is copying a backup.
"""


class Housekeeping:
    """The log cleaner of one cluster. `run_now()` does all due work in the caller's thread."""

    def __init__(self, cluster: BrokerCluster) -> None:
        self._cluster = cluster
        self._service = Service(cluster.runtime, "streamlog-cleaner", self._step)
        # A simulation would spend its virtual days on the checks.
        self._checks_directory = (
            isinstance(cluster.runtime, ThreadedRuntime) and not cluster.directory.in_memory
        )
        self._is_stale = False
        self._due_ms = 0
        self.next_run_ms = self._next_expiry_ms = self._next_release_ms = 0
        self._next_compaction_ms: int | None = None  # None if no compaction is scheduled
        self._is_started = self._stopped = self.has_loaded_unfinished = False
        self._load_again = False
        self._lock = cluster.runtime.lock()
        self._is_running = False
        self._readers: dict[str, tuple[tuple[int, int] | None, int]] = {}
        """For each store, its oldest reader as (pid, transaction id), and how many checks have found it."""
        # For each broker, the metadata log's end offset when the broker was last checked for orphaned logs.
        self._swept: dict[int, int] = {}
        self.last_error: StreamlogError | None = None
        self.on_close = ClosingCleanup(cluster)
        self._holds: TableHolds | None = None

    def __repr__(self) -> str:
        return f"Housekeeping({'stopped' if self._stopped else 'on'})"

    def start(self) -> None:
        """Start the background runs.

        The brokers must be connected first, or the partitions loaded by a run would get no role.
        """
        self._is_started = True
        config = self._cluster.config
        now_ms = self._cluster.runtime.clock.monotonic_ms()
        self.next_run_ms = now_ms + min(config.log_retention_check_interval_ms, FIRST_RUN_AFTER_MS)
        self._next_expiry_ms = now_ms + config.offsets_retention_check_interval_ms
        self._next_release_ms = now_ms + STALE_READERS_MS
        self._service.wake()

    def stop(self) -> None:
        self._stopped = True
        self._service.stop()
        self._set_stale(False)  # so that closing succeeds

    @property
    def holds(self) -> TableHolds:
        """The holds on tables. They are loaded on first use, which most short programs never reach."""
        if self._holds is None:
            holds = TableHolds(self._cluster)
            with self._lock:
                self._holds = self._holds or holds
        return self._holds

    def run_limits(
        self, *, is_short: bool = False, is_vacuum: bool = False, is_thorough: bool = True
    ) -> LimitsOf:
        """Return the function that tells one run what to keep in a replica. A vacuum waits for no reader."""
        run: RunLimits | None = None

        def limits_of(replica: Partition) -> Limits | None:
            nonlocal run
            if FLOW_TOPIC not in self._cluster.topics or self._cluster.topic(replica.topic).is_hidden:
                return None  # it is no table, so the holds need not be loaded
            run = run or RunLimits(
                self.holds, is_short=is_short, is_vacuum=is_vacuum, is_thorough=is_thorough
            )
            return run.of(replica)

        return limits_of

    def note_stalls(self) -> None:
        """Note which readers of tables are behind. A test's clock calls this in place of the runs that it skips."""
        if FLOW_TOPIC in self._cluster.topics and not self._stopped:
            with suppress(StreamlogError):  # the next run tries again, and reports a lasting error
                self.holds.current(list(self._cluster.topics))

    def exempt_stored_groups(self) -> None:
        """Call that method of `TableHolds`. If it fails, the groups merely hold their tables from now on."""
        if FLOW_TOPIC in self._cluster.topics:
            with suppress(StreamlogError):
                self.holds.exempt_stored_groups()

    def save_stalls(self) -> None:
        if self._holds is not None:
            self._holds.save()

    def run_now(self, *, is_vacuum: bool = False) -> CleanerReport:
        """Enforce retention and compact all eligible partitions now, for `Cluster.clean`.

        Raises the store's errors, or ClosedError if the cluster is closed.
        """
        self._cluster.check_usable()
        self._expire()
        self.save_folds()
        return self._exclusively(lambda: self._run(force=True, compacted_only=False, is_vacuum=is_vacuum))

    def compact(self, topic: str, *, is_vacuum: bool = False) -> CleanerReport:
        """Compact every running replica of a topic up to its end, however recent, except for what its readers hold.

        Raises PolicyViolationError if the topic is not compacted, StreamlogTimeoutError if its end is not stable,
        or the errors of `run_now`.
        """
        self._cluster.check_usable()
        if not self._cluster.topic_config(topic).compacts:
            raise PolicyViolationError(
                f"cannot compact topic {topic!r}: its cleanup.policy does not include 'compact'", topic=topic
            )
        try:
            return self._exclusively(lambda: self._compact_to_end(topic, is_vacuum))
        except ReadersUnknownError as error:
            raise StreamlogTimeoutError(
                f"cannot compact topic {topic!r} while its readers are unknown: {error}; try again later"
            ) from error

    def _compact_to_end(self, topic: str, is_vacuum: bool) -> CleanerReport:
        replicas = [
            broker.partition(topic, number)
            for number, image in enumerate(self._cluster.topic(topic).partitions)
            for broker in self._cluster.brokers
            if broker.id in image.replicas and not broker.paused
        ]
        ends: dict[int, int] = {}
        for replica in replicas:
            ends[replica.number] = max(ends.get(replica.number, 0), replica.state.log_end_offset)
        runtime = self._cluster.runtime
        deadline_ms = runtime.clock.monotonic_ms() + STABLE_WAIT_MS
        while (
            behind := [
                replica for replica in replicas if replica.state.last_stable_offset < ends[replica.number]
            ]
        ) and runtime.clock.monotonic_ms() < deadline_ms:
            runtime.waiter().wait(BUSY_POLL_MS)
        limits_of = self.run_limits(is_vacuum=is_vacuum)
        changes = [self._compact(limits_of, replica, force=True, to_end=True) for replica in replicas]
        if behind:
            raise StreamlogTimeoutError(
                f"{behind[0].name} was compacted only up to offset {behind[0].state.last_stable_offset}, because a "
                "transaction is open or a replica is behind; try again later"
            )
        return CleanerReport(0, sum(change is not None for change in changes), -sum(filter(None, changes)))

    def save_folds(self) -> int:
        """Save the metadata and coordinator checkpoints that are due, and return how many were written."""
        return self._exclusively(self._save_folds)

    def _save_folds(self) -> int:
        count = self._cluster.metadata.save_overdue()
        for broker in self._cluster.brokers:
            for coordinator in broker.coordinators.made():
                count += coordinator.save_overdue()
        return count

    def wake(self) -> None:
        """Wake the cleaner, for example because a checkpoint is due. May be called inside a turn."""
        self._service.wake()

    def _exclusively[ResultT](self, action: Callable[[], ResultT]) -> ResultT:
        """Run `action` in one thread at a time.

        This uses a flag instead of a lock, because no thread may wait while it holds a lock.
        """
        waiter = self._cluster.runtime.waiter()
        mine = False
        try:
            while True:
                with self._lock:
                    mine, self._is_running = not self._is_running, True
                if mine:
                    return action()
                waiter.wait(BUSY_POLL_MS)
        finally:
            if mine:
                self._is_running = False

    def _step(self, now_ms: int) -> int | None:
        if not self._checks_directory:
            return self.serve(now_ms)
        self._check_directory()
        if self._service.was_woken or now_ms >= self._due_ms:
            self._due_ms = self.serve(now_ms) or 0
        return min(self._due_ms, self._cluster.runtime.clock.monotonic_ms() + DIRECTORY_CHECK_MS) or None

    def _check_directory(self) -> None:
        directory = self._cluster.directory
        # A process that has dropped its privileges still writes to the right files, but cannot see them.
        self._set_stale(not directory.is_in_place() and directory.can_be_checked())

    def _set_stale(self, is_stale: bool) -> None:
        if is_stale or self._is_stale:
            self._is_stale = is_stale
            with self._cluster.stores_lock:
                for environment in self._cluster.environments:
                    environment.suspend_writes(self._refuse_write if is_stale else None)
        if is_stale and self._cluster.has_replicas:  # followers cannot copy what a leader has just appended
            directory = self._cluster.directory
            for broker in self._cluster.brokers:
                broker.offer(FailUnreplicated(directory.stale_error(directory.location)))

    def _refuse_write(self, *_: object) -> NoReturn:
        raise self._cluster.directory.stale_error(self._cluster.directory.location)

    def serve(self, now_ms: int) -> int | None:
        if self._stopped or not self._is_started:
            return None
        clock = self._cluster.runtime.clock
        config = self._cluster.config
        try_to_save(self.save_folds)
        try:
            if not self.has_loaded_unfinished or self._load_again:
                self._load_unfinished()
            if now_ms >= self._next_expiry_ms:
                self._next_expiry_ms = now_ms + config.offsets_retention_check_interval_ms
                self._expire()
                self.on_close.note_run("expiry")
            if now_ms >= self._next_release_ms:
                self._next_release_ms = now_ms + STALE_READERS_MS
                for broker in self._cluster.brokers:
                    self._check_readers(broker.environment)
                self._check_readers(self._cluster.metadata.environment)
            is_run_due = now_ms >= self.next_run_ms
            if is_run_due or (self._next_compaction_ms is not None and now_ms >= self._next_compaction_ms):
                if is_run_due:
                    self.next_run_ms = now_ms + config.log_retention_check_interval_ms
                self._next_compaction_ms = None
                self._exclusively(lambda: self._run(force=False, compacted_only=not is_run_due))
                self.last_error = None
                if not self._stopped:
                    self.on_close.note_run("compaction")
                    if is_run_due:
                        self.on_close.note_run("retention")
        except StreamlogError as error:
            if self._cluster.closed:
                return None
            # A full disk or a corrupt batch must not stop the cleaner. The next run retries, and
            # `streamlog verify` gives details.
            self.last_error = error
            log_failure(error)
        if not (config.log_cleaner_enable and self._any_compacted()):
            self._next_compaction_ms = None
        elif self._next_compaction_ms is None:  # other wake-ups must not postpone a scheduled compaction
            self._next_compaction_ms = clock.monotonic_ms() + config.log_cleaner_backoff_ms
        return min(
            self.next_run_ms,
            self._next_expiry_ms,
            self._next_release_ms,
            self._next_compaction_ms or self.next_run_ms,
            clock.monotonic_ms() + RETRY_MS if self._load_again else self.next_run_ms,
        )

    def _load_unfinished(self) -> None:
        """Resume an earlier process's work on indexes, and load its open transactions, which block readers."""
        self.has_loaded_unfinished, self._load_again = True, False
        errors: list[StreamlogError] = []
        for broker in self._cluster.brokers:
            try:
                broker.coordinators.load_unfinished()
                broker.key_indexes.resume_all()
            except StreamlogError as error:
                if is_transient(error):
                    self._load_again = True
                else:
                    errors.append(error)
        if errors:
            raise errors[0]

    def _check_readers(self, environment: Environment) -> None:
        """Free the slots of killed readers, and warn about a snapshot open since the last check."""
        environment.release_stale_readers()
        reader = environment.oldest_reader()
        location = environment.location
        shown = None if reader is None else (reader.pid, reader.transaction_id)
        before, checks = self._readers.get(location, (None, 0))
        checks = checks + 1 if shown == before else 1
        self._readers[location] = shown, checks
        if reader is not None and checks == READER_CHECKS_TO_WARN:
            _warn_about_reader(environment, reader)

    def _expire(self) -> None:
        """Expire committed offsets and transactional ids."""
        for broker in self._cluster.brokers:
            if not broker.paused:
                broker.coordinators.expire()

    def _any_compacted(self) -> bool:
        default = ",".join(self._cluster.config.log_cleanup_policy)
        return any(
            "compact" in topic.config.get("cleanup.policy", default)
            for topic in list(self._cluster.topics.values())
        )

    def _run(self, force: bool, compacted_only: bool, is_vacuum: bool = False) -> CleanerReport:
        limits_of = self.run_limits(is_vacuum=is_vacuum, is_thorough=not compacted_only)
        reports: list[CleanerReport] = []
        errors: list[StreamlogError] = []
        for broker in self._cluster.brokers:
            if broker.paused:
                continue  # a later run will cover it
            try:
                reports.append(self._run_at(broker, limits_of, force, compacted_only, errors))
            except StreamlogError:
                if self._cluster.closed or not broker.closed:
                    raise
                # The broker stopped or crashed in the meantime. A run after its restart will cover it.
        self.save_stalls()
        if errors:
            raise errors[0]
        return CleanerReport(
            sum(report.retained for report in reports),
            sum(report.compacted for report in reports),
            sum(report.compacted_bytes for report in reports),
        )

    def _run_at(
        self,
        broker: Broker,
        limits_of: LimitsOf,
        force: bool,
        compacted_only: bool,
        errors: list[StreamlogError],
    ) -> CleanerReport:
        """Do the work that is due on one broker. Per-partition errors are appended to `errors`."""
        retained = compacted = freed = 0
        metadata_end = self._cluster.metadata.state.log_end_offset
        if self._swept.get(broker.id) != metadata_end:
            broker.deletions.find_orphans()
            self._swept[broker.id] = metadata_end
        for topic in list(self._cluster.topics.values()):
            config = broker.topic_config(topic)
            if not (config.compacts or (config.deletes and not compacted_only)):
                continue
            for number in range(len(topic.partitions)):
                if self._stopped:
                    return CleanerReport(retained, compacted, freed)
                try:
                    if broker.id not in topic.partitions[number].replicas:
                        continue
                    partition = broker.partition(topic.name, number)
                    if not compacted_only:
                        retained += self._retain(limits_of, partition, force)
                    if config.compacts and (force or self._cluster.config.log_cleaner_enable):
                        change = self._compact(limits_of, partition, force)
                        compacted += change is not None
                        freed -= change or 0
                except UnknownTopicOrPartitionError:
                    break  # the topic was deleted in the meantime
                except ReadersUnknownError:
                    continue
                except ReplicaNotAvailableError:
                    continue  # reassigned away and back: the old log is still being deleted
                except StreamlogError as error:
                    if broker.closed:
                        raise
                    errors.append(error)
        return CleanerReport(retained, compacted, freed)

    def _retain(self, limits_of: LimitsOf, partition: Partition, force: bool) -> bool:
        """Apply retention to one partition, and return whether its log start offset advanced.

        If an earlier deletion is still in progress, wait for it if `force` is true. Otherwise leave the
        partition to the next run.
        """
        clock = self._cluster.runtime.clock
        deadline_ms = clock.monotonic_ms() + INTERNAL_WAIT_MS
        tick: Pending | None = None
        while (has_moved := try_to_retain(limits_of, partition, partition.config.retention_ms)) is None:
            if not force or self._stopped or clock.monotonic_ms() >= deadline_ms:
                return False
            if tick is None or tick.done:  # one at a time, or they pile up at a paused broker
                tick = partition.home.post(Tick())  # makes the broker continue the deletion
            self._cluster.runtime.waiter().wait(BUSY_POLL_MS)
        return has_moved

    def _compact(
        self, limits_of: LimitsOf, partition: Partition, force: bool, to_end: bool = False
    ) -> int | None:
        """Compact a partition if it is dirty enough. Return its size change in bytes, or None if skipped.

        This takes several passes if the dirty keys do not all fit in the key map.
        """
        truncations = partition.truncations
        work = due_compaction(self._cluster, partition, limits_of(partition), force=force, to_end=to_end)
        if work is None:
            return None
        change = 0
        while True:
            pass_change, checkpoint = compact_once(
                partition, truncations, work, must_stop=lambda: self._stopped
            )
            change += pass_change
            if checkpoint is None or checkpoint.first_dirty_offset >= work.end_offset or self._stopped:
                return change
            work = msgspec.structs.replace(
                work, first_dirty_offset=checkpoint.first_dirty_offset, producers=producer_tails(partition)
            )


def _warn_about_reader(environment: Environment, reader: OldReader) -> None:
    stats = environment.stats()
    Logger("streamlog.cleaner").log(
        WARNING,
        "process %d has held a snapshot of %s for more than %d s, so the space freed since then cannot be "
        "reused and the file is growing (%d bytes, %d in use); resume the process if it is suspended (kill "
        "-CONT %d), or terminate it; no action is needed if it is taking a backup",
        reader.pid,
        environment.location,
        STALE_READERS_MS // 1_000,
        stats.file_bytes,
        stats.live_bytes,
        reader.pid,
    )
