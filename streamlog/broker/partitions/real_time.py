"""Accept and retain the records that Kafka clients date by the real clock, while a test has moved the cluster's.

| The test uses | Cluster  | `datetime.now()` | Clients in C, such as librdkafka |
|---------------|----------|------------------|----------------------------------|
| `advance`     | is moved | real             | real                             |
| time-machine  | is moved | is moved         | real                             |
| freezegun     | is moved | is moved         | real                             |

Such a record keeps its timestamp. If that is in the cluster's future, it is accepted all the same. If it is in the
cluster's past, retention counts the record's age from its arrival, which is remembered for as long as the clock exists.
"""

from collections.abc import Iterable, Iterator
from typing import Final, NamedTuple
from weakref import WeakKeyDictionary

from msgspec.structs import replace

from streamlog.config import TopicConfig
from streamlog.runtime.clock import applications_wall_ms, follows_system, real_wall_ms
lazy from streamlog.core.cluster.cluster_image import ClusterImage
lazy from streamlog.runtime.clock import Clock
lazy from streamlog.storage.retention import Outline

TOPIC_LIMITS: Final = frozenset({"message.timestamp.after.max.ms", "message.timestamp.before.max.ms"})
BROKER_LIMITS: Final = frozenset(f"log.{option}" for option in TOPIC_LIMITS)
NEW_MS: Final = 60_000
"""A timestamp that is further than this from each client's time was chosen on purpose."""

type LogKey = tuple[str, int]
"""The ID of a topic and the number of a partition."""


class _Arrival(NamedTuple):
    timestamp: int
    cluster_ms: int


_arrivals: Final[WeakKeyDictionary[Clock, dict[LogKey, dict[int, _Arrival]]]] = WeakKeyDictionary()
"""The batches that Kafka clients have dated by an earlier clock, by log and then by next offset."""


def accepted_real_ms(clock: Clock, image: ClusterImage, name: str, config: TopicConfig) -> int | None:
    """Return the real time if a topic accepts timestamps near it, in addition to those that its clock allows."""
    if not follows_system(clock) or _has_own_limit(image, name, config):
        return None
    return real_wall_ms()


def _has_own_limit(image: ClusterImage, name: str, config: TopicConfig) -> bool:
    """Return whether the user has set a limit for timestamps. A stored option counts even if it has its default."""
    defaults = TopicConfig()
    topic = image.topics.get(name)
    return (
        config.message_timestamp_after_max_ms != defaults.message_timestamp_after_max_ms
        or config.message_timestamp_before_max_ms != defaults.message_timestamp_before_max_ms
        or (topic is not None and not TOPIC_LIMITS.isdisjoint(topic.config))
        or not all(map(BROKER_LIMITS.isdisjoint, image.broker_configs.values()))
    )


def earlier_times_ms(clock: Clock) -> tuple[int, ...]:
    """Return the current times of those clients' clocks that are behind the cluster's. Outside tests there are none."""
    if not follows_system(clock):
        return ()
    now_ms = clock.wall_ms()  # read first, so that an equal clock cannot appear to be behind
    times_ms = applications_wall_ms(), real_wall_ms()
    return tuple([time_ms for time_ms in times_ms if time_ms is not None and time_ms < now_ms])


def note_arrival(
    clock: Clock, log: LogKey, next_offset: int, timestamp: int, now_ms: int, client_times_ms: Iterable[int]
) -> None:
    """Remember a new batch if it was dated by one of those clocks. Call this before retention can see the batch."""
    if any(abs(time_ms - timestamp) < min(NEW_MS, now_ms - timestamp) for time_ms in client_times_ms):
        logs = _arrivals.setdefault(clock, {})
        logs.setdefault(log, {})[next_offset] = _Arrival(timestamp, now_ms)


def dated_by_arrival(
    clock: Clock, log: LogKey, log_start_offset: int, outlines: Iterator[Outline]
) -> Iterator[Outline]:
    """Give the remembered batches the time of their arrival, and stop remembering those that were deleted."""
    logs = _arrivals.get(clock, {}) if follows_system(clock) else {}
    if not (arrivals := logs.get(log)):
        return outlines
    for next_offset in list(arrivals):
        if next_offset <= log_start_offset:
            arrivals.pop(next_offset, None)

    def dated(outline: Outline) -> Outline:
        arrival = arrivals.get(outline.next_offset)
        # After a failed write or a truncation, a later batch has the same offsets.
        if arrival is None or outline.newest_timestamp > arrival.timestamp:
            return outline
        return replace(outline, newest_timestamp=arrival.cluster_ms)

    return map(dated, outlines)
