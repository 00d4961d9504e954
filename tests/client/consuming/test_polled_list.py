"""The records that a loop over the list from `poll()` has not reached are delivered again."""

import asyncio
import copy
import pickle
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

import streamlog
from streamlog import aio
from streamlog.errors import IllegalStateError
from tests.support.backend_kinds import KINDS, cluster_of_kind, skip_without_kafka_queues

ALL = list(range(20))


def fill(cluster):
    orders = cluster.declare_topic("orders", value=int, partitions=2)
    with cluster.producer() as producer:
        for number in ALL:
            producer.send(orders, number, partition=number % 2)
    return orders


@pytest.fixture
def cluster():
    with streamlog.open(":memory:") as cluster:
        fill(cluster)
        yield cluster


def poll_all(consumer):
    records = consumer.poll(10)
    assert len(records) == 20
    return records


def read_five(records):
    for count, record in enumerate(records, 1):
        if count == 5:
            return record


def lag(cluster):
    return sum(cluster.consumer_group("billing", ["orders"]).lag().values())


def without_group(cluster, orders):
    consumer = cluster.consumer(stop_at_end=True)
    consumer.assign([(orders, 0), (orders, 1)])
    return consumer


CONSUMERS = {
    "group": lambda cluster, orders: cluster.consumer_group("billing", [orders]).consumer(stop_at_end=True),
    "assigned": without_group,
    "queue": lambda cluster, orders: cluster.share_group("mailers", [orders]).consumer(stop_at_end=True),
}


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("way", CONSUMERS)
def test_every_record_is_reached_once_despite_errors(kind, way, tmp_path):
    if (kind, way) == ("kafka", "queue"):
        skip_without_kafka_queues()
    seen = []
    with cluster_of_kind(kind, tmp_path) as cluster, CONSUMERS[way](cluster, fill(cluster)) as consumer:
        while not consumer.at_end:
            with suppress(ValueError):
                for record in consumer.poll(1):
                    seen.append(record)
                    if record.value % 7 == 3 and getattr(record, "delivery_count", 1) == 1:
                        raise ValueError
    retried = [record.value for record in seen if getattr(record, "delivery_count", 1) > 1]
    assert sorted(retried) == [value for value in ALL if value % 7 == 3 and way == "queue"]
    assert sorted(record.value for record in seen) == sorted(ALL + retried)


def transaction(cluster, consumer):
    with cluster.producer(transactional_id="t") as producer, producer.transaction(consumer):
        pass


COMMITS = {
    "close": (True, lambda cluster, consumer: None),
    "unsubscribe": (True, lambda cluster, consumer: consumer.unsubscribe()),
    "commit": (False, lambda cluster, consumer: consumer.commit()),
    "positions": (
        False,
        lambda cluster, consumer: consumer.commit({tp: consumer.position(tp) for tp in consumer.assignment}),
    ),
    "transaction": (False, transaction),
}


@pytest.mark.parametrize("way", COMMITS)
def test_no_commit_includes_unread_records(cluster, way):
    auto_commit, commit = COMMITS[way]
    with cluster.consumer_group("billing", ["orders"], enable_auto_commit=auto_commit).consumer() as consumer:
        read_five(poll_all(consumer))
        commit(cluster, consumer)
    assert lag(cluster) == 15


def test_commit_inside_a_loop_covers_the_records_so_far(cluster):
    with cluster.consumer_group("billing", ["orders"], enable_auto_commit=False).consumer() as consumer:
        for count, _ in enumerate(poll_all(consumer), 1):
            consumer.commit()
            assert lag(cluster) == 20 - count
        assert consumer.poll(0) == []


def in_another_thread(records):
    with ThreadPoolExecutor() as threads:
        threads.submit(read_five, records).result()


USES = {
    "loop": list,
    "no loop": len,
    "search and loop": lambda records: (read_five(records), list(records)),
    "rest kept": lambda records: (read_five(records), records[5:]),
    "search and index": lambda records: (any(records), [records[index] for index in range(len(records))]),
    "index and search": lambda records: ([records[~index] for index in range(len(records))], any(records)),
    "reversed": lambda records: (any(records), list(reversed(records))),
    "copied": lambda records: (any(records), records.copy()),
    "appended": lambda records: (any(records), [None] + records),  # noqa: RUF005
    "elsewhere": in_another_thread,
    "running loop": lambda records: (loop := iter(records), next(loop)),
}


@pytest.mark.parametrize("use", USES)
@pytest.mark.parametrize("kind", ["consumer_group", "share_group"])
def test_other_uses_of_the_list_put_nothing_back(cluster, kind, use):
    with getattr(cluster, kind)("billing", ["orders"]).consumer() as consumer:
        kept = USES[use](poll_all(consumer))
        assert consumer.poll(0) == [], kept


def test_indexed_loop_that_ends_early_after_a_search_is_put_back(cluster):
    with cluster.consumer_group("billing", ["orders"]).consumer(stop_at_end=True) as consumer:
        records = poll_all(consumer)
        assert any(records) and all(records[index] for index in range(8))
        assert len(list(consumer)) == 12


def test_seek_and_explicit_offsets_win(cluster):
    with cluster.consumer_group("billing", ["orders"], enable_auto_commit=False).consumer() as consumer:
        read_five(poll_all(consumer))
        consumer.seek(("orders", 0), 9)
        consumer.commit({("orders", 1): 7})
        assert sorted(int(record.value) for record in consumer.poll(0)) == [15, 17, 18, 19]


def test_abort_rewinds_to_the_last_commit(cluster):
    group = cluster.consumer_group("billing", ["orders"], enable_auto_commit=False)
    with group.consumer() as consumer, cluster.producer(transactional_id="t") as producer:
        with suppress(KeyError), producer.transaction(consumer):
            read_five(poll_all(consumer))
            raise KeyError
        poll_all(consumer)


@pytest.mark.parametrize("step", ["poll", "commit", "close"])
def test_unread_jobs_return_without_an_attempt(cluster, step):
    queue = cluster.share_group("mailers", ["orders"])
    with queue.consumer() as consumer:
        jobs = poll_all(consumer)
        read_five(jobs)
        consumer.acknowledge(list.__getitem__(jobs, -1))
        if step == "poll":
            next(iter(consumer.poll(0)))
        elif step == "commit":
            consumer.commit()
    counts = []
    queue.run(lambda job: counts.append(job.delivery_count), stop_at_end=True)
    # The job at which a loop was left is released. Closing releases all that it has reached.
    released = {"poll": 2, "commit": 1, "close": 5}[step]
    assert sorted(counts) == [1] * (13 if step == "poll" else 14) + [2] * released


def test_explicit_mode_requires_only_the_jobs_that_were_reached(cluster):
    with cluster.share_group("mailers", ["orders"]).consumer(acknowledgement_mode="explicit") as consumer:
        first = next(iter(poll_all(consumer)))
        with pytest.raises(IllegalStateError, match="1 job unacknowledged"):
            consumer.poll(0)
        consumer.acknowledge(first)
        assert len(consumer.poll(10)) == 19


@pytest.mark.parametrize("kind", ["consumer_group", "share_group"])
@pytest.mark.parametrize("wrap", [lambda poll: poll, asyncio.shield], ids=["direct", "in a task"])
def test_asyncio_loop_is_put_back(kind, wrap, tmp_path):
    async def main():
        async with (
            aio.open(tmp_path) as cluster,
            getattr(cluster, kind)("g", ["orders"]).consumer() as consumer,
        ):
            read_five(await wrap(consumer.poll(10)))
            return len(await consumer.poll(10))

    with streamlog.open(tmp_path) as cluster:
        fill(cluster)
    assert asyncio.run(main()) == 15 + (kind == "share_group")  # it releases the fifth job


def test_list_is_copied_and_pickled_as_a_plain_list(cluster):
    with cluster.consumer_group("billing", ["orders"]).consumer() as consumer:
        records = poll_all(consumer)
        for duplicate in (pickle.loads(pickle.dumps(records)), copy.copy(records)):
            assert type(duplicate) is list and duplicate == records
