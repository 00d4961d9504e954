"""`Topic.read` with `until` and with `follow`."""

import asyncio
import gc
import random
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime, timedelta
from itertools import islice
from unittest import mock

import pytest

import streamlog
from streamlog import aio
from streamlog.client.handles import OMITTED
from streamlog.client.reading import indexed_keys, time_bounds
from streamlog.client.reading.log_follower import LogFollower
from streamlog.errors import ConfigError, UnknownTopicOrPartitionError
from tests.support.backend_kinds import KINDS, cluster_of_kind
from tests.support.named_warnings import warnings_as_errors
from tests.support.open_transactions import OtherTransaction
from tests.support.waiting import until

START_MS = 1_700_000_000_000


def declare(cluster, **options):
    return cluster.declare_topic("t", key=str, value=int, partitions=2, **options)


def values(records):
    return [record.value for record in records]


def position(record):
    return record.timestamp, record.offset, record.partition


def fill(cluster, topic, times):
    choose = random.Random(1)
    with cluster.producer() as producer:
        for number, time in enumerate(times):
            producer.send(topic, number, choose.choice("ab"), partition=choose.randrange(2), timestamp=time)


def open_consumers(cluster):
    return list(cluster._consumers)


@pytest.fixture(autouse=True)
def small_blocks(monkeypatch):
    monkeypatch.setattr(time_bounds, "BLOCK_OFFSETS", 8)


@pytest.mark.parametrize("key", [OMITTED, "a"], ids=["all", "a"])
@pytest.mark.parametrize("kind", [*KINDS, "indexed"])
def test_pages_neither_skip_nor_repeat_records_of_equal_time(kind, key, tmp_path):
    with cluster_of_kind(kind.replace("indexed", "owner"), tmp_path) as cluster:
        topic = declare(cluster, index=kind == "indexed")
        fill(cluster, topic, [START_MS + number // 25 for number in range(70)])
        expected, pages = sorted(topic.read(key=key), key=position), []
        page = list(topic.read(key=key, last=19))
        while page:
            pages = page + pages
            cursor = page[0] if len(pages) % 2 else position(page[0])
            page = list(topic.read(key=key, last=19, until=cursor))
        assert pages == expected


DISORDERS = {
    "concurrent writers": lambda number, choose: number // 3 + choose.randrange(5),
    "backfill": lambda number, choose: 1_000 + number if number < 10 else number,
    "backdated last": lambda number, choose: number if number < 15 else number - 1_000,
    "newest first": lambda number, choose: -number,
    "shuffled": lambda number, choose: choose.randrange(1_000),
    "few distinct times": lambda number, choose: choose.randrange(3),
}


@pytest.mark.parametrize("disorder", DISORDERS)
@pytest.mark.parametrize("kind", [*KINDS, "indexed"])
def test_pages_neither_skip_nor_repeat_records_that_are_out_of_order(kind, disorder, tmp_path):
    choose = random.Random(3)
    with cluster_of_kind(kind.replace("indexed", "owner"), tmp_path) as cluster:
        topic = declare(cluster, index=kind == "indexed")
        fill(cluster, topic, [START_MS + DISORDERS[disorder](number, choose) for number in range(60)])
        for key, size in (OMITTED, 7), ("a", 4):
            pages, cursor = [], None
            while page := list(topic.read(key=key, last=size, until=cursor)):
                pages, cursor = page + pages, page[0]
            assert pages == sorted(topic.read(key=key), key=position)


@pytest.mark.parametrize("disorder", ["backdated last", "newest first"])
def test_last_does_not_read_a_backfill_again(cluster, disorder, monkeypatch):
    def counted(follower, spans, *fields):
        spans = list(spans)
        sizes.extend(len(offsets) for _, offsets in spans)
        return read_spans(follower, spans, *fields)

    topic, sizes, read_spans = declare(cluster), [], LogFollower.read_spans
    fill(cluster, topic, [START_MS + DISORDERS[disorder](number, None) for number in range(990)])
    expected = sorted(topic.read(), key=position)[-3:]
    assert list(topic.read(last=3)) == expected
    monkeypatch.setattr(LogFollower, "read_spans", counted)
    assert list(topic.read(last=3)) == expected
    assert sum(sizes) < 60


@pytest.mark.parametrize("kind", [*KINDS, "indexed"])
def test_unreadable_records_do_not_count_toward_a_page(kind, tmp_path):
    with cluster_of_kind(kind.replace("indexed", "owner"), tmp_path) as cluster:
        topic, readable = declare(cluster, index=kind == "indexed"), [0, 1, 2, 3, 30, 31, 33, 34, 35]
        with cluster.producer() as producer:
            for number in range(40):
                value = b"%d" % number if number in readable else b"x"
                producer.send("t", value, b"a", partition=number % 2, timestamp=START_MS + number)
        page = list(topic.read(key="a", last=4, on_error="skip"))
        assert values(page) == readable[-4:]
        pages, failed, cursor = [], [], None
        while page := list(
            topic.read(last=4, until=cursor, on_error=lambda record, _: failed.append(record))
        ):
            pages, cursor = [values(page), *pages], page[0]
        assert pages == [readable[:1], readable[1:5], readable[5:]]
        assert len(set(map(position, failed))) == len(failed) == 31


@pytest.mark.parametrize("has_index", [False, True])
def test_until_finds_records_that_are_out_of_order(cluster, has_index):
    topic, choose = declare(cluster, index=has_index), random.Random(2)
    for _ in range(3):
        fill(cluster, topic, [START_MS + number - 70 * (choose.random() < 0.03) for number in range(80)])
        records = list(topic.read(key="a"))
        for time in range(START_MS - 70, START_MS + 90, 9):
            earlier = [record for record in records if record.timestamp < time]
            assert sorted(topic.read(key="a", until=time), key=position) == sorted(earlier, key=position)
            assert list(topic.read(key="a", until=time, last=3)) == sorted(earlier, key=position)[-3:]
            earlier = sorted(topic.read(until=time), key=position)
            assert list(topic.read(until=time, last=3)) == earlier[-3:]


@pytest.mark.parametrize("kind", [*KINDS, "indexed"])
def test_until_does_not_report_records_that_were_deleted_earlier(kind, tmp_path):
    with cluster_of_kind(kind.replace("indexed", "owner"), tmp_path) as cluster:
        topic = declare(cluster, index=kind == "indexed")
        for number in range(30):
            topic.write(number, key="a", partition=0, timestamp=START_MS + number)
        # The first start is inside an older block, and the second is inside the last one.
        for log_start in 10, 26:
            topic[0].delete_records(log_start)
            for end in log_start, log_start + 2, 30:
                expected = list(range(log_start, end))
                with warnings_as_errors():
                    assert values(topic.read(until=START_MS + end)) == expected
                    assert values(topic.read(since=START_MS + 1, until=START_MS + end)) == expected
                    assert values(topic.read(last=3, until=(START_MS + end, 0, 0))) == expected[-3:]


def test_until_takes_what_since_takes(cluster):
    topic, now = declare(cluster), datetime.now(UTC)
    for hours in 3, 2, 0:
        topic.write(hours, key="a", timestamp=now - timedelta(hours=hours))
    for time in "1h", timedelta(hours=1), now, next(topic.read(last=1)).timestamp:
        assert values(topic.read(until=time)) == [3, 2]
        assert values(topic.read(since="150m", until=time)) == [2]
    for options in {"until": (1, 2)}, {"until": True}, {"until": now, "follow": True}, {"follow": 1}:
        with pytest.raises(ConfigError, match=next(iter(options))):
            topic.read(**options)


@pytest.mark.parametrize("step_ms", [0, 1])
def test_page_does_not_read_the_older_pages(cluster, step_ms):
    topic = declare(cluster)
    fill(cluster, topic, [START_MS + number * step_ms for number in range(600)])
    with mock.patch.object(LogFollower, "_fetch", autospec=True, side_effect=LogFollower._fetch) as fetch:
        assert len(list(topic.read(last=2))) == 2
    assert sum(call.args[3] - call.args[2] for call in fetch.call_args_list) < 80


def test_old_page_of_a_busy_key_skips_its_newer_records_in_the_index(cluster):
    topic = declare(cluster, index=True)
    with cluster.producer() as producer:
        for number in range(600):
            producer.send(topic, number, key="a", timestamp=START_MS + number)
    with mock.patch.object(indexed_keys, "columns_of", wraps=indexed_keys.columns_of) as pages:
        assert values(topic.read(key="a", last=3, until=START_MS + 50)) == [47, 48, 49]
    assert sum(len(call.args[0]) for call in pages.call_args_list) < 50


def test_page_does_not_read_the_newer_pages_again(cluster):
    topic = declare(cluster)
    for number in range(600):
        topic.write(number, key="a", timestamp=START_MS + number)
    assert values(topic.read(last=2, until=START_MS + 50)) == [48, 49]
    with mock.patch.object(LogFollower, "_fetch", autospec=True, side_effect=LogFollower._fetch) as fetch:
        assert values(topic.read(last=2, until=START_MS + 48)) == [46, 47]
    assert sum(call.args[3] - call.args[2] for call in fetch.call_args_list) < 80


@pytest.mark.parametrize("kind", [*KINDS, "indexed", "reader"])
def test_follow_continues_with_new_committed_records(kind, tmp_path):
    with (
        cluster_of_kind(kind if kind in KINDS else "owner", tmp_path) as writer,
        OtherTransaction(writer) as other,
    ):
        written = declare(writer, index=kind == "indexed")
        cluster = streamlog.open(tmp_path, mode="r") if kind == "reader" else writer
        topic = declare(cluster)
        for number in range(3):
            written.write(number, key="a")
        lazy = topic.read(key="a")
        followers = [topic.read(key="a", last=last, follow=True) for last in (None, 2, 0)]
        written.write(3, key="a")
        assert values(lazy) == [0, 1, 2, 3]
        for records, expected in zip(followers, ([0, 1, 2, 3], [1, 2, 3], [3]), strict=True):
            assert values(islice(records, len(expected))) == expected
        for value, commits in (-1, False), (4, True):
            other.send(written, value, "a")
            other.end(commits)
        written.write(-1, key="b")
        assert [next(records).value for records in followers] == [4] * 3
        written.add_partitions(3)
        written.write(5, key="a", partition=2)
        assert [next(records).value for records in followers] == [5] * 3
        for records in followers:
            records.close()
            assert list(records) == []
        assert (open_consumers(cluster), writer.groups) == ([], [])
        if cluster is not writer:
            cluster.close()


@pytest.mark.parametrize("closed", ["iterator", "cluster"])
@pytest.mark.parametrize("kind", KINDS)
def test_follow_ends_when_another_thread_closes(kind, closed, tmp_path):
    with cluster_of_kind(kind, tmp_path) as cluster, ThreadPoolExecutor(1) as pool:
        topic, seen = declare(cluster), []
        records = topic.read(last=0, follow=True)
        reading = pool.submit(lambda: [seen.append(record.value) for record in records])
        topic.write(1, key="a")
        until(lambda: seen or reading.done())
        (records if closed == "iterator" else cluster).close()
        reading.result(30)
        assert seen == [1]
        assert closed == "cluster" or open_consumers(cluster) == []


def test_dropped_follower_closes_its_consumer(cluster, without_gc):
    topic = declare(cluster)
    records = topic.read(last=0, follow=True)
    topic.write(1, key="a")
    assert values(records.poll()) == [1]
    until(lambda: open_consumers(cluster))
    del records
    until(lambda: not open_consumers(cluster))


@pytest.mark.parametrize("is_started", [False, True])
def test_follow_rejects_a_recreated_topic(cluster, is_started):
    records = declare(cluster).read(last=0, follow=True)
    if is_started:
        declare(cluster).write(1, key="a")
        next(records)
    cluster.delete_topic("t")
    declare(cluster).write(2, key="a")
    with pytest.raises(UnknownTopicOrPartitionError):
        next(records)


@pytest.mark.parametrize("closed", ["iterator", "cluster", "task"])
@pytest.mark.parametrize("kind", ["owner", "kafka"])
def test_asyncio_pages_and_follows(kind, closed, tmp_path):
    async def main(owner):
        url = f"kafka://{owner.listen().bootstrap_servers}" if kind == "kafka" else None
        async with aio.connect(url) if url else aio.open(tmp_path) as cluster:
            topic, seen = await declare(cluster), asyncio.Queue()
            for number in range(3):
                await topic.write(number, key="a")
            [newest] = [record async for record in topic.read(last=1)]
            assert [record.value async for record in topic.read(last=1, until=newest)] == [1]
            records = await topic.read(last=0, follow=True)
            await topic.write(3, key="a")

            async def collect():
                async for record in records:
                    seen.put_nowait(record.value)

            task = asyncio.create_task(collect())
            assert await seen.get() == 3
            await topic.add_partitions(3)
            await topic.write(4, key="a", partition=2)
            assert await seen.get() == 4
            unawaited = topic.read(last=1, follow=True)
            assert (await anext(unawaited)).value == 4
            await unawaited.aclose()
            if closed == "task":
                task.cancel()
            else:
                await (records.aclose() if closed == "iterator" else cluster.close())
            await asyncio.wait([task])
            assert task.cancelled() if closed == "task" else task.result() is None
            if closed == "task":
                await records.aclose()
            await until_closed(cluster)

    if kind == "kafka":
        pytest.importorskip("confluent_kafka")
    with streamlog.open(tmp_path) as owner:
        asyncio.run(asyncio.wait_for(main(owner), 120))


async def until_reading(cluster):
    while not open_consumers(cluster._blocking):
        await asyncio.sleep(0.01)


async def until_closed(cluster):
    """Wait for the consumers to close. If a cancelled step is still reading in a thread, that thread closes them."""
    while open_consumers(cluster._blocking):
        await asyncio.sleep(0.01)


async def time_out(records):
    with pytest.raises(asyncio.TimeoutError):
        await asyncio.wait_for(anext(records), 0.01)


def test_asyncio_follower_continues_after_a_timeout(tmp_path):
    async def main():
        async with aio.open(tmp_path) as cluster:
            topic = await declare(cluster)
            records = await topic.read(last=0, follow=True)
            for number in range(3):
                await time_out(records)
                await time_out(records)
                await topic.write(number, key="a")
                assert (await anext(records)).value == number
            await time_out(records)
            await records.aclose()
            await until_closed(cluster)
            assert await anext(records, None) is None

    asyncio.run(asyncio.wait_for(main(), 120))


@pytest.mark.parametrize("turns", [1, 2, 5, 20])
def test_asyncio_follower_loses_no_record_to_a_cancellation(turns, tmp_path):
    async def main():
        async with aio.open(tmp_path) as cluster:
            topic, seen = await declare(cluster), []
            for number in range(3):
                await topic.write(number, key="a")
            records = await topic.read(follow=True)
            for number in range(3, 6):
                await topic.write(number, key="a")
            while len(seen) < 6:
                step = asyncio.ensure_future(anext(records))
                for _ in range(turns):
                    await asyncio.sleep(0)
                step.cancel()
                await asyncio.wait([step])
                if not step.cancelled():
                    seen.append(step.result().value)
            assert seen == list(range(6))

    asyncio.run(asyncio.wait_for(main(), 120))


def test_throwing_into_an_asyncio_follower_ends_it(tmp_path):
    async def main():
        async with aio.open(tmp_path) as cluster:
            topic = await declare(cluster)
            records = await topic.read(last=0, follow=True)
            await topic.write(0, key="a")
            assert (await anext(records)).value == 0
            await time_out(records)
            await until_reading(cluster)
            with pytest.raises(KeyError, match="thrown"):
                await records.athrow(KeyError("thrown"))
            await until_closed(cluster)
            assert await anext(records, None) is None

    asyncio.run(asyncio.wait_for(main(), 120))


def test_on_error_can_close_an_asyncio_follower(tmp_path):
    async def main():
        async def stop(*_):
            await records.aclose()

        async with aio.open(tmp_path) as cluster:
            topic = await declare(cluster)
            records = await topic.read(last=0, follow=True, on_error=stop)
            await topic.write(0, key="a")
            assert (await anext(records)).value == 0
            async with cluster.producer() as producer:
                await producer.send("t", b"not a number", b"a")
            await topic.write(1, key="a")
            assert [record.value async for record in records] == []
            assert not open_consumers(cluster._blocking)

    asyncio.run(asyncio.wait_for(main(), 120))


@pytest.mark.parametrize("has_unread_record", [False, True])
def test_dropping_an_asyncio_follower_closes_its_consumer(has_unread_record, tmp_path):
    async def main():
        async with aio.open(tmp_path) as cluster:
            topic = await declare(cluster)
            records = await topic.read(last=0, follow=True)
            await topic.write(0, key="a")
            assert (await anext(records)).value == 0
            await time_out(records)
            if has_unread_record:
                await topic.write(1, key="a")
            await until_reading(cluster)
            del records
            gc.collect()  # the timeout's traceback may refer to it
            await until_closed(cluster)

    asyncio.run(asyncio.wait_for(main(), 120))
