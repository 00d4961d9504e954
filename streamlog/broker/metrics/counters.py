"""The counters that brokers, fetchers and the controller update as they work.

Each event costs one addition. Counting never fails a turn and never causes a write. The cluster reads the
counters when a snapshot of the metrics is taken; see `cluster.metrics`.
"""

from collections.abc import Callable, Iterator, Sequence
from typing import Any, Final

from streamlog.broker.requests.api import CoordinatorRequest, Produce
from streamlog.core.cluster.cluster_image import (
    ClusterImage,
    ControllerElected,
    PartitionImage,
    PartitionsChanged,
    is_own_topic,
)
from streamlog.errors import RecordTooLargeError
from streamlog.errors.wording import plural
from streamlog.metrics import Histogram, Meter, Reading, Timer, WindowedRate
lazy from streamlog.broker.metrics.events import IsUnclean
lazy from streamlog.broker.turns.turn import Pending, Turn
lazy from streamlog.runtime.activity import EventLog
lazy from streamlog.runtime.clock import Clock

REQUEST: Final = "kafka.network:type=RequestMetrics,name="
GROUPS: Final = "kafka.server:type=group-coordinator-metrics"

_KAFKA_NAMES: Final = {
    # Request class name -> Kafka's request name. Requests that are not listed have no Kafka equivalent.
    "Produce": "Produce",
    "Commit": "Produce",
    "DeleteRecords": "DeleteRecords",
    "CreateTopic": "CreateTopics",
    "DeleteTopic": "DeleteTopics",
    "CreatePartitions": "CreatePartitions",
    "AlterTopicConfig": "IncrementalAlterConfigs",
    "JoinGroup": "JoinGroup",
    "SyncGroup": "SyncGroup",
    "Heartbeat": "Heartbeat",
    "ConsumerGroupHeartbeat": "ConsumerGroupHeartbeat",
    "ShareGroupHeartbeat": "ShareGroupHeartbeat",
    "ShareFetch": "ShareFetch",
    "LeaveGroup": "LeaveGroup",
    "OffsetCommit": "OffsetCommit",
    "OffsetDelete": "OffsetDelete",
    "DeleteGroup": "DeleteGroups",
    "InitProducerId": "InitProducerId",
    "AddPartitions": "AddPartitionsToTxn",
    "TxnOffsetCommit": "TxnOffsetCommit",
    "EndTxn": "EndTxn",
    "WriteMarkers": "WriteTxnMarkers",
    "FollowerFetch": "FetchFollower",
    "AlterPartition": "AlterPartition",
    "AlterBrokerConfig": "IncrementalAlterConfigs",
    "ElectLeaders": "ElectLeaders",
    "Reassign": "AlterPartitionReassignments",
    "RenewLease": "BrokerHeartbeat",
    "RegisterBroker": "BrokerRegistration",
}
REQUEST_NAMES: Final = tuple(dict.fromkeys((*_KAFKA_NAMES.values(), "FetchConsumer")))
"""The names under which `RequestTimes` reports requests."""


class RequestMeters:
    """The count, latencies and errors of one request type."""

    __slots__ = ("clock_ns", "errors", "requests", "times")

    def __init__(self, clock: Clock, start_ms: int | None = None) -> None:
        """Create the meters. Their mean rates count from `start_ms`, which defaults to the current time."""
        start_ms = clock.monotonic_ms() if start_ms is None else start_ms
        self.clock_ns: Callable[[], int] = clock.monotonic_ns
        self.requests = Meter(start_ms)
        self.times = Histogram()
        self.errors: dict[str, Meter] = {"NONE": Meter(start_ms)}

    def took(self, us: int) -> None:
        self.times.update(us / 1_000)

    def failed(self, error: BaseException | None, count: int = 1) -> None:
        """Count responses by error. None is counted as Kafka's NONE."""
        name = "NONE" if error is None else error_name(type(error))
        meter = self.errors.get(name)
        if meter is None:
            meter = self.errors.setdefault(name, Meter(self.clock_ns() // 1_000_000))
        meter.count += count


class RequestTimes:
    """The request metrics of one cluster, shared by all of its request handlers."""

    def __init__(self, clock: Clock) -> None:
        self._clock = clock
        self._clock_ns = clock.monotonic_ns
        self._start_ms = clock.monotonic_ms()
        self._by_type: dict[type, RequestMeters] = {}
        self._by_name: dict[str, RequestMeters] = {}
        self.fetches = self._named("FetchConsumer")
        self.follower_fetches = self._named("FetchFollower")
        # Kafka reports fetch times separately for consumers and followers, but fetch errors together.
        self.follower_fetches.errors = self.fetches.errors
        self.remote = Histogram()
        self.produced = self._named("Produce")
        self.written = self.produced.errors["NONE"]

    def _named(self, name: str) -> RequestMeters:
        """Return the meters for a Kafka request name. They are created on first use, to keep opening fast."""
        return self._by_name.get(name) or self._by_name.setdefault(
            name, RequestMeters(self._clock, self._start_ms)
        )

    def count(self, pending: Pending) -> None:
        """Count a request that has just been answered."""
        request: Any = pending.request
        value = pending.reply
        meters = self._by_type.get(type(request))
        if meters is None:
            kind = type(request.event if isinstance(request, CoordinatorRequest) else request)
            meters = self._by_type.get(kind) or self._meters_of(kind)
            if meters is None:
                return
        took_us = self._clock_ns() // 1_000 - pending.posted_us
        pending.took_us = took_us
        meters.times.update(took_us / 1_000)
        if type(value) is list:
            for answer in value:
                if answer.error is None:
                    meters.errors["NONE"].count += 1
                else:
                    meters.failed(answer.error)
        elif type(request) is Produce:
            meters.failed(pending.error, len(request.entries))
        else:
            errors = getattr(value, "errors", None)
            if errors:
                for error in errors.values():
                    meters.failed(error)
            elif pending.error is None:
                meters.errors["NONE"].count += 1
            else:
                meters.failed(pending.error)

    def _meters_of(self, kind: type) -> RequestMeters | None:
        """Return the meters for a request type, or None if it has no Kafka equivalent."""
        name = _KAFKA_NAMES.get(kind.__name__)
        return None if name is None else self._by_type.setdefault(kind, self._named(name))

    def replicated(self, parked_ns: int) -> None:
        """Record the time that a Produce has waited for followers since `parked_ns`."""
        self.remote.update((self._clock_ns() - parked_ns) / 1_000_000)

    def read(self, now_ms: int) -> Iterator[Reading]:
        yield f"{REQUEST}RemoteTimeMs,request=Produce", self.remote.read(now_ms)
        for name in REQUEST_NAMES:
            meters = self._named(name)
            meters.requests.count = meters.times.count  # every request is timed
            yield f"{REQUEST}RequestsPerSec,request={name}", meters.requests.read(now_ms)
            yield f"{REQUEST}TotalTimeMs,request={name}", meters.times.read(now_ms)
            if name == "FetchFollower":
                continue
            api = "Fetch" if name == "FetchConsumer" else name
            for error, meter in sorted(meters.errors.copy().items()):
                yield f"{REQUEST}ErrorsPerSec,request={api},error={error}", meter.read(now_ms)


class GroupCounters:
    """Counters of group events, updated at the end of each turn."""

    def __init__(self, now_ms: int, events: EventLog) -> None:
        self._events = events
        self.offsets = {"commit": 0, "expiration": 0, "deletion": 0}
        """The number of offsets, by kind of change."""
        self.rebalances = 0
        self._rates = {
            name: WindowedRate(now_ms)
            for name in ("offset-commit", "offset-expiration", "offset-deletion", "group-completed-rebalance")
        }

    def rebalanced(self, group_id: str, members: int) -> None:
        """Record a completed rebalance. As in Kafka, the metric omits those that leave a group empty."""
        self.rebalances += members > 0
        outcome = f"rebalanced to {plural(members, 'member')}" if members else "has no more members"
        self._events.add("rebalance", f"group {group_id} {outcome}", group=group_id)

    def read(self, now_ms: int) -> Iterator[Reading]:
        totals = (*self.offsets.values(), self.rebalances)
        for (name, rate), total in zip(self._rates.items(), totals, strict=True):
            yield GROUPS, {f"{name}-count": total, f"{name}-rate": rate.read(total, now_ms)}


def error_name(kind: type[BaseException]) -> str:
    """Return Kafka's name for an error: UnknownTopicOrPartitionError -> UNKNOWN_TOPIC_OR_PARTITION."""
    known = _ERROR_NAMES.get(kind)
    if known is None:
        if issubclass(kind, RecordTooLargeError):
            known = "MESSAGE_TOO_LARGE"
        else:
            stem = kind.__name__.removesuffix("Error")
            known = "".join("_" + c if c.isupper() else c.upper() for c in stem).lstrip("_")
        _ERROR_NAMES[kind] = known
    return known


_ERROR_NAMES: dict[type[BaseException], str] = {}


class BrokerCounts:
    """The counters that one broker updates in its turns."""

    __slots__ = ("isr_expands", "isr_failures", "isr_shrinks")

    def __init__(self) -> None:
        self.isr_shrinks = 0
        self.isr_expands = 0
        self.isr_failures = 0


class FetcherCounts:
    """The counters that one fetcher updates under its lock."""

    __slots__ = ("bytes", "requests")

    def __init__(self) -> None:
        self.requests = 0
        self.bytes = 0


class ControllerCounts:
    """The controller's counters, updated in the metadata log's turns."""

    def __init__(self, clock: Clock) -> None:
        now_ms = clock.monotonic_ms()
        self._clock_us = clock.monotonic_us
        self.elections = Timer(now_ms)
        self.unclean_elections = Meter(now_ms)
        self.elr_elections = Meter(now_ms)
        self.controllers = 0
        self.timeouts = 0
        self.queue_times = Histogram()
        self.processing_times = Histogram()

    def applying(
        self, image: ClusterImage, records: Sequence[Any], turn: Turn, is_unclean: IsUnclean
    ) -> None:
        """Count records just before they change the image. Records that are already applied add nothing."""
        elected = False
        for record in records:
            if isinstance(record, ControllerElected):
                self.controllers += record.controller_epoch > image.controller_epoch
            elif isinstance(record, PartitionsChanged):
                for change in record.changes:
                    topic = image.topics.get(change.name)
                    if (
                        topic is not None
                        and change.number < len(topic.partitions)
                        and not is_own_topic(topic.name)
                    ):
                        elected |= self._elected(
                            topic.partitions[change.number], change.partition, is_unclean
                        )
        if elected:
            posted = [pending.posted_us for pending, _, _ in turn.replies if pending.posted_us]
            took_us = self._clock_us() - posted[0] if posted else 0
            self.elections.update(took_us / 1_000)

    def _elected(self, before: PartitionImage, after: PartitionImage, is_unclean: IsUnclean) -> bool:
        if after.leader < 0 or after.leader == before.leader:
            return False
        self.unclean_elections.count += is_unclean(before, after.leader)
        self.elr_elections.count += after.leader in before.elr
        return True

    def finished(self, turn: Turn) -> None:
        """Record the queue times and the processing time of a finished metadata log turn."""
        for pending, _, _ in turn.replies:
            if pending.posted_us:
                self.queue_times.update(max(0.0, turn.now_ms - pending.posted_us / 1_000))
        self.processing_times.update(max(0.0, self._clock_us() / 1_000 - turn.now_ms))
