"""Let Kafka clients write while a test has moved the cluster into the past with time-machine or freezegun.

librdkafka and aiokafka's C extension date a record by the real clock, which is then far in the cluster's future.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from streamlog.config import TopicConfig
from streamlog.runtime.clock import follows_system, real_wall_ms

if TYPE_CHECKING:
    from streamlog.core.cluster.cluster_image import ClusterImage
    from streamlog.runtime.clock import Clock

TOPIC_LIMITS: Final = frozenset({"message.timestamp.after.max.ms", "message.timestamp.before.max.ms"})
BROKER_LIMITS: Final = frozenset(f"log.{option}" for option in TOPIC_LIMITS)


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
