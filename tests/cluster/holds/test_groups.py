"""A consumer group, process worker or queue gets every change of a table, unless its hold has grown too large."""

import pytest

from streamlog.backends.local.admin import brokers_of
from streamlog.cluster.holds import held_sizes
from streamlog.core import table_holds
from streamlog.errors import StoreFullError
from tests.cluster.holds.tables import ALL_VERSIONS, lookup
from tests.streams.scenes import warned


def by_run(prices):
    records = []
    prices.cluster.consumer_group("reader", [prices.table]).run(records.append, stop_at_end=True)
    return records


def by_loop(prices):
    with prices.cluster.consumer_group("reader", [prices.table]).consumer(stop_at_end=True) as consumer:
        return list(consumer)


def by_process(prices):
    records = []
    group = prices.cluster.consumer_group("reader", [prices.table])
    prices.cluster.process(
        group, lambda record: records.append(record) or [], to=prices.orders, stop_at_end=True
    )
    return records


def by_queue(prices):
    records = []
    prices.cluster.share_group("reader", [prices.table]).run(records.append, stop_at_end=True)
    return records


READERS = [by_run, by_loop, by_process, by_queue]


def values(records, key):
    return [record.value for record in records if record.key == key]


def rewrite(prices, keys, times):
    with prices.cluster.producer() as producer:
        for version in range(times):
            producer.send_many(prices.table, [(f"row {key}", version) for key in range(keys)])
    prices.seal()


@pytest.mark.parametrize("read", READERS)
def test_every_change_is_read(prices, read):
    prices.seal()
    read(prices)
    prices.change()
    prices.wait("6d")
    prices.reopen()
    records = read(prices)
    assert (values(records, "edited"), values(records, "deleted"), warned()) == (ALL_VERSIONS, [1, None], {})


@pytest.mark.parametrize("read", READERS)
def test_hold_on_too_many_replaced_rows_ends_until_the_next_commit(prices, read, monkeypatch):
    monkeypatch.setattr(table_holds, "REPLACED_BYTES_MAX", 1_000)
    prices.seal()
    read(prices)
    prices.change()
    rewrite(prices, keys=50, times=100)
    prices.wait()
    assert (prices.kept, list(warned())) == ({"tombstones"}, ["records-missed"])
    prices.reopen()
    records = read(prices)
    assert (values(records, "edited"), values(records, "deleted")) == ([3], [None])
    assert list(warned()) == ["records-missed"]
    prices.change()
    prices.wait()
    assert (values(read(prices), "edited"), warned()) == (ALL_VERSIONS, {})


@pytest.mark.parametrize("keys_max", [100, 10**6])
@pytest.mark.parametrize(
    ("read", "bytes_max", "times"), [(by_run, 1 << 30, 20), (by_run, 1_000, 6), (lookup, 1_000, 20)]
)
def test_hold_lasts_below_either_limit_and_for_a_join(prices, monkeypatch, read, bytes_max, times, keys_max):
    monkeypatch.setattr(table_holds, "REPLACED_BYTES_MAX", bytes_max)
    monkeypatch.setattr(held_sizes, "KEYS_MAX", keys_max)
    prices.seal()
    read(prices)
    prices.change()
    rewrite(prices, keys=2_000, times=times)
    prices.wait()
    assert (prices.kept, warned()) == ({"tombstones", "versions"}, {})


def test_only_the_group_that_is_far_behind_loses_its_hold(prices, monkeypatch):
    def read_other():
        records = []
        prices.cluster.consumer_group("other", [prices.table]).run(records.append, stop_at_end=True)
        return records

    monkeypatch.setattr(table_holds, "REPLACED_BYTES_MAX", 1_000)
    prices.seal()
    by_run(prices)
    prices.cluster.clean()
    rewrite(prices, keys=50, times=100)
    read_other()
    prices.change()
    prices.wait()
    assert "group 'reader'" in warned()["records-missed"]
    assert (prices.stored("row 0"), values(read_other(), "edited"), warned()) == ([99], ALL_VERSIONS, {})


def test_hold_ends_when_the_store_is_full(prices):
    prices.reopen(disk_bytes_max=4 << 20)
    brokers_of(prices.cluster).housekeeping.stop()
    blobs = prices.cluster.declare_topic("blobs", key=int, value=bytes, table=True, partitions=2)
    group = prices.cluster.consumer_group("reader", [blobs])
    blobs.write(b"", key=0)
    group.run(lambda record: None, stop_at_end=True)
    with pytest.raises(StoreFullError):
        for number in range(1_000):
            blobs.write(bytes(20_000), key=number % 40)
    prices.reopen(disk_bytes_max=4 << 20)
    prices.cluster.clean()
    assert list(warned()) == ["records-missed"]
    prices.cluster.topic("blobs").write(b"", key=b"0")
