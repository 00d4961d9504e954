"""Validation of record timestamps against a topic's limits."""

import pytest

from streamlog.config import TopicConfig
from streamlog.core.replica.timestamps import timestamp_rejection_reason

NOW_MS = 1_700_000_000_000
CONFIG = TopicConfig(message_timestamp_before_max_ms=5000, message_timestamp_after_max_ms=1000)


@pytest.mark.parametrize("offset_ms", [0, 1000, -5000])
def test_timestamp_within_the_limits_is_accepted(offset_ms: int) -> None:
    assert timestamp_rejection_reason(NOW_MS + offset_ms, NOW_MS, CONFIG) is None


@pytest.mark.parametrize(
    ("offset_ms", "expected"),
    [
        (1001, "is 1001 ms in the future; the limit is 1000 ms (message.timestamp.after.max.ms)"),
        (-5001, "is 5001 ms in the past; the limit is 5000 ms (message.timestamp.before.max.ms)"),
    ],
)
def test_timestamp_beyond_the_limits_is_rejected(offset_ms: int, expected: str) -> None:
    assert (
        timestamp_rejection_reason(NOW_MS + offset_ms, NOW_MS, CONFIG)
        == f"timestamp {NOW_MS + offset_ms} {expected}"
    )


def test_any_past_timestamp_is_accepted_by_default() -> None:
    assert timestamp_rejection_reason(0, NOW_MS, TopicConfig()) is None


def test_record_without_a_timestamp_is_accepted() -> None:
    assert timestamp_rejection_reason(-1, NOW_MS, CONFIG) is None
