"""Group lookups for in-process clients, each routed to the broker that coordinates the group.

Requests that need a decision from the coordinator go through `coordinator_client` instead.
"""

from collections.abc import Callable, Sequence
from typing import Final

from streamlog.broker.requests.api import GroupRequest
from streamlog.cluster.coordinator_client import find_coordinator, not_available
from streamlog.core.cluster.cluster_image import CONSUMER_OFFSETS_TOPIC
from streamlog.errors import (
    ClosedError,
    CoordinatorNotAvailableError,
    LeaderNotAvailableError,
    NetworkError,
    StreamlogError,
)
lazy from streamlog.broker.broker import Broker
lazy from streamlog.broker.coordinators.group_coordinator import GroupCoordinator
lazy from streamlog.broker.coordinators.hosted_group import HostedGroup
lazy from streamlog.broker.turns.pending import Pending
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.record import OffsetAndMetadata, TopicPartition

ACCEPTANCE_MS_MAX: Final = 100
"""The longest wait for a request to be accepted. A `poll(0)` must not block on a slow or isolated broker."""
POLL_MS: Final = 1


class GroupCoordinatorClient:
    """A client for looking up a cluster's groups, on whichever broker coordinates them."""

    def __init__(self, cluster: BrokerCluster) -> None:
        self._cluster = cluster

    def __repr__(self) -> str:
        return f"GroupCoordinatorClient({self._cluster!r})"

    def broker(self, group_id: str) -> Broker:
        """Return the group's coordinator. Raises CoordinatorNotAvailableError, which is retriable."""
        return find_coordinator(self._cluster, GroupRequest, group_id)

    def _ask[T](self, group_id: str, question: Callable[[GroupCoordinator], T]) -> T:
        """Run a lookup on the group's coordinator, which may stop while it is loading the group."""
        coordinator = self.broker(group_id).coordinators.groups
        try:
            return question(coordinator)
        except ClosedError as error:
            raise not_available(self._cluster, GroupRequest, group_id, error) from error

    def group(self, group_id: str) -> HostedGroup | None:
        """Return the group, or None if no consumer has ever joined it or committed offsets for it."""
        return self._ask(group_id, lambda coordinator: coordinator.group(group_id))

    def get_or_create(self, group_id: str) -> HostedGroup:
        """Return the group, creating an empty one if needed, so that a member can watch it before joining."""
        return self._ask(group_id, lambda coordinator: coordinator.get_or_create(group_id))

    def committed(
        self, group_id: str, partitions: Sequence[TopicPartition] | None, *, for_guest: bool = False
    ) -> dict[TopicPartition, OffsetAndMetadata]:
        """Return the group's committed offsets. See `GroupCoordinator.committed`."""
        return self._ask(
            group_id, lambda coordinator: coordinator.committed(group_id, partitions, for_guest=for_guest)
        )

    def groups(self) -> list[HostedGroup]:
        """Return all groups. Raises CoordinatorNotAvailableError unless every coordinator is serving."""
        cluster = self._cluster
        for number in range(len(cluster.topic(CONSUMER_OFFSETS_TOPIC).partitions)):
            try:
                serves = (
                    cluster.leader(CONSUMER_OFFSETS_TOPIC, number)
                    .partition(CONSUMER_OFFSETS_TOPIC, number)
                    .serves
                )
            except LeaderNotAvailableError, NetworkError:
                serves = False
            if not serves:
                raise CoordinatorNotAvailableError(
                    f"{CONSUMER_OFFSETS_TOPIC}-{number} currently has no leader"
                )
        found = [group for broker in cluster.brokers for group in broker.coordinators.groups.groups()]
        return sorted(found, key=lambda group: group.group_id)

    def wait_until_accepted(self, group_id: str, pending: Pending) -> bool:
        """Wait until the coordinator has accepted a request, and return whether it has been answered.

            posted --a turn in any thread--> answered (after replication, if there are followers):  accepted
                                         --> parked until the other members arrive:                 accepted

        If one thread polls several members in sequence, this wait lets them rebalance within three rounds,
        even with `poll(0)` and busy brokers. The wait is short: if another thread is running the broker's
        turn (round of request processing), waiting for it takes no longer than running the turn in this
        thread would.
        """
        if pending.done:
            return True
        cluster = self._cluster
        runtime = cluster.runtime
        deadline_ms = runtime.clock.monotonic_ms() + ACCEPTANCE_MS_MAX
        try:
            broker = self.broker(group_id)
        except StreamlogError:
            return False  # the coordinator is moving; the next poll looks it up again
        groups = broker.coordinators.groups

        def is_on_its_way() -> bool:
            is_late = broker.paused or runtime.clock.monotonic_ms() >= deadline_ms
            return not (pending.done or groups.is_waiting(pending) or is_late)

        if cluster.is_replicated and is_on_its_way() and runtime.may_help():
            cluster.peers.fetch_scheduler.fetch_until(broker.advance, lambda: pending.done)
        waiter = runtime.waiter()
        while is_on_its_way():
            waiter.wait(POLL_MS)
            broker.advance()
        return pending.done
