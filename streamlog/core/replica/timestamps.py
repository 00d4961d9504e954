"""Check that a record's CreateTime timestamp is within the topic's limits around the broker's clock.

Source: Kafka `LogValidator`; KIP-937 (`message.timestamp.before.max.ms`, `message.timestamp.after.max.ms`).
"""

from streamlog.config import TopicConfig
from streamlog.record import NO_TIMESTAMP


def timestamp_rejection_reason(timestamp: int, now_ms: int, config: TopicConfig) -> str | None:
    """Return the reason why the topic rejects a timestamp, or None if it accepts it.

    `timestamp` and `now_ms` are in milliseconds since the epoch.
    """
    if timestamp == NO_TIMESTAMP:
        return None
    ahead_ms = timestamp - now_ms
    if ahead_ms > config.message_timestamp_after_max_ms:
        option = "after"
        most_ms = config.message_timestamp_after_max_ms
        where = f"{ahead_ms} ms in the future"
    elif -ahead_ms > config.message_timestamp_before_max_ms:
        option = "before"
        most_ms = config.message_timestamp_before_max_ms
        where = f"{-ahead_ms} ms in the past"
    else:
        return None
    return f"timestamp {timestamp} is {where}; the limit is {most_ms} ms (message.timestamp.{option}.max.ms)"
