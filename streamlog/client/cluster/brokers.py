"""Broker handles, which report a broker's state and inject faults for tests.

    running --stop, crash--> down --start--> running        running --pause--> paused --resume--> running

The faults are implemented in `cluster.lifecycle`. Network faults are injected with `cluster.network`.
"""

from collections.abc import Iterable
from typing import TYPE_CHECKING, Any

from streamlog.config.durations import Duration, in_unit_of
from streamlog.core.cluster.cluster_image import CONSUMER_OFFSETS_TOPIC, TRANSACTION_STATE_TOPIC
from streamlog.core.coordinator_partition import coordinator_partition
from streamlog.errors import (
    BrokerIdNotRegisteredError,
    ConfigError,
    CoordinatorNotAvailableError,
    UnsupportedOperationError,
)
from streamlog.errors.wording import invalid_argument
lazy from streamlog.client.admin import Admin, BrokerControl


class Brokers(list["BrokerHandle"]):
    """The list that `Cluster.brokers` returns. It is indexed by broker id."""

    def __init__(self, admin: Admin, brokers: Iterable[BrokerHandle]) -> None:
        super().__init__(brokers)
        self._admin = admin

    if not TYPE_CHECKING:  # type checkers keep the overloads of `list`

        def __getitem__(self, key: Any) -> Any:
            try:
                return super().__getitem__(key)
            except IndexError:
                raise BrokerIdNotRegisteredError(
                    f"broker {key} does not exist; valid ids are 0 to {len(self) - 1}, and "
                    "`cluster.add_broker()` adds a broker",
                    broker_id=key,
                ) from None

    def coordinator(self, *, group: str | None = None, transactional_id: str | None = None) -> BrokerHandle:
        """Return the broker that coordinates a consumer group or a transactional id, which need not exist yet.

        A broker that has failed remains the coordinator until the controller notices the failure.

        Args:
            group: The id of a consumer group.
            transactional_id: A producer's transactional id. Pass either this or `group`.

        Returns:
            The leader of the internal partition that stores the offsets or the transaction state.

        Raises:
            CoordinatorNotAvailableError: That partition has no leader. With `mode="r"`, and for a transactional
                id on Apache Kafka, also raised until a client has caused the internal topic to be created.
        """
        name = transactional_id if group is None else group
        if not isinstance(name, str) or not name or None not in (group, transactional_id):
            raise ConfigError(
                f"invalid group={group!r}, transactional_id={transactional_id!r}: expected a name for exactly one"
            )
        topic = TRANSACTION_STATE_TOPIC if group is None else CONSUMER_OFFSETS_TOPIC
        self._admin.ensure_coordinator_topic(topic)
        reason = f"{topic} does not exist yet"
        if (image := self._admin.images([topic]).get(topic)) is not None:
            number = coordinator_partition(name, len(image.partitions))
            if (leader := image.partitions[number].leader) >= 0:
                return self._admin.brokers()[leader]  # it may have been added since this list was created
            reason = f"{topic}-{number} has no leader"
        key = "transactional_id" if group is None else "group_id"
        raise CoordinatorNotAvailableError(f"{key} {name!r} has no coordinator: {reason}", **{key: name})


class BrokerHandle:
    """One broker of a cluster, with methods for fault injection.

    Get a handle from `Cluster.brokers`. Faults can only be injected by the process that runs the broker. In
    any other process, these methods raise `UnsupportedOperationError`.

    Attributes:
        id (int): The broker id.

    Example:
        ```python
        with streamlog.open(":memory:", brokers=3) as cluster:
            topic = cluster.create_topic("orders", replication_factor=3)
            leader = cluster.brokers[topic[0].leader]
            leader.crash()  # another replica takes over
            leader.start()
        ```
    """

    __slots__ = ("_control", "id")

    def __init__(self, broker_id: int, control: BrokerControl | None = None) -> None:
        """Create a handle. Use `Cluster.brokers` instead of calling this directly.

        Args:
            broker_id: The broker id.
            control: The object that controls the brokers, or `None` if another process runs the cluster.
        """
        self._control = control
        self.id = broker_id

    def __repr__(self) -> str:
        if self._control is None:
            return f"<Broker {self.id}>"
        return f"<Broker {self.id} {self.state}{' controller' if self.is_controller else ''}>"

    def __eq__(self, other: object) -> bool:
        if not isinstance(other, BrokerHandle) or other.id != self.id:
            return False
        return other._control is self._control or other._control is None or self._control is None

    def __hash__(self) -> int:
        return self.id

    @property
    def state(self) -> str:
        """The state: `"running"`, `"paused"`, `"down"`, or `"elsewhere"` if this process does not run it."""
        return "elsewhere" if self._control is None else self._control.state(self.id)

    @property
    def is_controller(self) -> bool:
        """Whether this broker is the active controller."""
        return self._control is not None and self._control.controller_id() == self.id

    @property
    def rack(self) -> str | None:
        """The broker's rack, or `None` if it is not set.

        With `replica_selector_class="rack-aware"`, consumers with the same `client_rack` fetch from this
        broker's replicas (KIP-392). A value assigned to this property is stored and still applies after the
        cluster is reopened.
        """
        return None if self._control is None else self._control.rack(self.id)

    @rack.setter
    def rack(self, rack: str | None) -> None:
        self._owner().set_rack(self.id, rack)

    def stop(self) -> None:
        """Perform a controlled shutdown.

        The broker hands leadership over to other in-sync replicas, completes the requests that it has
        accepted, and stops. If it is the only in-sync replica of a partition, it first waits up to 5 seconds
        for followers to catch up. If none does, that partition has no leader until the broker is started
        again.

        Raises:
            IllegalStateError: The broker is not running.
        """
        self._owner().stop(self.id)

    def start(self) -> None:
        """Restart the broker from its directory.

        It catches up as a follower and then rejoins the in-sync replicas.

        Raises:
            IllegalStateError: The broker is already running.
            CorruptStoreError: The broker's store is corrupt or belongs to another broker or cluster. Also
                raised if the store is missing or outdated and held a partition's only in-sync replica.
        """
        self._owner().start(self.id)

    def crash(self, lose_unsynced: bool = False) -> None:
        """Terminate the broker abruptly, like `kill -9`.

        Requests in progress fail. If the cluster has a listener, the broker keeps its partitions until its
        session expires (`broker_session_timeout_ms`), as on Kafka. Otherwise they fail over immediately.

        Args:
            lose_unsynced: Also discard data that was not synced to disk, to simulate a power failure with
                `sync="off"`.

        Raises:
            IllegalStateError: The broker is not running.
        """
        self._owner().crash(self.id, lose_unsynced)

    def pause(self) -> None:
        """Suspend the broker, like `SIGSTOP`. The controller fences it after `broker_session_timeout_ms`.

        Raises:
            IllegalStateError: The broker is not running or is already paused.
        """
        self._owner().pause(self.id)

    def resume(self) -> None:
        """Resume a paused broker.

        Raises:
            IllegalStateError: The broker is not paused.
        """
        self._owner().resume(self.id)

    def fill_disk(self, full: bool = True) -> None:
        """Simulate a full disk. Every write on this broker fails, while reads continue to work.

        Args:
            full: Pass `False` to end the fault.

        Raises:
            IllegalStateError: The broker is not running.
        """
        self._owner().fill_disk(self.id, full)

    def slow_disk(self, ms: Duration) -> None:
        """Simulate a slow disk by delaying every storage commit of this broker.

        Args:
            ms: The delay in milliseconds, up to 60,000. Pass 0 to end the fault.

        Raises:
            ConfigError: `ms` is not an integer in that range.
            IllegalStateError: The broker is not running.
        """
        ms = in_unit_of("ms", ms)
        if isinstance(ms, bool) or not isinstance(ms, int) or not 0 <= ms <= 60_000:
            raise invalid_argument(
                "ms", ms, "an integer from 0 to 60000", allowed="0 to 60000", call="slow_disk"
            )
        self._owner().slow_disk(self.id, ms)

    def _owner(self) -> BrokerControl:
        if self._control is None:
            raise UnsupportedOperationError(
                f"broker {self.id} runs in the process that owns the directory, and only that process can "
                "inject faults"
            )
        self._control.check_usable()
        return self._control
