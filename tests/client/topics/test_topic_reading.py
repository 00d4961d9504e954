"""`Topic.read` with a key, a time, a count and an error policy."""

import asyncio
from datetime import UTC, datetime, timedelta
from uuid import UUID

import pytest

from streamlog import aio, serde
from streamlog.errors import ConfigError, DeserializationError, SerializationError
from tests.support.backend_kinds import KINDS, cluster_of_kind


def values(records):
    return [record.value for record in records]


@pytest.mark.parametrize("kind", KINDS)
def test_filters_combine(kind, tmp_path):
    with cluster_of_kind(kind, tmp_path) as cluster:
        topic = cluster.declare_topic("t", key=str, value=int, partitions=3)
        assert values(topic.read(last=3)) == values(topic.read(since="1h")) == []
        for key, partition, time in [("a", 0, 9), ("b", 0, 2), ("a", 0, 5), ("a", 1, 4), ("b", 1, 7)]:
            topic.write(time, key=key, partition=partition, timestamp=time)
        assert sorted(values(topic.read(key="a"))) == [4, 5, 9]
        assert sorted(values(topic.read(since=5))) == [5, 7, 9]
        assert values(topic.read(last=2)) == [7, 9]
        assert values(topic.read(last=2, key="a")) == [5, 9]
        assert values(topic.read(last=9, key="b", since=3)) == [7]
        assert values(topic.read(last=0)) == values(topic.read(key="c", last=1)) == []
        topic.write(100)
        for since in ("1h", timedelta(hours=1), datetime(2000, 1, 1, tzinfo=UTC)):
            assert values(topic.read(since=since)) == [100]


@pytest.mark.parametrize("argument", ["since", "until"])
@pytest.mark.parametrize("options", [{}, {"last": 1}, {"key": "b"}], ids=str)
def test_time_in_seconds_is_rejected(cluster, argument, options):
    topic, now = cluster.declare_topic("t", key=str, value=int, partitions=2), datetime.now(UTC)
    seconds = int(now.timestamp()) - 3600
    assert values(topic.read(**{argument: seconds}, **options)) == []
    topic.write(1, key="a", timestamp=now - timedelta(days=1))
    with pytest.raises(ConfigError, match=f"{argument}=.*multiply seconds by 1000"):
        topic.read(**{argument: seconds}, **options)
    assert values(topic.read(**{argument: seconds * 1000})) == [1] * (argument == "until")
    assert values(topic.read(since=0)) == values(topic.read(since=datetime.fromtimestamp(5, UTC))) == [1]
    topic.write(2, key="a", timestamp=5)  # the topic does have such times
    assert values(topic.read(**{argument: seconds})) == [1 if argument == "since" else 2]


def test_time_in_seconds_is_rejected_at_the_first_record_that_is_followed(cluster):
    topic = cluster.declare_topic("t", value=int, partitions=2)
    records = topic.read(since=1_700_000_000, follow=True)
    topic.write(1)
    with pytest.raises(ConfigError, match="1970"):
        next(records)


def test_only_the_results_are_decoded(cluster):
    decoded = []
    counting = serde.Serde(bytes, lambda data: decoded.append(data) or data)
    topic = cluster.declare_topic("t", key=int, value=counting, partitions=2)
    with cluster.producer() as producer:
        for number in range(3000):
            producer.send("t", b"%d" % number, key=b"%d" % number, timestamp=number)
    results = [*topic.read(key=7), *topic.read(key=8, last=5), *topic.read(last=1), *topic.read(since=2999)]
    assert values(results) == decoded == [b"7", b"8", b"2999", b"2999"]


def test_keys_are_compared_by_value(cluster):
    key = UUID(int=2**127 + 0xABC)
    topic = cluster.declare_topic("t", key=UUID, value=int, partitions=2)
    for number, text in enumerate([str(key), f'"{key}"', str(key).upper(), "no UUID"]):
        cluster.topic("t").write(b"%d" % number, key=text.encode())
    assert sorted(values(topic.read(key=key))) == [0, 1, 2]


@pytest.mark.parametrize("last", [None, 4])
def test_error_policy(cluster, last):
    topic = cluster.declare_topic("t", key=str, value=int, partitions=2)
    for value in (b"1", b"x", b"3", b"y"):
        cluster.topic("t").write(value, key=b"a")
    records = topic.read(last=last)
    assert next(records).value == 1
    with pytest.raises(DeserializationError, match='on_error="skip"') as raised:
        next(records)
    assert (raised.value.offset, raised.value.next_offset, raised.value.record.value) == (1, 2, b"x")
    assert values(topic.read(last=last, on_error="skip")) == [1, 3]
    seen = []
    for record in topic.read(last=last, on_error=lambda record, error: seen.append(record)):
        seen.append(record)
    assert values(seen) == [1, b"x", 3, b"y"]


def test_asyncio_awaits_on_error():
    async def main():
        async def note(record, error):
            failed.append(record.value)

        failed = []
        async with aio.open(":memory:") as cluster:
            topic = await cluster.declare_topic("t", key=str, value=int, partitions=2)
            for value in (b"1", b"x", b"3"):
                await cluster.topic("t").write(value, key=b"a")
            assert [record.value async for record in topic.read(key="a", last=2, on_error=note)] == [1, 3]
        assert failed == [b"x"]

    asyncio.run(main())


def test_invalid_arguments_are_rejected_by_the_call(cluster):
    topic = cluster.declare_topic("t", key=int, value=int)
    for option, value in [
        ("key", None),
        ("last", -1),
        ("last", "3"),
        ("since", datetime(2026, 1, 1)),
        ("since", 1.5),
        ("on_error", "drop"),
    ]:
        with pytest.raises(ConfigError, match=option):
            topic.read(**{option: value})
    with pytest.raises(SerializationError, match="expected int"):
        topic.read(key="7")
