"""A tombstone stays while it hides a row in another partition."""

import pytest

import streamlog


@pytest.mark.parametrize("options", [{}, {"delete_retention_ms": 0}])
def test_deleted_rows_stay_deleted_after_partitions_are_added(prices, options):
    keys = [f"item-{number}" for number in range(20)]
    prices.table.alter_config(min_compaction_lag_ms=0, **options)
    before = {key: prices.table.write(1, key=key).partition for key in keys}
    prices.table.add_partitions(5)
    prices.clock.advance(1)
    moved = {key for key in keys if prices.table.write(None, key=key).partition != before[key]}
    assert sum(partition.high_watermark for partition in prices.table.partitions) == 2 * len(keys)
    prices.seal()
    prices.wait()
    prices.cluster.close()
    streamlog.vacuum(prices.path)
    prices.reopen()
    assert not dict(prices.table.items()).keys() & set(keys)
    assert {key for key in keys if prices.stored(key)} == moved
    assert 0 < len(moved) < len(keys)


@pytest.mark.parametrize(
    ("others", "remaining"),
    [
        ([(7, 10)], {7, None}),
        ([(7, 20)], {7, None}),
        ([(7, 30)], {7}),
        ([(7, 10), (None, 15)], set()),
        ([(7, 10), (None, 20)], set()),
        ([(7, 10), (8, 30)], {8}),
    ],
)
def test_only_a_row_that_is_not_newer_keeps_a_tombstone(prices, others, remaining):
    prices.table.write(None, key="a", partition=1, timestamp=20)
    for value, timestamp in others:
        prices.table.write(value, key="a", partition=0, timestamp=timestamp)
    prices.seal()
    prices.wait()
    assert set(prices.stored("a")) == remaining


def test_open_or_aborted_deletion_of_the_older_row_does_not_release_a_tombstone(prices):
    prices.table.alter_config(delete_retention_ms=0)
    prices.table.write(7, key="a", partition=0, timestamp=10)
    prices.table.write(None, key="a", partition=1)
    prices.seal()
    with (
        prices.cluster.producer(transactional_id="t") as producer,
        pytest.raises(KeyError),
        producer.transaction(),
    ):
        producer.send(prices.table, None, key="a", partition=0).result()
        prices.wait(0)
        raise KeyError
    prices.wait(0)
    assert prices.table.get("a") is None
