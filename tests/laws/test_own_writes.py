"""A `process` handler does not conflict with the records that it writes itself, and still does with all others."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextvars import Context, copy_context

import pytest

from streamlog import Record, aio
from streamlog.client.groups.row_claims import RowClaims
from streamlog.client.producing.watched_topics import watchers
from streamlog.errors import IllegalStateError
from tests.laws.cells import cells
from tests.laws.rivals import KEY, in_a_directory, transaction

SELECTED_ON_KAFKA = ["test_handlers_own_record_is_no_rival"]


@pytest.fixture
def table(cluster):
    table = cluster.declare_topic("counts", key=int, value=int, table=True, partitions=2)
    table.write(10, key=KEY)
    return table


@pytest.fixture
def producer(cluster, table):
    with cluster.producer(linger_ms=20_000) as producer:
        yield producer


def process(cluster, handler, to, count=1, **options):
    inputs = cluster.declare_topic("uploads", key=int, value=int, partitions=2)
    for _ in range(count):
        inputs.write(1, key=KEY)
    cluster.process(cluster.consumer_group("convert", [inputs]), handler, to, stop_at_end=True, **options)
    assert not any(watchers.values())


def without_acks(cluster, producer, table, value):
    with cluster.producer(acks=0) as own:
        own.send(table, value, key=KEY)


def in_transaction(cluster, producer, table, value):
    with cluster.producer(transactional_id="progress") as own, own.transaction():
        own.send(table, value, key=KEY)


def twice_by_name(cluster, producer, table, value):
    for number in value - 1, value:  # the second joins an open batch
        producer.send(table.name, b"%d" % number, b"%d" % KEY)
    producer.flush()


def twice_with_write(cluster, producer, table, value):
    for number in value - 1, value:
        table.write(number, key=KEY)


def with_context(cluster, producer, table, value):
    with ThreadPoolExecutor() as pool:  # this follows the advice of the error about a helper thread
        pool.submit(copy_context().run, producer.send, table, value, KEY).result().result()


PLAIN_WRITES = {
    "write": lambda cluster, producer, table, value: table.write(value, key=KEY),
    "send": lambda cluster, producer, table, value: producer.send(table, value, key=KEY).result(),
    "by_name": twice_by_name,
    "send_many": lambda cluster, producer, table, value: producer.send_many(
        table, [(8, 0), (KEY, value)]
    ).result(),
    "columns": lambda cluster, producer, table, value: producer.send_columns(
        table, [b"%d" % value], [b"7"]
    ).result(),
    "no_acks": without_acks,
}
WRITES = {
    **PLAIN_WRITES,
    "two_writes": twice_with_write,
    "lingering": lambda cluster, producer, table, value: producer.send(table, value, key=KEY),
    "transaction": in_transaction,
    "update": lambda cluster, producer, table, value: table.update(KEY, lambda _: value),
    "thread_with_context": with_context,
}
RIVALS = {
    "write": lambda cluster, table: table.write(20, key=KEY),
    "same_value": lambda cluster, table: table.write(-1, key=KEY),
    "update": lambda cluster, table: table.update(KEY, lambda _: 20),
    "commit": transaction(True),
}


@cells(
    write=WRITES,
    exactly_once={"exactly_once": True, "at_least_once": False},
    is_default={"to": True, "named": False},
    where=lambda write, backend, exactly_once, **_: (
        write != "update" or (backend != "kafka" and exactly_once == "at_least_once")
    ),
    sample=22,
)
def test_handlers_own_record_is_no_rival(cluster, producer, table, write, exactly_once, is_default, warned):
    def convert(upload):
        seen.append(table.get(KEY))
        assert len(seen) == 1
        write(cluster, producer, table, -1)
        return Record(table, key=KEY, value=seen[-1] + 1)

    seen = []
    process(cluster, convert, table if is_default else None, exactly_once=exactly_once)
    producer.flush()
    assert (table.get(KEY), warned.repeats) == (11, [])


@cells(
    write=WRITES,
    rival=RIVALS,
    where=lambda write, rival, backend: (
        backend != "kafka"
        and write not in ("lingering", "update")
        and (write, rival) != ("no_acks", "same_value")
    ),
    sample=16,
)
def test_row_stays_protected_after_the_handlers_write(cluster, producer, table, write, rival, warned):
    def convert(upload):
        seen.append(table.get(KEY))
        write(cluster, producer, table, -1)
        if len(seen) == 1:
            Context().run(rival, cluster, table)
        return seen[-1] + 1

    seen = []
    process(cluster, convert, table)
    assert seen == [10, -1 if rival is RIVALS["same_value"] else 20]
    assert (table.get(KEY), len(warned.repeats)) == (seen[-1] + 1, 1)


def test_record_that_lingers_from_an_earlier_poll_is_no_rival(cluster, producer, table, warned):
    def convert(upload):
        old = table.get(KEY)
        if upload.offset == 0:
            producer.send(table, -1, key=KEY)
            return []
        producer.flush()
        return old + 1

    process(cluster, convert, table, count=2, max_poll_records=1)
    assert (table.get(KEY), warned.repeats) == (11, [])


@cells(write=PLAIN_WRITES, count={"1_record": 1, "3_records": 3}, where=in_a_directory)
def test_helper_thread_ends_the_run_after_ten_losses(cluster, producer, table, write, count, monkeypatch):
    def convert(upload):
        table.get(KEY)
        calls.append(upload.offset)
        assert len(calls) < 60
        pool.submit(make_context().run, write, cluster, producer, table, -10 * len(calls)).result()
        return 100 + upload.offset

    monkeypatch.setattr(RowClaims, "back_off", lambda *_: None)
    calls = []
    with ThreadPoolExecutor() as pool:
        make_context = Context
        with pytest.raises(IllegalStateError, match="copy_context"):
            process(cluster, convert, table, count, on_error="skip")
        assert table.get(KEY) == -10 * len(calls)
        assert count > 1 or len(calls) == 11
        make_context = copy_context
        process(cluster, convert, table, 0)
    assert table.get(KEY) == 99 + count


@cells(
    writer={"during_back_off": True, "other_process": False},
    where=in_a_directory,
)
def test_independent_writer_is_never_overwritten(cluster, table, writer, monkeypatch):
    def interfere():
        Context().run(lambda: table.write(table.get(KEY) + 10, key=KEY))

    def convert(upload):
        seen.append(table.get(KEY))
        if len(seen) <= 25:
            with monkeypatch.context() as patches:
                if not writer:  # another process reports nothing
                    patches.setitem(watchers, table.name, {})
                interfere()
        return seen[-1] + 1

    monkeypatch.setattr(RowClaims, "back_off", lambda _, losses: writer and losses % 8 == 0 and interfere())
    seen = []
    process(cluster, convert, table)
    assert (len(seen), table.get(KEY)) == (26, 291 if writer else 261)


async def awaited_send(producer, table):
    await producer.send(table, -1, key=KEY)


async def lingering_send(producer, table):
    producer.send(table, -1, key=KEY)


ASYNC_WRITES = {
    "write": lambda producer, table: table.write(-1, key=KEY),
    "writes": lambda producer, table: asyncio.gather(table.write(-1, key=KEY), table.write(-2, key=KEY)),
    "send": awaited_send,
    "lingering": lingering_send,
    "columns": lambda producer, table: producer.send_columns(table, [b"-1"], [b"7"]),
}


@cells(write=ASYNC_WRITES)
def test_async_handlers_own_record_is_no_rival(write):
    async def main():
        async def convert(upload):
            seen.append(await table.get(KEY))
            assert len(seen) == 1
            await write(producer, table)
            return seen[-1] + 1

        async with aio.open(":memory:") as own, own.producer(linger_ms=20_000) as producer:
            table = await own.declare_topic("counts", key=int, value=int, table=True, partitions=2)
            inputs = await own.declare_topic("uploads", key=int, value=int, partitions=2)
            await table.write(10, key=KEY)
            await inputs.write(1, key=KEY)
            await own.process(own.consumer_group("convert", [inputs]), convert, table, stop_at_end=True)
            await producer.flush()
            return await table.get(KEY)

    seen = []
    assert asyncio.run(main()) == 11
