"""`update` and `process` lose no change."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace

import pytest

from streamlog import DELETE, Topic, aio
from streamlog.client.producing.committer import Committer
from streamlog.client.topics.row_update import RowUpdate
from streamlog.errors import IllegalStateError
from tests.laws.cells import cells
from tests.laws.rivals import (
    KEY,
    RIVALS,
    before_next_call,
    declare,
    in_a_directory,
    increment,
    update_in_a_task,
)
from tests.support.open_transactions import OtherTransaction

SELECTED_ON_KAFKA = ["test_transaction_that_misses_its_own_record_is_aborted"]


# The method before which it happens. Only the leader can notice what happens just before the batch is sent.
STAGES = {"in_function": (RowUpdate, "propose"), "before_sending": (Committer, "commit")}


@cells(
    rival=RIVALS,
    stage=STAGES,
    policy={"compact": "compact", "delete": "delete"},
    where=in_a_directory,
    sample=44,
)
def test_update_overwrites_only_what_it_has_seen(cluster, rival, stage, policy, monkeypatch):
    interfere, expected = rival
    table = declare(cluster, cleanup_policy=policy)
    table.write(10, key=KEY)
    before_next_call(monkeypatch, *stage, lambda: interfere(cluster, table))
    seen = []
    result = table.update(KEY, lambda count: seen.append(count) or count + 1, default=0)
    assert seen == expected
    assert result == table.get(KEY) == expected[-1] + 1
    assert not any(record.headers for record in table.read())


@cells(
    stage={"before": (RowUpdate, "advance"), **STAGES},
    commits={"commit": True, "abort": False},
    memory={"in_memory": "512", "scanned": "0"},
    where=in_a_directory,
    sample=12,
)
def test_update_waits_for_a_transaction_on_its_key(cluster, stage, commits, memory, monkeypatch):
    monkeypatch.setenv("STREAMLOG_TABLE_MEMORY_MB", memory)
    table = declare(cluster)
    table.write(10, key=KEY)
    with OtherTransaction(cluster) as other:
        before_next_call(monkeypatch, *stage, lambda: other.send(table, 20, KEY))
        before_next_call(monkeypatch, RowUpdate, "pause", lambda: other.end(commits))
        assert table.update(KEY, increment) == table.get(KEY) == (21 if commits else 11)


def in_threads(cluster, count):
    table = declare(cluster)
    with ThreadPoolExecutor(6) as pool:
        return list(pool.map(lambda _: table.update(KEY, increment, default=0), range(count)))


def in_tasks(cluster, count):
    async def add(old):
        calls.append(old)
        await asyncio.sleep(0)
        return old + 1

    async def main():
        async with aio.open(":memory:") as own:
            table = await declare(own)
            return await asyncio.gather(*(table.update(KEY, add, default=0) for _ in range(count)))

    calls = []
    results = asyncio.run(main())
    assert len(calls) < 4 * count
    return results


@cells(
    callers={"threads": in_threads, "tasks": in_tasks},
    where=lambda callers, backend: backend == "owner" or (callers, backend) == ("threads", "guest"),
)
def test_each_caller_gets_another_count(cluster, callers):
    assert sorted(callers(cluster, 150)) == list(range(1, 151))


SENDS = {
    "send": lambda producer, table, key, value: producer.send(table, value, key=key),
    "flushed": lambda producer, table, key, value: producer.send(table, value, key=key).result(),
    "send_many": lambda producer, table, key, value: producer.send_many(table, [(key, value)]),
    "by_name": lambda producer, table, key, value: producer.send(table.name, b"%d" % value, b"%d" % key),
}


@cells(send=SENDS)
def test_transaction_that_misses_its_own_record_is_aborted(cluster, send):
    table = declare(cluster)
    with cluster.producer(transactional_id="own") as producer:
        for _ in range(2):
            with producer.transaction():  # this follows the error's advice
                rows = {}
                for key in 1, 2, 1:
                    rows[key] = (rows[key] if key in rows else table.get(key, 0)) + 1
                    send(producer, table, key, rows[key])
                table.get(1)
        with pytest.raises(IllegalStateError, match=r"b'1'.*in a dict"), producer.transaction():
            for key in 1, 2, 1:
                send(producer, table, key, table.get(key, 0) + 1)
    assert dict(table.items()) == {1: 4, 2: 2}


@cells(
    workers={"1_worker": 1, "3_workers": 3},
    row_of={"same_key": lambda key: key, "derived_key": lambda key: key + 100, "one_row": lambda key: KEY},
    partitions={"1_partition": 1, "3_partitions": 3},
    where=in_a_directory,
    sample=12,
)
def test_process_counts_exactly(cluster, workers, row_of, partitions):
    def count(sale):
        return row_of(sale.key), table.get(row_of(sale.key), 0) + sale.value

    table = declare(cluster, partitions=partitions)
    sales = cluster.declare_topic("sales", key=int, value=int, partitions=4)
    with cluster.producer() as producer:
        producer.send_many(sales, [(number % 8, 1) for number in range(200)])
    group = cluster.consumer_group("count", [sales], max_poll_records=5)
    cluster.process(group, count, to=table, workers=workers, stop_at_end=True)
    assert sum(total for _, total in table.items()) == 200


@dataclass
class Old:
    price: int


@dataclass
class New:
    price: int
    operator: str | None = None


def edit_with_write(cluster, table, cls):
    table.write(cls(table.get(KEY).price + 1), key=KEY)


def edit_in_process(cluster, table, cls):
    edits = cluster.declare_topic("edits", key=int, value=int, partitions=2)
    edits.write(1, key=KEY)
    group = cluster.consumer_group("edit", [edits])
    cluster.process(group, lambda edit: cls(table.get(KEY).price + 1), to=table, stop_at_end=True)


EDITS = {
    "write": edit_with_write,
    "process": edit_in_process,
    "blind_write": lambda cluster, table, cls: table.write(cls(2), key=KEY),
    "update": lambda cluster, table, cls: table.update(KEY, lambda row: cls(row.price + 1)),
}


@cells(
    edit=EDITS,
    order={"field_added": (Old, New), "field_removed": (New, Old)},
    operator={"value": "city", "default": None},
    where=in_a_directory,
    sample=16,
)
def test_field_of_another_release_is_kept_unless_the_row_is_replaced(cluster, edit, order, operator):
    tables = {cls: declare(cluster, cls) for cls in order}
    tables[New].write(New(1, operator), key=KEY)
    edit(cluster, tables[Old], Old)
    is_kept = edit is EDITS["update"] or (edit is edit_in_process and order == (Old, New))
    assert tables[New].get(KEY) == New(2, operator if is_kept else None)


def test_process_keeps_a_field_that_was_added_to_its_class(cluster):
    declare(cluster, Old)
    table = declare(cluster, New)
    table.write(New(1, "city"), key=KEY)
    edit_in_process(cluster, table, lambda price: replace(table.get(KEY), price=price))
    assert table.get(KEY) == New(2, "city")


@cells(retention={"unlimited": -1, "limited": "1d"}, where=in_a_directory)
def test_unchanged_row_is_written_only_to_renew_it(cluster, retention):
    table = declare(cluster, retention_ms=retention)
    assert table.update(KEY, lambda holder: holder, default=1) == 1
    assert table.update(KEY, lambda holder: holder or 2) == 1
    assert table.update(KEY, lambda holder: holder or 2, renew=False) == 1
    assert [record.value for record in table.read()] == [1]
    assert table.update(KEY, lambda holder: holder or 2, renew=True) == 1
    assert len(list(table.read())) == (1 if retention == -1 else 2)
    assert table.update(KEY, increment) == 2


@cells(where=in_a_directory)
def test_expired_row_is_replaced_by_an_equal_one(cluster):
    table = declare(cluster)
    table.write(1, key=KEY, timestamp=1_600_000_000_000)
    table.alter_config(cleanup_policy="compact,delete", retention_ms="1d")
    assert table.update(KEY, increment, default=0) == 1
    assert table.get(KEY) == 1


@cells(
    renew={"keep": False, "renew": True},
    step={"unchanged": 0, "changed": 1},
    update={"blocking": Topic.update, "asyncio": update_in_a_task},
    partitions={"same_partition": 2, "moved": 5},
    where=in_a_directory,
    sample=12,
)
def test_renew_decides_when_a_row_expires(cluster, renew, step, update, partitions):
    table = declare(cluster, retention_ms="1d")
    now_ms = table.write(0, key=8).timestamp
    table.write(10, key=KEY, timestamp=now_ms - 7_200_000)
    if partitions > 2:
        table.add_partitions(partitions)
    for count in 1, 2:
        assert update(table, KEY, lambda old: old + step, renew=renew) == table.get(KEY) == 10 + count * step
    timestamps = [record.timestamp for record in table.read(key=KEY)]
    assert len(timestamps) == (3 if renew or step else 1)
    assert renew or max(timestamps) == now_ms - 7_200_000 + (step and partitions > 2)
    table.alter_config(retention_ms="1h")
    assert (KEY in table) == renew


@cells(where=in_a_directory)
def test_new_row_and_tombstone_get_the_current_time_without_renewal(cluster):
    table = declare(cluster)
    table.write(10, key=KEY, timestamp=1_600_000_000_000)
    table.write(10, key=8, timestamp=1_600_000_000_000)
    now_ms = table.write(0, key=9).timestamp
    table.update(8, lambda _: DELETE, renew=False)
    table.alter_config(cleanup_policy="compact,delete", retention_ms="1d")
    assert table.update(KEY, increment, default=0, renew=False) == table.get(KEY) == 1
    assert next(table.read(key=8, last=1)).timestamp >= now_ms
