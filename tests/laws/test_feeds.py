"""A read after a feed's cursor yields each later record once, or raises."""

import asyncio
import random
import re
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing
from itertools import islice

import pytest

import streamlog
from streamlog import aio
from streamlog.aio.waiting import Workers
from streamlog.client.cluster_core import runtime_of
from streamlog.client.reading import new_records
from streamlog.client.topics.feed import Feed
from streamlog.errors import ClosedError, ConfigError, DeserializationError, OffsetOutOfRangeError
from streamlog.runtime import ThreadedRuntime
from streamlog.runtime.clock import ManualClock
from tests.laws.cells import cells
from tests.support.open_transactions import OtherTransaction
from tests.support.waiting import all_others_wait, ignore_threads_of_others, until

START_MS = 1_700_000_000_000
SELECTED_ON_KAFKA = ["test_resumed_feeds_give_each_record_once"]


def declare(cluster, name="t", **options):
    return cluster.declare_topic(name, key=str, value=int, partitions=2, **options)


def values(records):
    return [record.value for record in records]


def blocking(topic, method, count, **options):
    feed = topic.read(follow=True, **options)
    records = list(islice(feed, count)) if method == "next" else feed.poll() if count else []
    feed.close()
    return records, feed.cursor


def in_a_task(topic, method, count, **options):
    async def main():
        workers = Workers()
        handle = aio.Topic(workers, topic._backend, topic.name, None, topic._cluster, topic._formats)
        feed = handle.read(follow=True, **options)
        if method == "next":
            records = [await anext(feed) for _ in range(count)]
        else:
            records = await feed.poll() if count else []
        await feed.aclose()
        cursor = feed.cursor
        workers.close()
        return records, cursor

    return asyncio.run(main())


@cells(
    route={"blocking": blocking, "asyncio": in_a_task},
    method={"next": "next", "poll": "poll"},
    start={"all": {}, "last": {"last": 1_000}, "since": {"since": START_MS}},
    selection={"any": {}, "key": {"key": "a"}},
    index={"scan": False, "index": True},
    sample=14,
)
def test_resumed_feeds_give_each_record_once(cluster, route, method, start, selection, index):
    topic, rng = declare(cluster, index=index), random.Random(1)
    written, received, options = [], [], start
    with OtherTransaction(cluster) as other:
        for round_number in range(8):
            if round_number == 4:
                topic.add_partitions(3)
            for _ in range(6):
                key, number = rng.choice("ab"), rng.randrange(len(topic.partitions))
                value = rng.getrandbits(40)
                topic.write(value, key, partition=number, timestamp=START_MS + rng.randrange(5))
                written += [value] * (selection.get("key", key) == key)
            other.send(topic, -1, "a")
            other.end(commits=False)
            records, cursor = route(
                topic, method, rng.randint(0, len(written) - len(received)), **selection, **options
            )
            assert re.fullmatch(r"[\w-]{1,60}", cursor, re.ASCII)
            received += records
            options = {"after": cursor}
            assert Counter(values([*received, *topic.read(**selection, **options)])) == Counter(written)
    places = [(record.partition, record.offset) for record in received]
    assert sorted(places, key=lambda place: place[0]) == sorted(places)


def write_across_growths(topic):
    """Write three versions of each key, all at the same time, with added partitions between them."""
    for version, total in enumerate([0, 3, 5]):
        if total:
            topic.add_partitions(total)
        for key in "abcdefgh":
            topic.write(version, key, timestamp=START_MS)


def histories(records):
    return {key: [record.value for record in records if record.key == key] for key in "abcdefgh"}


@cells(
    route={"blocking": blocking, "asyncio": in_a_task, "no_feed": None},
    start={"all": {}, "last": {"last": 1_000}, "since": {"since": START_MS}, "cursor": None},
    index={"scan": False, "index": True},
    where=lambda route, start, backend, **names: backend != "kafka" and (route, start) != ("no_feed", "last"),
    sample=10,
)
def test_keys_stay_in_order_when_partitions_are_added(cluster, route, start, index):
    topic = declare(cluster, index=index)
    options = {"after": topic.read(follow=True).cursor} if start is None else start
    write_across_growths(topic)

    def read(count, **selection):
        if route is None:
            return list(topic.read(**selection, **options))
        return route(topic, "next", count, **selection, **options)[0]

    assert histories(read(24)) == {key: [0, 1, 2] for key in "abcdefgh"}
    assert [values(read(3, key=key)) for key in "abcdefgh"] == [[0, 1, 2]] * 8


@cells(commits={"commit": True, "abort": False}, where=lambda backend, **names: backend != "kafka")
def test_open_feed_waits_for_the_records_before_added_partitions(cluster, commits):
    ignore_threads_of_others()
    topic = declare(cluster)
    feed = topic.read(key="a", follow=True)
    assert feed.poll() == []
    with OtherTransaction(cluster) as other, ThreadPoolExecutor(1, "streamlog-test") as pool, closing(feed):
        other.send(topic, -1, "b")
        number = next(one.number for one in topic.partitions if one.high_watermark)
        topic.write(0, "a", partition=number)
        topic.add_partitions(3)
        topic.write(1, "a", partition=2)
        until(lambda: feed._feed._subscription.parts)
        assert feed.poll() == []
        records = pool.submit(values, islice(feed, 2))
        other.end(commits)
        assert records.result(25) == [0, 1]


@cells(where=lambda backend: backend != "kafka", sample=1)
def test_waiting_feed_continues_after_an_abort_without_records(cluster):
    ignore_threads_of_others()
    topic = declare(cluster)
    feed = topic.read(follow=True)
    with OtherTransaction(cluster) as other, ThreadPoolExecutor(1, "streamlog-test") as pool, closing(feed):
        other.send(topic, -1, "a")
        topic.add_partitions(3)
        topic.write(1, "a", partition=2)
        record = pool.submit(next, feed)
        until(
            lambda: (reader := feed._feed._subscription.reader) and reader.ends.get(2) and all_others_wait()
        )
        assert not record.done()
        other.end(commits=False)
        assert record.result(25).value == 1


@cells(sample=3)
def test_heartbeat_passes_the_records_of_other_keys(cluster):
    topic = declare(cluster)
    feed = topic.read(key="a", last=0, follow=True)
    assert feed.poll(timeout=0.01) == []
    topic.write(1, "b")
    assert feed.poll() == [] == list(topic.read(after=feed.cursor))
    topic.write(2, "a")
    assert values(feed.poll()) == [2]
    feed.close()
    with pytest.raises(ClosedError, match="after=feed"):
        feed.poll()


@cells(is_subscribed={"log": False, "subscription": True}, where=lambda backend, **names: backend != "kafka")
def test_iteration_and_poll_move_the_cursor_alike(cluster, is_subscribed):
    topic = declare(cluster)
    iterated, polled = (topic.read(key="a", follow=True) for _ in range(2))
    assert not is_subscribed or iterated.poll() == polled.poll() == []
    with OtherTransaction(cluster) as other:
        for commits in True, False:
            for number, key in (0, "a"), (0, "b"), (1, "a"):
                other.send(topic, number, key, partition=number)
            other.end(commits)
    assert sorted(values(polled.poll())) == sorted(values(islice(iterated, 2))) == [0, 1]
    assert iterated.cursor == polled.cursor == topic.read(last=0, follow=True).cursor


def test_cursor_passes_the_marker_of_a_partition_that_it_has_read(cluster):
    topic = declare(cluster)
    with OtherTransaction(cluster) as other:
        for number in range(2):
            other.send(topic, number, "a", partition=number)
        other.end(commits=True)
    with closing(topic.read(follow=True)) as feed:
        assert next(feed).partition == 0
    topic[0].delete_records(2)
    assert values(topic.read(after=feed.cursor)) == [1]


def test_idle_feed_outlasts_the_deletion_of_aborted_records(cluster):
    topic = declare(cluster)
    with closing(topic.read(follow=True)) as feed, OtherTransaction(cluster) as other:
        assert feed.poll() == []
        other.send(topic, -1, "a", partition=1)
        other.end(commits=False)
        until(lambda: feed._feed._subscription.reader.ends[1] == 2)
        topic[1].delete_records(2)
        topic.write(1, "a", partition=0)
        assert next(feed).value == 1


def test_cursor_on_kafka_has_the_time_of_its_last_record(tmp_path, monkeypatch):
    pytest.importorskip("confluent_kafka")
    with (
        streamlog.open(tmp_path, sync="off") as owner,
        streamlog.connect(f"kafka://{owner.listen().bootstrap_servers}") as remote,
    ):
        table = declare(owner, table=True)
        table.write(0, "a")
        unused, feed = (declare(remote, table=True).read(last=0, follow=True) for _ in range(2))
        clock = runtime_of(remote).clock
        later_ms = clock.wall_ms() + 2 * 86_400_000
        monkeypatch.setattr(type(clock), "wall_ms", lambda _: later_ms)
        table.write(1, "a")
        with closing(feed):
            assert next(feed).value == 1
        for value in 2, 3, 4:
            table.write(value, "a")
        owner.clean()
        assert values(declare(remote, table=True).read(after=feed.cursor)) == [3, 4]
        with pytest.raises(OffsetOutOfRangeError, match="deletion"):
            unused.poll()


@cells(sample=3)
def test_slow_feed_loses_nothing(cluster, monkeypatch):
    monkeypatch.setattr(new_records, "PARTS_MAX", 2)
    topic = declare(cluster)
    fast, slow = (topic.read(follow=True) for _ in range(2))
    assert slow.poll() == []
    for number in range(9):
        topic.write(number, "a")
        assert next(fast).value == number
    assert slow._feed._subscription.parts == []
    assert values(islice(slow, 9)) == list(range(9))


def test_write_wakes_only_the_feeds_of_its_key(cluster, monkeypatch):
    ignore_threads_of_others()
    topic, woken, fill = declare(cluster), [], Feed.fill
    feeds = [topic.read(key=key, follow=True) for key in "abc"]
    with ThreadPoolExecutor(3, "streamlog-test") as pool, ExitStack() as stack:
        for feed in feeds:
            stack.callback(feed.close)
        waits = [pool.submit(values, feed) for feed in feeds]
        until(lambda: all(feed._feed._subscription.reader for feed in feeds) and all_others_wait())
        monkeypatch.setattr(Feed, "fill", lambda feed: (woken.append(feed), fill(feed)))
        topic.write(1, "a")
        until(lambda: len(woken) > 1 and all_others_wait())  # the second call finds nothing
        assert (set(woken), len(cluster._consumers)) == ({feeds[0]._feed}, 1)
    assert [wait.result() for wait in waits] == [[1], [], []]


def test_cursor_stays_before_a_record_that_raises(cluster):
    topic = declare(cluster)
    topic.write(1, "a")
    cluster.topic("t").write(b"text", b"a")
    topic.write(3, "a")
    feed = topic.read(follow=True)
    assert values(feed.poll()) == [1]
    with pytest.raises(DeserializationError):
        feed.poll()
    assert values(topic.read(after=feed.cursor, follow=True, on_error="skip").poll()) == [3]


@cells(follow={"once": False, "follow": True}, sample=4)
def test_foreign_or_damaged_cursor_is_rejected(cluster, follow):
    declare(cluster)
    former = declare(cluster).read(follow=True).cursor
    cluster.delete_topic("t")
    topic = declare(cluster)
    own, other = (one.read(follow=True).cursor for one in (topic, declare(cluster, "other")))
    changed = [
        own[:place] + ("B" if own[place] == "A" else "A") + own[place + 1 :] for place in range(len(own))
    ]
    for cursor in (former, other, "", own[:-1], f"{own}\n", "é", own * 20_000, 7, own.encode(), *changed):
        with pytest.raises(ConfigError, match="after"):
            topic.read(after=cursor, follow=follow)
    for options in ({"since": "1h"}, {"last": 0}):
        with pytest.raises(ConfigError, match="after"):
            topic.read(after=own, follow=follow, **options)
        topic.read(after=None, follow=follow, **options)


@cells(follow={"once": False, "follow": True}, is_early={"before_call": True, "after_call": False}, sample=6)
def test_deleted_records_after_the_cursor_raise(cluster, follow, is_early):
    topic = declare(cluster)
    topic.write(0, "a", partition=0)
    cursor = topic.read(last=0, follow=True).cursor
    for number in (1, 2):
        topic.write(number, "a", partition=0)
    topic[0].delete_records(1)
    records = topic.read(after=cursor, follow=follow)
    topic[0].delete_records(2)
    with pytest.raises(OffsetOutOfRangeError, match="offset 1 of t-0"):
        topic.read(after=cursor, follow=follow) if is_early else next(records)


@cells(
    start={"all": {}, "last": {"last": 0}, "key": {"key": "a"}},
    is_subscribed={"unused": False, "slow": True},
    sample=4,
)
def test_deleted_records_end_an_open_feed(cluster, start, is_subscribed, monkeypatch):
    monkeypatch.setattr(new_records, "PARTS_MAX", 0)
    topic = declare(cluster)
    topic.write(0, "a", partition=0)
    topic[0].delete_records(1)
    feed = topic.read(follow=True, **start)
    assert not is_subscribed or feed.poll() == []
    topic.write(1, "a", partition=0)
    until(lambda: feed._feed._subscription.reader is None)
    topic[0].delete_records(2)
    with pytest.raises(OffsetOutOfRangeError, match="offset 1 of t-0"):
        feed.poll()


def test_compaction_does_not_end_an_open_feed(cluster):
    table = declare(cluster, table=True, min_cleanable_dirty_ratio=0)
    feed = table.read(follow=True)
    for value in range(3):
        table.write(value, "a")
    cluster.clean()
    assert values(feed.poll()) in ([1, 2], [2])


@cells(
    follow={"once": False, "follow": True},
    options={"owner": {}, "guest": {"shared": True}, "r": {"mode": "r"}},
)
def test_cursor_from_another_history_raises(tmp_path, follow, options):
    def write(name, value, *copies):
        """Make some backups after a record, and return the cursor after it."""
        with streamlog.open(tmp_path / name, sync="off") as cluster:
            declare(cluster).write(value, "a")
            for copy in copies:
                cluster.backup(tmp_path / copy)
            return declare(cluster).read(last=0, follow=True).cursor

    common = write("original", 0, "copy", "sibling")
    lost, foreign, own = write("original", 1), write("sibling", 2), write("copy", 3)
    write("copy", 4)
    with streamlog.open(tmp_path / "copy", **options) as cluster:
        for cursor, expected in [(common, [3, 4]), (own, [4])]:
            assert (
                values(islice(declare(cluster).read(after=cursor, follow=follow), len(expected))) == expected
            )
        for cursor in (lost, foreign):
            with pytest.raises(OffsetOutOfRangeError, match="restore"):
                declare(cluster).read(after=cursor, follow=follow)


def test_cursor_past_the_end_of_a_backup_raises(cluster, tmp_path):
    topic = declare(cluster)
    cluster.backup(tmp_path / "backup")
    topic.write(1, "a")
    cursor = topic.read(last=0, follow=True).cursor
    with (
        streamlog.open(tmp_path / "backup", mode="r") as copy,
        pytest.raises(OffsetOutOfRangeError, match="restore"),
    ):
        declare(copy).read(after=cursor)


def test_removed_tombstone_raises_on_kafka_too(cluster):
    pytest.importorskip("confluent_kafka")
    table = declare(cluster, table=True, min_cleanable_dirty_ratio=0, delete_retention_ms=0)
    number = table.write(1, "a").partition
    cursor = table.read(last=0, follow=True).cursor
    table.write(None, "a")
    table.write(2, "b", partition=number)
    with streamlog.connect(f"kafka://{cluster.listen().bootstrap_servers}") as remote:
        remote_table = declare(remote, table=True)
        assert values(remote_table.read(after=cursor)) == [None, 2]
        cluster.clean()
        cluster.clean()
        for one in (table, remote_table):
            with pytest.raises(OffsetOutOfRangeError, match="deletion"):
                one.read(after=cursor, follow=True)


def test_only_a_cursor_that_may_have_lost_a_tombstone_raises():
    clock = ManualClock()
    with streamlog.open(":memory:", runtime=ThreadedRuntime(clock=clock)) as cluster:
        options = {"table": True, "min_cleanable_dirty_ratio": 0}
        table = declare(cluster, **options)
        table.write(1, "a")
        cursor = table.read(last=0, follow=True).cursor
        for value, key in [(2, "a"), (None, "a"), (3, "a2")]:
            table.write(value, key, partition=next(table.read()).partition)
        cluster.clean()
        assert values(table.read(after=cursor)) == [None, 3]
        clock.advance(2 * 86_400_000)
        cluster.clean()
        with pytest.raises(OffsetOutOfRangeError, match="deletion"):
            table.read(after=cursor)
