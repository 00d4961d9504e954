"""The `BrokerControl` behind the broker handles of a cluster that this process owns."""

from streamlog.cluster import lifecycle
from streamlog.cluster.dynamic_config import alter_config
lazy from streamlog.cluster.cluster import BrokerCluster


class LocalBrokerControl:
    """Inspects the brokers of a `BrokerCluster` and injects faults into them."""

    def __init__(self, cluster: BrokerCluster) -> None:
        self._cluster = cluster

    def check_usable(self) -> None:
        self._cluster.check_usable()

    def state(self, broker_id: int) -> str:
        broker = next((broker for broker in self._cluster.brokers if broker.id == broker_id), None)
        return "down" if broker is None else "paused" if broker.paused else "running"

    def controller_id(self) -> int:
        return self._cluster.metadata.image.controller_id

    def rack(self, broker_id: int) -> str | None:
        return self._cluster.config_of(broker_id).broker_rack

    def set_rack(self, broker_id: int, rack: str | None) -> None:
        alter_config(self._cluster, {"broker.rack": rack}, broker_id)

    def start(self, broker_id: int) -> None:
        lifecycle.start(self._cluster, broker_id)

    def stop(self, broker_id: int) -> None:
        lifecycle.stop(self._cluster, broker_id)

    def crash(self, broker_id: int, lose_unsynced: bool) -> None:
        lifecycle.crash(self._cluster, broker_id, lose_unsynced)

    def pause(self, broker_id: int) -> None:
        lifecycle.pause(self._cluster, broker_id)

    def resume(self, broker_id: int) -> None:
        lifecycle.resume(self._cluster, broker_id)

    def fill_disk(self, broker_id: int, full: bool) -> None:
        lifecycle.fill_disk(self._cluster, broker_id, full)

    def slow_disk(self, broker_id: int, ms: int) -> None:
        lifecycle.running(self._cluster, broker_id).slow_disk(ms)
