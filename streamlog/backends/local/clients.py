"""The `ClientFactory` of a cluster whose brokers run in this process."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from streamlog.config import ConsumerConfig, ProducerConfig

if TYPE_CHECKING:
    from collections.abc import Callable

    from streamlog.client.backend import WritableBackend
    from streamlog.client.consuming.consumer import Consumer
    from streamlog.client.producing.awaiting import CallersLoop
    from streamlog.client.producing.backend import ProducerBackend


class LocalClients:
    """Creates the producers and consumers of a `WritableBackend`.

    Each kind is imported on first use, which speeds up programs that only read or only write.
    """

    producer_config = ProducerConfig
    consumer_config = ConsumerConfig

    def __init__(self, cluster: WritableBackend) -> None:
        self._cluster = cluster

    def producer(self, config: ProducerConfig, loop: CallersLoop | None) -> ProducerBackend:
        if config.transactional_id is not None:
            from streamlog.backends.local.transaction_manager import transactional_accumulator

            return transactional_accumulator(self._cluster, config, loop)
        from streamlog.backends.local.accumulator import RecordAccumulator

        return RecordAccumulator(self._cluster, config, loop)

    def consumer(self, config: ConsumerConfig, on_close: Callable[[Consumer], None]) -> Consumer:
        from streamlog.backends.local.consumer import LocalBackend
        from streamlog.client.consuming.consumer import Consumer

        return Consumer(self._cluster, config, on_close, partial(LocalBackend, self._cluster))
