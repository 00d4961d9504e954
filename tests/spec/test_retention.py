"""Kafka's retention rules, applied to batches instead of segments."""

from collections.abc import Sequence

import pytest

from streamlog.storage import retention
from streamlog.storage.env import Environment
from tests.storage.builders import OwnedLog, seal, sized


def plan(
    owned: OwnedLog, now_ms: int = 0, retention_ms: int = -1, retention_bytes: int = -1, **changes: int
) -> int:
    checkpoint = owned.checkpoint
    with owned.environment.snapshot() as snapshot:
        return retention.plan_retention(
            retention.iterate_outlines(snapshot, owned.log_id, checkpoint.log_start_offset),
            now_ms=now_ms,
            retention_ms=retention_ms,
            retention_bytes=retention_bytes,
            size_bytes=checkpoint.size_bytes,
            log_start_offset=checkpoint.log_start_offset,
            high_watermark=changes.get("high_watermark", checkpoint.high_watermark),
        )


def log_of(environment: Environment, timestamps: Sequence[int], size_bytes: int = 100) -> OwnedLog:
    owned = OwnedLog(environment)
    for timestamp in timestamps:
        owned.append(sized(size_bytes, timestamp))
    return owned


def test_r1_retention_never_shrinks_the_log_below_retention_bytes(environment: Environment) -> None:
    """Deleting one of three 100-byte batches would leave less than 250 bytes."""
    assert plan(log_of(environment, [0, 0, 0]), retention_bytes=250) == 0


def test_r2_size_retention_deletes_only_the_excess_batch(environment: Environment) -> None:
    """The log start offset moves to the base offset of the second batch."""
    owned = log_of(environment, [0, 0, 0])
    assert plan(owned, retention_bytes=200) == 1
    assert owned.delete_head(1).batches == 1
    assert owned.checkpoint.size_bytes == 200
    assert plan(owned, retention_bytes=200) == 1


def test_r3_time_retention_stops_at_the_first_unexpired_batch(environment: Environment) -> None:
    """The third batch has expired, but it is kept because the second has not."""
    assert plan(log_of(environment, [10, 50, 20]), now_ms=100, retention_ms=60) == 1


def test_r4_nothing_above_the_high_watermark_is_deleted(environment: Environment) -> None:
    owned = log_of(environment, [10, 50, 20])
    assert plan(owned, now_ms=100, retention_ms=60, high_watermark=0) == 0
    assert plan(owned, now_ms=100, retention_ms=60, high_watermark=1) == 1


def test_r5_future_timestamp_retains_its_batch_and_all_later_batches(environment: Environment) -> None:
    """They are kept until `now > timestamp + retention.ms`."""
    day = 86_400_000
    owned = log_of(environment, [0, 2 * day, 0, 0])
    assert plan(owned, now_ms=day + 1, retention_ms=day) == 1
    assert plan(owned, now_ms=3 * day, retention_ms=day) == 1
    assert plan(owned, now_ms=3 * day + 1, retention_ms=day) == 4


@pytest.mark.parametrize(("now_ms", "start"), [(69, 0), (70, 0), (71, 1)])
def test_batch_is_deleted_only_when_its_age_exceeds_retention_ms(
    environment: Environment, now_ms: int, start: int
) -> None:
    """The age is `now - largestTimestamp`, based on record timestamps and not on file times."""
    assert plan(log_of(environment, [10, 1000]), now_ms=now_ms, retention_ms=60) == start


def test_age_of_a_batch_is_based_on_its_largest_timestamp(environment: Environment) -> None:
    owned = OwnedLog(environment)
    owned.append((None, b"v", 500), (None, b"v", 10))
    assert plan(owned, now_ms=561, retention_ms=60) == 2
    assert plan(owned, now_ms=560, retention_ms=60) == 0


def test_newest_batch_can_be_deleted(environment: Environment) -> None:
    """Kafka can also delete the active segment, after rolling it."""
    owned = log_of(environment, [10, 20])
    assert plan(owned, now_ms=1000, retention_ms=60) == 2
    owned.delete_head(2)
    assert owned.headers() == []
    assert owned.append((None, b"v", 5)) == 2


def test_minus_one_disables_retention(environment: Environment) -> None:
    """This applies to both `retention.ms` and `retention.bytes`."""
    assert plan(log_of(environment, [0, 0]), now_ms=1 << 60) == 0


def test_retention_bytes_zero_deletes_everything(environment: Environment) -> None:
    """The oldest batch is deleted while `size - retention.bytes` is at least the size of that batch."""
    assert plan(log_of(environment, [0, 0, 0]), retention_bytes=0) == 3


def test_time_and_size_retention_both_apply(environment: Environment) -> None:
    """As in Kafka's UnifiedLog.deleteOldSegments, time applies first and size applies to the remainder."""
    owned = log_of(environment, [10, 90, 90, 90])
    assert plan(owned, now_ms=100, retention_ms=60, retention_bytes=200) == 2
    assert plan(owned, now_ms=100, retention_ms=60, retention_bytes=300) == 1


def test_retention_counts_from_the_log_start(environment: Environment) -> None:
    """DeleteRecords can move the log start into a batch. Retention later deletes that batch as a whole."""
    owned = OwnedLog(environment)
    owned.append(*[(None, b"v", 10)] * 5)
    owned.append((None, b"v", 90))
    owned.delete_head(3)
    assert owned.checkpoint.log_start_offset == 3
    assert plan(owned, now_ms=100, retention_ms=60) == 5


def test_compact_only_topic_ignores_retention_but_deletes_below_the_log_start(
    environment: Environment,
) -> None:
    owned = log_of(environment, [10, 20])
    assert plan(owned, now_ms=1 << 50, retention_ms=-1, retention_bytes=-1) == 0
    assert owned.delete_head(1).batches == 1


def test_batch_without_timestamps_expires_with_its_predecessors(environment: Environment) -> None:
    """Kafka uses the file time for such a segment. streamlog uses the running maximum timestamp."""
    owned = OwnedLog(environment)
    owned.append(seal("columnar", [(None, b"v", -1)]))
    assert plan(owned, now_ms=1 << 50, retention_ms=60) == 0
    owned = OwnedLog(environment, 8)
    owned.append((None, b"v", 500))
    owned.append((None, b"v", -1))
    assert plan(owned, now_ms=560, retention_ms=60) == 0
    assert plan(owned, now_ms=561, retention_ms=60) == 2


def test_the_plan_reads_no_further_than_the_first_survivor(environment: Environment) -> None:
    owned = log_of(environment, [10, 20, 90, 90, 90])
    with environment.snapshot() as snapshot:
        outlines = iter(list(retention.iterate_outlines(snapshot, owned.log_id)))
    start = retention.plan_retention(
        outlines,
        now_ms=100,
        retention_ms=60,
        retention_bytes=-1,
        size_bytes=500,
        log_start_offset=0,
        high_watermark=5,
    )
    assert (start, len(list(outlines))) == (2, 2)


@pytest.mark.parametrize(
    ("retention_bytes", "high_watermark", "bytes_max", "target"),
    [
        (200, 4, 1 << 20, 2),
        (250, 4, 1 << 20, 1),
        (350, 4, 1 << 20, None),
        (0, 4, 1 << 20, 4),
        (0, 2, 1 << 20, 2),
        (0, 4, 150, 2),  # limited to one deletion slice
        (0, 4, 1, 1),
    ],
)
def test_size_retention_target_during_an_append(
    environment: Environment, retention_bytes: int, high_watermark: int, bytes_max: int, target: int | None
) -> None:
    owned = log_of(environment, [0, 0, 0, 0])
    with environment.snapshot() as snapshot:
        assert (
            retention.size_retention_target(snapshot, 7, 400, retention_bytes, high_watermark, bytes_max)
            == target
        )
    if target:
        owned.delete_head(target)
        assert owned.checkpoint.size_bytes >= retention_bytes
