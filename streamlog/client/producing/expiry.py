"""Records that are older than their topic's retention when they are sent: an error if in seconds, else a warning.

Only a timestamp that the caller supplies can be that old. `TopicPlan` validates such timestamps anyway, once for
a record or a column, and compares their age with its `retention_ms` as it does so.
"""

from collections.abc import Callable
from typing import Final

from streamlog import pitfalls
from streamlog.errors import InvalidTimestampError, StreamlogError
from streamlog.errors.wording import plural
from streamlog.runtime.nonblocking import check_may_block
lazy from streamlog.client.producing.topic_plan import TopicPlan
lazy from streamlog.config import TopicConfig

WARNING_NAME: Final = "expired-on-arrival"
FOREVER_MS: Final = 2**63
_SECONDS_MIN: Final = 10**8
"""A date in 1973. Smaller timestamps are more likely to be counters than seconds since the epoch."""
_YEAR_SECONDS: Final = 365 * 86_400


def retention_ms_of(config: TopicConfig) -> int:
    """Return the age beyond which a record's own timestamp makes it expire, or FOREVER_MS."""
    if config.deletes and config.message_timestamp_type == "CreateTime" and config.retention_ms >= 0:
        return config.retention_ms
    return FOREVER_MS


def _in_seconds(now_ms: int) -> range:
    """Return the timestamps that are evidently in seconds."""
    return range(_SECONDS_MIN, now_ms // 1000 + _YEAR_SECONDS + 1)


def describe_expired(count: int, timestamp: int, retention_ms: int, now_ms: int) -> str:
    """Return the message about `count` records, one of which has `timestamp`."""
    return (
        f"{plural(count, 'record')} had already expired when sent, and can be deleted at any time: timestamp "
        f"{timestamp} is {_age(now_ms - timestamp)} old and retention.ms={retention_ms}"
    )


def _age(age_ms: int) -> str:
    for unit, unit_ms in (("day", 86_400_000), ("hour", 3_600_000), ("minute", 60_000), ("second", 1_000)):
        if age_ms >= 2 * unit_ms:
            return plural(age_ms // unit_ms, unit)
    return f"{age_ms} ms"


class ExpiredRecords:
    """One producer's count of expired records. A topic's first is logged at once, and the rest on closing."""

    def __init__(self, current_config: Callable[[str], TopicConfig | None]) -> None:
        """Create the count. `current_config` looks up a topic's options, or returns None if it must not."""
        self.is_expected: Callable[[str, int], bool] = lambda topic, retention_ms: False
        """Whether a topic's expired records need no warning or error. The library's own writers may replace this."""
        self._current_config = current_config
        self._unreported: dict[str, int] = {}

    def add(self, plan: TopicPlan, oldest: int, count: int, column: list[int] | None = None) -> None:
        """Count records whose `oldest` timestamp has expired by the plan's `retention_ms`.

        Without a `column` of their timestamps, all `count` records have that one.

        Raises:
            InvalidTimestampError: One of them is in seconds.
        """
        topic = plan.image.name
        now_ms = plan.wall_ns() // 1_000_000
        if oldest < _in_seconds(now_ms).stop:
            self._reject_seconds(plan, column or [oldest], now_ms)
        if not count:
            return
        is_first = topic not in self._unreported
        if not is_first and column is None:
            self._unreported[topic] += count
            return
        if is_first:
            self._refresh(plan)
        limit_ms = now_ms - plan.retention_ms
        if oldest >= limit_ms:
            return
        if column is not None and max(column) >= limit_ms:
            count = sum(map(limit_ms.__gt__, column))
        if not is_first:
            self._unreported[topic] += count
            return
        self._unreported.setdefault(topic, 0)
        message = describe_expired(count, oldest, plan.retention_ms, now_ms)
        pitfalls.warn(WARNING_NAME, f"topic {topic!r}", message, count=count)

    def _reject_seconds(self, plan: TopicPlan, timestamps: list[int], now_ms: int) -> None:
        timestamp = min(filter(_in_seconds(now_ms).__contains__, timestamps), default=None)
        if timestamp is None:
            return
        self._refresh(plan)
        if now_ms - timestamp > plan.retention_ms:
            raise InvalidTimestampError(
                f"topic {plan.image.name!r}: timestamp {timestamp} is in seconds, so the retention would delete the "
                "record immediately; multiply it by 1000 to get milliseconds",
                topic=plan.image.name,
                timestamp=timestamp,
            )

    def _refresh(self, plan: TopicPlan) -> None:
        """Update a plan's retention, which a new cluster default or another Kafka client may have changed."""
        check_may_block()
        topic = plan.image.name
        try:
            config = self._current_config(topic)
        except StreamlogError:
            config = None  # a warning must not fail the send
        retention_ms = plan.retention_ms if config is None else retention_ms_of(config)
        plan.retention_ms = FOREVER_MS if self.is_expected(topic, retention_ms) else retention_ms

    def report(self) -> None:
        """Add the records that followed each topic's first to the warning's total."""
        unreported, self._unreported = self._unreported, dict.fromkeys(self._unreported, 0)
        for topic, count in unreported.items():
            if count:
                message = f"{plural(count, 'record')} had already expired when sent"
                pitfalls.warn(WARNING_NAME, f"topic {topic!r}", message, count=count)
