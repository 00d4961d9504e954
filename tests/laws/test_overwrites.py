"""A row is read with `get` and written back while another writer changes it. The result is right, or is reported."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextvars import Context
from threading import Event

import pytest

import streamlog
from streamlog import Record, aio
from streamlog.client import row_reads
from streamlog.client.groups.row_claims import RowClaims
from streamlog.client.services.internals import runtime_of
from streamlog.client.topics.row_update import RowUpdate
from streamlog.client.topics.topic import records_of
from tests.laws.cells import cells
from tests.laws.rivals import (
    KEY,
    before_next_call,
    compressed_batch,
    in_a_directory,
    partition_of,
    transaction,
)
from tests.support.open_transactions import OtherTransaction

SELECTED_ON_KAFKA = ["test_overwritten_change_is_reported"]


@pytest.fixture(autouse=True)
def reads_never_expire(monkeypatch):
    monkeypatch.setattr(row_reads, "RECENT_MS", 10**9)


def declare(cluster):
    return cluster.declare_topic("counts", key=int, value=int, table=True, partitions=2)


@pytest.fixture
def table(cluster):
    table = declare(cluster)
    table.write(10, key=KEY)
    return table


def process(cluster, table, handler, name="sales", keys=(KEY,), **options):
    inputs = cluster.declare_topic(name, key=int, value=int, partitions=2)
    for key in keys:
        inputs.write(1, key=key)
    cluster.process(cluster.consumer_group(name, [inputs]), handler, to=table, stop_at_end=True, **options)


def other_group(cluster, table):
    process(cluster, table, lambda _: table.get(KEY) + 10, "refunds")


def update(cluster, table):
    table.update(KEY, lambda old: old + 10)


# Something that happens to a row of 10, and the row after that.
RIVALS = {
    "write": (lambda cluster, table: table.write(20, key=KEY), 20),
    "same_result": (lambda cluster, table: table.write(11, key=KEY), 11),
    "update": (update, 20),
    "delete": (lambda cluster, table: table.write(None, key=KEY), 0),
    "group": (other_group, 20),
    "commit": (transaction(True), 20),
    "abort": (transaction(False), 10),
    "unchanged": (lambda cluster, table: table.write(10, key=KEY), 10),
    "other_key": (lambda cluster, table: table.write(20, key=8, partition=partition_of(table)), 10),
}


def interrupted_increment(cluster, table, interfere, seen):
    """Return a function that computes the next count. Another caller interferes after its first read."""

    def incremented(record=None):
        seen.append(table.get(KEY, 0))
        if len(seen) == 1:
            Context().run(interfere, cluster, table)
        return seen[-1] + 1

    return incremented


@cells(rival=RIVALS, memory={"in_memory": "512", "scanned": "0"}, where=in_a_directory)
def test_process_overwrites_only_what_it_has_seen(cluster, table, rival, memory, monkeypatch, warned):
    monkeypatch.setenv("STREAMLOG_TABLE_MEMORY_MB", memory)
    interfere, row = rival
    seen = []
    incremented = interrupted_increment(cluster, table, interfere, seen)
    audit = cluster.declare_topic("audit", key=int, value=int, partitions=2)
    process(cluster, table, lambda _: [incremented(), Record(audit, key=KEY, value=seen[-1])], keys=[KEY] * 2)
    assert table.get(KEY) == row + 2
    assert [record.value for record in audit.read()] == [row, row + 1]
    assert row != 10 or seen == [10, 11]
    assert len(warned.repeats) == (row != 10)
    assert not any(record.headers for record in table.read())


@cells(commits={"commit": True, "abort": False}, where=in_a_directory)
def test_process_waits_for_a_transaction_that_was_open_at_its_read(cluster, table, commits, monkeypatch):
    with OtherTransaction(cluster) as other:
        other.send(table, 20, KEY)
        before_next_call(monkeypatch, RowClaims, "_pause", lambda: other.end(commits))
        process(cluster, table, lambda _: table.get(KEY) + 1)
    assert table.get(KEY) == (21 if commits else 11)


@cells(rival={"update": (update, RowUpdate), "group": (other_group, RowClaims)}, where=in_a_directory)
def test_others_wait_for_the_second_attempt(cluster, table, rival, monkeypatch):
    def incremented(record):
        old = table.get(KEY)
        calls.append(pool.submit(interfere, cluster, table))
        if len(calls) == 1:
            calls[0].result()
        else:
            assert is_waiting.wait(30)
        return old + 1

    interfere, waiter = rival
    calls = []
    is_waiting = Event()
    before_next_call(monkeypatch, waiter, "_pause", is_waiting.set)
    with ThreadPoolExecutor() as pool:
        process(cluster, table, incremented)
    assert len(calls) == 2
    assert table.get(KEY) == 31


def test_second_attempt_waits_for_a_record_just_before_its_claim(cluster, table, monkeypatch):
    seen = []
    with OtherTransaction(cluster) as other:
        before_next_call(monkeypatch, RowClaims, "claim", lambda: other.send(table, 30, KEY))
        before_next_call(monkeypatch, RowClaims, "_pause", lambda: other.end(True))
        process(cluster, table, interrupted_increment(cluster, table, update, seen))
    assert seen == [10, 30]
    assert table.get(KEY) == 31


def test_update_does_not_wait_for_a_later_claim(cluster, table, monkeypatch):
    claims = RowClaims(runtime_of(cluster), lambda: cluster.producer(transactional_id="claims"))
    rows = {records_of(table).rows.overwrites: [Record(table.name, key=b"7", value=b"0")]}
    before_next_call(monkeypatch, RowUpdate, "step", lambda: claims.claim(rows))
    before_next_call(monkeypatch, RowUpdate, "_pause", claims.release)
    update(cluster, table)
    assert claims.ticket is not None
    update(cluster, table)
    assert claims.ticket is None
    assert table.get(KEY) == 30


@pytest.fixture
def no_back_off(monkeypatch):
    monkeypatch.setattr(RowClaims, "back_off", lambda *_: None)


@pytest.mark.usefixtures("no_back_off")
def test_process_outlasts_many_updates_that_began_before_its_claim(cluster, table):
    def incremented(record):
        old = table.get(KEY)
        if updates:
            Context().run(updates.pop().run)
        return old + 1

    with cluster.producer() as producer:
        updates = [
            RowUpdate(cluster, records_of(table), producer, KEY, lambda old: old + 10, 0) for _ in range(20)
        ]
        process(cluster, table, incremented)
    assert not updates
    assert table.get(KEY) == 211


@pytest.mark.usefixtures("no_back_off")
def test_starved_process_logs_and_can_be_stopped(cluster, table, warned):
    def incremented(record):
        old = table.get(KEY)
        Context().run(in_transaction, cluster, table, lambda: old + 10)
        if old == 500:
            group.stop()
        return old + 1

    sales = cluster.declare_topic("sales", key=int, value=int, partitions=2)
    sales.write(1, key=KEY)
    group = cluster.consumer_group("sales", [sales])
    cluster.process(group, incremented, to=table, stop_at_end=True)
    assert table.get(KEY) == 510
    [warning] = warned.take()
    assert "starved" in warning and "'counts'" in warning
    assert len(warned.repeats) == 1

    process(cluster, table, interrupted_increment(cluster, table, update, []), keys=[])
    assert table.get(KEY) == 521


def with_write(cluster, table, compute):
    table.write(compute(), key=KEY)


def in_transaction(cluster, table, compute):
    with cluster.producer(transactional_id="own") as producer, producer.transaction():
        producer.send(table, compute(), key=KEY)


def before_transaction(cluster, table, compute):
    with cluster.producer(transactional_id="own") as producer:
        value = compute()
        with producer.transaction():
            producer.send(table, value, key=KEY)


ROUTES = {
    "write": with_write,
    "transaction": in_transaction,
    "before_transaction": before_transaction,
    "process": process,
    "at_least_once": lambda *arguments: process(*arguments, exactly_once=False),
    "write_in_handler": lambda cluster, table, compute: process(
        cluster, table, lambda _: with_write(cluster, table, compute), exactly_once=False
    ),
}


@cells(
    route=ROUTES,
    rival=RIVALS,
    where=lambda route, rival, backend: rival != "update" if backend == "kafka" else route != "process",
    sample=15,
)
def test_overwritten_change_is_reported(cluster, table, route, rival, warned):
    interfere, row = rival
    route(cluster, table, interrupted_increment(cluster, table, interfere, []))
    assert table.get(KEY) == 11
    assert ["lost-update" in warning for warning in warned.take()] == [True] * (row != 10)


@pytest.mark.parametrize("route", [with_write, in_transaction, before_transaction])
@pytest.mark.parametrize("reads_again", [False, True])
def test_last_read_of_each_of_several_rows_counts(cluster, table, route, reads_again, warned):
    def incremented():
        rows = {key: table.get(key, 0) for key in (KEY, 8, 9)}
        Context().run(update, cluster, table)
        if reads_again:
            rows = {key: table.get(key, 0) for key in rows}
        return rows[KEY] + 1

    route(cluster, table, incremented)
    table.write(30, key=KEY)
    assert ["lost-update" in warning for warning in warned.take()] == [True] * (not reads_again)


def test_cache_that_two_callers_fill_is_not_reported(table):
    assert table.get(8) is None
    Context().run(table.write, 64, 8)
    table.write(64, key=8)


@pytest.mark.parametrize("reason", ["long_ago", "many_other_keys", "read_again", "items", "in"])
def test_write_that_is_unrelated_to_a_read_is_not_reported(table, reason, monkeypatch):
    table.get(KEY)
    Context().run(table.write, 20, KEY)
    if reason == "long_ago":
        monkeypatch.setattr(row_reads, "RECENT_MS", 0)
    elif reason == "in":
        assert KEY in table
        Context().run(table.write, 25, KEY)
    elif reason == "items":
        table.items()
    elif reason == "read_again":
        table.get(KEY)
    else:
        for key in range(100, 200):
            table.get(key)
    table.write(30, key=KEY)


OWN_CHANGES = {
    **{name: RIVALS[name][0] for name in ("write", "update", "group", "commit")},
    "transaction": lambda cluster, table: in_transaction(cluster, table, lambda: 20),
    "producer": compressed_batch,
    "other_handle": lambda cluster, table: declare(cluster).write(20, key=KEY),
}


@cells(change=OWN_CHANGES, where=in_a_directory)
def test_callers_own_change_is_not_reported(cluster, table, change):
    table.get(KEY)
    change(cluster, table)
    table.write(30, key=KEY)


@pytest.mark.parametrize("route", ["process", "write", "transaction", "before_transaction"])
@pytest.mark.parametrize("is_loaded", [False, True])
def test_asyncio(tmp_path, route, is_loaded, warned):
    async def main():
        async def incremented(record=None):
            old = await table.get(KEY)
            await table.get(8)
            if old == 10:
                await asyncio.to_thread(Context().run, update, other, declare(other))
            return old + 1

        async with aio.open(tmp_path, shared=True) as own, own.producer(transactional_id="own") as producer:
            table = await declare(own)
            if is_loaded:
                await table.get(8)
            if route == "process":
                sales = await own.declare_topic("sales", key=int, value=int, partitions=2)
                await sales.write(1, key=KEY)
                await own.process(own.consumer_group("count", [sales]), incremented, table, stop_at_end=True)
            elif route == "write":
                await table.write(await incremented(), key=KEY)
            else:
                value = await incremented() if route == "before_transaction" else None
                async with producer.transaction():
                    producer.send(table, value or await incremented(), key=KEY)
            return await table.get(KEY)

    with streamlog.open(tmp_path, shared=True) as other:
        declare(other).write(10, key=KEY)
        assert asyncio.run(main()) == (21 if route == "process" else 11)
    assert ["lost-update" in warning for warning in warned.take()] == [True] * (route != "process")


@cells(workers={"1_worker": 1, "2_workers": 2}, where=in_a_directory)
def test_transfers_of_several_groups_lose_nothing(cluster, table, workers):
    def transfer(order):
        yield order.key, table.get(order.key, 0) - 1
        yield KEY, table.get(KEY) + 1

    def run(name):
        process(cluster, table, transfer, name, list(range(5)) * 6, workers=workers, max_poll_records=4)

    with ThreadPoolExecutor() as pool:
        runs = pool.map(run, "abc")
        for _ in range(20):
            update(cluster, table)
        list(runs)
    assert dict(table.items()) == {KEY: 300, **dict.fromkeys(range(5), -18)}
