"""`CoordinatorHost`, which holds a broker's coordinators and routes requests and notifications to them.

    request --> the coordinator for its type
    lost leadership, tick, end of a turn, close --> every coordinator that has been created

An entry in `COORDINATORS` registers a coordinator. Its module is imported on the first request, so an
application without groups never loads the group coordinator.

Source: Kafka CoordinatorRuntime.
"""

from collections.abc import Callable
from typing import Final, NamedTuple, cast

from streamlog.broker.requests.api import GroupRequest, ShareRequest, TransactionRequest
from streamlog.core.cluster.cluster_image import (
    CONSUMER_OFFSETS_TOPIC,
    SHARE_STATE_TOPIC,
    TRANSACTION_STATE_TOPIC,
)
from streamlog.errors import StreamlogError
lazy from streamlog.broker.broker import Broker
lazy from streamlog.broker.coordinators.coordinator import Coordinator
lazy from streamlog.broker.coordinators.group_coordinator import GroupCoordinator
lazy from streamlog.broker.coordinators.share_coordinator import ShareCoordinator
lazy from streamlog.broker.coordinators.transaction_coordinator import TransactionCoordinator
lazy from streamlog.broker.partitions.partition import Partition
lazy from streamlog.broker.turns.pending import Pending, Turn
lazy from streamlog.config import ClusterConfig

type Answer = Callable[["Pending", object, "BaseException | None"], None]


class Registration(NamedTuple):
    """The settings needed to locate and create one kind of coordinator."""

    topic: str
    """The internal topic that stores the coordinator's state."""
    make: "Callable[[Broker], Coordinator]"
    partitions: "Callable[[ClusterConfig], int]" = lambda config: config.num_partitions
    """A function that returns the number of partitions to create the topic with."""
    key: str = "name"
    """The error attribute that holds the name of the group or transaction, such as "group_id"."""
    is_loaded_eagerly: bool = False
    """Whether a new leader loads the partition without waiting for a request, to resume unfinished work."""


def _groups(broker: Broker) -> Coordinator:
    return GroupCoordinator(broker)


def _transactions(broker: Broker) -> Coordinator:
    return TransactionCoordinator(broker)


def _share_groups(broker: Broker) -> Coordinator:
    return ShareCoordinator(broker)


SHARE_STATE_PARTITIONS: Final = 8

COORDINATORS: Final[dict[type, Registration]] = {
    TransactionRequest: Registration(
        TRANSACTION_STATE_TOPIC,
        _transactions,
        lambda config: config.transaction_state_log_num_partitions,
        "transactional_id",
        is_loaded_eagerly=True,
    ),
    GroupRequest: Registration(
        CONSUMER_OFFSETS_TOPIC, _groups, lambda config: config.offsets_topic_num_partitions, "group_id"
    ),
    ShareRequest: Registration(
        SHARE_STATE_TOPIC, _share_groups, lambda _: SHARE_STATE_PARTITIONS, "group_id"
    ),
}
"""The registered coordinators, by request type."""


class CoordinatorHost:
    """The coordinators of one broker, each created on first use."""

    def __init__(self, broker: Broker) -> None:
        self._broker = broker
        self._created: dict[type, Coordinator] = {}
        self._lock = broker.runtime.turn_lock()
        self.has_parked_fetches = False
        """Whether share fetches are waiting for records, so that each turn must call `shares.decide_waiting`."""

    def __repr__(self) -> str:
        return f"CoordinatorHost({', '.join(coordinator.topic for coordinator in self.made())})"

    def made(self) -> list[Coordinator]:
        """Return the coordinators that have been created so far."""
        return [self._created[kind] for kind in COORDINATORS if kind in self._created]

    def _existing(self) -> list[Coordinator]:
        """Return the coordinators whose internal topic exists, creating them if needed."""
        return [
            self.of(kind)
            for kind, coordinator_class in COORDINATORS.items()
            if coordinator_class.topic in self._broker.topics
        ]

    def __contains__(self, kind: type) -> bool:
        return kind in self._created

    def of(self, kind: type) -> Coordinator:
        """Return the coordinator for a request type, creating it if needed."""
        found = self._created.get(kind)
        if found is None:
            made = COORDINATORS[kind].make(self._broker)
            with self._lock:  # another thread may have created one during the import
                found = self._created.setdefault(kind, made)
        return found

    @property
    def groups(self) -> GroupCoordinator:
        return cast("GroupCoordinator", self.of(GroupRequest))

    @property
    def transactions(self) -> TransactionCoordinator:
        return cast("TransactionCoordinator", self.of(TransactionRequest))

    @property
    def shares(self) -> ShareCoordinator:
        return cast("ShareCoordinator", self.of(ShareRequest))

    # -- inside the turn -------------------------------------------------------------------------------------

    def write_staged(self, turn: Turn) -> None:
        """Write the records that the coordinators have staged. Called before the commit or a role change."""
        for draft in turn.shard_drafts.values():
            draft.shard.coordinator.write(turn, draft)

    def end_transaction(self, turn: Turn, partition: Partition, producer_id: int, is_commit: bool) -> None:
        """Notify the coordinator that a transaction marker is about to be staged in one of its partitions."""
        for kind, registration in COORDINATORS.items():
            if registration.topic == partition.topic:
                self.of(kind).end_transaction(turn, partition, producer_id, is_commit)

    def next_deadline_ms(self) -> int | None:
        found = [coordinator.next_deadline_ms() for coordinator in self.made()]
        return min([due for due in found if due is not None], default=None)

    def on_tick(self, turn: Turn) -> None:
        for coordinator in self.made():
            coordinator.on_tick(turn)

    # -- maintenance, from any thread, outside of turns ------------------------------------------------------

    def load_unfinished(self) -> None:
        """At startup, load the coordinators that may have unfinished work that clients are waiting for."""
        for kind, registration in COORDINATORS.items():
            if registration.is_loaded_eagerly and registration.topic in self._broker.topics:
                self.of(kind).load_all()

    def expire(self) -> None:
        for coordinator in self._existing():
            coordinator.expire()

    def forget_topic(self, topic: str) -> None:
        for coordinator in self._existing():
            coordinator.forget_topic(topic)

    # -- roles -----------------------------------------------------------------------------------------------

    def take_over(self, partition: Partition) -> None:
        """Handle becoming leader of an internal topic's partition. Call from any thread, outside of turns."""
        for kind, registration in COORDINATORS.items():
            if registration.topic == partition.topic and registration.is_loaded_eagerly:
                self.of(kind).take_over(partition)

    def unload(self, partition: Partition) -> None:
        """Handle losing the leadership of an internal topic's partition."""
        for coordinator in self.made():
            if coordinator.topic == partition.topic:
                coordinator.unload(partition)

    def close(self, refusal: StreamlogError, answer: Answer) -> None:
        for coordinator in self.made():
            coordinator.close(refusal, answer)
