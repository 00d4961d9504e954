"""The `ClientFactory` of a cluster whose brokers run in this process."""

from functools import partial
lazy from collections.abc import Callable

from streamlog.config import ConsumerConfig, ProducerConfig
lazy from streamlog.backends.local.accumulator import RecordAccumulator
lazy from streamlog.backends.local.consumer import LocalBackend
lazy from streamlog.backends.local.transaction_manager import transactional_accumulator
lazy from streamlog.client.backend import WritableBackend
lazy from streamlog.client.consuming.consumer import Consumer
lazy from streamlog.client.producing.awaiting import CallersLoop
lazy from streamlog.client.producing.backend import ProducerBackend


class LocalClients:
    """Creates the producers and consumers of a `WritableBackend`.

    Each kind is imported on first use, which speeds up programs that only read or only write.
    """

    producer_config = ProducerConfig
    consumer_config = ConsumerConfig

    def __init__(self, cluster: WritableBackend) -> None:
        self._cluster = cluster

    def producer(
        self, config: ProducerConfig, loop: CallersLoop | None, defers_fencing: bool = False
    ) -> ProducerBackend:
        if config.transactional_id is not None:
            return transactional_accumulator(self._cluster, config, loop, defers_fencing)
        return RecordAccumulator(self._cluster, config, loop)

    def consumer(self, config: ConsumerConfig, on_close: Callable[[Consumer], None]) -> Consumer:
        return Consumer(self._cluster, config, on_close, partial(LocalBackend, self._cluster))
