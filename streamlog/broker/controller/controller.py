"""The controller, which handles broker leases, fencing, elections, ISR changes and reassignments.

    broker --RenewLease--> lease table --no renewal for broker.session.timeout.ms--> fenced, leaders move
    broker --TakeControl--> if the controller's lease has ended --> ControllerElected in a higher epoch
    leader --AlterPartition--> compare-and-swap --> new image --> all brokers reconcile

This code runs in the metadata log's turns (rounds of request processing, see `broker.turns.turn`). It routes
each request to `core.cluster`, which computes the metadata records to append from the cluster image (the
current metadata). A lease is a broker's session, which its heartbeats renew. The active controller is the
broker `image.controller_id`, for as long as its lease is valid. While there is no controller, requests that
need one fail with the retriable NotControllerError.

Invariant: records are appended in the turn that computed them, so they apply to the same image that they were
computed from (compare-and-swap).

Sources: KIP-500, KIP-631 (broker registration and heartbeats); Kafka QuorumController, ClusterControlManager.
"""

from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, Protocol

import msgspec

from streamlog.core.cluster import broker_states, elections, isr_changes, reassignment
from streamlog.core.cluster.cluster_image import ClusterImage, MetadataRecord, TopicImage
from streamlog.core.cluster.leases import LeaseTable
from streamlog.core.cluster.partition_changes import ElectionRules
from streamlog.errors import NotControllerError
from streamlog.runtime.clock import Clock, connection_clock
lazy from streamlog.broker.metrics.counters import ControllerCounts
lazy from streamlog.broker.turns.turn import Turn
lazy from streamlog.config import ClusterConfig

UNCLEAN_OPTION: Final = "unclean.leader.election.enable"


class RegisterBroker(msgspec.Struct, frozen=True):
    """A request to register a starting broker, which stays fenced until its first RenewLease.

    A `broker_id` of -1 adds a new broker with the next free id.
    """

    broker_id: int
    incarnation: str
    has_crashed: bool = False
    """Whether the broker's previous run ended without a clean shutdown, so that it may have lost records."""


class BrokerRequest(msgspec.Struct, frozen=True):
    """The base class of requests about one broker, which usually sends them itself."""

    broker_id: int


class RenewLease(BrokerRequest, frozen=True):
    """A heartbeat from a broker that can reach the metadata log (Kafka's BrokerHeartbeat)."""


class TakeControl(BrokerRequest, frozen=True):
    """A broker's request to become the controller if there is none."""


class ExpireLeases(BrokerRequest, frozen=True):
    """The controller's request to fence the brokers whose sessions have expired."""

    controller_epoch: int


class BrokerLost(BrokerRequest, frozen=True):
    """A notice that a broker has disconnected. It is fenced immediately and loses any controller role."""


class ShutDownBroker(BrokerRequest, frozen=True):
    """A request to move a stopping broker's leaderships. The reply lists those that could not be moved."""


class ElectLeaders(msgspec.Struct, frozen=True):
    """Kafka's ElectLeaders request. The reply holds each partition's error, or None if it has a new leader.

    `election` is "preferred" or "unclean". If `partitions` is None, the request covers all partitions.
    """

    partitions: list[tuple[str, int]] | None
    election: str


class RebalanceLeaders(msgspec.Struct, frozen=True):
    """A request to restore preferred leaders for brokers whose leader imbalance exceeds `percentage`."""

    percentage: int


class Reassign(msgspec.Struct, frozen=True):
    """Kafka's AlterPartitionReassignments request for one topic. The reply holds the errors by partition.

    A target of None cancels that partition's reassignment.
    """

    topic: str
    targets: Mapping[int, Sequence[int] | None]


class Metadata(Protocol):
    """The part of the `MetadataLog` that its controller reads."""

    image: ClusterImage
    controller_counts: "ControllerCounts | None"

    def min_isr_for_elr(self, topic: TopicImage) -> int | None: ...


class Controller:
    """The lease table, and the decisions that the metadata log makes on behalf of the controller."""

    def __init__(self, metadata: Metadata, config: ClusterConfig, clock: Clock) -> None:
        self._metadata = metadata
        self.lease_time_ms = connection_clock(clock).monotonic_ms
        """Returns the current time on the clock of the leases."""
        self._config = config
        self.leases = LeaseTable(config.broker_session_timeout_ms, config.broker_heartbeat_interval_ms)
        self.is_connected: Callable[[int], bool] = lambda broker_id: True
        """Returns whether a broker can reach the metadata log."""
        self._elects_leaderless = False
        """Whether unclean elections were just enabled, so the next lease check must run them."""

    def __repr__(self) -> str:
        return f"Controller({self.leases!r})"

    @property
    def rules(self) -> ElectionRules:
        return ElectionRules(self.allows_unclean, self._metadata.min_isr_for_elr)

    def allows_unclean(self, topic: TopicImage) -> bool:
        own = topic.config.get(UNCLEAN_OPTION)
        return self._config.unclean_leader_election_enable if own is None else own == "true"

    def elect_unclean(
        self, topic_name: str | None, changes: Mapping[str, str | None]
    ) -> Sequence[MetadataRecord]:
        """Elect leaders for leaderless partitions if an option change enables unclean elections.

        `topic_name` is None for a cluster-wide change.

        Source: Kafka ReplicationControlManager.incrementalAlterConfigs.
        """
        after = changes.get(UNCLEAN_OPTION, "false")
        if after is None and topic_name:  # the topic reverts to the cluster's default
            after = "true" if self._config.unclean_leader_election_enable else "false"
        if after != "true":
            return ()

        def allowed(topic: TopicImage) -> bool:
            if topic_name is None:
                return topic.config.get(UNCLEAN_OPTION, "true") == "true"
            return topic.name == topic_name or self.allows_unclean(topic)

        return broker_states.elect_leaderless(
            self._metadata.image, ElectionRules(allowed, self._metadata.min_isr_for_elr)
        )

    def configure(self, config: ClusterConfig) -> None:
        """Apply changed options. The lease timings stay as they are."""
        if config.unclean_leader_election_enable and not self._config.unclean_leader_election_enable:
            # `elect_unclean` misses the case where resetting the option enables it.
            self._elects_leaderless = True
        self._config = config

    def check_controller(self) -> None:
        """Raise NotControllerError unless the controller has a valid lease and is connected."""
        image = self._metadata.image
        live = self.leases.live(self.lease_time_ms())
        if image.controller_id not in live or not self.is_connected(image.controller_id):
            raise NotControllerError(
                f"the controller, broker {image.controller_id}, is not responding; a running broker will "
                "take over when the controller's session expires after "
                f"{self._config.broker_session_timeout_ms} ms; if no broker is running, start one with "
                "cluster.brokers[i].start()",
                controller_id=image.controller_id,
            )

    def may_take_control(self, broker_id: int) -> bool:
        """Return whether a broker is live and no other live broker is the controller."""
        return self.leases.may_take_control(
            broker_id, self._metadata.image.controller_id, self.lease_time_ms()
        )

    def decide(self, turn: Turn, request: object) -> tuple[Sequence[MetadataRecord], object]:
        """Handle a request, and return the records to append and the reply. Errors propagate."""
        image = self._metadata.image
        rules = self.rules
        match request:
            case RenewLease():
                turn.effects.append(lambda: self.leases.renew(request.broker_id, self.lease_time_ms()))
                if image.brokers[request.broker_id].fenced:
                    return broker_states.unfence(image, [request.broker_id], rules), None
                return (), None
            case ExpireLeases():
                return self._expire_leases(turn, request), None
            case TakeControl():
                if not self.may_take_control(request.broker_id):
                    return (), image.controller_id
                if image.controller_id == request.broker_id:
                    return (), image.controller_id
                return [broker_states.elect_controller(image, request.broker_id)], request.broker_id
            case BrokerLost():
                return self._lose(turn, request.broker_id), None
            case RegisterBroker(broker_id=-1):
                broker_id = max(image.brokers, default=-1) + 1
                return broker_states.add_broker(image, request.incarnation, rules), broker_id
            case RegisterBroker():
                return broker_states.register(
                    image, request.broker_id, request.incarnation, rules, has_crashed=request.has_crashed
                ), None
        self.check_controller()
        match request:
            case isr_changes.Proposal():  # an `AlterPartition` request
                altered = isr_changes.alter_partition(image, request, rules)
                return altered.records, altered
            case ShutDownBroker():
                shutdown = broker_states.controlled_shutdown(image, request.broker_id, rules)
                return shutdown.records, shutdown.remaining
            case ElectLeaders():
                elected = elections.elect_leaders(image, request.partitions, request.election, rules)
                return elected.records, dict.fromkeys(elected.changed) | elected.errors
            case RebalanceLeaders():
                wanted = elections.imbalanced_partitions(image, request.percentage)
                return elections.elect_leaders(image, wanted, "preferred", rules).records, None
            case Reassign():
                begun = reassignment.reassign(image, request.topic, request.targets, rules)
                return begun.records, begun.errors
        raise TypeError(f"unknown request type for the metadata log: {type(request).__name__}")

    def _expire_leases(self, turn: Turn, request: ExpireLeases) -> Sequence[MetadataRecord]:
        image = self._metadata.image
        if (request.broker_id, request.controller_epoch) != (image.controller_id, image.controller_epoch):
            raise NotControllerError(
                f"broker {request.broker_id} is not the controller in epoch {image.controller_epoch}",
                controller_id=image.controller_id,
            )
        gone = [b for b in self.leases.expired(self.lease_time_ms()) if b in image.brokers]
        turn.effects.append(lambda: self._count_timeouts(gone))  # before the records are applied
        fenced = broker_states.fence(image, gone, self.rules)
        if fenced or not self._elects_leaderless:
            return fenced
        turn.effects.append(self._have_elected)
        return broker_states.elect_leaderless(image, self.rules)

    def _have_elected(self) -> None:
        self._elects_leaderless = False

    def _count_timeouts(self, gone: list[int]) -> None:
        counts = self._metadata.controller_counts
        brokers = self._metadata.image.brokers
        if counts is not None:
            counts.timeouts += sum([not brokers[broker_id].fenced for broker_id in gone])

    def _lose(self, turn: Turn, broker_id: int) -> Sequence[MetadataRecord]:
        image = self._metadata.image
        turn.effects.append(lambda: self.leases.drop(broker_id))
        records: list[Any] = []
        if image.controller_id == broker_id:
            live = self.leases.live(self.lease_time_ms())
            successors = [
                b for b in image.active_brokers() if b != broker_id and b in live and self.is_connected(b)
            ]
            if successors:
                records.append(broker_states.elect_controller(image, successors[0]))
        return records + list(broker_states.fence(image, [broker_id], self.rules))
