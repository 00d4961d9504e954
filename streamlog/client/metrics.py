"""Metrics of the open producers and consumers in this process, under Kafka's names.

Each client increments its own counters once per batch, fetch or commit. When a snapshot is taken, one
collector per client converts them to totals, rates and averages. Closing the client unregisters its
collector.

Averages and maxima cover the last 1024 batches, fetches or commits. Rates cover the last 30 to 60 seconds.

Invariant: no code in this module runs per record.

Sources: Kafka's SenderMetricsRegistry, FetchMetricsRegistry and ConsumerCoordinatorMetrics.
`consumer-error-total` and `consumer-error-rate` are specific to streamlog.
Not implemented: record-queue-time, metadata-age, throttle times, poll-idle-ratio and network I/O (there is no
network between client and broker).
"""

import os
from collections import deque
from collections.abc import Iterable, Iterator
from typing import Any, Final, Protocol

from streamlog.errors import BufferExhaustedError, InvalidTimestampError, RecordTooLargeError, StreamlogError
from streamlog.metrics import RESERVOIR_VALUES_MAX, MetricsRegistry, Reading, WindowedRate, full_name, mean_of
from streamlog.runtime.activity import PROCESS
lazy from streamlog.client.consuming.engine import ConsumerEngine
lazy from streamlog.client.producing.producer_batch import ProducerBatch
lazy from streamlog.config import ProducerConfig

PRODUCER: Final = "kafka.producer:type=producer-metrics"
PRODUCER_TOPIC: Final = "kafka.producer:type=producer-topic-metrics"
FETCHING: Final = "kafka.consumer:type=consumer-fetch-manager-metrics"
COORDINATION: Final = "kafka.consumer:type=consumer-coordinator-metrics"
CONSUMER: Final = "kafka.consumer:type=consumer-metrics"

REJECTIONS: Final = (RecordTooLargeError, InvalidTimestampError, BufferExhaustedError)
"""The errors of a send that count as failed records. Kafka's producer does not count mistakes in the program."""

_HOUR_SECONDS: Final = 3_600
_UNKNOWN_OFFSET: Final = -1


class TopicTraffic:
    """Counters for the traffic between one client and one topic."""

    __slots__ = ("bytes", "errors", "records", "rejections", "retries")

    def __init__(self) -> None:
        self.records = 0
        self.bytes = 0
        self.errors = 0
        self.rejections = 0  # the errors that `send` raised, whose records were never in a batch
        self.retries = 0  # counted in records


class _Rates:
    """The rates of one client by name, each created when it is first read."""

    def __init__(self, now_ms: int) -> None:
        self._begun_ms = now_ms
        self._rates: dict[str, WindowedRate] = {}

    def read(self, name: str, total: float, now_ms: int) -> float:
        rate = self._rates.get(name)
        if rate is None:
            rate = self._rates.setdefault(name, WindowedRate(self._begun_ms))
        return rate.read(total, now_ms)


class BatchSender(Protocol):
    """The producer state that a snapshot reads."""

    in_flight: Any
    """Batches that were sent and have no delivery result yet."""
    buffered_bytes: int
    """The size of the records that are queued or in flight."""

    @property
    def config(self) -> ProducerConfig: ...


class ProducerTraffic:
    """The metrics of one producer. All but the counts of retries and rejections are updated under the producer's lock."""

    def __init__(self, registry: MetricsRegistry, producer: BatchSender, now_ms: int) -> None:
        self.client_id = f"producer-{registry.next_number('producer')}"
        self._registry = registry
        self._producer = producer
        self._rates = _Rates(now_ms)
        self._topics: dict[str, TopicTraffic] = {}
        self._deleted = TopicTraffic()
        """The sum of the topics that no longer exist."""
        self.requests = 0  # incremented by the producer
        # For each completed batch: record count, bytes batched, bytes sent and latency in microseconds.
        self._batches: deque[tuple[int, int, int, int]] = deque(maxlen=RESERVOIR_VALUES_MAX)
        registry.collect(self.read)
        registry.produced.track(f"{PROCESS}{os.getpid()}", self._written)

    def _written(self) -> dict[str, int]:
        return {
            topic: max(0, counts.records - counts.errors + counts.rejections)
            for topic, counts in self._topics.copy().items()
        }

    def settled(self, batch: ProducerBatch) -> None:
        """Record the delivery result of a batch."""
        traffic = self._topics.get(batch.topic) or self._topic(batch.topic)
        records = batch.record_count
        pending = batch.pending
        if pending is not None:
            traffic.records += records
            traffic.bytes += batch.sent_bytes
            self._batches.append((records, batch.size_bytes, batch.sent_bytes, pending.took_us))
        if batch.error is not None:
            traffic.errors += records

    def written(self, batch: ProducerBatch, took_us: int) -> None:
        """Record a batch that was written directly, without a produce request."""
        self.requests += 1
        traffic = self._topics.get(batch.topic) or self._topic(batch.topic)
        records = len(batch.values)
        traffic.records += records
        traffic.bytes += batch.sent_bytes
        self._batches.append((records, batch.size_bytes, batch.sent_bytes, took_us))

    def rejected(self, topic: str, records: int) -> None:
        """Count the records of a send that has raised one of `REJECTIONS`."""
        traffic = self._topic(topic)
        traffic.errors += records
        traffic.rejections += records

    def retried(self, topic: str, records: int) -> None:
        """Count records that are being resent. The dispatcher calls this under its lock."""
        self._topic(topic).retries += records

    def forget_topic(self, name: str) -> None:
        """Drop the metrics of a deleted topic, and keep the totals."""
        if (traffic := self._topics.pop(name, None)) is not None:
            self._deleted.records += traffic.records
            self._deleted.errors += traffic.errors
            self._deleted.retries += traffic.retries

    def _topic(self, name: str) -> TopicTraffic:
        traffic = self._topics.get(name)
        return self._topics.setdefault(name, TopicTraffic()) if traffic is None else traffic

    def close(self) -> None:
        self._registry.forget(self.read)
        self._registry.produced.release(self._written)

    def read(self, now_ms: int) -> Iterator[Reading]:
        topics = self._topics.copy()
        retries = sum([traffic.retries for traffic in topics.values()], self._deleted.retries)
        records = sum([traffic.records for traffic in topics.values()], self._deleted.records)
        errors = sum([traffic.errors for traffic in topics.values()], self._deleted.errors)
        batches = list(self._batches)
        latencies = [us / 1_000 for _, _, _, us in batches]
        sizes = [sent for _, _, sent, _ in batches]
        batched = sum([size for _, size, _, _ in batches])
        batch_records = sum([count for count, _, _, _ in batches])
        producer = self._producer
        buffered = producer.buffered_bytes
        requests = {id(batch.pending) for batch in list(producer.in_flight)}
        rate = self._rates.read
        yield (
            full_name(PRODUCER, {"client-id": self.client_id}),
            {
                "record-send-total": records,
                "record-send-rate": rate("record-send", records, now_ms),
                "record-error-total": errors,
                "record-error-rate": rate("record-error", errors, now_ms),
                "record-retry-total": retries,
                "record-retry-rate": rate("record-retry", retries, now_ms),
                "batch-size-avg": mean_of(sizes),
                "batch-size-max": max(sizes, default=0),
                "record-size-avg": batched / batch_records if batch_records else 0.0,
                "records-per-request-avg": records / self.requests if self.requests else 0.0,
                "compression-rate-avg": sum(sizes) / batched if batched else 0.0,
                "request-total": self.requests,
                "request-rate": rate("request", self.requests, now_ms),
                "request-latency-avg": mean_of(latencies),
                "request-latency-max": max(latencies, default=0.0),
                "requests-in-flight": len(requests),
                "buffer-total-bytes": producer.config.buffer_memory,
                "buffer-available-bytes": max(0, producer.config.buffer_memory - buffered),
            },
        )
        for topic, traffic in topics.items():
            yield (
                full_name(PRODUCER_TOPIC, {"client-id": self.client_id, "topic": topic}),
                {
                    "record-send-total": traffic.records,
                    "record-send-rate": rate(f"record-send {topic}", traffic.records, now_ms),
                    "byte-total": traffic.bytes,
                    "byte-rate": rate(f"byte {topic}", traffic.bytes, now_ms),
                    "record-error-total": traffic.errors,
                    "record-error-rate": rate(f"record-error {topic}", traffic.errors, now_ms),
                    "record-retry-total": traffic.retries,
                    "record-retry-rate": rate(f"record-retry {topic}", traffic.retries, now_ms),
                },
            )


class MemberCounts:
    """Counters of one consumer's group activity, updated by its membership and commit logic."""

    __slots__ = (
        "commit_ms",
        "commits",
        "failed_rebalances",
        "heartbeats",
        "joins",
        "last_heartbeat_ms",
        "last_rebalance_ms",
        "rebalances",
        "syncs",
    )

    def __init__(self) -> None:
        self.commits = 0
        self.commit_ms: deque[float] = deque(maxlen=RESERVOIR_VALUES_MAX)
        self.heartbeats = 0
        self.joins = 0
        self.syncs = 0
        self.rebalances = 0
        self.failed_rebalances = 0
        self.last_heartbeat_ms: int | None = None
        self.last_rebalance_ms: int | None = None


class ConsumerTraffic:
    """The metrics of one consumer, updated by the polling thread."""

    __slots__ = (
        "client_id", "errors", "last_error", "member", "last_poll_ms", "timers_checked_us",
        "_registry", "_consumer", "_rates", "_topics", "_fetches", "_recent",
    )  # fmt: skip

    def __init__(self, registry: MetricsRegistry, consumer: ConsumerEngine, now_ms: int) -> None:
        group_id = consumer.config.group_id
        number = registry.next_number(f"consumer {group_id or ''}")
        self.client_id = f"consumer-{group_id or 'null'}-{number}"  # the format of Kafka's default ids
        self.errors = 0
        self.last_error = ""
        self.member = MemberCounts()
        self.last_poll_ms: int | None = None
        self.timers_checked_us: int | None = None
        """For a streams application that also works by the clock, the time up to which it has done that work."""
        self._registry = registry
        self._consumer = consumer
        self._rates = _Rates(now_ms)
        self._topics: dict[str, TopicTraffic] = {}
        self._fetches = 0
        self._recent: deque[tuple[int, int, float]] = deque(maxlen=RESERVOIR_VALUES_MAX)
        registry.collect(self.read)

    def failed(self, error: Exception) -> None:
        """Count an error. Store only its message, as the exception would keep the caller's frames alive."""
        if isinstance(error, StreamlogError):
            self.errors += 1
            self.last_error = f"{type(error).__name__}: {error}"

    def fetched(self, topic: str, records: int, size_bytes: int, ms: float) -> None:
        """Record the size and duration of one fetch."""
        traffic = self._topics.get(topic)
        if traffic is None:
            traffic = self._topics[topic] = TopicTraffic()
        traffic.records += records
        traffic.bytes += size_bytes
        self._fetches += 1
        self._recent.append((records, size_bytes, ms))

    def close(self) -> None:
        self._registry.forget(self.read)

    def read(self, now_ms: int) -> Iterator[Reading]:
        tags = {"client-id": self.client_id}
        lags = dict(self._lags())
        yield from self._read_fetches(tags, lags, now_ms)
        for (topic, partition), (lag, lead) in lags.items():
            yield (
                full_name(FETCHING, {**tags, "topic": topic, "partition": str(partition)}),
                {"records-lag": lag, "records-lead": lead},
            )
        idle_ms = None if self.last_poll_ms is None else now_ms - self.last_poll_ms
        yield (
            full_name(CONSUMER, tags),
            {
                "consumer-error-total": self.errors,
                "consumer-error-rate": self._rates.read("consumer-error", self.errors, now_ms),
                "last-poll-seconds-ago": -1 if idle_ms is None else idle_ms // 1_000,
            },
        )
        if self._consumer.config.group_id is not None:
            yield full_name(COORDINATION, tags), self._coordination(now_ms)

    def _lags(self) -> Iterable[tuple[tuple[str, int], tuple[int, int]]]:
        """Yield each partition's lag (distance to the end) and lead (distance from the start)."""
        consumer = self._consumer
        for tp, assigned in consumer.assigned.copy().items():
            if assigned.position == _UNKNOWN_OFFSET:
                continue
            try:
                end = consumer.offsets.end_offset(assigned.partition)
                start = consumer.offsets.beginning_offset(assigned.partition)
            except StreamlogError:
                continue  # the topic was deleted
            yield tp, (max(0, end - assigned.position), max(0, assigned.position - start))

    def _read_fetches(
        self, tags: dict[str, str], lags: dict[tuple[str, int], tuple[int, int]], now_ms: int
    ) -> Iterator[Reading]:
        topics = self._topics.copy()
        records = sum([traffic.records for traffic in topics.values()])
        size = sum([traffic.bytes for traffic in topics.values()])
        recent = list(self._recent)
        times = [ms for _, _, ms in recent]
        sizes = [size_bytes for _, size_bytes, _ in recent]
        rate = self._rates.read
        yield (
            full_name(FETCHING, tags),
            {
                "records-consumed-total": records,
                "records-consumed-rate": rate("records-consumed", records, now_ms),
                "bytes-consumed-total": size,
                "bytes-consumed-rate": rate("bytes-consumed", size, now_ms),
                "fetch-total": self._fetches,
                "fetch-rate": rate("fetch", self._fetches, now_ms),
                "fetch-latency-avg": mean_of(times),
                "fetch-latency-max": max(times, default=0.0),
                "fetch-size-avg": mean_of(sizes),
                "fetch-size-max": max(sizes, default=0),
                "records-per-request-avg": mean_of([count for count, _, _ in recent]),
                "records-missed-total": self._consumer.gaps.total,
                "records-lag-max": max([lag for lag, _ in lags.values()], default=0),
                "records-lead-min": min([lead for _, lead in lags.values()], default=0),
            },
        )
        for topic, traffic in topics.items():
            yield (
                full_name(FETCHING, {**tags, "topic": topic}),
                {
                    "records-consumed-total": traffic.records,
                    "records-consumed-rate": rate(f"records-consumed {topic}", traffic.records, now_ms),
                    "bytes-consumed-total": traffic.bytes,
                    "bytes-consumed-rate": rate(f"bytes-consumed {topic}", traffic.bytes, now_ms),
                },
            )

    def _coordination(self, now_ms: int) -> dict[str, float]:
        member, rate = self.member, self._rates.read
        commit_ms = list(member.commit_ms)
        return {
            "assigned-partitions": len(self._consumer.assigned),
            "commit-total": member.commits,
            "commit-rate": rate("commit", member.commits, now_ms),
            "commit-latency-avg": mean_of(commit_ms),
            "commit-latency-max": max(commit_ms, default=0.0),
            "heartbeat-total": member.heartbeats,
            "heartbeat-rate": rate("heartbeat", member.heartbeats, now_ms),
            "last-heartbeat-seconds-ago": _seconds_ago(member.last_heartbeat_ms, now_ms),
            "join-total": member.joins,
            "join-rate": rate("join", member.joins, now_ms),
            "sync-total": member.syncs,
            "sync-rate": rate("sync", member.syncs, now_ms),
            "rebalance-total": member.rebalances,
            "rebalance-rate-per-hour": rate("rebalance", member.rebalances, now_ms) * _HOUR_SECONDS,
            "failed-rebalance-total": member.failed_rebalances,
            "failed-rebalance-rate-per-hour": rate("failed", member.failed_rebalances, now_ms)
            * _HOUR_SECONDS,
            "last-rebalance-seconds-ago": _seconds_ago(member.last_rebalance_ms, now_ms),
        }


def _seconds_ago(then_ms: int | None, now_ms: int) -> int:
    """Return the seconds since `then_ms`, or -1 for "never", as Kafka does."""
    return -1 if then_ms is None else (now_ms - then_ms) // 1_000
