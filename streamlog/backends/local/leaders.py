"""Selection of the replica that a consumer reads: the leader, or a replica in the consumer's rack.

    leader lost or replaced --> no leader:  check every 20 ms, then resume at the current position
                            --> new leader: resume there, or where the logs diverge (KIP-320)

Sources: KIP-320 (truncation), KIP-392 (reading from followers).
"""

from typing import cast

from streamlog.client.retrying import TRANSIENT_ERRORS, UNAVAILABLE_ERRORS
from streamlog.errors import NotLeaderOrFollowerError, StreamlogError, UnknownTopicOrPartitionError
from streamlog.runtime import WARNING, Logger
lazy from streamlog.broker.broker import Broker
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.broker.turns.watching import Watcher
lazy from streamlog.client.backend import LogBackend
lazy from streamlog.client.consuming.assigned_partition import AssignedPartition
lazy from streamlog.client.consuming.engine import ConsumerEngine
lazy from streamlog.client.services.staleness import stale_topic_error
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.cluster.remote_clients.replica_selection import nearest_replica


class Leaders:
    """Tracks which broker serves each of one consumer's partitions."""

    def __init__(self, cluster: LogBackend, engine: ConsumerEngine, watcher: Watcher) -> None:
        self._cluster = cluster
        self._engine = engine
        self._watcher = watcher
        self.rack = engine.config.client_rack if cluster.config.replica_selector_class is not None else None
        self.version_seen = cluster.leaders_version
        self.leaderless: dict[AssignedPartition, None] = {}
        """Partitions that currently have no leader."""

    def refresh(self) -> None:
        """Retry leaderless partitions and check whether any leader has changed.

        An unresponsive or isolated broker does not report that it has lost leadership.
        """
        version = self._cluster.leaders_version
        watcher = self._watcher
        if version != self.version_seen:
            for assigned in self._engine.assigned.values():
                if self.rack is not None:
                    assigned.is_chosen = False
                    if assigned.watch is not None:
                        watcher.mark(assigned.watch)
                home = cast("Broker | None", assigned.partition.home)
                image = self._cluster.topics.get(assigned.tp.topic)
                if image is None or assigned.tp.partition >= len(image.partitions):
                    continue
                current = image.partitions[assigned.tp.partition]
                if home is None:  # a guest has one partition object for each leader epoch
                    has_changed = current.leader_epoch > assigned.partition.state.leader_epoch
                else:
                    has_changed = current.leader != home.id
                if has_changed:
                    self.leaderless[assigned] = None
            for assigned in list(self.leaderless):
                self.on_unserved(assigned, NotLeaderOrFollowerError("the partition leader has changed"))
            self.version_seen = version  # set last, so that a truncation error is raised again
        leaderless, self.leaderless = self.leaderless, {}
        for assigned in leaderless:
            if assigned.watch is not None and self._engine.assigned.get(assigned.tp) is assigned:
                watcher.mark(assigned.watch)

    def on_unserved(self, assigned: AssignedPartition, error: StreamlogError) -> None:
        """Handle a changed or missing leader, a deleted or recreated topic, or a closing cluster."""
        self._cluster.check_usable()
        tp = assigned.tp
        engine = self._engine
        if engine.assigned.get(tp) is not assigned:
            return
        try:
            fresh = self._cluster.partition(tp.topic, tp.partition)
        except UnknownTopicOrPartitionError:
            if engine.membership is None:
                if assigned.watch is not None:
                    self._watcher.mark(assigned.watch)  # the next poll raises the error again
                if not engine.reads_recreated_topics:
                    raise stale_topic_error(tp.topic, is_recreated=tp.topic in self._cluster.topics) from None
                raise
            self.leaderless[assigned] = None  # a rebalance revokes it unless the topic is recreated first
            return
        except TRANSIENT_ERRORS:
            self.leaderless[assigned] = None
            return
        if fresh.topic_id != assigned.partition.topic_id:
            if not engine.reads_recreated_topics:
                raise stale_topic_error(tp.topic, is_recreated=True)
            Logger().log(WARNING, "%s-%d was deleted and recreated; reading continues in the new topic", *tp)
            engine.assignment.drop(tp)
            engine.assignment.open_partition(tp).paused = assigned.paused
        elif fresh is not assigned.partition:
            self._follow(assigned, fresh)
        elif not isinstance(error, NotLeaderOrFollowerError) or not fresh.serves:
            self.leaderless[assigned] = None

    def is_leader(self, assigned: AssignedPartition) -> bool:
        """Return whether the consumer reads from the current leader.

        An isolated former leader would report newer offsets as out of range.
        """
        try:
            return self._cluster.partition(*assigned.tp) is assigned.partition
        except UNAVAILABLE_ERRORS:
            return False

    def _follow(self, assigned: AssignedPartition, partition: Partition) -> None:
        """Switch to a new leader, keeping the current position unless the log was truncated."""
        truncated_to = assigned.divergence_offset(partition)
        if truncated_to is not None:
            # If this raises, the state is unchanged, and the error repeats until the application seeks.
            self._engine.offsets.on_truncated(assigned, truncated_to)
        assigned.refetch()  # a paused partition may have buffered records that differ on the new leader
        view = partition.view
        if assigned.end_offset is not None and view is not None and view.log_end_offset < assigned.end_offset:
            assigned.end_offset = view.log_end_offset  # do not wait for records lost in an unclean election
        assigned.partition = partition
        assigned.is_chosen = False
        self.read_from(assigned, partition)

    def choose_replica(self, assigned: AssignedPartition) -> bool:
        """Select the nearest replica, and return whether it differs from the current one."""
        assert self.rack is not None
        assigned.is_chosen = True
        brokers = cast("BrokerCluster", self._cluster)  # a read-only cluster has no leader changes
        nearest = nearest_replica(brokers, assigned.partition, self.rack, assigned.fetch_offset)
        if nearest is assigned.replica:
            return False
        self.read_from(assigned, nearest)
        return True

    def read_from(self, assigned: AssignedPartition, replica: Partition) -> None:
        """Switch to another replica of the same log, keeping the current position."""
        if assigned.watch is not None:
            self._watcher.unwatch(assigned.watch)
        assigned.replica = replica
        assigned.watch = self._watcher.watch(replica, assigned)
