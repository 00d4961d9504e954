"""A row is read with `get` and written back while another writer changes it. A transaction loses no change."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext, suppress
from contextvars import Context
from threading import Event

import pytest

import streamlog
from streamlog import Record, aio
from streamlog.client.groups import poll_commits, row_claims
from streamlog.client.groups.row_claims import RowClaims
from streamlog.client.producing import attempts
from streamlog.client.producing.attempts import Attempts
from streamlog.client.services.conflict_lines import Place
from streamlog.client.services.internals import runtime_of
from streamlog.client.topics.topic import records_of
from streamlog.errors import RowConflictError
from tests.laws.cells import cells
from tests.laws.rivals import (
    KEY,
    before_next_call,
    in_a_directory,
    partition_of,
    transaction,
)
from tests.support.open_transactions import OtherTransaction

SELECTED_ON_KAFKA = ["test_change_is_never_overwritten", "test_transfers_in_transactions_lose_nothing"]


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
        before_next_call(monkeypatch, row_claims, "pause", lambda: other.end(commits))
        process(cluster, table, lambda _: table.get(KEY) + 1)
    assert table.get(KEY) == (21 if commits else 11)


@pytest.fixture
def long_claims(monkeypatch):
    monkeypatch.setattr(attempts, "CLAIM_MS", 60_000)


@pytest.mark.usefixtures("long_claims")
@cells(
    interfere={"update": update, "group": other_group},
    commits={"commits": True, "transactions": False},
    where=in_a_directory,
)
def test_others_wait_for_the_second_attempt(cluster, table, interfere, commits, monkeypatch):
    def incremented(record):
        old = table.get(KEY)
        calls.append(pool.submit(interfere, cluster, table))
        if len(calls) == 1:
            calls[0].result()
        else:
            assert is_waiting.wait(30)
        return old + 1

    if not commits:
        monkeypatch.setattr(poll_commits, "COMMIT_BYTES_MAX", 0)
    calls = []
    is_waiting = Event()
    before_next_call(monkeypatch, Attempts, "next_pause_ms", is_waiting.set)
    with ThreadPoolExecutor() as pool:
        process(cluster, table, incremented)
    assert len(calls) == 2
    assert table.get(KEY) == 31


def test_second_attempt_waits_for_a_record_just_before_its_claim(cluster, table, monkeypatch):
    seen = []
    with OtherTransaction(cluster) as other:
        before_next_call(monkeypatch, RowClaims, "take_turn", lambda: other.send(table, 30, KEY))
        before_next_call(monkeypatch, Attempts, "next_pause_ms", lambda: other.end(True))
        process(cluster, table, interrupted_increment(cluster, table, update, seen))
    assert seen == [10, 30]
    assert table.get(KEY) == 31


@pytest.mark.usefixtures("long_claims")
def test_update_does_not_wait_for_a_later_claim(cluster, table):
    def incremented(record):
        old = table.get(KEY)
        if updates:  # the second one runs while the worker has its claim
            Context().run(updates.pop().run)
        return old + 1

    updates = [begun_update(cluster, table) for _ in range(2)]
    process(cluster, table, incremented)
    assert table.get(KEY) == 31


def begun_update(cluster, table):
    """Return an update that has its ticket, and that has not read its row yet."""
    return records_of(table).updating(KEY, lambda old: old + 10, 0, None, Place(runtime_of(cluster).waiter()))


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

    updates = [begun_update(cluster, table) for _ in range(20)]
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


def in_transaction(cluster, table, compute):
    """Send a row, and follow the advice of a conflict."""
    with cluster.producer(transactional_id="own") as producer:
        for _ in range(2):
            try:
                with producer.transaction():
                    producer.send(table, compute(), key=KEY)
                return
            except RowConflictError as error:
                assert error.retriable and "run the transaction again" in str(error)


def in_large_transaction(cluster, table, compute):
    def compute_after_many_rows():
        return [table.get(key) for key in range(100, 1_200)] and compute()

    with cluster.producer(transactional_id="own") as producer:
        for _ in range(2):
            with suppress(RowConflictError), producer.transaction() as transaction:
                producer.send(table, compute_after_many_rows(), key=KEY)
                for key in range(100, 140):
                    producer.send(table, 0, key=key).result()
                return transaction.commit()


ROUTES = {
    "transaction": in_transaction,
    "large_transaction": in_large_transaction,
    "process": process,
    "at_least_once": lambda *arguments: process(*arguments, exactly_once=False),
    "transaction_in_handler": lambda cluster, table, compute: process(
        cluster, table, lambda _: in_transaction(cluster, table, compute)
    ),
}


@cells(
    route=ROUTES,
    rival=RIVALS,
    where=lambda route, rival, backend: backend != "kafka" or (rival != "update" and "large" not in route),
    sample=15,
)
def test_change_is_never_overwritten(cluster, table, route, rival):
    interfere, row = rival
    seen = []
    route(cluster, table, interrupted_increment(cluster, table, interfere, seen))
    assert (table.get(KEY), seen) == (row + 1, [10] if row == 10 else [10, row])


@cells(outcome={"commit": True, "abort": False, "stays_open": None})
def test_transaction_waits_briefly_for_an_open_one(cluster, table, outcome, monkeypatch):
    with OtherTransaction(cluster) as other, cluster.producer(transactional_id="own") as producer:
        other.send(table, 20, KEY)
        if outcome is not None:
            before_next_call(monkeypatch, row_claims, "pause", lambda: other.end(outcome))
        with nullcontext() if outcome is False else pytest.raises(RowConflictError), producer.transaction():
            producer.send(table, table.get(KEY) + 1, key=KEY)
    assert table.get(KEY) == {True: 20, False: 11, None: 10}[outcome]


UNRELATED = {
    "read_again": lambda table: table.get(KEY),
    "other_row": lambda table: table.get(8),
    "in": lambda table: KEY in table,
}


@cells(read=UNRELATED)
def test_row_that_is_not_based_on_an_old_read_is_committed(cluster, table, read):
    table.get(KEY)
    with cluster.producer(transactional_id="own") as producer, producer.transaction():
        read(table)
        Context().run(table.write, 20, KEY)
        if read is UNRELATED["read_again"]:
            read(table)
        producer.send(table, 30, key=KEY)
    assert table.get(KEY) == 30


def test_read_after_the_send_hides_no_conflict(cluster, table):
    producer = cluster.producer(transactional_id="own", linger_ms=10_000)
    with producer, pytest.raises(RowConflictError), producer.transaction():
        old = table.get(KEY)
        Context().run(table.write, 20, KEY)
        producer.send(table, old + 1, key=KEY)
        table.get(KEY)
    assert table.get(KEY) == 20


def test_read_of_a_namesake_in_another_cluster_is_no_conflict(cluster, table):
    with streamlog.open(":memory:") as other, other.producer(transactional_id="copy") as producer:
        copy = declare(other)
        for value in range(3):
            copy.write(value, key=KEY)
        with producer.transaction():
            value = table.get(KEY)
            Context().run(table.write, 20, KEY)
            producer.send(copy, value, key=KEY)
        assert copy.get(KEY) == 10


def test_last_plain_write_wins(cluster, table):
    table.write(interrupted_increment(cluster, table, update, [])(), key=KEY)
    assert table.get(KEY) == 11


@pytest.mark.parametrize("route", ["process", "transaction"])
@pytest.mark.parametrize("is_loaded", [False, True])
def test_asyncio(tmp_path, route, is_loaded):
    async def main():
        async def incremented(record=None):
            old = await table.get(KEY)
            await table.get(8)
            if old == 10:
                await asyncio.to_thread(Context().run, update, other, declare(other))
            return old + 1

        async def send():
            async with producer.transaction():
                producer.send(table, await incremented(), key=KEY)

        async with aio.open(tmp_path, shared=True) as own, own.producer(transactional_id="own") as producer:
            table = await declare(own)
            if is_loaded:
                await table.get(8)
            if route == "process":
                sales = await own.declare_topic("sales", key=int, value=int, partitions=2)
                await sales.write(1, key=KEY)
                await own.process(own.consumer_group("count", [sales]), incremented, table, stop_at_end=True)
            else:
                with pytest.raises(RowConflictError):
                    await send()
                await send()
            return await table.get(KEY)

    with streamlog.open(tmp_path, shared=True) as other:
        declare(other).write(10, key=KEY)
        assert asyncio.run(main()) == 21


@cells(threads={"3_threads": 3})
def test_transfers_in_transactions_lose_nothing(cluster, table, threads):
    def transfer(producer, source):
        while True:
            with suppress(RowConflictError), producer.transaction() as transaction:
                producer.send(table, table.get(source, 0) - 1, key=source)
                producer.send(table, table.get(KEY) + 1, key=KEY)
                return transaction.commit()

    def run(number):
        with cluster.producer(transactional_id=f"teller-{number}") as producer:
            for source in range(5):
                transfer(producer, source)

    with ThreadPoolExecutor() as pool:
        list(pool.map(run, range(threads)))
    assert dict(table.items()) == {KEY: 10 + 5 * threads, **dict.fromkeys(range(5), -threads)}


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
