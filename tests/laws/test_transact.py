"""`transact` stores all of a function's writes or none, as if nothing else had run meanwhile."""

import asyncio
import random
import time
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextvars import Context
from dataclasses import dataclass
from functools import partial
from types import SimpleNamespace

import pytest

from streamlog import aio
from streamlog.aio.waiting import Workers
from streamlog.client.producing.committer import Committer
from streamlog.client.transact.calls import _Calls
from streamlog.errors import IllegalStateError, UnsupportedOperationError
from tests.laws.cells import cells
from tests.laws.rivals import KEY, RIVALS, before_next_call, declare, in_a_directory
from tests.support.open_transactions import OtherTransaction


def directly(cluster, function):
    return cluster.transact(function)


def in_a_task(cluster, function):
    async def main():
        workers = Workers()
        try:
            return await aio.Cluster(workers, cluster).transact(function)
        finally:
            workers.close()

    return asyncio.run(main())


def transacting(cluster, table):
    cluster.transact(lambda transaction: transaction.write(table, 20, key=KEY))


def stored_events(cluster):
    """Return the events, including any aborted ones."""
    group = cluster.consumer_group(str(uuid.uuid4()), ["events"], value_deserializer="str")
    with group.consumer(stop_at_end=True, isolation_level="read_uncommitted") as consumer:
        return sorted(record.value for record in consumer)


def declare_events(cluster):
    return cluster.declare_topic("events", value=str, partitions=2)


ROUTES = {"blocking": directly, "asyncio": in_a_task}
INDEXES = {"copy": False, "index": True}
READS = {
    "get": lambda transaction, table: transaction.get(table, KEY, 0),
    "items": lambda transaction, table: dict(transaction.items(table)).get(KEY, 0),
}
# Only the broker can notice what happens just before the batch is sent.
STAGES = {"after_function": (_Calls, "_commit"), "before_sending": (Committer, "commit")}


@cells(
    rival={**RIVALS, "transact": (transacting, [10, 20])},
    stage=STAGES,
    read=READS,
    target={"same_row": "counts", "other_table": "copies"},
    index=INDEXES,
    route=ROUTES,
    where=lambda **names: (
        in_a_directory(**names) and (names["rival"], names["read"]) != ("other_key", "items")
    ),
    sample=60,
)
def test_writes_rest_on_current_rows(cluster, rival, stage, read, target, index, route, monkeypatch):
    interfere, expected = rival
    table, events = declare(cluster, index=index), declare_events(cluster)
    copies = cluster.declare_topic("copies", key=int, value=int, table=True, partitions=2)
    written = table if target == "counts" else copies
    table.write(10, key=KEY)
    before_next_call(monkeypatch, *stage, lambda: interfere(cluster, table))
    seen = []

    def copy(transaction):
        seen.append(read(transaction, table))
        transaction.write(events, f"read {seen[-1]}")
        transaction.write(written, seen[-1] + 1, key=KEY)
        return seen[-1]

    assert route(cluster, copy) == expected[-1]
    assert seen == expected
    assert (written.get(KEY), stored_events(cluster)) == (expected[-1] + 1, [f"read {expected[-1]}"])


@cells(read=READS, raises={"result": False, "exception": True}, where=in_a_directory, sample=4)
def test_outcome_without_writes_rests_on_one_moment(cluster, read, raises):
    table, seen = declare(cluster), []
    copies = cluster.declare_topic("copies", key=int, value=int, table=True, partitions=2)

    def write_both(transaction):
        for target in table, copies:
            transaction.write(target, len(seen) + 1, key=KEY)

    def check(transaction):
        first = read(transaction, table)
        Context().run(cluster.transact, write_both)
        seen.append((first, read(transaction, copies)))
        if raises:
            raise LookupError(seen[-1])
        return seen[-1]

    if raises:
        with pytest.raises(LookupError, match="1, 1"):
            cluster.transact(check)
    else:
        assert cluster.transact(check) == (1, 1)
    assert seen == [(0, 1), (1, 1)]


@cells(read=READS, commits={"commit": True, "abort": False}, index=INDEXES, where=in_a_directory, sample=8)
def test_read_waits_for_an_open_transaction(cluster, read, commits, index, monkeypatch):
    table = declare(cluster, index=index)
    table.write(10, key=KEY)
    seen = []
    with OtherTransaction(cluster) as other:
        other.send(table, 20, KEY)
        before_next_call(monkeypatch, _Calls, "pause", lambda: other.end(commits))
        cluster.transact(lambda transaction: seen.append(read(transaction, table)))
    assert seen == [20 if commits else 10]


@dataclass
class Row:
    number: int
    group: int


def row_of(number):
    return Row(number, number % 4)


@cells(index=INDEXES, route=ROUTES, seed={"1": 1, "2": 2}, where=in_a_directory, sample=4)
def test_random_history_is_serializable(cluster, index, route, seed):
    """The offsets of a log with one partition give the order of the commits, in which each read must be repeatable."""
    tables = [
        cluster.declare_topic(name, key=int, value=Row, table=True, partitions=3, index=index)
        for name in "ab"
    ]
    commits = cluster.declare_topic("commits", value=int)

    def run(number):
        rng = random.Random(f"{seed} {number}")
        kinds = rng.choices(["get", "items", "find", "write", "delete"], [5, 1, 4, 5, 1], k=rng.randint(2, 5))
        steps = [(kind, rng.randrange(2), rng.randrange(4)) for kind in kinds]

        def function(transaction):
            results = []
            for kind, table, key in steps:
                if kind == "get":
                    results.append(transaction.get(tables[table], key))
                elif kind == "items":
                    results.append(dict(transaction.items(tables[table])))
                elif kind == "find":
                    results.append(dict(transaction.find(tables[table], group=key)))
                else:
                    transaction.write(tables[table], row_of(number) if kind == "write" else None, key=key)
            if number % 4:
                transaction.write(commits, number)
            return results

        if number % 4 == 0:
            steps = [step for step in steps if step[0] in ("get", "items", "find")]
        return steps, route(cluster, function)

    def replay(state, number):
        state = [dict(rows) for rows in state]
        results = []
        for kind, table, key in outcomes[number][0]:
            if kind in ("get", "items"):
                results.append(state[table].get(key) if kind == "get" else dict(state[table]))
            elif kind == "find":
                results.append({own: row for own, row in state[table].items() if row.group == key})
            elif kind == "write":
                state[table][key] = row_of(number)
            else:
                state[table].pop(key, None)
        return state, results == outcomes[number][1]

    with ThreadPoolExecutor(6) as pool:
        outcomes = list(pool.map(run, range(120)))
    order = [record.value for record in commits.read()]
    assert sorted(order) == [number for number in range(120) if number % 4]
    states = [[{}, {}]]
    for number in order:
        state, is_equal = replay(states[-1], number)
        assert is_equal, number
        states.append(state)
    assert [dict(table.items()) for table in tables] == states[-1]
    assert all(any(replay(state, number)[1] for state in states) for number in range(0, 120, 4))


def send_into_open_batch(cluster, table):
    producer = cluster.producer(linger_ms=60_000)
    producer.send("counts", b"1", key=b"8")
    return lambda: producer.send("counts", b"2", key=b"8")


OUTSIDE = {
    "get": lambda cluster, table: lambda: table.get(KEY),
    "in": lambda cluster, table: lambda: KEY in table,
    "items": lambda cluster, table: table.items,
    "find": lambda cluster, table: lambda: table.find(value=1),
    "read": lambda cluster, table: table.read,
    "write": lambda cluster, table: lambda: table.write(1, key=KEY),
    "update": lambda cluster, table: lambda: table.update(KEY, abs, 1),
    "append": lambda cluster, table: partial(cluster.event_store("log").append, b"k", [b"v"]),
    "history": lambda cluster, table: partial(cluster.event_store("log").read, b"k"),
    "schedule": lambda cluster, table: lambda: cluster.share_group("q", ["events"]).schedule("events", b"", delay=1),
    "cancel": lambda cluster, table: lambda: cluster.share_group("q", ["events"]).cancel("job"),
    "send": lambda cluster, table: partial(cluster.producer().send, table, 1, key=KEY),
    "send_to_batch": send_into_open_batch,
    "send_many": lambda cluster, table: partial(cluster.producer().send_many, table, [(KEY, 1)]),
    "sql": lambda cluster, table: lambda: cluster.sql("SELECT * FROM counts"),
    "transact": lambda cluster, table: lambda: transacting(cluster, table),
}  # fmt: skip


@cells(prepare=OUTSIDE, route=ROUTES, where=in_a_directory, sample=15)
def test_call_outside_the_transaction_is_refused(cluster, prepare, route):
    table, events = declare(cluster), declare_events(cluster)
    call = prepare(cluster, table)
    with pytest.raises(IllegalStateError, match="cannot be part of the transaction of transact"):
        route(cluster, lambda transaction: (transaction.write(events, "begun"), call()))
    assert table.get(KEY) is None and stored_events(cluster) == []


# Each entry returns a method and its arguments. The method is looked up before the function runs.
OUTSIDE_IN_ASYNCIO = {
    "get": lambda own: (own.table.get, KEY),
    "items": lambda own: (own.table.items,),
    "find": lambda own: (partial(own.table.find, value=1),),
    "read": lambda own: (own.table.read,),
    "partition": lambda own: (own.table[0].read,),
    "write": lambda own: (own.table.write, 1, KEY),
    "update": lambda own: (own.table.update, KEY, abs, 1),
    "append": lambda own: (own.store.append, b"k", [b"v"]),
    "history": lambda own: (own.store.read, b"k"),
    "schedule": lambda own: (partial(own.queue.schedule, delay=1), "events", b""),
    "cancel": lambda own: (own.queue.cancel, "job"),
    "acknowledge": lambda own: (own.queue.consumer().commit,),
    "send": lambda own: (own.producer.send, own.table, 1, KEY),
    "send_many": lambda own: (own.producer.send_many, own.table, [(KEY, 1)]),
    "send_columns": lambda own: (own.producer.send_columns, "events", [b"sent"]),
    "flush": lambda own: (own.producer.flush,),
    "poll": lambda own: (own.cluster.consumer().poll,),
    "lag": lambda own: (own.cluster.consumer_group("g", ["events"]).lag,),
    "schemas": lambda own: (own.cluster.schemas.get, "subject"),
    "sql": lambda own: (own.cluster.sql, "SELECT * FROM counts"),
    "declare_topic": lambda own: (own.cluster.declare_topic, "other"),
    "transact": lambda own: (own.cluster.transact, pytest.fail),
}


@cells(prepare=OUTSIDE_IN_ASYNCIO, where=in_a_directory)
def test_call_on_an_asyncio_object_is_refused(cluster, prepare):
    table, events = declare(cluster), declare_events(cluster)

    async def main():
        workers = Workers()
        own = SimpleNamespace(cluster=aio.Cluster(workers, cluster))
        own.table, own.store = await declare(own.cluster), await own.cluster.event_store("log")
        own.queue = own.cluster.share_group("q", ["events"])
        async with own.cluster.producer() as own.producer:
            call = partial(*prepare(own))
            with pytest.raises(IllegalStateError, match="cannot be part of the transaction of transact"):
                await own.cluster.transact(lambda transaction: (transaction.write(events, "begun"), call()))
        workers.close()

    asyncio.run(main())
    assert table.get(KEY) is None and stored_events(cluster) == []


def burst_of_threads(cluster, functions):
    with ThreadPoolExecutor(len(functions)) as pool:
        list(pool.map(cluster.transact, functions))


def burst_of_tasks(cluster, functions):
    async def main():
        workers = Workers()
        await asyncio.gather(*map(aio.Cluster(workers, cluster).transact, functions))
        workers.close()

    asyncio.run(main())


@cells(
    burst={"threads": burst_of_threads, "tasks": burst_of_tasks},
    read=READS,
    other_rows={"own": 60, "shared": 20},
    where=in_a_directory,
    sample=4,
)
def test_work_grows_linearly_with_a_burst(cluster, burst, read, other_rows):
    table, calls = declare(cluster), []
    stock = cluster.declare_topic("stock", key=int, value=int, table=True, partitions=2)

    def sell(number, transaction):
        calls.append(number)
        transaction.write(stock, transaction.get(stock, number % other_rows, 0) + 1, key=number % other_rows)
        transaction.write(table, read(transaction, table) + 1, key=KEY)
        time.sleep(0.002)  # the calls overlap

    burst(cluster, [partial(sell, number) for number in range(60)])
    assert table.get(KEY) == sum(dict(stock.items()).values()) == 60
    assert len(calls) <= 4 * 60


@cells(where=in_a_directory, sample=1)
def test_work_of_update_grows_linearly_too(cluster):
    table, calls = declare(cluster), []

    def add(count):
        calls.append(time.sleep(0.002))
        return count + 1

    with ThreadPoolExecutor(80) as pool:
        list(pool.map(lambda _: table.update(KEY, add, 0), range(80)))
    assert table.get(KEY) == 80 and len(calls) <= 4 * 80


@cells(where=lambda backend: backend == "kafka", sample=1)
def test_function_is_not_called_on_kafka(cluster):
    with pytest.raises(UnsupportedOperationError, match="process"):
        cluster.transact(pytest.fail)
