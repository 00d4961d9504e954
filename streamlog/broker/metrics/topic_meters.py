"""Per-topic traffic counters, equivalent to Kafka's BrokerTopicMetrics."""

from collections.abc import Callable

from streamlog.errors import (
    InvalidRecordError,
    InvalidTimestampError,
    OffsetOutOfRangeError,
    RecordTooLargeError,
    StreamlogError,
)
from streamlog.metrics import Meter
lazy from streamlog.broker.metrics.counters import RequestTimes


class TopicMeters:
    """The counters of one topic, or the totals of all topics."""

    __slots__ = (
        "messages_in",
        "bytes_in",
        "bytes_out",
        "messages_out",
        "bytes_rejected",
        "produce_requests",
        "fetch_requests",
        "failed_produce",
        "failed_fetch",
        "everything",
        "times",
    )

    def __init__(
        self,
        make: Callable[[str], Meter],
        everything: TopicMeters | None = None,
        times: RequestTimes | None = None,
    ) -> None:
        """Create the meters. `everything` holds the all-topics totals, which are updated along with these."""
        self.messages_in: Meter = make("MessagesInPerSec")
        self.bytes_in: Meter = make("BytesInPerSec")
        self.bytes_out: Meter = make("BytesOutPerSec")
        self.messages_out: Meter = make("MessagesOutPerSec")
        self.bytes_rejected: Meter = make("BytesRejectedPerSec")
        self.produce_requests: Meter = make("TotalProduceRequestsPerSec")
        self.fetch_requests: Meter = make("TotalFetchRequestsPerSec")
        self.failed_produce: Meter = make("FailedProduceRequestsPerSec")
        self.failed_fetch: Meter = make("FailedFetchRequestsPerSec")
        self.everything = everything
        self.times = times

    def written(self, messages: int, size_bytes: int) -> None:
        """Count one batch written by a Produce. Called only inside turns."""
        self.produce_requests.count += 1
        self.messages_in.count += messages
        self.bytes_in.count += size_bytes
        everything = self.everything
        if everything is not None:
            everything.produce_requests.count += 1
            everything.messages_in.count += messages
            everything.bytes_in.count += size_bytes

    def not_written(self, error: BaseException, size_bytes: int) -> None:
        """Count one rejected batch of a Produce."""
        for meters in (self,) if self.everything is None else (self, self.everything):
            meters.produce_requests.count += 1
            meters.refused(error, size_bytes)

    def begin_fetch(self) -> int:
        """Return the start time of a fetch, to be passed to `fetched`."""
        return 0 if self.times is None else self.times.fetches.clock_ns()

    def fetched(self, messages: int, size_bytes: int, begun_ns: int) -> int:
        """Count one fetch, and return its duration in microseconds.

        Readers call this from their own threads without a lock. The additions make no calls, so no thread
        switch can interrupt them.
        """
        self.fetch_requests.count += 1
        self.messages_out.count += messages
        self.bytes_out.count += size_bytes
        everything = self.everything
        if everything is not None:
            everything.fetch_requests.count += 1
            everything.messages_out.count += messages
            everything.bytes_out.count += size_bytes
        if self.times is None:
            return 0
        fetches = self.times.fetches
        took_us = (fetches.clock_ns() - begun_ns) // 1_000
        fetches.took(took_us)
        fetches.errors["NONE"].count += 1
        return took_us

    def fetch_failed(self, error: StreamlogError) -> None:
        """Count a failed fetch. As in Kafka, an out-of-range offset does not count as a broker failure."""
        is_expected = isinstance(error, OffsetOutOfRangeError)
        for meters in (self,) if self.everything is None else (self, self.everything):
            meters.fetch_requests.count += 1
            if not is_expected:
                meters.failed_fetch.count += 1
        if self.times is not None:
            self.times.fetches.failed(error)

    def refused(self, error: BaseException, size_bytes: int) -> None:
        """Count a rejected batch. As in Kafka, only a validation error counts as a failed request."""
        if isinstance(error, RecordTooLargeError):
            self.bytes_rejected.count += size_bytes
        elif isinstance(error, (InvalidRecordError, InvalidTimestampError)):
            self.failed_produce.count += 1
