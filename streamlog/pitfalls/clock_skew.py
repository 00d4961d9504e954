"""The warnings for a test in which the cluster's clock is ahead of the application's or of a Kafka client's.

| The test uses | Cluster  | `datetime.now()` | Clients in C, such as librdkafka |
|---------------|----------|------------------|----------------------------------|
| `advance`     | is moved | real             | real                             |
| time-machine  | is moved | is moved         | real                             |
| freezegun     | is moved | is moved         | real                             |
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final, NamedTuple
from weakref import WeakKeyDictionary

from streamlog import pitfalls
from streamlog.runtime.clock import applications_wall_ms, follows_system, real_wall_ms

if TYPE_CHECKING:
    from streamlog.runtime.clock import Clock

WARNING: Final = "test-clock-ahead"
BATCHES_MAX: Final = 1_000
NEW_MS: Final = 60_000
"""A timestamp that is further than this from each client's time was chosen on purpose."""


class _Arrival(NamedTuple):
    offset: int
    timestamp: int
    cluster_ms: int


_arrivals: Final[WeakKeyDictionary[Clock, dict[tuple[str, int], deque[_Arrival]]]] = WeakKeyDictionary()
"""The batches that Kafka clients have dated by an earlier clock, by topic ID and partition."""


def earlier_times_ms(clock: Clock) -> list[int]:
    """Return the current times of those clients' clocks that are behind the cluster's. Outside tests there are none."""
    if not follows_system(clock):
        return []
    now_ms = clock.wall_ms()  # read first, so that an equal clock cannot appear to be behind
    times_ms = applications_wall_ms(), real_wall_ms()
    return [time_ms for time_ms in times_ms if time_ms is not None and time_ms < now_ms]


def check_due_time(clock: Clock, queue: str, due_ms: int) -> None:
    """Warn if a job's time is in the future for the caller, and in the past for the cluster."""
    if not follows_system(clock):
        return
    now_ms = clock.wall_ms()
    callers_ms = applications_wall_ms()
    if callers_ms < due_ms <= now_ms:
        message = (
            "a job that is scheduled for the future runs immediately, because the test has put the cluster's "
            f"clock {(now_ms - callers_ms) / 1000:,.0f} s ahead of datetime.now()"
        )
        pitfalls.warn(WARNING, f"share group {queue!r}", message, count=0)


def note_arrival(clock: Clock, topic_id: str, partition: int, offset: int, timestamp: int) -> None:
    """Note a Kafka client's batch if it was dated by a clock that is behind the cluster's."""
    now_ms = clock.wall_ms()
    if any(abs(time_ms - timestamp) < min(NEW_MS, now_ms - timestamp) for time_ms in earlier_times_ms(clock)):
        batches = _arrivals.setdefault(clock, {}).setdefault((topic_id, partition), deque(maxlen=BATCHES_MAX))
        batches.append(_Arrival(offset, timestamp, now_ms))


def check_expiry(
    clock: Clock, topic: str, topic_id: str, partition: int, deleted: range, retention_ms: int
) -> None:
    """Warn if retention deletes a batch that it would keep if the client had used the cluster's clock."""
    if not follows_system(clock) or retention_ms < 0:
        return
    limit_ms = clock.wall_ms() - retention_ms
    for batch in tuple(_arrivals.get(clock, {}).get((topic_id, partition), ())):
        if batch.offset in deleted and batch.timestamp < limit_ms <= batch.cluster_ms:
            message = (
                f"retention deletes the new record {batch.offset} of {topic}-{partition}, because a Kafka client "
                "dated it by its own clock, which the test had left behind the cluster's"
            )
            remedy = (
                "Send it with the timestamp streamlog_clock.wall_ms(), or give the topic "
                'message_timestamp_type="LogAppendTime"'
            )
            pitfalls.warn(WARNING, f"topic {topic!r}", message, count=0, remedy=remedy)
            return
