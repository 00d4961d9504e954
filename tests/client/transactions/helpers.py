"""A cluster for the tests of transactions, and helpers that fill and read its topics."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import streamlog


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Any]:
    with streamlog.open(tmp_path / "c", sync="off") as opened:
        opened.create_topic("in", partitions=2)
        opened.create_topic("out", partitions=3)
        yield opened


def read(cluster: Any, isolation_level: str = "read_committed", topic: str = "out") -> list[bytes]:
    """Return the topic's values, sorted because partitions are read in any order."""
    with cluster.consumer(isolation_level=isolation_level, stop_at_end=True) as consumer:
        consumer.assign([(topic, number) for number in range(len(cluster.topic(topic)))])
        return sorted(record.value for record in consumer)


def fill(cluster: Any, count: int) -> None:
    with cluster.producer() as producer:
        producer.send_many("in", [(b"%d" % (number % 7), b"%03d" % number) for number in range(count)])
