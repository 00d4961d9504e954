"""The state shared among a cluster's brokers: the network, replica fetchers, leases and the controller.

    leader's turn --notify_followers--> partition marked in each fetcher --> fetcher thread or waiting caller
    metadata log's turn --on_image--> partitions marked in each broker --> Reconcile in their turns
    each broker's lease thread --> metadata log: RenewLease, ExpireLeases (by the controller),
                                                 TakeControl (if there is no controller)

A turn is one round in which a broker processes its queued requests in one LMDB transaction. To mark a
partition is to add it to the set that a fetcher or broker must process next.

A cluster has one `Peers` object. A single-broker cluster creates it only when needed, for example to stop its
broker.

Invariants:
 1. `running(id)` returns the serving broker or None. A restarted broker is a new object on the same
    directory.
 2. A broker that is cut off from `metadata` cannot renew its lease or propose an ISR. It takes its roles from
    the image that it last saw (`image_of`), and reports that image to Kafka clients.
 3. Every notification also marks the partition as changed, so a thread that misses a wake-up still sees the
    change on its next check.

Not implemented: a controller quorum. There is one metadata log, which is available for as long as the process
runs, so split-brain is impossible.
"""

from collections.abc import Callable, Iterable
from typing import Any, Final, NamedTuple
lazy from zlib import crc32

from streamlog.broker.controller.controller import ExpireLeases, RebalanceLeaders, RenewLease, TakeControl
from streamlog.broker.replication.copy_delay import CopyDelay
from streamlog.broker.replication.fetch_scheduler import FetchScheduler, Need
from streamlog.broker.replication.fetcher import ReplicaFetcher
from streamlog.broker.replication.network import METADATA, Network, Node, is_lossless, remove_delays
from streamlog.broker.requests.replica_requests import AlterPartition, Reconcile
from streamlog.broker.turns.retries import Retries
from streamlog.cluster.dispatching import Dispatcher
from streamlog.cluster.message_link import MessageLink
from streamlog.cluster.metrics_replication import ReplicationCounts
from streamlog.cluster.unnoticed_crashes import UnnoticedCrashes
from streamlog.core.cluster.cluster_image import (
    NO_LEADER,
    BrokerFenced,
    BrokerRegistered,
    BrokerShuttingDown,
    BrokerUnfenced,
    ClusterImage,
    PartitionImage,
    PartitionsChanged,
)
from streamlog.errors import NotControllerError, StreamlogError
from streamlog.runtime import Service
lazy from streamlog.broker.broker import Broker
lazy from streamlog.broker.turns.turn import Pending
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.cluster.lifecycle import open_peers
lazy from streamlog.core.replica.leader_epochs import EpochEnd

type Key = tuple[str, int]

HEALTHY_DELAY_MS: Final = 500
"""A follower whose copies are delayed for this long is taken to be held back on purpose."""


class Departure(NamedTuple):
    """The time at which a broker went down, and whether it crashed."""

    left_ms: int
    has_crashed: bool


class Peers:
    """The state that the brokers of a cluster share."""

    def __init__(self, cluster: BrokerCluster) -> None:
        self._cluster = cluster
        self.runtime = cluster.runtime
        self._clock = cluster.runtime.clock
        self.network = Network(lambda: sorted(self.image.brokers), cluster.runtime.random)
        self.network.on_change.append(self._on_network_change)
        self._running: dict[int, Broker] = {}
        self._fetchers: dict[int, dict[int, dict[int, ReplicaFetcher]]] = {}
        """The fetchers by follower, source broker and `fetcher_index`.

        When `num.replica.fetchers` changes, a partition may move to another fetcher, and both may briefly
        fetch the same data. The follower accepts only data that starts at its log end offset.
        """
        self.only_fetchers: dict[tuple[int, int], ReplicaFetcher] = {}
        """A cache by (follower, source), for followers that have one fetcher per source."""
        self._leases: dict[int, Service] = {}
        self._links: dict[tuple[int, Node], MessageLink] = {}
        self.fetch_scheduler = FetchScheduler(cluster.runtime)
        self.copy_delay = CopyDelay(self)
        self.last_fault_ms = self._clock.monotonic_ms()
        """The last time at which a broker was paused or crashed unnoticed, or the network was changed."""
        self.unnoticed_crashes = UnnoticedCrashes(cluster.metadata)
        self._last_seen: dict[Broker, ClusterImage] = {}
        """The image of each broker that is cut off from the metadata log. A restarted one must not inherit it."""
        self.retries = Retries(cluster.runtime)
        self._next_rebalance_ms = 0
        self._note: Callable[[str], None] | None = getattr(cluster.runtime, "note", None)
        self._closed = False
        self._is_open = False
        self.has_members = False
        """Whether any broker has joined yet. Until then, a lone broker is running but is not listed here."""
        self.dispatcher = Dispatcher(cluster, self.fetch_scheduler)
        self.counts = ReplicationCounts(self._clock)
        cluster.metadata.controller_counts = self.counts.controller
        self.leaving: dict[int, tuple[Broker, bool]] = {}
        """The brokers that are being stopped, and whether each crashed.

        If a stop is interrupted, the next `stop`, `crash` or `start` of that broker completes it.
        """
        self.starting: dict[int, None] = {}
        self.departures: dict[int, Departure] = {}
        """The stop or crash of each broker that has not been started since."""
        self.stopped_ends: dict[int, dict[int, int]] = {}
        """By broker and log id, the end offsets with which a broker last went down."""
        self.stopped_marks: dict[int, EpochEnd] = {}
        """By log id, the latest high watermark with which a broker went down. It is for readers in this process."""
        self.lost_tails: dict[int, dict[int, int]] = {}
        """By broker and log id, the offset to truncate to on restart, after `crash(lose_unsynced=True)`."""

    def __repr__(self) -> str:
        return f"<Peers {sorted(self._running)} of {sorted(self.image.brokers)}, {self.network!r}>"

    @property
    def image(self) -> ClusterImage:
        return self._cluster.metadata.image

    def image_of(self, broker: Broker) -> ClusterImage:
        """Return the metadata that a broker knows, which is out of date if it is cut off from the controller."""
        return self._last_seen.get(broker) or self._cluster.metadata.image

    def update_images(self) -> None:
        """Freeze the image of each broker that has been cut off, and drop those of the brokers that are not."""
        self._last_seen = {
            broker: self._last_seen.get(broker) or self._cluster.metadata.copy_image()[1]
            for broker in self.brokers()
            if not self.can_reach_metadata(broker.id)
        }

    def trace(self, text: str) -> None:
        """Add a line to the simulation's trace."""
        if self._note is not None:
            self._note(text)

    def open(self) -> None:
        """Connect the running brokers to each other. Later calls do nothing."""
        if not self._is_open:
            self._is_open = True
            try:
                open_peers(self._cluster, self)
            except BaseException:
                open_peers(self._cluster, self)  # retry, or unconnected brokers would count as down
                raise

    # -- membership ------------------------------------------------------------------------------------------

    def running(self, broker_id: int) -> Broker | None:
        return self._running.get(broker_id)

    def brokers(self) -> list[Broker]:
        """Return the running brokers, sorted by id."""
        return [broker for _, broker in sorted(self._running.items())]

    def joined(self, broker: Broker) -> None:
        """Record that a broker is serving, and start its lease thread. Safe to repeat."""
        if self._running.get(broker.id) is not broker:
            self._fetchers[broker.id] = {}
            # A lone broker needs a lease too: it is the controller, and a controller must hold one.
            self._leases[broker.id] = Service(
                self.runtime, f"streamlog-lease-{broker.id}", lambda now_ms: self._keep_lease(broker, now_ms)
            )
            self._running[broker.id] = broker
        self.has_members = True
        self.clear_fetcher_cache()
        self._leases[broker.id].wake()

    @property
    def crashed(self) -> set[int]:
        """The brokers that have crashed, and have not been started since."""
        return {broker_id for broker_id, departure in self.departures.copy().items() if departure.has_crashed}

    def note_departure(self, broker_id: int, *, has_crashed: bool) -> None:
        """Record the time at which a broker goes down. Kafka clients may see it for one more session."""
        self.departures[broker_id] = Departure(self._clock.monotonic_ms(), has_crashed)

    def left(self, broker: Broker) -> list[Callable[[], object]]:
        """Record that a broker has stopped. Return functions that join its threads. Safe to repeat."""
        self._running.pop(broker.id, None)
        self.clear_fetcher_cache()
        return self._stop_threads(broker.id)

    def _stop_threads(self, broker_id: int) -> list[Callable[[], object]]:
        ends: list[Callable[[], object]] = []
        for fetcher in [
            f for some in self._fetchers.get(broker_id, {}).values() for f in some.copy().values()
        ]:
            fetcher.stop()
            ends.append(fetcher.join)
        service = self._leases.get(broker_id)
        if service is not None:
            service.stop(0)
            ends.append(service.stop)
        return ends

    def ended(self, broker_id: int) -> None:
        """Remove a stopped broker's fetchers and lease thread once they have exited."""
        self._fetchers.pop(broker_id, None)
        self.clear_fetcher_cache()
        self._leases.pop(broker_id, None)

    def close(self) -> None:
        """Stop all threads."""
        self._closed = True
        self.retries.stop()
        self.unnoticed_crashes.stop()
        self.copy_delay.stop()
        self.fetch_scheduler.stop()
        ends = [
            end for broker_id in {*self._fetchers, *self._leases} for end in self._stop_threads(broker_id)
        ]
        for end in ends:
            end()
        for link in list(self._links.values()):
            link.close()

    # -- messages --------------------------------------------------------------------------------------------

    def is_prompt(self, a: int, b: int) -> bool:
        other = self._running.get(b)
        if other is None or other.paused or other.commit_delay_ms:
            return False
        return self.network.is_perfect or self.network.is_prompt(a, b)

    def allows_shortcuts(self, leader_id: int, follower_ids: Iterable[int]) -> bool:
        network = self.network
        for broker_id in (leader_id, *follower_ids):
            broker = self._running.get(broker_id)
            if broker is None or broker.paused or broker.commit_delay_ms:
                return False
            if broker.replication is not None and not broker.replication.has_default_timing:
                return False
            if not (network.is_perfect or broker_id == leader_id or network.is_prompt(broker_id, leader_id)):
                return False
        return True

    def last_poll_ms(self, follower_id: int, leader_id: int, now_ms: int) -> int:
        follower = self._running.get(follower_id)
        if follower is None or follower.paused or self.network.is_cut(follower_id, leader_id):
            return self.last_fault_ms
        return now_ms

    def is_healthy(self, follower_id: int, leader_id: int) -> bool:
        """Return whether no injected fault keeps a follower from copying a leader's records promptly.

        If both IDs are the same, return whether that leader is able to process its followers' fetches.
        """
        broker = self._running.get(follower_id)
        if broker is None or broker.paused or broker.disk_is_full or not self.can_reach_metadata(follower_id):
            return False
        if follower_id == leader_id:
            return True
        delay_ms = self.network.delay_ms(follower_id, leader_id) + broker.commit_delay_ms
        if broker.config.replica_fetch_min_bytes > 1:
            delay_ms += broker.config.replica_fetch_wait_max_ms
        return delay_ms < HEALTHY_DELAY_MS and is_lossless(self.network, follower_id, leader_id)

    def can_reach_metadata(self, broker_id: int) -> bool:
        return not self.network.is_cut(broker_id, METADATA)

    def send_to_controller(
        self, broker_id: int, request: AlterPartition, answered: Callable[[Pending], None]
    ) -> None:
        """Send a leader's ISR proposal. `answered` is never called if the network loses it."""

        def arrive() -> None:
            try:
                self._cluster.metadata.post(request, on_done=answered)
            except StreamlogError:
                pass  # the cluster is closing

        if self.can_reach_metadata(broker_id):
            self.send(broker_id, METADATA, arrive)

    def leader(self, topic: str, number: int) -> int:
        """Return the id of a partition's leader. Raises the same errors as `BrokerCluster.leader`."""
        return self._cluster.leader(topic, number).id

    def send(self, source: int, target: Node, deliver: Callable[[], object]) -> None:
        """Send a message, calling `deliver` when it arrives or never if the network loses it."""
        if source == target:
            deliver()
            return
        link = self._links.get((source, target))
        if link is None:
            made = MessageLink(self.runtime, self.network, source, target)
            link = self._links.setdefault((source, target), made)
        link.send(deliver)

    # -- replication -----------------------------------------------------------------------------------------

    def fetcher(self, follower_id: int, source_id: int, key: Key) -> ReplicaFetcher | None:
        """Return the follower's fetcher for a partition, creating it on first use."""
        by_source = self._fetchers.get(follower_id)
        follower = self._running.get(follower_id)
        if by_source is None or follower is None or source_id in (follower_id, NO_LEADER):
            return None
        fetchers = by_source.get(source_id)
        if fetchers is None:
            fetchers = by_source.setdefault(source_id, {})
        index = self.fetcher_index(follower, key)
        fetcher = fetchers.get(index)
        if fetcher is None:
            fetcher = fetchers.setdefault(index, ReplicaFetcher(self, follower, source_id, index))
        if follower.config.num_replica_fetchers == 1:
            self.only_fetchers[follower_id, source_id] = fetcher
        return fetcher

    @staticmethod
    def fetcher_index(follower: Broker, key: Key) -> int:
        """Return the index of a partition's fetcher, among those that fetch from the same broker."""
        count = follower.config.num_replica_fetchers
        return _spread(key) % count if count > 1 else 0

    def notify_followers(
        self, follower_ids: Iterable[int], source_id: int, key: Key, need: Need = Need.REQUEST
    ) -> None:
        """Notify the followers' fetchers that a partition's leader has new data."""
        for follower_id in follower_ids:
            fetcher = self.only_fetchers.get((follower_id, source_id)) or self.fetcher(
                follower_id, source_id, key
            )
            if fetcher is not None:
                self.fetch_scheduler.mark(fetcher, key, need)

    def has_parked_requests(self) -> bool:
        """Return whether any broker holds a request until its followers have fetched."""
        for broker in list(self._running.values()):
            replication = broker.replication
            if replication is not None and replication.has_parked_requests():
                return True
        return False

    def clear_fetcher_cache(self) -> None:
        """Clear the fetcher cache, because brokers have started, stopped or been reconfigured."""
        self.only_fetchers = {}

    def fetchers(self) -> list[ReplicaFetcher]:
        return [
            f
            for by in list(self._fetchers.values())
            for some in list(by.values())
            for f in some.copy().values()
        ]

    def bytes_behind(self, follower: Broker, source_id: int, keys: list[Key]) -> int:
        """Estimate the follower's lag in bytes, for `replica.fetch.min.bytes`."""
        source = self._running.get(source_id)
        if source is None:
            return 0
        total = 0
        for key in keys:
            replica, leader_replica = follower.partitions.get(key), source.partitions.get(key)
            if replica is not None and leader_replica is not None:
                total += max(0, leader_replica.state.size_bytes - replica.state.size_bytes)
        return total

    # -- the image -------------------------------------------------------------------------------------------

    def on_image(self, records: Iterable[Any], version: int) -> None:
        """Mark the partitions that new metadata records affect. Called after a metadata log turn."""
        keys: dict[Key, None] = {}
        everything = False
        for record in records:
            if isinstance(record, PartitionsChanged):
                keys.update(dict.fromkeys((change.name, change.number) for change in record.changes))
            elif isinstance(record, (BrokerRegistered, BrokerFenced, BrokerUnfenced, BrokerShuttingDown)):
                everything = True
        if not keys and not everything:
            return
        self._cluster.leaders_version = version
        for broker in self.brokers():
            loaded = broker.partitions
            concerned = list(loaded) if everything else [key for key in keys if key in loaded]
            if concerned:
                self.mark_dirty(broker, concerned, version)
        self._cluster.heartbeats.leaders_changed()
        for name, number in keys:
            topic = self.image.topics.get(name)
            if topic is not None:
                self._start_new_replicas(topic.partitions[number], (name, number))

    def _start_new_replicas(self, partition: PartitionImage, key: Key) -> None:
        """Start fetching for the replicas that have not been loaded yet."""
        for broker_id in partition.replicas:
            broker = self._running.get(broker_id)
            if broker is not None and broker_id != partition.leader and key not in broker.partitions:
                self.notify_followers([broker_id], partition.leader, key)

    def mark_dirty(self, broker: Broker, keys: list[Key], version: int | None = None) -> None:
        """Make a broker reconcile its roles with the image as soon as it can reach the metadata log."""
        if version is None:
            version = self._cluster.metadata.state.log_end_offset
        if broker.replication is not None:
            broker.replication.mark(keys, version)
        self._reconcile(broker)

    def _reconcile(self, broker: Broker) -> None:
        if self.can_reach_metadata(broker.id) and broker.offer(Reconcile()) is None and not broker.closed:
            self.reconcile_later(broker)  # its inbox is full

    def reconcile_later(self, broker: Broker) -> None:
        """Schedule another attempt to update a broker's roles for the partitions that are still marked."""
        self.retries.later((Reconcile, broker), lambda: self._reconcile(broker))

    def catch_up(self, broker: Broker) -> None:
        """Process everything that a broker missed while it was paused or cut off from the metadata log."""
        self.mark_dirty(broker, list(broker.partitions))
        for fetcher in self.fetchers():
            fetcher.retry_now()
        lease = self._leases.get(broker.id)
        if lease is not None:
            lease.wake()

    def end_delays(self) -> None:
        """End the delays of links and failovers, and let the followers copy the records that were delayed."""
        self.unnoticed_crashes.report_all()
        remove_delays(self.network)
        self.copy_delay.copy_all_now()

    def wake_delayed(self) -> None:
        """Wake the threads that wait for a delay or a backoff, because a link or the clock has changed."""
        for fetcher in self.fetchers():
            fetcher.retry_now()
        for link in list(self._links.values()):
            link.wake()
        self.unnoticed_crashes.wake()

    def _on_network_change(self) -> None:
        self.last_fault_ms = self._clock.monotonic_ms()
        if not self._closed:
            self.update_images()
        self.wake_delayed()
        for broker in self.brokers():
            if self.can_reach_metadata(broker.id):
                self.catch_up(broker)

    # -- leases ----------------------------------------------------------------------------------------------

    def _keep_lease(self, broker: Broker, now_ms: int) -> int | None:
        """Renew a broker's lease, and do the controller's work if the broker is or can become the controller.

        Runs in the broker's lease thread.
        """
        if self._closed or self._running.get(broker.id) is not broker:
            return None
        if not broker.paused and not self.network.loses(broker.id, METADATA):
            self.keep_lease(broker, now_ms)
        config = self._cluster.config
        return now_ms + min(
            config.broker_heartbeat_interval_ms, max(1, config.broker_session_timeout_ms // 3)
        )

    def skip_sessions(self, skipped_ms: int) -> None:
        """Count the time that a test has skipped against the failed brokers, and run the failovers that are due."""
        now_ms = self._clock.monotonic_ms()
        self.unnoticed_crashes.report_due(now_ms)
        healthy = [b for b in self.brokers() if not b.paused and self.can_reach_metadata(b.id)]
        failed = self.image.brokers.keys() - {broker.id for broker in healthy}
        for broker_id in failed:
            self._cluster.metadata.controller.leases.shorten(broker_id, skipped_ms)
        for broker in healthy if failed else ():
            self.keep_lease(broker, now_ms)

    def keep_lease(self, broker: Broker, now_ms: int) -> None:
        metadata = self._cluster.metadata
        try:
            metadata.call(RenewLease(broker.id))
            if metadata.controller.may_take_control(broker.id):
                metadata.call(TakeControl(broker.id))
            if self.image.controller_id == broker.id:
                metadata.call(ExpireLeases(broker.id, self.image.controller_epoch))
                self._rebalance(now_ms)
        except NotControllerError:
            pass  # another broker became the controller first
        except StreamlogError:
            return  # closing, or the disk is full; the next renewal retries

    def _rebalance(self, now_ms: int) -> None:
        """Periodically move leaderships back to preferred replicas (`auto.leader.rebalance.enable`).

        The period is `leader.imbalance.check.interval.seconds`.
        """
        config = self._cluster.config
        interval_ms = config.leader_imbalance_check_interval_seconds * 1000
        if not self._next_rebalance_ms or self._next_rebalance_ms > now_ms + interval_ms:
            self._next_rebalance_ms = now_ms + interval_ms
        if config.auto_leader_rebalance_enable and now_ms >= self._next_rebalance_ms:
            self._next_rebalance_ms = now_ms + interval_ms
            self._cluster.metadata.call(RebalanceLeaders(config.leader_imbalance_per_broker_percentage))


def _spread(key: Key) -> int:
    """Spread partitions over fetchers as Kafka does: abs(31 * hash(topic) + partition).

    CRC-32 is the hash because it is the same in every process.
    """
    return 31 * crc32(key[0].encode()) + key[1]
