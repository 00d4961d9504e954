"""Listener metrics, under Kafka's names.

The brokers time Produce, group requests and the like themselves, whichever client sends them. This module
counts socket traffic, the size of every request, and the timing of requests that only network clients send.
Quota metrics are in `throttling`.

Sources: Kafka Selector (socket-server-metrics), RequestMetrics.
"""

from collections.abc import Iterator
from typing import Final

from streamlog.broker.metrics.counters import REQUEST, REQUEST_NAMES, RequestMeters
from streamlog.errors import error_class
from streamlog.metrics import Histogram, Reading, WindowedRate
from streamlog.runtime.clock import connection_clock
from streamlog.wire.protocol.codec import APIS, Message
lazy from streamlog.cluster.cluster import BrokerCluster
lazy from streamlog.wire.handlers.exchange import Exchange

SOCKETS: Final = "kafka.server:type=socket-server-metrics"


class Traffic:
    """The traffic counters of a listener. The reactor thread and responding threads update them."""

    def __init__(self, cluster: BrokerCluster) -> None:
        self._clock = cluster.runtime.clock
        self._counted_elsewhere = {*REQUEST_NAMES, "Fetch"}
        self.clock_us = connection_clock(cluster.runtime.clock).monotonic_us
        self.bytes_received = self.bytes_sent = self.requests = 0
        self.connections_created = self.connections = 0
        self._sizes: dict[int, Histogram] = {}
        self._meters: dict[int, RequestMeters | None] = {}
        now_ms = cluster.runtime.clock.monotonic_ms()
        names = ("connection-creation", "incoming-byte", "outgoing-byte", "request")
        self._rates = {name: WindowedRate(now_ms) for name in names}

    def __repr__(self) -> str:
        return f"Traffic({self.requests} requests, {self.bytes_received} bytes in, {self.bytes_sent} out)"

    def received(self, api_key: int, size_bytes: int) -> None:
        """Count a received request."""
        self.requests += 1
        sizes = self._sizes.get(api_key)
        if sizes is None:
            sizes = self._sizes[api_key] = Histogram()
        sizes.update(size_bytes)

    def answered(self, exchange: Exchange, message: Message | None) -> None:
        """Record the duration and error code of a request. `message` is None if it has no response."""
        api_key = exchange.api_key
        try:
            meters = self._meters[api_key]
        except KeyError:
            is_counted_here = APIS[api_key].name not in self._counted_elsewhere
            meters = self._meters[api_key] = RequestMeters(self._clock) if is_counted_here else None
        if meters is not None:
            meters.took(self.clock_us() - exchange.begun_us)
            code = 0 if message is None else message.get("error_code", 0)
            meters.failed(error_class(code)() if code else None)

    def read(self, now_ms: int) -> Iterator[Reading]:
        """Yield the current value of every metric."""
        totals = (self.connections_created, self.bytes_received, self.bytes_sent, self.requests)
        attributes: dict[str, float] = {"connection-count": self.connections}
        for (name, rate), total in zip(self._rates.items(), totals, strict=True):
            attributes |= {f"{name}-total": total, f"{name}-rate": rate.read(total, now_ms)}
        yield SOCKETS, attributes
        for api_key, sizes in self._sizes.copy().items():
            yield f"{REQUEST}RequestBytes,request={APIS[api_key].name}", sizes.read(now_ms)
        for api_key, meters in self._meters.copy().items():
            if meters is None:
                continue
            name = APIS[api_key].name
            meters.requests.count = meters.times.count
            yield f"{REQUEST}RequestsPerSec,request={name}", meters.requests.read(now_ms)
            yield f"{REQUEST}TotalTimeMs,request={name}", meters.times.read(now_ms)
            for error, meter in sorted(meters.errors.copy().items()):
                yield f"{REQUEST}ErrorsPerSec,request={name},error={error}", meter.read(now_ms)
