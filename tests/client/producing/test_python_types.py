"""Timestamps can be aware datetimes, headers can be dicts of strings, and `process` takes serializers."""

import asyncio
from datetime import datetime, timedelta, timezone
from types import MappingProxyType

import pytest

import streamlog
import streamlog.aio
from streamlog import Record, TopicPartition
from streamlog.errors import ConfigError, InvalidTimestampError, SerializationError
from tests.support.backend_kinds import KINDS, cluster_of_kind, committed

NOON = datetime(2024, 1, 1, 13, 0, 0, 999_999, tzinfo=timezone(timedelta(hours=1)))
NOON_MS = 1_704_110_400_999
HOUR, HOUR_MS = timedelta(hours=1), 3_600_000
HEADERS = {"city": "Köln", "raw": b"\xff", "none": None}
STORED = (("city", "Köln".encode()), ("raw", b"\xff"), ("none", None))


@pytest.fixture
def cluster():
    with streamlog.open(":memory:types", sync="off") as cluster:
        for name in ("t", "out"):
            cluster.create_topic(name, partitions=2, retention_ms=-1)
        yield cluster


@pytest.mark.parametrize("kind", KINDS)
def test_datetimes_and_dicts_are_sent_and_found(kind, tmp_path):
    with cluster_of_kind(kind, tmp_path) as cluster:
        cluster.create_topic("t", partitions=2, retention_ms=-1)
        with cluster.producer() as producer:
            producer.send("t", b"v", partition=1, timestamp=NOON, headers=HEADERS)
            producer.send("t", b"v", partition=1, timestamp=NOON + HOUR, headers=MappingProxyType(HEADERS))
            producer.send_many("t", [Record(partition=1, timestamp=NOON + 2 * HOUR, headers=HEADERS)])
            for times in (NOON + 3 * HOUR, [NOON + 4 * HOUR]):
                producer.send_columns("t", [b"v"], timestamps=times, headers=[HEADERS], partition=1)
            producer.send("t", b"v", partition=1, timestamp=NOON + 5 * HOUR, headers=list(HEADERS.items()))
        stored = [(record.timestamp, record.headers) for record in committed(cluster, "t")]
        assert stored == [(NOON_MS + hours * HOUR_MS, STORED) for hours in range(6)]

        tp = TopicPartition("t", 1)
        assert cluster.consumer_group("g", "t").reset_offsets(NOON + 2 * HOUR) == {("t", 0): 0, tp: 2}
        with cluster.consumer() as consumer:
            consumer.assign([tp])
            consumer.seek_to_timestamp(tp, NOON + HOUR / 2)
            assert consumer.position(tp) == 1
            assert consumer.offsets_for_times({tp: NOON + 3 * HOUR})[tp].offset == 3


def test_naive_datetime_is_rejected(cluster):
    naive, tp = NOON.replace(tzinfo=None), TopicPartition("t", 0)
    with cluster.producer() as producer, cluster.consumer() as consumer:
        consumer.assign([tp])
        with pytest.raises(InvalidTimestampError, match="with a time zone"):
            producer.send("t", b"v", timestamp=naive)
        with pytest.raises(SerializationError, match=r"timestamps\[1\].*aware datetime"):
            producer.send_columns("t", [b"v", b"v"], timestamps=[NOON, naive])
        with pytest.raises(ConfigError, match="with a time zone"):
            consumer.seek_to_timestamp(tp, naive)
        with pytest.raises(ConfigError, match="with a time zone"):
            cluster.consumer_group("g", "t").reset_offsets(naive)
    assert committed(cluster, "t") == []


@pytest.mark.parametrize("headers", [{"attempt": 1}, {"text": "\ud800"}])
def test_header_that_cannot_be_encoded_is_rejected(cluster, headers):
    with cluster.producer() as producer, pytest.raises(SerializationError, match=next(iter(headers))):
        producer.send("t", b"v", headers=headers)


def double(record):
    return Record(key=record.key, value=[record.value] * 2, timestamp=NOON, headers=HEADERS)


@pytest.mark.parametrize("api", ["blocking", "asyncio"])
def test_process_takes_serializers(cluster, api):
    with cluster.producer() as producer:
        for partition in (0, 1):
            producer.send("t", b"7", key=b"ann", partition=partition)
    reading = {"key_deserializer": "str", "value_deserializer": "json"}
    writing = {
        "to": "out",
        "stop_at_end": True,
        "key_serializer": "str",
        "value_serializer": "json",
        "producer": {"config": {"value.serializer": "msgpack"}},  # the argument takes precedence
    }

    async def in_event_loop():
        async with streamlog.aio.open(":memory:types", sync="off") as other:
            await other.process(other.consumer_group("g", "t", **reading), double, **writing)

    if api == "asyncio":
        asyncio.run(in_event_loop())
    else:
        cluster.process(cluster.consumer_group("g", "t", **reading), double, **writing)
    stored = [(one.key, one.value, one.timestamp, one.headers) for one in committed(cluster, "out")]
    assert stored == [(b"ann", b"[7,7]", NOON_MS, STORED)] * 2
