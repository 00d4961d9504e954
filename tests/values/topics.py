"""A cluster with one topic, and a helper that writes values to it."""

from datetime import timedelta, timezone

import pytest

import streamlog

EAST = timezone(timedelta(hours=2))


@pytest.fixture
def cluster():
    with streamlog.open(":memory:", sync="off") as opened:
        opened.create_topic("t", partitions=2)
        yield opened


def send(cluster, serializer, *values):
    with cluster.producer(value_serializer=serializer) as producer:
        for value in values:
            producer.send("t", value, b"k")
