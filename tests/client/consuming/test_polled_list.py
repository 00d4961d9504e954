"""A loop over the list from `poll()` that ends early is reported if, and only if, it loses records."""

import asyncio
import copy
import pickle

import pytest

import streamlog
from streamlog import aio


@pytest.fixture
def cluster():
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("orders", partitions=2)
        with cluster.producer() as producer:
            for number in range(20):
                producer.send("orders", b"%d" % number, partition=number % 2)
        yield cluster


def poll_all(consumer):
    records = consumer.poll(10)
    assert len(records) == 20
    return records


def read_five(records):
    for count, record in enumerate(records, 1):
        if count == 5:
            return record


def reports(caplog):
    return [message for message in caplog.messages if message.endswith("[poll-unfinished]")]


@pytest.mark.parametrize(
    ("auto_commit", "step"),
    [
        (True, lambda _: None),
        (False, lambda consumer: consumer.poll(0)),
        (False, lambda consumer: consumer.commit()),
    ],
    ids=["close", "poll", "commit"],
)
def test_unread_records_are_counted(cluster, caplog, auto_commit, step):
    with cluster.consumer_group("billing", ["orders"], enable_auto_commit=auto_commit).consumer() as consumer:
        read_five(poll_all(consumer))
        step(consumer)
    [report] = reports(caplog)
    assert report.startswith("group 'billing': ") and "left 15 records unread" in report


@pytest.mark.parametrize(
    "use",
    [
        list,
        len,
        lambda records: (read_five(records), list(records)),
        lambda records: (read_five(records), records[5:]),
        lambda records: (any(records), [records[index] for index in range(len(records))]),
        lambda records: ([records[~index] for index in range(len(records))], any(records)),
        lambda records: (any(records), list(reversed(records))),
        lambda records: (any(records), records.copy()),
    ],
    ids=[
        "loop",
        "no loop",
        "search and loop",
        "rest kept",
        "search and index",
        "index and search",
        "reversed",
        "copied",
    ],
)
def test_other_uses_of_the_list_are_not_reported(cluster, caplog, use):
    with cluster.consumer_group("billing", ["orders"]).consumer() as consumer:
        use(poll_all(consumer))
        consumer.poll(0)
    assert reports(caplog) == []


def test_indexed_loop_that_ends_early_after_a_search_is_reported(cluster, caplog):
    with cluster.consumer_group("billing", ["orders"]).consumer() as consumer:
        records = poll_all(consumer)
        assert any(records) and all(records[index] for index in range(8))
    assert "left 12 records unread" in reports(caplog)[0]


def test_commit_inside_a_finished_loop_is_not_reported(cluster, caplog):
    with cluster.consumer_group("billing", ["orders"]).consumer() as consumer:
        for _ in poll_all(consumer):
            consumer.commit()
    assert reports(caplog) == []


def test_records_that_are_delivered_again_are_not_reported(cluster, caplog):
    group = cluster.consumer_group("billing", ["orders"])
    with pytest.raises(ZeroDivisionError), group.consumer() as consumer:
        for record in poll_all(consumer):
            1 / record.offset
    with group.consumer(enable_auto_commit=False) as consumer:
        read_five(poll_all(consumer))
        consumer.seek_to_beginning(consumer.assignment)
        last = read_five(poll_all(consumer))
        consumer.commit({(last.topic, last.partition): last.offset + 1})
    assert sum(group.lag().values()) == 15 and reports(caplog) == []


def test_jobs_that_are_accepted_without_being_run_are_counted(cluster, caplog):
    with cluster.share_group("mailers", ["orders"]).consumer() as consumer:
        jobs = poll_all(consumer)
        read_five(jobs)
        consumer.acknowledge(list.__getitem__(jobs, -1), "release")
        consumer.poll(0)
    [report] = reports(caplog)
    assert report.startswith("share group 'mailers': ") and "14 jobs accepted but not run" in report


def test_jobs_that_closing_releases_are_not_reported(cluster, caplog):
    with cluster.share_group("mailers", ["orders"]).consumer() as consumer:
        read_five(poll_all(consumer))
    assert reports(caplog) == []


def test_asyncio_poll_is_checked(caplog):
    async def main():
        async with aio.open(":memory:") as cluster:
            await cluster.create_topic("orders", partitions=2)
            async with cluster.producer() as producer:
                for number in range(20):
                    await producer.send("orders", b"", partition=number % 2)
            async with cluster.consumer_group("billing", ["orders"]).consumer() as consumer:
                read_five(await consumer.poll(10))

    asyncio.run(main())
    assert "left 15 records unread" in reports(caplog)[0]


def test_list_is_copied_and_pickled_as_a_plain_list(cluster):
    with cluster.consumer_group("billing", ["orders"]).consumer() as consumer:
        records = poll_all(consumer)
        for duplicate in (pickle.loads(pickle.dumps(records)), copy.copy(records)):
            assert type(duplicate) is list and duplicate == records
