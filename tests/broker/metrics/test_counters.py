"""How brokers count requests. The reported values are tested in tests/spec/test_metrics.py."""

import pytest

from streamlog import errors
from streamlog.broker.metrics.counters import RequestTimes, error_name
from streamlog.broker.requests.api import CoordinatorRequest, CreateTopic, Produce
from streamlog.broker.turns.pending import Pending
from streamlog.core.group.group_events import Heartbeat
from streamlog.runtime.clock import ManualClock


@pytest.mark.parametrize(
    ("kind", "name"),
    [
        (errors.UnknownTopicOrPartitionError, "UNKNOWN_TOPIC_OR_PARTITION"),
        (errors.RecordTooLargeError, "MESSAGE_TOO_LARGE"),
        (errors.RebalanceInProgressError, "REBALANCE_IN_PROGRESS"),
        (errors.UnknownMemberIdError, "UNKNOWN_MEMBER_ID"),
    ],
)
def test_errors_use_kafka_error_names(kind: type[Exception], name: str) -> None:
    assert error_name(kind) == error_name(kind) == name


def test_request_time_is_measured_from_posting_to_the_end_of_its_turn() -> None:
    clock = ManualClock(1_000)
    times = RequestTimes(clock)
    pending = Pending(Produce([]))
    pending.posted_us = clock.monotonic_us()
    other = Pending(CreateTopic("t"))
    other.posted_us = pending.posted_us
    clock.advance(7)
    pending.reply, other.error = [], errors.InvalidTopicError("t")
    for answered in (pending, other, Pending(object())):
        times.count(answered)
    read = dict(times.read(clock.monotonic_ms()))
    prefix = "kafka.network:type=RequestMetrics,name="
    assert pending.took_us == 7_000
    assert read[prefix + "TotalTimeMs,request=Produce"]["Max"] == 7
    assert read[prefix + "RequestsPerSec,request=CreateTopics"]["Count"] == 1
    assert read[prefix + "ErrorsPerSec,request=CreateTopics,error=INVALID_TOPIC"]["Count"] == 1
    assert read[prefix + "ErrorsPerSec,request=CreateTopics,error=NONE"]["Count"] == 0
    assert read[prefix + "RequestsPerSec,request=JoinGroup"]["Count"] == 0


class ShareGroupRequest(CoordinatorRequest, frozen=True):
    """An event for a kind of coordinator that the counters do not know."""


def test_events_of_every_kind_of_coordinator_are_measured() -> None:
    clock = ManualClock(1_000)
    times = RequestTimes(clock)
    pending = Pending(ShareGroupRequest("g", Heartbeat(token=1, member_id="m", generation=1)))
    pending.posted_us = clock.monotonic_us()
    times.count(pending)
    assert (
        dict(times.read(1_000))["kafka.network:type=RequestMetrics,name=RequestsPerSec,request=Heartbeat"][
            "Count"
        ]
        == 1
    )
