"""`run_batches`: lists of records, their commits, and the isolation of records that fail."""

import asyncio

import pytest

import streamlog.aio
from streamlog import connectors
from streamlog.errors import ConfigError
from streamlog.testing import read_records
from tests.client.groups.runners import fail, opened, send
from tests.support.backend_kinds import KINDS, cluster_of_kind


@pytest.fixture
def cluster():
    with opened() as cluster:
        yield cluster


@pytest.fixture(params=["blocking", "asyncio"])
def run_batches(request, cluster):
    """Return a function that handles the existing orders as group "g", and returns the report."""

    async def in_event_loop(handler, **options):
        async def handle(records):
            await asyncio.sleep(0)
            handler(records)

        async with streamlog.aio.open(":memory:workers", sync="off") as other:
            return await other.consumer_group("g", "orders").run_batches(handle, stop_at_end=True, **options)

    def run(handler, **options):
        if request.param == "asyncio":
            return asyncio.run(in_event_loop(handler, **options))
        return cluster.consumer_group("g", "orders").run_batches(handler, stop_at_end=True, **options)

    return run


def places(records):
    return [(record.partition, record.offset) for record in records]


def everything(count):
    return [(partition, offset) for partition in (0, 1) for offset in range(count)]


def lag(cluster):
    return sum(cluster.consumer_group("g", "orders").lag().values())


def test_each_list_is_committed_before_the_next(cluster, run_batches):
    send(cluster, 25)
    seen, lags, sizes = [], [], []

    def insert(records):
        lags.append(lag(cluster) + len(seen))
        sizes.append(len(records))
        seen.extend(places(records))
        records.clear()  # the list belongs to the handler

    report = run_batches(insert, max_poll_records=10)
    assert sorted(seen, key=lambda place: place[0]) == everything(25)
    assert max(sizes) == 10 and min(sizes) > 0 and set(lags) == {50}
    assert (report.records, report.handler_latency.count, lag(cluster)) == (50, 50, 0)


def test_failed_list_ends_the_run_and_is_not_committed(cluster, run_batches):
    send(cluster, 10)
    calls = []

    def insert(records):
        calls.append(places(records))
        if len(calls) > 1:
            raise ValueError("the database is down")

    with pytest.raises(ValueError, match="is down"):
        run_batches(insert, max_poll_records=5, retries=2, backoff=0.001)
    assert calls[1:] == [calls[1]] * 3 and len(calls[1]) == 5
    assert lag(cluster) == 15


def test_retry_receives_unmodified_values(cluster, run_batches):
    with cluster.producer(value_serializer="json") as producer:
        for partition in (0, 0, 1):
            producer.send("orders", {"cents": 1}, partition=partition)
    totals = []

    def insert(records):
        totals.append(sum(record.value.pop("cents") for record in records))
        if len(totals) == 1:
            raise ValueError("deadlock")

    run_batches(insert, retries=1, backoff=0.001, value_deserializer="json")
    assert sum(totals[1:]) == 3 and lag(cluster) == 0


def test_only_the_failing_records_become_dead_letters(cluster, run_batches):
    send(cluster, 50)
    inserted, calls = [], []

    def insert(records):
        calls.append(len(records))
        if any(record.value == b"7" for record in records):
            raise ValueError("no currency")
        inserted.extend(places(records))

    report = run_batches(insert, dead_letters="dead", retries=1, backoff=0.001)
    assert sorted(inserted, key=lambda place: place[0]) == [one for one in everything(50) if one[1] != 7]
    assert [letter.value for letter in read_records(cluster, "dead")] == [b"7", b"7"]
    assert (report.records, report.skipped, lag(cluster)) == (100, 2, 0) and len(calls) < 30


def test_on_error_that_raises_keeps_the_earlier_records_committed(cluster, run_batches):
    send(cluster, 8, partitions=[1])

    def insert(records):
        if any(record.offset == 5 for record in records):
            raise ValueError("no currency")

    def stop(record, error):
        raise KeyError(record.offset)

    with pytest.raises(KeyError, match="5"):
        run_batches(insert, on_error=stop)
    assert lag(cluster) == 3


def test_undecodable_record_is_left_out(cluster, run_batches):
    send(cluster, 2)
    with cluster.producer() as producer:
        producer.send("orders", b"{", partition=0)
    send(cluster, 1)
    seen = []
    report = run_batches(seen.extend, value_deserializer="json", on_error="skip")
    assert (len(seen), report.skipped, lag(cluster)) == (6, 1, 0)


@pytest.mark.parametrize("failed_group", ["g", "other"])
def test_resent_copies_reach_only_their_group(cluster, run_batches, failed_group):
    send(cluster, 2)
    group = cluster.consumer_group(failed_group, "orders")
    group.run(fail, dead_letters="dead", stop_at_end=True)
    connectors.resend(cluster, "dead")
    seen = []
    run_batches(seen.extend)
    assert sorted(record.offset for record in seen) == ([2, 2, 3, 3] if failed_group == "g" else [0, 0, 1, 1])
    assert lag(cluster) == 0 and not any(record.headers for record in seen)


def test_stop_ends_the_wait_for_a_retry(cluster):
    send(cluster, 2)
    group = cluster.consumer_group("g", "orders")

    def insert(records):
        group.stop()
        raise ValueError("the database is down")

    assert group.run_batches(insert, retries=1, backoff="1h").records == 0
    assert lag(cluster) == 4


def test_handler_whose_code_would_not_run_is_rejected(cluster):
    send(cluster, 1)
    with pytest.raises(ConfigError, match="is a generator"):
        cluster.consumer_group("g", "orders").run_batches(
            lambda records: (_ for _ in records), on_error="skip"
        )
    assert lag(cluster) == 2


@pytest.mark.parametrize("kind", KINDS[1:])
def test_other_kinds_of_clusters(kind, tmp_path):
    with cluster_of_kind(kind, tmp_path) as cluster:
        cluster.create_topic("orders", partitions=2)
        send(cluster, 5)
        seen = []

        def insert(records):
            assert all(record.offset != 3 for record in records)
            seen.extend(places(records))

        cluster.consumer_group("g", "orders").run_batches(insert, on_error="skip", stop_at_end=True)
        assert sorted(seen) == [one for one in everything(5) if one[1] != 3] and lag(cluster) == 0
