r"""Enforce client quotas by charging each request and throttling clients that exceed a limit.

    response --charge--> within the quotas --> sent
                     \--> over a quota --> sent with throttle_time_ms, then the connection is muted (KIP-219)

    producer_byte_rate    bytes of Produce requests
    consumer_byte_rate    bytes of fetch responses, capped at the remaining quota except for the first batch
    request_percentage    thread time spent on requests of any kind, where 100 is one full thread

As in Kafka, each broker tracks usage separately. While no quotas are set, requests bypass this module.

Sources: KIP-13, KIP-124, KIP-219; Kafka KafkaApis, ClientQuotaManager.
Not implemented: charging for the broker's processing time, which many Produce requests share, or for sending
responses.
"""

from collections.abc import Iterator
from typing import Final

from streamlog.cluster.remote_clients.client_quotas import (
    CONSUMER_BYTE_RATE,
    PRODUCER_BYTE_RATE,
    REQUEST_PERCENTAGE,
    Throttling,
    Usage,
    throttling_of,
)
from streamlog.metrics import Reading, full_name, mean_of
from streamlog.runtime.clock import connection_clock
from streamlog.wire.protocol.codec import Message, encode_response
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.wire.handlers.exchange import Exchange

PRODUCE: Final = 0
FETCHES: Final = (1, 78)
UNLIMITED: Final = 1 << 31
SASL: Final = (17, 36)
"""The SASL API keys. They are not charged, because the user is not known yet."""
METRICS: Final = {
    PRODUCER_BYTE_RATE: ("Produce", "byte-rate"),
    CONSUMER_BYTE_RATE: ("Fetch", "byte-rate"),
    REQUEST_PERCENTAGE: ("Request", "request-time"),
}


class Throttle:
    """The quota usage of clients on each broker, shared by all listeners. It is thread-safe."""

    def __init__(self, cluster: BrokerCluster) -> None:
        self._cluster = cluster
        self._clock = connection_clock(cluster.runtime.clock)
        self._lock = cluster.runtime.lock()
        self._brokers: dict[int, Throttling] = {}

    def __repr__(self) -> str:
        return f"Throttle({self._brokers})"

    def worked(self, exchange: Exchange, begun_us: int) -> None:
        """Charge a request for the thread time since `begun_us`."""
        self._charge(exchange, REQUEST_PERCENTAGE, (self._clock.monotonic_us() - begun_us) / 10_000)

    def fetch_bytes_max(self, exchange: Exchange) -> int:
        """Return the largest response size that avoids throttling, but at least 1, as 0 fetches nothing."""
        now_ms = self._clock.monotonic_ms()
        with self._lock:
            usage = self._usage(exchange, CONSUMER_BYTE_RATE, now_ms)
            return UNLIMITED if usage is None else max(1, int(usage.left(now_ms)))

    def answered(self, exchange: Exchange, message: Message | None) -> None:
        """Charge for a finished request and add the throttle time to its response, if it has one."""
        throttle_ms, usage = (0, None) if message is None else self._charge(exchange, REQUEST_PERCENTAGE, 0)
        if exchange.api_key == PRODUCE:
            bytes_ms, of_bytes = self._charge(exchange, PRODUCER_BYTE_RATE, exchange.size_bytes)
        elif exchange.api_key in FETCHES:
            size_bytes = sum([len(buffer) for buffer in exchange.buffers])
            bytes_ms, of_bytes = self._charge(exchange, CONSUMER_BYTE_RATE, size_bytes)
        else:
            bytes_ms, of_bytes = 0, None
        if bytes_ms > throttle_ms:
            throttle_ms, usage = bytes_ms, of_bytes
        if usage is None or not throttle_ms:
            return
        with self._lock:
            usage.throttled(throttle_ms, self._clock.monotonic_ms())
        exchange.throttle_ms = throttle_ms
        if message is not None:
            message = {**message, "throttle_time_ms": throttle_ms}
            exchange.buffers = encode_response(
                exchange.api_key, exchange.version, exchange.correlation_id, message
            )

    def _charge(self, exchange: Exchange, quota: str, amount: float) -> tuple[int, Usage | None]:
        now_ms = self._clock.monotonic_ms()
        with self._lock:
            usage = self._usage(exchange, quota, now_ms)
            return (0, None) if usage is None else (usage.charge(amount, now_ms), usage)

    def _usage(self, exchange: Exchange, quota: str, now_ms: int) -> Usage | None:
        connection = exchange.connection
        if exchange.api_key in SASL or not connection.is_trusted:
            return None
        broker_id = connection.endpoint.broker_id
        throttling = self._brokers.get(broker_id)
        if throttling is None:
            throttling = self._brokers[broker_id] = throttling_of(self._cluster)
        user = connection.principal.partition(":")[2]
        return throttling.usage(quota, user, exchange.client_id, now_ms)

    def evict_unused(self) -> None:
        """Drop the usage of inactive clients. Without periodic calls, it is kept until new clients arrive."""
        now_ms = self._clock.monotonic_ms()
        with self._lock:
            for throttling in self._brokers.values():
                throttling.evict_unused(now_ms)

    def read(self, now_ms: int) -> Iterator[Reading]:
        """Yield Kafka's quota metrics for the whole cluster, and per broker if there are several."""
        now_ms = self._clock.monotonic_ms()  # the usage is not on the clock of the other metrics
        found: dict[tuple[str, str, str], dict[int, tuple[float, list[int]]]] = {}
        with self._lock:
            for broker_id, throttling in sorted(self._brokers.items()):
                throttling.evict_unused(now_ms)
                for key, usage in throttling.usages.items():
                    found.setdefault(key, {})[broker_id] = usage.rate(now_ms), usage.throttle_times(now_ms)
        has_several = len(self._cluster.metadata.image.brokers) > 1
        for (quota, user, client_id), uses in found.items():
            kind, attribute = METRICS[quota]
            tags = {"user": user, "client-id": client_id}
            mbean = full_name(f"kafka.server:type={kind}", {tag: name for tag, name in tags.items() if name})
            times = [time_ms for _, times_ms in uses.values() for time_ms in times_ms]
            yield (
                mbean,
                {attribute: sum([rate for rate, _ in uses.values()]), "throttle-time": mean_of(times)},
            )
            for broker_id, (rate, times_ms) in uses.items() if has_several else ():
                name = full_name(mbean, {"broker": str(broker_id)})
                yield name, {attribute: rate, "throttle-time": mean_of(times_ms)}
