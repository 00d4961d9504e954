"""A single broker, which applies the rules in `core` to the logs in its store.

    writes, group requests, deletions --turn--> decide, one LMDB transaction, apply, publish, reply
    reads --no turn--> read the view, open a snapshot, recheck the view (`broker.partitions.reading`)

Partitions and group coordinators are loaded on first use. The broker's own thread (a `Service`) only handles
deadlines, such as group session timeouts, incremental deletion and `flush.ms`. It starts with the first
deadline.

A turn is one round in which a broker processes its queued requests in one LMDB transaction
(`broker.turns.turn`). A view is the immutable state of a partition that readers see. The image is the
in-memory copy of the cluster metadata. See the glossary in docs/internals/architecture.md for other terms.

Invariants:
 1. `partitions` holds at most one object per (topic, partition), and only for topics in the cluster image.
 2. A turn writes a partition's staged changes in the same transaction as the partition's checkpoint.
 3. Deciding a request (validating it and preparing its reply) changes no state. Changes to partitions are
    staged in drafts (`PartitionDraft`), and all other changes are queued in `turn.effects`. Both are applied
    after the commit.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, Final

from streamlog.broker.controller.metadata import MetadataLog
from streamlog.broker.coordinators.host import COORDINATORS, CoordinatorHost
from streamlog.broker.metrics.topic_meters import TopicMeters
from streamlog.broker.partitions import committing, maintenance, producing
from streamlog.broker.partitions.deletion import FAILED_PAUSE_MS, Deletions
from streamlog.broker.partitions.flushing import Flushing
from streamlog.broker.partitions.key_indexes import KeyIndexes, ResumeKeyIndexes, is_unfinished
from streamlog.broker.partitions.maintenance import (
    TrimHead,
)
from streamlog.broker.partitions.partition import Partition, load_epochs, load_producers, load_state
from streamlog.broker.partitions.reading import LogReader
from streamlog.broker.requests import api
from streamlog.broker.requests.commits import Commit
from streamlog.broker.turns.pending import FailUnreplicated
from streamlog.broker.turns.turn import Pending, RequestHandler, Tick, Turn
from streamlog.config import ClusterConfig, TopicConfig
from streamlog.core.cluster.cluster_image import ClusterImage, TopicImage, is_own_topic
from streamlog.core.cluster.topic_changes import is_indexed
from streamlog.core.replica.key_claims import KeyClaims
from streamlog.errors import (
    ReplicaNotAvailableError,
    StoreFullError,
    StreamlogError,
)
from streamlog.metrics import MetricsRegistry
from streamlog.runtime import Runtime, Service
from streamlog.runtime.nonblocking import check_may_block
from streamlog.storage.env import Environment
lazy from streamlog.broker.metrics.counters import GroupCounters
lazy from streamlog.broker.partitions.leader_minimum import config_to_apply
lazy from streamlog.broker.replication.replication import Replication
lazy from streamlog.broker.requests.replica_requests import ForgetReplica, SaveHighWatermarks
lazy from streamlog.storage.statistics import has_reserve_left

CLOSE_WAIT_MS: Final = 1_000
TICK_POLL_MS: Final = 10  # how often the broker's thread checks whether its tick has run
TOPIC_METRICS: Final = "kafka.server:type=BrokerTopicMetrics,name="


class Broker(RequestHandler):
    """A broker with its own LMDB environment."""

    def __init__(
        self,
        broker_id: int,
        environment: Environment,
        metadata: MetadataLog,
        runtime: Runtime,
        config: ClusterConfig,
        incarnation: str,
        metrics: MetricsRegistry,
    ) -> None:
        super().__init__(f"broker {broker_id}", environment, runtime, config.inbox_requests_max)
        self.id = broker_id
        self.metadata = metadata
        self.config = config
        self.incarnation = incarnation
        self.metrics = metrics
        self.partitions: dict[tuple[str, int], Partition] = {}
        self.topics = metadata.image.topics  # always the same dict, updated in place
        self.reader = LogReader(environment, runtime.waiter)
        self.coordinators = CoordinatorHost(self)
        self._load_lock = runtime.turn_lock()  # reentrant: a signal handler may take it during a load
        self._topic_meters: dict[str, TopicMeters] = {}
        self._all_topics = TopicMeters(lambda name: metrics.meter(TOPIC_METRICS + name))
        self.group_counters: GroupCounters | None = None
        self.deciders[api.Produce] = partial(producing.decide, self)
        self.deciders[Commit] = partial(committing.decide, self)
        self.deciders[Tick] = self._decide_tick
        self.deciders[FailUnreplicated] = self._fail_unreplicated
        self.deciders.update(dict.fromkeys(COORDINATORS, self._coordinate))
        self.deletions = Deletions(self)
        self.key_indexes = KeyIndexes(self)
        self.key_claims = KeyClaims()
        self.publishing: Turn | None = None
        """A turn that has published only some of its partitions."""
        self.publications = 0
        """The number of times that `publishing` has been set."""
        self.flushing = Flushing(self, config.flush_ms)
        self._down: StreamlogError | None = None
        self.epoch = -1  # the controller assigns one at each start: `BrokerImage.broker_epoch`
        self.replication: Replication | None = None  # None in a single-broker cluster
        self._service_deadline_ms: int | None = None
        self.has_earlier_deadline = False
        """Whether a deadline was added since the next tick was scheduled."""
        self._tick: Pending | None = None
        self._is_serving = False
        self._service = Service(runtime, f"streamlog-broker-{broker_id}", self.serve)

    def __repr__(self) -> str:
        return f"Broker({self.id}, {len(self.partitions)} partitions loaded, {self.turns_total} turns)"

    @property
    def image(self) -> ClusterImage:
        """The metadata that this broker knows, which is out of date if it is cut off from the controller."""
        return self.metadata.image if self.replication is None else self.replication.peers.image_of(self)

    @property
    def is_isolated(self) -> bool:
        """Whether this broker is cut off from the controller."""
        return self.image is not self.metadata.image

    # -- partitions ------------------------------------------------------------------------------------------

    def partition(self, topic: str, number: int) -> Partition:
        """Return a partition, loading it on first use. Raises UnknownTopicOrPartitionError."""
        partition = self.partitions.get((topic, number))
        image = self.topics.get(topic)
        if partition is None or image is None or image.topic_id != partition.topic_id:
            check_may_block()
            partition = self.load_partition(topic, number)
        if not partition.has_one_replica and partition.role_epoch < 0 and self.replication is not None:
            check_may_block()
            self.replication.wait_for_role(partition)
        return partition

    def load_partition(self, name: str, number: int) -> Partition:
        with self._load_lock:
            topic = self.metadata.image.topics.get(name)
            partition = self.partitions.get((name, number))
            if partition is not None:
                if topic is not None and topic.topic_id == partition.topic_id:
                    return partition
                # The topic was deleted and possibly recreated. Its DropTopic has not arrived yet, or was lost
                # to an interrupt.
                partition.stop_serving()
                self.partitions.pop((name, number), None)
                if self.replication is not None:
                    self.force_enqueue(ForgetReplica(partition))  # fails the partition's parked requests
            topic = self.metadata.image.topic(name)
            image = topic.partition(number)
            if self.deletions.is_doomed(image.log_id):
                raise ReplicaNotAvailableError(
                    f"broker {self.id} is still deleting its previous replica of {name}-{number}",
                    topic=name,
                    partition=number,
                )
            state, is_untrimmed = load_state(self.environment, image.log_id, image.leader_epoch)
            with self.environment.snapshot() as snapshot:
                producers = load_producers(snapshot, image.log_id, state)
                has_index_work = is_unfinished(snapshot, image.log_id, is_indexed(topic.config))
            partition = Partition(
                home=self,
                topic=topic,
                number=number,
                image=image,
                config=self.topic_config(topic),
                state=state,
                meters=self.topic_meters(name),
            )
            partition.producers = producers
            if producers is not None:
                partition.state = producers.stabilized(state)
                partition.view = partition.state
            if self.replication is not None:
                self.replication.on_loaded(partition, image)
            elif image.leader_epoch:  # replication may start later, and needs the epoch history
                with self.environment.snapshot() as snapshot:
                    partition.epochs = load_epochs(snapshot, image.log_id, state)
            loaded = self.partitions.setdefault((name, number), partition)
            if is_untrimmed and loaded is partition:
                self.force_enqueue(TrimHead(partition))
            if has_index_work and loaded is partition:
                self.force_enqueue(ResumeKeyIndexes(name))
            return loaded

    def topic_config(self, topic: TopicImage) -> TopicConfig:
        config = TopicConfig.with_overrides(topic.overrides(self.config), self.config)
        self.flushing.learn(config)
        return config

    def topic_meters(self, name: str) -> TopicMeters:
        meters = self._topic_meters.get(name)
        if meters is None:
            meters = TopicMeters(
                lambda metric: self.metrics.meter(TOPIC_METRICS + metric, topic=name),
                None if is_own_topic(name) else self._all_topics,
                self.request_times,
            )
            self._topic_meters[name] = meters
        return meters

    def meters_of(self, name: str) -> TopicMeters:
        """Return a topic's meters, or the all-topics meters if this broker has not seen the topic."""
        return self._topic_meters.get(name) or self._all_topics

    # -- deciding --------------------------------------------------------------------------------------------

    def _decide(self, turn: Turn, pending: Pending, request: object) -> object:
        return maintenance.decide(self, turn, pending, request)

    def _coordinate(self, turn: Turn, pending: Pending, request: Any) -> object:
        """Handle the first request of a type, and route later ones directly to its coordinator."""
        decide = self.coordinators.of(type(request)).decide
        self.deciders[type(request)] = decide
        return decide(turn, pending, request)

    def begin_with_reserve(self, turn: Turn) -> None:
        """Begin the turn's transaction, using the reserved space if the store is full.

        Part of the store is reserved for deletions. Half of that reserve is also available to records that
        unblock other clients, namely those written when a member leaves, a group gets a new assignment or a
        transaction ends. Otherwise the rest of the group, and `read_committed` consumers, would be blocked
        until records are deleted. Raises the same errors as `transaction`.
        """
        try:
            self.transaction(turn)
        except StoreFullError:
            if not has_reserve_left(self.environment):
                raise
            self.transaction(turn, reclaiming=True)

    def _on_dropped(self, turn: Turn) -> None:
        for partition in turn.partition_drafts:
            partition.is_cutting = False

    def _refuse(self, turn: Turn, requests: list[Pending], error: Exception) -> Turn:
        failed_turn = super()._refuse(turn, requests, error)
        for pending in requests:
            if isinstance(pending.request, (api.Produce, Commit)) and isinstance(error, StreamlogError):
                producing.count_failure(self, failed_turn, pending.request.entries, error)
        return failed_turn

    def _frees(self, request: object) -> bool:
        return type(request) not in (api.Produce, Commit) and type(request) not in COORDINATORS

    def drop(self, topic: TopicImage) -> None:
        for number, image in enumerate(topic.partitions):
            partition = self.partitions.get((topic.name, number))
            if partition is not None and partition.topic_id == topic.topic_id:
                self.partitions.pop((topic.name, number), None)
                self._withdraw(partition)
            self.deletions.doom([image.log_id])
        if topic.name not in self.metadata.image.topics:
            self._topic_meters.pop(topic.name, None)
            self.metrics.remove(topic=topic.name)

    def _withdraw(self, partition: Partition) -> None:
        partition.stop_serving()
        if self.replication is not None:
            self.replication.forget(partition)

    def drop_logs(self, log_ids: list[int]) -> None:
        self.deletions.doom(log_ids)
        for key, partition in self.partitions.copy().items():
            if partition.log_id in self.deletions.doomed:
                self.partitions.pop(key, None)
                self._withdraw(partition)

    def refresh(self, name: str) -> None:
        topic = self.metadata.image.topics.get(name)
        if topic is None:
            return
        config = self.topic_config(topic)
        for number in range(len(topic.partitions)):
            partition = self.partitions.get((name, number))
            if partition is not None and partition.topic_id == topic.topic_id:
                minimum, image = self.metadata.min_isr_for_elr(topic), topic.partitions[number]
                partition.configure(
                    config_to_apply(config, minimum, partition.config, partition.leadership, image)
                )
        self.key_indexes.review(topic, config)

    def configure(self, config: ClusterConfig) -> None:
        """Apply a new configuration to the broker and its loaded partitions."""
        self.config = config
        self.has_earlier_deadline = True
        if self.replication is not None:
            self.replication.configure(config)
        for name in {topic for topic, _ in list(self.partitions)}:
            self.refresh(name)

    # -- committing and applying -----------------------------------------------------------------------------

    def _before_commit(self, turn: Turn) -> None:
        if turn.waiting_fetches or self.coordinators.has_parked_fetches:
            self.coordinators.shares.decide_waiting(turn)
        if turn.shard_drafts:
            self.coordinators.write_staged(turn)
        for draft in turn.partition_drafts.values():
            draft.write(turn)

    def _may_defer_sync(self, turn: Turn) -> bool:
        return self.replication is not None and self.replication.only_replicates(turn)

    def _on_slow_commit(self) -> None:
        self._service.wake()

    def slow_disk(self, delay_ms: int) -> None:
        """Set the delay of each commit. It also applies to a commit that is being delayed now."""
        self.commit_delay_ms = delay_ms
        if self.has_slow_commit():
            self._service.wake()

    def _apply(self, turn: Turn) -> None:
        if self.flushing.is_due and turn.transaction is not None:
            # Sync before publishing, because readers of a topic with flush options may rely on durability.
            self.flushing.committed(turn)
        if len(turn.partition_drafts) > 1:
            self.publishing = turn
            self.publications += 1
        if self.replication is not None:
            self.replication.apply(turn)
        else:
            for draft in turn.partition_drafts.values():
                draft.apply(turn)
        self.publishing = None
        if self.has_earlier_deadline:
            self.plan_service()

    # -- deadlines -------------------------------------------------------------------------------------------

    def plan_service(self) -> None:
        """Make sure that the broker's thread wakes up in time for the next deadline."""
        self.has_earlier_deadline = False
        deadline_ms = self._next_deadline_ms(self.clock.monotonic_ms())
        if self._is_serving:
            return  # the broker's thread is running a tick and rechecks the deadlines afterwards
        if deadline_ms is not None and (
            self._service_deadline_ms is None or deadline_ms < self._service_deadline_ms
        ):
            self._service_deadline_ms = deadline_ms
            self._service.wake()

    def _next_deadline_ms(self, now_ms: int) -> int | None:
        deadlines = [
            self.deletions.deadline_ms(),
            self.key_indexes.deadline_ms(),
            self.flushing.deadline_ms,
            self.coordinators.next_deadline_ms(),
        ]
        if self.replication is not None:
            deadlines.append(self.replication.next_deadline_ms(now_ms))
        return min([deadline for deadline in deadlines if deadline is not None], default=None)

    def serve(self, now_ms: int) -> int | None:
        """Do the work that is due, in the broker's thread. Return the time of the next deadline."""
        if self.closed:
            return None
        if self.has_slow_commit():
            self.advance()
        if self.has_slow_commit():
            # No tick can run before that commit ends. If it has ended, another thread is finishing its turn.
            return self.commit_due_ms() or now_ms + 1
        self._service_deadline_ms = None
        failed = False
        sync_ms = self.flushing.deadline_ms
        if sync_ms is not None and sync_ms <= now_ms:
            failed = not self.flushing.flush()
        deadline_ms = self._next_deadline_ms(now_ms)
        if deadline_ms is not None and deadline_ms <= now_ms and not failed:
            if self._tick is None or self._tick.done:  # otherwise the previous tick is still queued
                self._is_serving = True
                try:
                    self._tick = self.post(Tick())
                except StreamlogError:
                    return None  # the broker was closed in the meantime
                finally:
                    self._is_serving = False
            failed = self._tick.error is not None and not self.deletions.shrink()
            now_ms = self.clock.monotonic_ms()
            deadline_ms = self._next_deadline_ms(now_ms)
            if deadline_ms is not None and not self._tick.done:
                deadline_ms = max(deadline_ms, now_ms + TICK_POLL_MS)
        if failed and deadline_ms is not None:
            deadline_ms = max(deadline_ms, now_ms + FAILED_PAUSE_MS)
        self._service_deadline_ms = deadline_ms
        return deadline_ms

    def _decide_tick(self, turn: Turn, pending: Pending, request: object) -> object:
        self.coordinators.on_tick(turn)
        if self.replication is not None:
            self.replication.on_tick(turn)
        self.key_indexes.on_tick(turn)
        deadline_ms = self.deletions.deadline_ms()
        if deadline_ms is not None and deadline_ms <= turn.now_ms:
            self.deletions.stage_slice(turn)
        turn.reply(pending, None)
        return None

    # -- helpers for replication -----------------------------------------------------------------------------

    def _fail_unreplicated(self, turn: Turn, pending: Pending, request: FailUnreplicated) -> object:
        if self.replication is not None:
            turn.effects.append(partial(self.replication.acknowledgements.close, request.error, self.answer))
        turn.reply(pending, None)
        return None

    def log_ends(self) -> dict[int, int]:
        """Return the end offset of each loaded log, by log id."""
        return {
            partition.log_id: partition.state.log_end_offset for partition in list(self.partitions.values())
        }

    def due_by(self, deadline_ms: int) -> None:
        """Make sure that a tick runs by `deadline_ms`. Called inside a turn."""
        planned_ms = self._service_deadline_ms
        if planned_ms is None or deadline_ms < planned_ms:
            self.has_earlier_deadline = True

    def wake(self) -> None:
        """Wake the broker's thread to recheck its deadlines, since the clock may have jumped."""
        self._service.wake()

    def on_coordinator_moved(self, turn: Turn, partition: Partition) -> None:
        """Unload the coordinator state of an internal partition that this broker no longer leads."""
        if partition.internal:
            turn.effects.append(lambda: self.coordinators.unload(partition))

    def after_turn(self, turn: Turn, call: Callable[[], None]) -> None:
        """Schedule a call to run outside the turn, once the turn has been applied."""
        turn.effects.append(lambda: self.outbox.append(call))

    # -- closing ---------------------------------------------------------------------------------------------

    def close(self, refusal: StreamlogError | None = None, *, abruptly: bool = False) -> None:
        """Finish the requests in progress, wake all waiters and reject later requests.

        Args:
            refusal: The error that later callers get. Defaults to ClosedError.
            abruptly: Simulate a crash, which also rejects the requests in the inbox.
        """
        if not abruptly:
            self.commit_delay_ms = 0
        if self.replication is not None and not abruptly and not self.paused:
            try:
                self.call(SaveHighWatermarks(), CLOSE_WAIT_MS)
            except StreamlogError:
                pass  # disk full or closed; follower fetches restore the high watermarks after reopening
        self._down = refusal

        def withdraw() -> None:
            for partition in list(self.partitions.values()):
                partition.stop_serving()

        self.stop(withdraw, abruptly=abruptly)
        self._service.stop()

    def stop_thread(self) -> None:
        """Stop the broker's thread ahead of `close`. Timed work is then done only by calls to `serve`."""
        self._service.stop()

    def _refusal(self) -> StreamlogError:
        return super()._refusal() if self._down is None else self._down

    def _on_stop(self, refusal: StreamlogError) -> None:
        for partition in list(self.partitions.values()):
            if partition.is_cutting:
                # A truncation was left unfinished. Readers would retry forever if the partition were still
                # served.
                partition.stop_serving()
        self.coordinators.close(refusal, self.answer)
        if self.replication is not None:
            self.replication.acknowledgements.close(refusal, self.answer)
            self.replication.deletes.close(refusal, self.answer)
