"""The interface through which a broker reaches the other brokers and the controller.

`cluster.peers.Peers` implements it.
"""

from typing import Protocol
lazy from collections.abc import Callable, Iterable

lazy from streamlog.broker.broker import Broker
lazy from streamlog.broker.metrics.counters import BrokerCounts, FetcherCounts
lazy from streamlog.broker.replication.copy_delay import CopyDelay
lazy from streamlog.broker.replication.fetch_scheduler import FetchScheduler, Need
lazy from streamlog.broker.replication.fetcher import ReplicaFetcher
lazy from streamlog.broker.replication.network import Network, Node
lazy from streamlog.broker.requests.replica_requests import AlterPartition
lazy from streamlog.broker.turns.retries import Retries
lazy from streamlog.broker.turns.turn import Pending
lazy from streamlog.core.cluster.cluster_image import ClusterImage
lazy from streamlog.metrics import Histogram
lazy from streamlog.runtime import Runtime


class Counters(Protocol):
    """The replication counters of a cluster, which outlive individual brokers and fetchers."""

    isr_change_times: "Histogram"

    def broker(self, broker_id: int) -> BrokerCounts:
        """Return a broker's counters."""

    def fetcher(self, follower_id: int, source_id: int, index: int) -> FetcherCounts:
        """Return a fetcher's counters."""


class Transport(Protocol):
    """A broker's view of the rest of the cluster. Partitions are identified by `(topic, number)` keys."""

    runtime: "Runtime"
    network: "Network"
    fetch_scheduler: "FetchScheduler"
    copy_delay: "CopyDelay"
    retries: "Retries"

    @property
    def counts(self) -> Counters:
        """The replication counters."""

    @property
    def image(self) -> ClusterImage:
        """The current cluster metadata."""

    def image_of(self, broker: Broker) -> ClusterImage:
        """Return the metadata that a broker knows."""

    def trace(self, text: str) -> None:
        """Add a line to the simulation's trace."""

    def running(self, broker_id: int) -> Broker | None:
        """Return a broker, or None if it is down."""

    def brokers(self) -> list[Broker]:
        """Return the running brokers."""

    def leader(self, topic: str, number: int) -> int:
        """Return the id of a partition's leader, or raise a retriable error if it is unavailable."""

    # -- messages --------------------------------------------------------------------------------------------

    def is_prompt(self, a: int, b: int) -> bool:
        """Return whether broker `b` gets the messages of `a` and responds, without delay or loss."""

    def allows_shortcuts(self, leader_id: int, follower_ids: Iterable[int]) -> bool:
        """Return whether a caller may run these followers' fetches, and whether copying to them may be delayed.

        Both shortcuts change when a follower fetches, so they need the default options and no fault.
        """

    def last_poll_ms(self, follower_id: int, leader_id: int, now_ms: int) -> int:
        """Return the latest time at which a fetch of this follower could have reached the leader."""

    def is_healthy(self, follower_id: int, leader_id: int) -> bool:
        """Return whether no injected fault keeps a follower from copying a leader's records promptly."""

    def send(self, source: int, target: Node, deliver: Callable[[], object]) -> None:
        """Send a message, calling `deliver` when it arrives or never if the network loses it."""

    def can_reach_metadata(self, broker_id: int) -> bool:
        """Return whether a broker can reach the metadata log."""

    def send_to_controller(
        self, broker_id: int, request: AlterPartition, answered: Callable[[Pending], None]
    ) -> None:
        """Send a request to the controller, and call `answered` if the response arrives."""

    # -- replication -----------------------------------------------------------------------------------------

    def fetcher(self, follower_id: int, source_id: int, key: tuple[str, int]) -> ReplicaFetcher | None:
        """Return the follower's fetcher for a partition, or None if the follower is down."""

    def notify_followers(
        self, follower_ids: Iterable[int], source_id: int, key: tuple[str, int], need: Need = ...
    ) -> None:
        """Notify the followers' fetchers that a partition's leader has new data."""

    def clear_fetcher_cache(self) -> None:
        """Clear the fetcher cache, because brokers have started, stopped or been reconfigured."""

    def bytes_behind(self, follower: Broker, source_id: int, keys: list[tuple[str, int]]) -> int:
        """Estimate the follower's lag in bytes, for `replica.fetch.min.bytes`."""

    def mark_dirty(self, broker: Broker, keys: list[tuple[str, int]], version: int | None = None) -> None:
        """Make a broker reconcile its roles with the image as soon as it can reach the metadata log."""

    def reconcile_later(self, broker: Broker) -> None:
        """Schedule another attempt to reconcile the roles of a broker's remaining dirty partitions."""
