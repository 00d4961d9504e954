"""A tombstone that cannot reach the value of its key is rejected."""

import asyncio
from zlib import crc32

import pytest

from streamlog import aio
from streamlog.client.producing import tombstones
from streamlog.errors import IllegalStateError
from tests.support.backend_kinds import KINDS, cluster_of_kind, committed

KEYS = [b"user-%d" % number for number in range(20)]


def fill(cluster, cause="partitioner"):
    """Create a topic, and return the keys whose values are where a default producer would not put them."""
    topic = cluster.create_topic("users", partitions=3, cleanup_policy="compact")
    with cluster.producer(partitioner="murmur2" if cause == "partitioner" else "crc32") as producer:
        written = producer.send_many("users", [(key, b"data") for key in KEYS]).result()
    if cause == "partitions":
        topic.add_partitions(4)
    return [key for key, one in zip(KEYS, written, strict=True) if one.partition != crc32(key) % len(topic)]


def remaining(cluster):
    latest = {(record.partition, record.key): record.value for record in committed(cluster, "users")}
    return {key for (_, key), value in latest.items() if value is not None}


DELETES = {
    "send": lambda cluster, producer, key, **place: producer.send("users", None, key, **place),
    "write": lambda cluster, producer, key, **place: cluster.topic("users").write(None, key, **place),
    "send_many": lambda cluster, producer, key, **place: (
        producer.send("users", None, key, **place) if place else producer.send_many("users", [(key, None)])
    ),
    "send_columns": lambda cluster, producer, key, **place: producer.send_columns(
        "users", [None], [key], **place
    ),
}


@pytest.mark.parametrize("cause", ["partitioner", "partitions"])
@pytest.mark.parametrize(
    ("kind", "route"), [*(("owner", route) for route in DELETES), *((kind, "write") for kind in KINDS[1:])]
)
def test_error_names_the_partition_of_the_value(kind, route, cause, tmp_path):
    with cluster_of_kind(kind, tmp_path) as cluster, cluster.producer(linger_ms=10_000) as producer:
        strays, rejected = fill(cluster, cause), []
        for key in KEYS[:6]:
            try:
                DELETES[route](cluster, producer, key)
            except IllegalStateError as error:
                assert f"partition={error.partition}" in str(error)
                rejected.append(key)
                DELETES[route](cluster, producer, key, partition=error.partition)
                DELETES[route](cluster, producer, key)
        producer.flush()
        assert 0 < len(rejected) < 6 and rejected == [key for key in KEYS[:6] if key in strays]
        assert remaining(cluster) == set(KEYS[6:])


def test_values_that_were_deleted_or_fit_the_partitioner_cause_no_error(cluster):
    key, *others = fill(cluster)
    with cluster.producer() as producer:
        with pytest.raises(IllegalStateError):
            producer.send("users", None, key)
        with cluster.producer(partitioner="murmur2") as fitting:
            fitting.send_many("users", [(key, None) for key in KEYS])
        producer.send_many("users", [(key, None) for key in others])
    assert not remaining(cluster)


def test_large_topic_is_sampled_first(cluster, monkeypatch):
    monkeypatch.setattr(tombstones, "SMALL_OFFSETS_MAX", 0)
    key = fill(cluster)[-1]
    with pytest.raises(IllegalStateError):
        cluster.topic("users").write(None, key)


def test_asyncio():
    async def main():
        async with aio.open(":memory:") as cluster, cluster.producer() as producer:
            topic = await cluster.create_topic("users", partitions=2, cleanup_policy="compact")
            await topic.write(b"data", b"a", partition=1 - crc32(b"a") % 2)
            for delete in (
                lambda: producer.send("users", None, b"a"),
                lambda: topic.write(None, b"a"),
                lambda: producer.send_columns("users", [None], [b"a"]),
            ):
                with pytest.raises(IllegalStateError, match="partition="):
                    await delete()

    asyncio.run(main())
