"""A consumer group handles each key's records in the order of writing, also after the topic has grown."""

import asyncio

import msgspec
import pytest

import streamlog
from streamlog import aio
from streamlog.client.cluster_core import backend_of
from streamlog.core.cluster.cluster_image import ClusterImage, ImageCheckpoint
from streamlog.errors import StreamlogTimeoutError
from streamlog.record import TopicPartition
from tests.support.backend_kinds import cluster_of_kind
from tests.support.waiting import until

KEYS = [f"k{number}" for number in range(12)]
ROUNDS = 60


@pytest.fixture
def cluster():
    with streamlog.open(":memory:") as cluster:
        yield cluster


def grow(cluster, totals=(3, 5), **options):
    """Write rising values for each key, and add partitions in between."""
    prices = cluster.declare_topic("prices", key=str, value=int, partitions=2)
    with cluster.producer(**options) as producer:
        for stage, total in enumerate([*totals, None]):
            rows = [(key, stage * ROUNDS + number) for number in range(ROUNDS) for key in KEYS]
            if options:
                with producer.transaction():
                    producer.send_many(prices, rows)
            else:
                producer.send_many(prices, rows).result()
            if total is not None:
                prices.add_partitions(total)
    return prices


def assert_in_order(seen, stages=3):
    for key in KEYS:
        assert [value for own, value in seen if own == key] == list(range(stages * ROUNDS)), key


def run(group, seen, **options):
    group.run(lambda record: seen.append((record.key, record.value)), stop_at_end=True, **options)


def iterate(group, seen):
    with group.consumer(stop_at_end=True) as consumer:
        seen += [(record.key, record.value) for record in consumer]


def poll_columns(group, seen):
    with group.consumer(stop_at_end=True) as consumer:
        while not consumer.at_end:
            for part in consumer.poll_columns():
                seen += [
                    (key.decode(), int(value)) for key, value in zip(part.keys, part.values, strict=True)
                ]


WAYS = {
    "run": run,
    "workers": lambda group, seen: run(group, seen, workers=3, max_poll_records=50),
    "iterate": iterate,
    "columns": poll_columns,
}


@pytest.mark.parametrize("kind", ["owner", "guest"])
@pytest.mark.parametrize("options", [{}, {"transactional_id": "t"}], ids=["plain", "transactions"])
def test_each_key_stays_in_order(kind, options, tmp_path):
    with cluster_of_kind(kind, tmp_path) as cluster:
        prices = grow(cluster, **options)
        for name, way in WAYS.items():
            seen = []
            way(cluster.consumer_group(name, [prices]), seen)
            assert_in_order(seen)


def test_growth_survives_reopening_and_asyncio_follows_it(tmp_path):
    async def read():
        async with aio.open(tmp_path) as cluster:
            prices = await cluster.declare_topic("prices", key=str, value=int)
            async with cluster.consumer_group("g", [prices]).consumer(stop_at_end=True) as consumer:
                return [(record.key, record.value) async for record in consumer]

    with streamlog.open(tmp_path) as cluster:
        grow(cluster)
    assert_in_order(asyncio.run(read()))


def test_checkpoint_of_the_metadata_keeps_the_growths(cluster):
    grow(cluster)
    image = backend_of(cluster).metadata.image
    checkpoint = msgspec.msgpack.decode(msgspec.msgpack.encode(image.checkpoint()), type=ImageCheckpoint)
    restored = ClusterImage()
    restored.apply(checkpoint)
    assert [len(ends) for ends in restored.topic("prices").growths] == [2, 3]
    assert restored.topic("prices") == image.topic("prices")


def test_rewind_makes_the_new_records_wait_again(cluster):
    with cluster.consumer_group("g", [grow(cluster)]).consumer(stop_at_end=True) as consumer:
        list(consumer)
        consumer.seek_to_beginning()
        assert_in_order([(record.key, record.value) for record in consumer])


@pytest.mark.parametrize("skip", ["pause", "seek", "delete"])
def test_partition_that_is_not_read_holds_nothing_back(cluster, skip):
    prices = grow(cluster, [3])
    first = TopicPartition("prices", 0)
    if skip == "delete":
        prices[0].delete_records(prices[0].high_watermark)

    def on_assigned(_):
        if skip != "delete":
            (consumer.pause if skip == "pause" else consumer.seek_to_end)(first)

    with cluster.consumer_group("g", [prices]).consumer(
        stop_at_end=True, on_assigned=on_assigned
    ) as consumer:
        assert len(list(consumer)) == prices[1].high_watermark + prices[2].high_watermark


def test_run_ends_before_the_records_that_wait_for_an_open_transaction(cluster):
    prices = cluster.declare_topic("prices", key=str, value=int, partitions=2)
    group = cluster.consumer_group("g", [prices])
    seen = []
    with cluster.producer(transactional_id="t") as slow, slow.transaction():
        slow.send(prices, 1, key="tea", partition=0).result()
        prices.add_partitions(3)
        with cluster.producer() as producer:
            producer.send(prices, 2, key="tea", partition=2)
        run(group, seen)
        assert seen == []
    run(group, seen)
    assert seen == [("tea", 1), ("tea", 2)]


def test_waiting_for_a_member_that_does_not_commit_raises_until_it_does(cluster):
    prices = cluster.declare_topic("prices", key=str, value=int, partitions=2)
    group = cluster.consumer_group(
        "g",
        [prices],
        enable_auto_commit=False,
        max_poll_interval_ms=500,
        partition_assignment_strategy="roundrobin",
    )
    seen = []
    errors = []

    def poll_both(commits):
        for consumer in consumers:
            try:
                seen.extend((record.key, record.value) for record in consumer.poll(0.01))
            except StreamlogTimeoutError as error:
                errors.append(str(error))
            if commits:
                consumer.commit()

    with group.consumer() as first, group.consumer() as second:
        consumers = [first, second]
        until(lambda: poll_both(False) or (first.assignment and second.assignment))
        grow(cluster, [4])
        until(lambda: poll_both(False) or errors)
        assert "prices-" in errors[0] and max(value for _, value in seen) < ROUNDS
        until(lambda: poll_both(True) or sum(group.lag().values()) == 0)
    # A rebalance repeats uncommitted records, but never an old one after a new one.
    stages = [value // ROUNDS for _, value in seen]
    assert stages == sorted(stages) and len(set(seen)) == 2 * ROUNDS * len(KEYS)
