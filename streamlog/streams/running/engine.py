"""The engine: reads a batch, runs the tasks on it, and commits everything in one transaction.

    reader --> scheduler --> tasks --> outputs + changelogs + offsets: one transaction

A batch holds the records that are available, up to `commit_records` and up to what the tasks can process in
`commit_interval_ms`. A single record is therefore processed immediately, and a backlog in large batches. The
reader also limits the bytes that it reads ahead.

A batch that fails is not rolled back in memory. The engine restores the stores from their changelogs and
resumes at the committed offsets, which is also correct if the outcome of the transaction is unknown.
"""

import os
from collections.abc import Mapping
from contextlib import nullcontext
from enum import Enum, auto
from typing import Any, Final

from streamlog.client.consuming.consumer import engine_of
from streamlog.client.producing.producer import backend_of as producer_backend_of
from streamlog.client.services.internals import backend_of, processing_producer, runtime_of
from streamlog.client.services.record_sizes import any_size, explaining_sizes
from streamlog.errors import (
    InvalidTimestampError,
    RecordTooLargeError,
    SerializationError,
    SqlError,
    StreamlogError,
    TopologyChangedError,
)
from streamlog.record import OffsetAndMetadata, TopicPartition
from streamlog.runtime import WARNING, Logger
from streamlog.runtime.hooks.garbage_collection import LARGE_RECORDS, rare_collections
from streamlog.streams.deployment.code_digests import digest_of
from streamlog.streams.deployment.manifest import FIRST_PASS, note_eviction, read_evictions, write_recorded
from streamlog.streams.rows.async_calls import AsyncRunner
from streamlog.streams.rows.error_policy import Faults
from streamlog.streams.rows.records import OutputRecords
from streamlog.streams.rows.time_analysis import Timing
from streamlog.streams.rows.topology import EVERY, RepartitionNode, Subtopology, origins_of
from streamlog.streams.running.batch_size import BatchSize
from streamlog.streams.running.copartitioning import Copartitioning
from streamlog.streams.running.deleted_input import DeletedInput
from streamlog.streams.running.first_pass import first_pass
from streamlog.streams.running.held_results import check_grace_periods, check_held_results
from streamlog.streams.running.late_topic import make_late_topic
from streamlog.streams.running.lookups import assign_lookups, lookup_contexts
from streamlog.streams.running.metrics import EngineMetrics
from streamlog.streams.running.planning import checked_deployment, plan_topology
from streamlog.streams.running.reader import InputReader
from streamlog.streams.running.retries import Retries
from streamlog.streams.running.scheduler import Scheduler
from streamlog.streams.running.table_checks import check_tables
from streamlog.streams.running.topics import (
    all_partitions,
    make_computed_outputs,
    make_topics,
    widen_repartition,
)
from streamlog.streams.steps.empty_total import TOTAL
from streamlog.streams.steps.joins.global_table import GlobalTables
from streamlog.streams.tasks.checkpoint import Checkpoints, LoggedStore
from streamlog.streams.tasks.disk_files import Disks, delete_unused_files
from streamlog.streams.tasks.disk_reuse import DiskCheckpoints
from streamlog.streams.tasks.intake import TakenRecords
from streamlog.streams.tasks.output_buffer import combined, merged_by_time
from streamlog.streams.tasks.progress import TimeProgress
from streamlog.streams.tasks.purge import TopicPurger
from streamlog.streams.tasks.resent_records import ResentRecords
from streamlog.streams.tasks.restoration import restore
from streamlog.streams.tasks.task import Task, written
from streamlog.streams.tasks.task_time import IdleTimeouts
from streamlog.streams.tasks.watermarks import DEFAULT_IDLE_MS
lazy from streamlog.client.cluster.cluster import Cluster
lazy from streamlog.columns import Columns
lazy from streamlog.streams.deployment.lifecycle import Deployment
lazy from streamlog.streams.running.runnable import RunnableProgram
lazy from streamlog.streams.running.time_lags import TimeLags

POLL_SECONDS: Final = 0.25
READ_RECORDS_MIN: Final = 10_000
"""Small batches read ahead, so that each one has records of several partitions."""
HELD_CHECK_MS: Final = 1_000
STALL_MS: Final = 10
"""The pause when buffered records cannot be processed until another process catches up."""
LINGER_MS: Final = 1_000
"""Longer than most transactions. The commit sends the buffered records, so no sender thread has to wake up."""
BUFFER_BYTES: Final = 2 * 1024 * 1024
"""The output that may be waiting for the brokers of an exclusive cluster.

A background thread that is running a broker's turn also writes all that is waiting, and the C allocator then
keeps the memory for that with each such thread.
"""
_RECORD_ERRORS: Final = (SerializationError, SqlError, InvalidTimestampError)
"""The library's own errors that a record can cause, and to which the error policy therefore applies."""


class Recovery(Enum):
    """The work that an engine must do before it can process another batch."""

    NONE = auto()
    """The tasks and the reader's positions agree with the last commit."""
    RESTORE = auto()
    """A batch is incomplete. If it fails, the engine must restart from the last commit."""
    REPLAN = auto()
    """A topic has changed, so the engine must also plan the topology again."""


class TopicsChanged(Exception):
    """A topic has gained partitions, was recreated or has a new limit, so the topology must be planned again."""


class Engine:
    """One running application on one cluster.

    Attributes:
        tasks: The tasks of this process, by subtopology and partition.
        readable: The tasks whose stores other threads read. These outlive a failed batch.
        restoring: The task that was restored last.
        wall_ms: Returns the wall-clock time. Tests replace it.
        lags: The stream times that a backfill holds back, until it has ended.
        batch_size: Limits the duration of batches, unless it is set to None.
        batches_sent: The number of batches whose commit has begun.
        batches_applied: The number of those that the stores and `faults` reflect, or that have failed.
    """

    def __init__(
        self,
        program: RunnableProgram,
        cluster: Cluster,
        until: Mapping[TopicPartition, int] | None = None,
        copartitioning: Copartitioning | None = None,
    ) -> None:
        """Plan the topology, create its topics and join its group.

        A rebuild passes `until`, where the inputs end, and the `copartitioning` of its application. It
        uses no checkpoints.
        """
        options = program.options
        run = program.run
        self.program = program
        self.cluster = cluster
        self.process_id = os.getpid()
        self._until = until
        self.clock = runtime_of(cluster).clock
        self.faults = program.hooks.faults or Faults(
            cluster, program.name, options.on_error, options.dead_letters
        )
        self.faults.needs_keys = program.hooks.checks_keys
        # A push query has no name, and a rebuild must not repeat what the application has set aside.
        self.faults.late_topic = f"{program.name}-late" if self.faults.application and until is None else None
        self.retries = Retries(program, self.clock)
        self.wall_ms = self.clock.wall_ms
        self.stopping = self.is_running = False
        self.batches_sent = self.batches_applied = 0
        self._seen_offsets: dict[TopicPartition, int] = {}
        self._seen_ms = self.clock.monotonic_ms()
        """When `_seen_offsets`, the group's committed offsets, last changed."""
        self.batch_size: BatchSize | None = BatchSize(options.commit_interval_ms)
        self._records_max = options.commit_records
        """The size limit of a batch. It is reduced during the search for a record that made a batch fail."""
        idle_ms = DEFAULT_IDLE_MS if options.idle_timeout_ms is None else options.idle_timeout_ms
        self._idle = IdleTimeouts(idle_ms, idle_ms)
        self._deployment = None if copartitioning else checked_deployment(program, cluster)
        self._copartitioning = copartitioning or Copartitioning(program, cluster)
        self._sorted_topics: set[str] = set()
        self.lags: TimeLags | None = None
        self.evicting: set[str] = set()
        """The stores that have evicted windows during this run."""
        self._held_checked_ms = self.wall_ms()
        self._is_explained = True
        """Whether the results have been checked since the last batch."""
        self._use(plan_topology(program, cluster))
        self.tasks: dict[tuple[int, int], Task] = {}
        self._timers_due: dict[tuple[int, int], list[int | None]] = {}
        """When the timers are due of the tasks that a failed batch has discarded."""
        self.restoring: Task | None = None
        self.readable: list[Task] = []
        self._has_been_assigned = False
        self._move_names = program.topology.move_names
        self._traffic = EngineMetrics(self)
        run.profile = self._traffic.profile
        if run.disks is not None:
            run.disks.close()
        run.disks = Disks(cluster, program.name, options.state_dir) if options.on_disk else None
        if run.disks is None or until is not None:
            self._checkpoints = Checkpoints(program, cluster, is_off=until is not None)
        else:
            self._checkpoints = DiskCheckpoints(program, cluster, run.disks)
        self._runner = AsyncRunner(program.name)
        try:
            with self._runner.active():  # loading a global table can call on_error
                self._open()
                if self._deployment is not None:
                    self._start_first_pass(self._deployment)
        except BaseException:
            self._runner.close()
            raise

    def _start_first_pass(self, deployment: Deployment) -> None:
        try:
            self.lags = first_pass(self.program, self.cluster, deployment.parts, self._reader)
        except BaseException:
            self._leave()
            raise

    def _use(self, plans: list[Subtopology]) -> None:
        """Create the topics that plans need, and record them in the manifest."""
        program = self.program
        cluster = self.cluster
        self.plans = plans
        self._timing = timing = self._new_timing()
        make_topics(program, cluster, plans)
        if self._until is None:  # a rebuild runs under another name
            check_tables(program, cluster)
        logs = {program.log_topic(spec) for spec, _ in program.topology.stores.values()}
        program.run.note_logs(cluster, logs)
        self._known_topics = {*program.outputs, *timing.moves}
        self._trimming = TopicPurger(cluster, timing.moves)
        if self._deployment is not None:
            self._deployment.record(plans)

    def _new_timing(self) -> Timing:
        topology = self.program.topology
        links = self.program.hooks.links()
        topology.write_each_change(links.is_looked_up)
        skips_idle = bool(self.program.options.skip_idle_partitions)
        widest, existing = max(plan.partitions for plan in self.plans), set(self.cluster.topics)
        self._output_partitions = {
            topic: len(self.cluster.topic(topic)) if topic in existing else count or widest
            for topic, count in self.program.outputs.items()
        }
        return Timing(
            topology.nodes, self.plans, links, self._sorted_topics, skips_idle, self._output_partitions
        )

    def _open(self) -> None:
        program = self.program
        cluster = self.cluster
        self._committed: dict[TopicPartition, int] = {}
        self._first_ends = dict(self._until or {})
        """The input that must be processed before an aggregate without groups counts as empty."""
        self._positions: dict[TopicPartition, tuple[int, TimeProgress]] = {}
        """The offsets and progress of the tracked partitions, as of the last call to `step`."""
        self._globals = GlobalTables(cluster, program.global_tables, self.faults)
        specs = (spec for spec, _ in program.topology.stores.values() if spec.table_topic is None)
        changelog_ids = {spec.name: program.run.log_ids[program.log_topic(spec)] for spec in specs}
        self._resent = ResentRecords(digest_of, changelog_ids)
        self._reader = InputReader(
            program,
            cluster,
            self._timing,
            self._assign,
            self._on_read,
            self._traffic.profile.extract_times,
            lambda: self.wall_ms(),
            self._resent.failures,
            self._until,
        )
        self._consumer = self._reader.consumer
        self._deleted_input = DeletedInput(program, cluster, self._reader)
        self._lookups = lookup_contexts(program, cluster, self._timing, self._reader, self._resent)
        if self._timing.needs_polling or any(node.kind == EVERY for node in program.topology.nodes):
            engine_of(self._consumer).traffic.timers_checked_us = -1
        self._scheduler = Scheduler(self._timing, self._reader, program, cluster, self._lookups)
        options = {"linger_ms": LINGER_MS, **any_size(cluster)}
        if not backend_of(cluster).own_name:
            options["buffer_memory"] = BUFFER_BYTES
        if program.options.exactly_once:
            options |= {
                "transactional_id": f"{program.name}-0",
                "transaction_timeout_ms": program.options.session_timeout_ms,
            }
        self._producer = self._output_producer = processing_producer(cluster, **options)
        if program.options.output_acks != "all":
            # Changelogs keep the other producer, because a store needs the offsets that acks=0 does not report.
            self._output_producer = processing_producer(cluster, acks=program.options.output_acks, **options)
        self._recovery = Recovery.NONE

    def _on_read(self, columns: Columns) -> None:
        self._copartitioning.observe(columns)
        for context in self._lookups.values():
            context.on_read(columns)

    @property
    def owns_readable(self) -> bool:
        """Whether `readable` is current. After a revocation, another process may be changing those stores."""
        return self._reader.is_settled

    @property
    def has_recovered(self) -> bool:
        """Whether a batch has been committed since the last restart, or nothing is left to process."""
        return bool(self._committed) or self.is_caught_up(self.ends())

    @property
    def owns_all_partitions(self) -> bool:
        """Whether no other process shares the work, as of the last rebalance."""
        return self.owns_readable and len(self.tasks) == sum(plan.partitions for plan in self.plans)

    def close(self) -> None:
        """Leave the group. Checkpoint the stores first, unless a batch is incomplete."""
        try:
            if self._recovery is Recovery.NONE:
                self._checkpoints.finish(self._folds())
                if self.owns_all_partitions:  # the files of other workers are out of date
                    delete_unused_files(self.program, self.cluster)
        finally:
            if self.program.run.disks is not None:
                self.program.run.disks.stop(self.program)
            self.faults.finish_run()
            self.retries.close()
            self._runner.close()
            self._traffic.close()
            self._leave()
            self._checkpoints.close()
        if self._deployment is not None and self._has_been_assigned and not backend_of(self.cluster).closed:
            try:
                self._deployment.on_stopped()
            except StreamlogError as error:
                message = (
                    "application %r could not record its position, so it needs its committed offsets: %s"
                )
                Logger("streamlog.streams").log(WARNING, message, self.program.name, error)

    def _leave(self) -> None:
        self._reader.close()
        self._scheduler.close()
        self._producer.close()
        self._output_producer.close()
        self._globals.close()
        for context in self._lookups.values():
            context.close()

    def stop(self) -> None:
        self.stopping = True
        self.wake()

    def wake(self) -> None:
        """Interrupt a wait for records. This can be called from any thread."""
        self._consumer.wakeup()

    def reopen(self) -> None:
        """Restart from the last commit. The old stores remain readable until the new ones are restored."""
        self._traffic.profile.abandon()
        self._leave()
        self._timers_due |= {
            key: [timer.kept_ms for timer in task.timers] for key, task in self.tasks.items() if task.timers
        }
        self.tasks, self.batches_applied = {}, self.batches_sent
        if self._recovery is Recovery.REPLAN:
            if self._deployment is not None:  # a rebuild keeps the steps of its application
                self._deployment = checked_deployment(self.program, self.cluster)
            evidence = self._copartitioning.evidence
            if evidence or self.program.topology.move_names != self._move_names:
                self._copartitioning = Copartitioning(self.program, self.cluster, evidence)
            has_new_steps = self.program.topology.move_names != self._move_names
            self._use(plan_topology(self.program, self.cluster))
            if has_new_steps:
                self._traffic.close()
                self._traffic = EngineMetrics(self)
                self.program.run.profile = self._traffic.profile
                self._move_names = self.program.topology.move_names
            self._recovery = Recovery.RESTORE
            self._timers_due = {}
        self._open()

    def pause(self, ms: int) -> None:
        runtime_of(self.cluster).waiter().wait(ms)

    def expect_no_more_input(self, is_expected: bool = True) -> None:
        """Do not hold results back for partitions that have no records, unless the program sets a timeout."""
        if self.program.options.idle_timeout_ms is None:
            self._idle = self._idle._replace(holding_ms=0 if is_expected else DEFAULT_IDLE_MS)

    @property
    def can_hold_results(self) -> bool:
        """Whether results can be waiting for an idle partition."""
        return self._timing.needs_polling and bool(self._timing.holding)

    def check_held_results(self, idle_ms: int = 0) -> None:
        """Warn if a partition that has been idle for so long holds results back, unless the program has chosen."""
        if self.program.options.skip_idle_partitions is None and self._until is None and self.owns_readable:
            check_held_results(self.tasks.values(), self._timing, self._reader, self.wall_ms() - idle_ms)

    @property
    def has_new_links(self) -> bool:
        """Whether the applications that this one is chained to have changed, which makes it reopen."""
        return self.program.hooks.links() != self._timing.links

    # -- the end of the input ------------------------------------------------------------------------------------

    def check_inputs(self) -> bool:
        """Return whether the inputs are as planned. If not, the next step plans again, without awaiting a rebalance."""
        if self._deployment is not None and not self._deployment.has_same_inputs():
            self._recovery = Recovery.REPLAN
        return self._recovery is not Recovery.REPLAN

    def ends(self) -> dict[TopicPartition, int]:
        """Return the current end offsets of the input topics."""
        return self._reader.end_offsets(all_partitions(self.cluster, self.program.topology.inputs))

    @property
    def assignment(self) -> list[TopicPartition]:
        """The partitions that this process reads."""
        return list(self._reader.buffers)

    @property
    def reader(self) -> InputReader:
        return self._reader

    def is_caught_up(self, ends: dict[TopicPartition, int]) -> bool:
        """Return whether this process has processed its partitions up to `ends`, and its repartition topics."""
        return not any(task.totals for task in self.tasks.values()) and self._has_processed(ends)

    def _has_processed(self, ends: dict[TopicPartition, int]) -> bool:
        reader = self._reader
        if not reader.buffers:  # other processes may have all partitions
            membership = engine_of(self._consumer).membership
            return membership is not None and membership.is_stable and not self._consumer.assignment
        if reader.buffered or reader.unread(ends) or (self.lags is not None and self.owns_all_partitions):
            return False
        return not reader.unread(reader.end_offsets(reader.buffers.keys() - ends.keys()))

    def are_others_caught_up(self, ends: dict[TopicPartition, int]) -> bool:
        """Return the same for the other processes, whose records or partitions may still come here.

        They are not waited for once they have committed nothing for a session timeout.
        """
        moves = set(all_partitions(self.cluster, self._timing.moves))
        others = (ends.keys() | moves) - self._reader.buffers.keys()
        if not others:
            return True
        now_ms = self.clock.monotonic_ms()
        stored = self.cluster.consumer_group(self.program.name).offsets()
        if stored != self._seen_offsets:
            self._seen_offsets = stored
            self._seen_ms = now_ms
        ends = {**self._reader.end_offsets(moves & others), **ends}
        firsts = self._consumer.beginning_offsets(others - stored.keys())
        return now_ms - self._seen_ms > self.program.options.session_timeout_ms or all(
            stored.get(tp, firsts.get(tp, 0)) >= ends[tp] for tp in others
        )

    def lag(self, ends: dict[TopicPartition, int]) -> int:
        """Return the number of offsets that the application has not committed, up to `ends` and in repartitions."""
        ends = {**self._reader.end_offsets(all_partitions(self.cluster, self._timing.moves)), **ends}
        firsts = self._consumer.beginning_offsets(ends)
        committed = self._reader.committed(ends)
        return sum(max(0, end - max(firsts[tp], committed[tp][0])) for tp, end in ends.items())

    def commit_positions(self) -> None:
        """Commit the offsets after the last batch, so that trailing transaction markers leave no lag."""
        if self._recovery is not Recovery.NONE:
            return
        if self._reader.buffers and not self._reader.buffered:
            offsets = {tp: self._reader.offset(tp) for tp in self._reader.buffers}
            self._consumer.commit(self._with_progress(offsets))
            for context in self._lookups.values():
                context.on_commit(offsets)
        self._trim()

    # -- one batch -----------------------------------------------------------------------------------------------

    def step(self, timeout: float = POLL_SECONDS) -> int:
        """Read, process and commit one batch. If the last batch failed, restart from the last commit first.

        Return the number of records processed, or 1 if there were none but another call may find work.
        """
        begun_us = self.clock.monotonic_us()
        with self._runner.active():
            try:
                count = self._step(timeout)
                if self.lags is not None and self._recovery is Recovery.NONE and self.owns_readable:
                    count = max(count, self._move_markers({}))
            except TopicsChanged:
                self._recovery = Recovery.REPLAN
                return 1
            except TopologyChangedError:
                is_new = self._copartitioning.evidence and self._recovery is not Recovery.REPLAN
                if not is_new or self._deployment is None:
                    raise
                self._recovery = Recovery.REPLAN  # the misplaced input may have no state yet
                return 1
        if not count and (traffic := engine_of(self._consumer).traffic).timers_checked_us is not None:
            traffic.timers_checked_us = begun_us
        return count

    def _move_markers(self, polled: Mapping[TopicPartition, int]) -> bool:
        """Advance the ends of backfills, and return whether any has moved."""
        assert self.lags is not None
        has_moved = self.lags.follow(self.plans, self.tasks.values(), self._reader, polled)
        if not self.lags.markers:
            self.lags = None
            if self._until is None:
                write_recorded(self.cluster, self.program.name, {FIRST_PASS: None})
        return has_moved

    def _step(self, timeout: float) -> int:
        if self._recovery is not Recovery.NONE:
            self.reopen()
        self._recovery = Recovery.RESTORE  # an error could lose records that have been polled
        limit = min(self._records_max, self.program.options.commit_records)
        if self.batch_size is not None:
            limit = min(limit, self.batch_size.records)
        if self._timing.needs_polling:
            timeout = min(timeout, POLL_SECONDS)
        wanted = max(limit, READ_RECORDS_MIN) if len(self.plans) == 1 else self.program.options.commit_records
        self._reader.gather(timeout, min(wanted, self.program.options.commit_records))
        wall_ms = self.wall_ms()
        taken = self._scheduler.take(self.tasks, limit, wall_ms, self._idle)
        if self.has_new_links:  # checked last, because `taken` may be from a new writer
            self._timing = self._new_timing()
            taken = None
            self.reopen()
        if taken is None:
            self._recovery = Recovery.NONE
            return 1
        self._globals.follow()  # even when idle, because `app.store` reads these tables
        if wall_ms - self._held_checked_ms >= HELD_CHECK_MS:
            self._held_checked_ms = wall_ms
            self.check_held_results(max(self._idle.default_ms, HELD_CHECK_MS))
        if not (taken or self._is_explained or self._idle.holding_ms):  # a finite run is about to end
            self._deleted_input.check_again()
        if not taken and any(task.totals for task in self.tasks.values()):
            self._find_empty_totals()
        is_evicting = self._until is None and self._deleted_input.evict(self.tasks.values(), wall_ms)
        if not (taken or is_evicting or self._is_due(wall_ms) or any(fold.seed for fold in self._folds())):
            has_advanced = self._has_advanced()
            if has_advanced and self._scheduler.is_shared:
                self.faults.start_batch()
                self._commit()
            elif self._reader.buffered:
                self.pause(STALL_MS)
            self._recovery = Recovery.NONE
            if self._reader.has_skipped and not self._reader.buffered:
                self._reader.has_skipped = False
                self.commit_positions()
            if not (self._is_explained or has_advanced or self._reader.buffered):
                self._is_explained = True
                if self._until is None:
                    check_grace_periods(self.program.subject, self.tasks.values())
                self.check_held_results(self._idle.holding_ms)
            return int(has_advanced)
        self._is_explained = False
        if sum([len(some.order) for some in taken.values()]) < LARGE_RECORDS:
            return self._process(taken, wall_ms)
        with rare_collections():
            count = self._process(taken, wall_ms)
            taken.clear()  # before the next collection
        return count

    def _find_empty_totals(self) -> None:
        """Once the input has been processed, tell the tasks which of their aggregates without groups lack a row."""
        self._first_ends = self._first_ends or self.ends()
        if not self._has_processed(self._first_ends):
            return
        key = TOTAL.encode()
        for task in self.tasks.values():
            while task.totals:
                node = task.totals.pop()
                move = origins_of(node)[0]
                assert node.store is not None and isinstance(move, RepartitionNode)
                is_owner = self._copartitioning.partition_of(move, key) == task.partition
                if is_owner and task.store(node.store).entries.get(key) is None:
                    task.empty_totals.add(node)

    def _process(self, taken: dict[TopicPartition, TakenRecords], wall_ms: int) -> int:
        for context in self._lookups.values():
            context.before_batch()
        self.faults.start_batch()
        begun_us = self.clock.monotonic_us()
        with nullcontext() if self.lags is None else self.lags.holding_joins():
            is_done = self._work(taken, wall_ms)
        if not is_done:
            return 1  # the records are read again
        worked_us = self.clock.monotonic_us()
        counts = [0] * len(self.plans)
        for tp, some in taken.items():
            counts[self._timing.readers[tp.topic].number] += len(some.columns)
        latency_us = self._runner.take_latency_us()
        if taken and self.batch_size is not None:
            self.batch_size.measure(max(counts), worked_us - begun_us, latency_us)
        self.batches_sent += 1
        self._commit()
        self._traffic.stepped(taken.values(), worked_us - begun_us, self.clock.monotonic_us() - worked_us)
        self._records_max = min(2 * self._records_max, self.program.options.commit_records)
        self.faults.finish_batch()
        has_totals = False
        for task in self.tasks.values():
            has_totals |= bool(task.empty_totals)  # their rows can be repartitioned
            task.commit()
        self.batches_applied = self.batches_sent
        self._recovery = Recovery.NONE
        self._maintain()
        has_advanced = self._has_advanced()
        return sum(counts) or int(has_advanced or has_totals or self._deleted_input.has_evicted)

    def _has_advanced(self) -> bool:
        """Return whether a tracked partition's offset or progress has changed since the last call."""
        if not self._timing.needs_polling:
            return False
        before = self._positions
        progress = self._scheduler.progress(self.tasks)
        self._positions = {tp: (self._reader.offset(tp), position) for tp, position in progress.items()}
        return self._positions != before

    def _folds(self) -> list[LoggedStore]:
        return [fold for task in self.tasks.values() for fold in task.folds.values()]

    def _maintain(self) -> None:
        """Write the checkpoints that are due, and trim the internal topics if that is due."""
        for fold in self._folds():
            self._checkpoints.keep_up(fold)
            self._trimming.keep_up(fold)
            if fold.spec.windows and fold.store.has_evicted and fold.spec.name not in self.evicting:
                note_eviction(self.cluster, self.program.name, fold.spec.name)
                self.evicting.add(fold.spec.name)
        if self._trimming.is_due(self.clock.monotonic_ms()):
            self._trim()

    def _trim(self) -> None:
        self._trimming.trim(self.clock.monotonic_ms(), self._committed, self._folds())

    def _is_due(self, wall_ms: int) -> bool:
        due = [
            task.is_due(wall_ms) for task in self.tasks.values()
        ]  # a timer starts when it is first checked
        return True in due

    def _assign(
        self, added: Mapping[TopicPartition, TimeProgress], first_offsets: Mapping[TopicPartition, int]
    ) -> None:
        """Drop the tasks of partitions that were revoked, and restore those of partitions that were added.

        Args:
            added: The committed progress of each partition that was added.
            first_offsets: The committed offsets of the partitions from which records have been polled.
        """
        self.program.hooks.on_assigned()
        if self._deployment is not None and not self._deployment.on_assigned():
            raise TopicsChanged
        if begun := {tp.topic for tp, progress in added.items() if progress.done} - self._timing.ordered:
            self._sorted_topics |= begun  # in offset order, some of their records would be processed again
            raise TopicsChanged
        self._has_been_assigned = True
        if self._deployment is not None:  # a rebuild has a consumer group of its own
            self._copartitioning.on_joined()
        assign_lookups(self._lookups.values(), self.program, self.cluster, self._reader)
        readers = self._timing.readers
        disks = self.program.run.disks
        wanted = {(readers[tp.topic].number, tp.partition) for tp in self._reader.buffers}
        for gone in self.tasks.keys() - wanted:
            for fold in self.tasks.pop(gone).folds.values():
                self._checkpoints.save(fold)
        inputs: dict[tuple[int, int], dict[str, TimeProgress]] = {}
        for tp, progress in added.items():
            inputs.setdefault((readers[tp.topic].number, tp.partition), {})[tp.topic] = progress
        may_evict = any(spec.keep_ms is not None for spec, _ in self.program.topology.stores.values())
        evictions = read_evictions(self.cluster, self.program.name) if inputs and may_evict else {}
        for key in sorted(inputs):
            task = self.tasks.get(key) or Task(
                self.plans[key[0]],
                key[1],
                self.faults,
                self._globals.stores,
                None if disks is None else disks.open,
                self._timing,
                self._traffic.profile.timed,
                self._resent,
                self._lookups,
                self._checkpoints.archive_file,
            )
            self.restoring = task
            if self.lags is not None:
                self.lags.open(task)
            task.time.before_restoring(inputs[key].values())
            task.folds = restore(
                self.program, self.cluster, task, self._consumer, self._checkpoints, first_offsets
            )
            task.time.after_restoring(inputs[key])
            for name, fold in task.folds.items():
                if fold.spec.keep_ms is not None:
                    fold.store.restore_eviction(evictions.get(name), task.partition)
            for name, (_, time) in task.first_halves.items():
                time.closed_ms = max([time.closed_ms, *evictions.get(name, {}).values()])
            task.stream_ms = task.committed_ms = max(task.stream_ms, *task.time.input_ms.values())
            for timer in task.timers:
                timer.restore(inputs[key].values(), self.wall_ms())
            for timer, kept_ms in zip(task.timers, self._timers_due.pop(key, ()), strict=False):
                timer.resume(kept_ms)
            self.tasks[key] = task
        self.readable = list(self.tasks.values())
        if self.lags is not None and self.tasks:
            self._move_markers(first_offsets)
        if disks is not None:
            disks.keep(
                getattr(store, "disk", None) for task in self.readable for store in task.stores.values()
            )

    def _work(self, taken: dict[TopicPartition, TakenRecords], wall_ms: int) -> bool:
        """Run the tasks that have records or are due. Return False if one must retry with fewer records."""
        by_task: dict[tuple[int, int], list[TakenRecords]] = {}
        for tp, some in taken.items():
            by_task.setdefault((self._timing.readers[tp.topic].number, tp.partition), []).append(some)
        for key, task in sorted(self.tasks.items()):
            parts = by_task.get(key, [])
            if not parts and not task.is_due(wall_ms):
                continue
            given = task.rows_of(parts, wall_ms)
            try:
                task.run(given, parts, wall_ms)
                self.faults.check_output(task.sends)
            except Exception as error:
                if not given or (isinstance(error, StreamlogError) and not isinstance(error, _RECORD_ERRORS)):
                    raise
                count = sum(len(some.columns) for some in parts)
                self._records_max = max(1, count // 2)
                if count == 1:
                    columns = parts[0].columns
                    place = TopicPartition(columns.topic, columns.partition), columns.offsets[0]
                    self.faults.culprits[place] = error, task.step_name
                return False
        return True

    def _commit(self) -> None:
        """Commit the tasks' output, the changes to their stores, and the offsets."""
        reader = self._reader
        timing = self._timing
        offsets = {
            tp: reader.offset(tp)
            for tp, buffer in reader.buffers.items()
            if buffer.has_records or timing.readers[tp.topic] in timing.tracked
        }
        try:
            with explaining_sizes(self.cluster):
                self._write_batch(self._with_progress(offsets))
        except RecordTooLargeError as error:
            topic = str(error.facts.get("topic"))
            if widen_repartition(self.program, self.cluster, topic) or (
                self.program.hooks.kind == "application" and self.faults.limits.watch_size(topic, error)
            ):
                raise TopicsChanged from None
            raise
        for fold in self._folds():
            fold.commit(offsets)
        self._committed |= offsets
        for context in self._lookups.values():
            context.on_commit(offsets)
        if self._deployment is not None:
            self._deployment.on_commit()

    def _write_batch(self, offsets: dict[TopicPartition, Any]) -> None:
        producer = self._producer
        if self.program.options.exactly_once:
            with producer.transaction() as transaction:
                self._send(producer)
                transaction.commit_offsets(self._consumer, offsets)
        else:
            self._send(producer)
            self._output_producer.flush()
            producer.flush()
            self._consumer.commit(offsets)

    def _with_progress(self, offsets: dict[TopicPartition, int]) -> dict[TopicPartition, Any]:
        """Add the progress in event time to the offsets of the partitions that are tracked."""
        if not self._timing.tracked:
            return offsets
        progress = self._scheduler.progress(self.tasks)
        return {
            tp: OffsetAndMetadata(offset, progress[tp].encode()) if tp in progress else offset
            for tp, offset in offsets.items()
        }

    def _placed(self, send: OutputRecords, task: Task) -> OutputRecords:
        """Give an output without keys the partition of its input, so that no partition mixes two orders."""
        if not send.keys or send.keys[0] is not None or send.keys.count(None) < len(send.keys):
            return send
        fits = 1 < task.plan.partitions <= self._output_partitions.get(send.topic, 0)
        return send._replace(partition=task.partition) if fits and send.partition is None else send

    def _send(self, producer: Any) -> None:
        if new := {send.topic for task in self.tasks.values() for send in task.sends} - self._known_topics:
            if self.faults.late_topic in new:
                make_late_topic(self.cluster, self.faults.late_topic, self.program.topology.inputs)
            make_computed_outputs(self.program, self.cluster, self.plans, new)
            self._known_topics |= new
        timing = self._timing
        tasks = self.tasks.values()
        sends = [
            self._placed(send, task)
            for task in tasks
            if task.plan not in timing.rekeying
            for send in task.sends
        ]
        if timing.rekeying:  # the readers of repartition topics do their own sorting
            sends += merged_by_time(
                [task.sends for task in tasks if task.plan in timing.rekeying], timing.moves
            )
        for send in combined(sends):
            for routed in self._copartitioning.route(send):
                _write(self._output_producer, routed)
        # A store without a stream time gives its changes the timestamp 0, which librdkafka cannot send.
        earliest_ms = producer_backend_of(producer).timestamp_ms_min
        for task in self.tasks.values():
            for fold in task.folds.values():
                if fold.spec.source_topic is None:
                    for send in written(fold.changes(self.cluster), fold.place.topic, task.partition):
                        fold.wrote(_write(producer, send.not_before(earliest_ms) if earliest_ms else send))
        for letter in self.faults.letters:
            producer.send(
                letter.topic, letter.value, key=letter.key, headers=letter.headers, timestamp=letter.timestamp
            )


def _write(producer: Any, send: OutputRecords) -> Any:
    """Send records and return their futures."""
    topic, keys, values, timestamps, partition, headers = send
    if len(values) == 1:  # `send` is faster than columns of length one
        (timestamp,) = (timestamps,) if isinstance(timestamps, int) else timestamps
        return [producer.send(topic, values[0], keys[0], headers and headers[0], partition, timestamp)]
    return producer.send_columns(
        topic, values, keys, timestamps=timestamps, partition=partition, headers=headers
    )
