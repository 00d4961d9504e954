"""The `Admin` and the `ClientFactory` of a shared directory."""

from collections.abc import Callable
from typing import Any, Final
lazy from pathlib import Path

from streamlog.backends.local.admin import LocalAdmin
from streamlog.backends.local.clients import LocalClients
from streamlog.config import ConsumerConfig, ProducerConfig
lazy from streamlog.backends.local.shared import SharedDirectory
lazy from streamlog.client.admin import Listener
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.client.producing.awaiting import CallersLoop
lazy from streamlog.client.producing.backend import ProducerBackend

OWNERS_CALLS: Final = frozenset({"brokers", "add_broker", "network"})
"""The calls whose results can inject faults, if this process runs the brokers."""


class SharedAdmin:
    """Administers a shared directory, whether or not this process is its owner right now."""

    def __init__(self, shared: SharedDirectory) -> None:
        self._shared = shared

    def __getattr__(self, name: str) -> Any:
        return getattr(self._shared.admin(name in OWNERS_CALLS), name)

    def listen(self, host: str, port: int, options: dict[str, Any]) -> Listener:
        with self._shared.owning() as brokers:
            return LocalAdmin(brokers).listen(host, port, options)

    def end_delays(self) -> None:
        """Remove the delays if this process is the owner. Unlike other calls, this never joins the directory."""
        brokers = self._shared.local
        if brokers is not None:
            brokers.end_delays()

    def path(self) -> Path:
        return Path(self._shared.given_location)

    def summary(self) -> str:
        if self._shared.guest is None:
            return "shared"
        return f"{self._shared.admin().summary()} shared, {'owner' if self._shared.local else 'guest'}"


class SharedClients:
    """Creates the producers and consumers of a shared directory."""

    producer_config = ProducerConfig
    consumer_config = ConsumerConfig

    def __init__(self, shared: SharedDirectory) -> None:
        self._shared = shared

    def producer(
        self, config: ProducerConfig, loop: CallersLoop | None, defers_fencing: bool = False
    ) -> ProducerBackend:
        if config.transactional_id is None:
            return self._shared.plain_producer(config, loop)
        return LocalClients(self._shared.for_clients()).producer(config, loop, defers_fencing)

    def consumer(self, config: ConsumerConfig, on_close: Callable[[Consumer], None]) -> Consumer:
        return LocalClients(self._shared.for_clients()).consumer(config, on_close)
