"""The warnings for a test that has moved the cluster's clock, while its application still reads the system's."""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final, NamedTuple
from weakref import WeakKeyDictionary

from streamlog import pitfalls
from streamlog.runtime.clock import applications_wall_ms

if TYPE_CHECKING:
    from streamlog.runtime.clock import Clock

WARNING: Final = "test-clock-ahead"
BATCHES_MAX: Final = 1_000
NEW_MS: Final = 60_000
"""A timestamp that is further than this from the system's time was chosen on purpose."""


class _Arrival(NamedTuple):
    offset: int
    timestamp: int
    cluster_ms: int


_arrivals: Final[WeakKeyDictionary[Clock, dict[tuple[str, int], deque[_Arrival]]]] = WeakKeyDictionary()
"""The batches that Kafka clients have dated by the system's clock, by topic ID and partition."""


def ahead_ms(clock: Clock) -> int:
    """Return how far a test has moved a `MovingClock` ahead. It is 0 for any other clock."""
    return max(0, getattr(clock, "wall_ahead_ms", 0))


def check_due_time(clock: Clock, queue: str, due_ms: int) -> None:
    """Warn if a job's time is in the future for the caller, and in the past for the cluster."""
    if ahead_ms(clock) and applications_wall_ms() < due_ms <= clock.wall_ms():
        message = (
            "a job that is scheduled for the future runs immediately, because the test has moved the cluster's "
            f"clock {ahead_ms(clock) / 1000:,.0f} s ahead of datetime.now()"
        )
        pitfalls.warn(WARNING, f"share group {queue!r}", message, count=0)


def note_arrival(clock: Clock, topic_id: str, partition: int, offset: int, timestamp: int) -> None:
    """Note a batch that a Kafka client has written while the clock is ahead."""
    now_ms = clock.wall_ms()
    if abs(now_ms - ahead_ms(clock) - timestamp) < min(NEW_MS, now_ms - timestamp):
        batches = _arrivals.setdefault(clock, {}).setdefault((topic_id, partition), deque(maxlen=BATCHES_MAX))
        batches.append(_Arrival(offset, timestamp, now_ms))


def check_expiry(
    clock: Clock, topic: str, topic_id: str, partition: int, deleted: range, retention_ms: int
) -> None:
    """Warn if retention deletes a batch that it would keep if the client had used the cluster's clock."""
    if not ahead_ms(clock) or retention_ms < 0:
        return
    limit_ms = clock.wall_ms() - retention_ms
    for batch in tuple(_arrivals.get(clock, {}).get((topic_id, partition), ())):
        if batch.offset in deleted and batch.timestamp < limit_ms <= batch.cluster_ms:
            message = (
                f"retention deletes the new record {batch.offset} of {topic}-{partition}, because a Kafka client "
                "dated it by the system's clock after the test had moved the cluster's ahead"
            )
            remedy = (
                "Send it with the timestamp streamlog_clock.wall_ms(), or give the topic "
                'message_timestamp_type="LogAppendTime"'
            )
            pitfalls.warn(WARNING, f"topic {topic!r}", message, count=0, remedy=remedy)
            return
