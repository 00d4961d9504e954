"""Retention, compaction and the expiry of transactional ids for programs that exit before the cleaner runs.

    close --> the jobs whose interval has passed since their stored time --> store the new times

The jobs run on closing, so that a program can first read its records and change its options.

Invariants:
 1. Retention and compaction each stop after about `JOB_MS`. An unfinished job stays due, and the next run
    continues with the next log, so that a backlog in one log does not starve the others.
 2. Records expire by age only if the user has set a retention time. The week of a Kafka client's topic is
    left to the cleaner.
 3. A directory without a stored schedule is not cleaned here. An earlier release wrote it, so the options
    that its program passes are unknown.
"""

from collections.abc import Callable
from contextlib import suppress
from functools import partial
from typing import Final, Literal

import msgspec

from streamlog.broker.partitions.maintenance import PutCheckpoints
from streamlog.broker.turns.pending import INTERNAL_WAIT_MS, Tick
from streamlog.cluster.dynamic_config import overrides_of, resource
from streamlog.core.cluster.cluster_image import TRANSACTION_STATE_TOPIC
from streamlog.errors import DiskFullError, ReplicaNotAvailableError, StoreFullError, StreamlogError
from streamlog.storage import log
from streamlog.storage.keys import ENVIRONMENT_LOG_ID
lazy from streamlog.broker.broker import Broker
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.cluster.holds.cleaning import LimitsOf
lazy from streamlog.cluster.partition_cleaning import (
    ReadersUnknownError,
    compact_once,
    due_compaction,
    log_failure,
    try_to_retain,
)
lazy from streamlog.core.cluster.cluster_image import TopicImage
lazy from streamlog.runtime import Runtime

JOB_MS: Final = 300
POLL_MS: Final = 1
SCHEDULE_KIND: Final = 1 << 32
"""The checkpoint kind of the schedule, in log 0 of the metadata store. The stamps' kinds are lower."""

type JobName = Literal["retention", "compaction", "expiry"]
JOB_NAMES: Final[tuple[JobName, ...]] = ("retention", "compaction", "expiry")


class JobState(msgspec.Struct, frozen=True, array_like=True):
    """The stored state of one job. Fields may only be added at the end, with a default."""

    finished_ms: int
    """The wall-clock time at which the job last covered all logs."""
    next_log_id: int = 0
    has_backlog: bool = False
    """Whether a log below `next_log_id` has work left."""

    def is_due(self, now_ms: int, interval_ms: int) -> bool:
        return not 0 <= now_ms - self.finished_ms < interval_ms  # the clock may have been set back


class _TimeLimit:
    """The time that one job may take."""

    def __init__(self, runtime: Runtime) -> None:
        self._runtime = runtime
        self._deadline_ms = runtime.clock.monotonic_ms() + JOB_MS
        self._waited_ms = 0  # a test's clock may stand still

    def has_passed(self) -> bool:
        return self._waited_ms >= JOB_MS or self._runtime.clock.monotonic_ms() >= self._deadline_ms

    def wait(self, brokers: list[Broker]) -> None:
        """Let the brokers do their timed work, such as deleting a slice of a log."""
        for broker in brokers:
            broker.serve(self._runtime.clock.monotonic_ms())
        self._waited_ms += POLL_MS
        self._runtime.waiter().wait(POLL_MS)


class ClosingCleanup:
    """The cleaning that a cluster does when it closes, and the stored times that make it due."""

    def __init__(self, cluster: BrokerCluster) -> None:
        self._cluster = cluster
        self._is_skipped = cluster.directory.in_memory
        self._stored = self._load()
        self._jobs = dict(self._stored)

    def _load(self) -> dict[str, JobState]:
        with self._cluster.metadata.environment.snapshot() as snapshot:
            value = log.get_extra(snapshot, ENVIRONMENT_LOG_ID, SCHEDULE_KIND)
        try:
            jobs = {} if value is None else msgspec.msgpack.decode(value, type=dict[str, JobState])
        except msgspec.DecodeError, UnicodeDecodeError:
            return {}  # the next program starts a new schedule
        return jobs if jobs.keys() >= set(JOB_NAMES) else {}

    def _store(self) -> None:
        jobs = dict(self._jobs)
        if jobs == self._stored:
            return
        entries = ((SCHEDULE_KIND, msgspec.msgpack.encode(jobs)),)
        with suppress(DiskFullError, StoreFullError):  # the jobs then merely stay due
            self._cluster.metadata.call(
                PutCheckpoints(ENVIRONMENT_LOG_ID, entries, lambda: True), INTERNAL_WAIT_MS
            )
            self._stored = jobs

    def enable(self) -> None:
        """Start the schedule, unless the directory has one. The jobs are first due after their intervals."""
        if not self._jobs and not self._is_skipped:
            self._jobs = dict.fromkeys(JOB_NAMES, JobState(self._cluster.runtime.clock.wall_ms()))
            self._store()

    def note_run(self, job: JobName) -> None:
        """Note that a job has covered all logs. The time is stored on closing."""
        if self._jobs:
            self._jobs[job] = JobState(self._cluster.runtime.clock.wall_ms())

    def skip(self) -> None:
        """Leave the due jobs to the directory's next owner."""
        self._is_skipped = True

    def run(self) -> None:
        """Run the due jobs, at most once. The cleaner must have stopped, and the brokers must still run."""
        was_skipped, self._is_skipped = self._is_skipped, True  # so that an interrupt ends the cleaning
        if was_skipped or not self._jobs:
            return
        config = self._cluster.config
        now_ms = self._cluster.runtime.clock.wall_ms()
        compaction_ms = min(config.log_cleaner_backoff_ms, config.log_retention_check_interval_ms)
        for broker in self._running_brokers():
            broker.stop_thread()  # it may not have started yet, and Python starts no thread at exit
        try:
            if self._jobs["expiry"].is_due(now_ms, config.offsets_retention_check_interval_ms):
                self._expire_transactional_ids()
            if self._jobs["retention"].is_due(now_ms, config.log_retention_check_interval_ms):
                self._apply_retention()
            if config.log_cleaner_enable and self._jobs["compaction"].is_due(now_ms, compaction_ms):
                self._apply_compaction()
            self._cluster.housekeeping.save_stalls()
            self._store()
        except StreamlogError as error:
            log_failure(error)

    def _running_brokers(self) -> list[Broker]:
        return [broker for broker in self._cluster.brokers if not (broker.paused or broker.closed)]

    # -- the jobs --------------------------------------------------------------------------------------------

    def _expire_transactional_ids(self) -> None:
        if TRANSACTION_STATE_TOPIC not in self._cluster.topics:
            return
        for broker in self._running_brokers():
            try:
                broker.coordinators.load_unfinished()
            except StreamlogError as error:  # the partitions that could be loaded are still checked
                log_failure(error)
            broker.coordinators.transactions.expire()
            broker.call(Tick(), INTERNAL_WAIT_MS)
        self.note_run("expiry")

    def _apply_retention(self) -> None:
        limit = _TimeLimit(self._cluster.runtime)
        finished_ms = self._jobs["retention"].finished_ms
        for broker in self._running_brokers():
            broker.deletions.find_orphans()  # a short run may have ended before a deleted topic's logs were removed
        retain = partial(self._retain, self._cluster.housekeeping.run_limits(is_short=True))
        self._visit_logs("retention", limit, self._has_retention, retain)
        if not self._await_deletions(limit):
            self._jobs["retention"] = msgspec.structs.replace(
                self._jobs["retention"], finished_ms=finished_ms
            )

    def _retention_ms(self, broker: Broker, topic: TopicImage) -> int:
        """Return the retention time that the user has set for a topic or its directory, or -1."""
        cluster = self._cluster
        stored = overrides_of(
            cluster.metadata.image.broker_configs, resource(broker.id), cluster.unstored_options
        )
        return int(topic.config.get("retention.ms", stored.get("log.retention.ms", -1)))

    def _has_retention(self, broker: Broker, topic: TopicImage) -> bool:
        config = broker.topic_config(topic)
        return config.deletes and (config.retention_bytes >= 0 or self._retention_ms(broker, topic) >= 0)

    def _retain(self, limits_of: LimitsOf, partition: Partition, limit: _TimeLimit) -> bool:
        broker = partition.home
        retention_ms = self._retention_ms(broker, self._cluster.topic(partition.topic))
        while (has_moved := try_to_retain(limits_of, partition, retention_ms, limit.has_passed)) is None:
            if limit.has_passed():
                return False
            limit.wait([broker])
        return not (has_moved and limit.has_passed())

    def _await_deletions(self, limit: _TimeLimit) -> bool:
        """Wait until the brokers have freed the space of deleted records. Return False if time runs out."""
        while any(broker.deletions.trimming or broker.deletions.doomed for broker in self._running_brokers()):
            if limit.has_passed():
                return False
            limit.wait(self._running_brokers())
        return True

    def _apply_compaction(self) -> None:
        limit = _TimeLimit(self._cluster.runtime)
        compact = partial(
            self._compact, self._cluster.housekeeping.run_limits(is_short=True, is_thorough=False)
        )
        self._visit_logs(
            "compaction", limit, lambda broker, topic: broker.topic_config(topic).compacts, compact
        )

    def _compact(self, limits_of: LimitsOf, partition: Partition, limit: _TimeLimit) -> bool:
        limits = limits_of(partition)
        while True:
            truncations = partition.truncations
            work = due_compaction(self._cluster, partition, limits, is_short=True)
            if work is None:
                return True
            _, checkpoint = compact_once(partition, truncations, work, must_pause=limit.has_passed)
            if checkpoint is None or checkpoint.paused is not None or limit.has_passed():
                return False
            if work.paused is None and work.first_dirty_offset == work.end_offset:
                return True  # the pass only removed tombstones

    def _visit_logs(
        self,
        job: JobName,
        limit: _TimeLimit,
        applies: Callable[[Broker, TopicImage], bool],
        clean: Callable[[Partition, _TimeLimit], bool],
    ) -> None:
        """Clean logs in the order of their ids until time runs out. `clean` returns whether it has finished."""
        state = self._jobs[job]
        logs = self._logs(applies)
        if not logs and job != "retention":
            return  # there is nothing to clean, so closing need not write a new time
        has_backlog = state.has_backlog
        remaining = sorted((log_id for log_id in logs if log_id >= state.next_log_id), reverse=True)
        while remaining:
            for broker, topic, number in logs[remaining.pop()]:
                try:
                    has_backlog |= not clean(broker.partition(topic, number), limit)
                except ReadersUnknownError:
                    has_backlog = True
                except ReplicaNotAvailableError:
                    continue  # reassigned away and back: the old log is still being deleted
                except StreamlogError as error:  # a corrupt log must not keep the others from being cleaned
                    log_failure(error)
            if remaining and limit.has_passed():
                self._jobs[job] = JobState(state.finished_ms, remaining[-1], has_backlog)
                return
        if has_backlog:
            self._jobs[job] = JobState(state.finished_ms)
        else:
            self.note_run(job)

    def _logs(
        self, applies: Callable[[Broker, TopicImage], bool]
    ) -> dict[int, list[tuple[Broker, str, int]]]:
        """Return the replicas of each log that a job applies to, without those that were never written."""
        logs: dict[int, list[tuple[Broker, str, int]]] = {}
        for broker in self._running_brokers():
            topics = [topic for topic in list(self._cluster.topics.values()) if applies(broker, topic)]
            if not topics:
                continue
            with broker.environment.snapshot() as snapshot:
                written = set(log.log_ids(snapshot))
            for topic in topics:
                for number, image in enumerate(topic.partitions):
                    if image.log_id in written and broker.id in image.replicas:
                        logs.setdefault(image.log_id, []).append((broker, topic.name, number))
        return logs
