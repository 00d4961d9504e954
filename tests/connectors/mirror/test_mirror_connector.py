"""The mirror connector, which copies another cluster's topics in a worker."""

from pathlib import Path

import pytest

import streamlog
from streamlog import connectors
from streamlog.errors import ConfigError, IllegalStateError
from tests.connectors.conftest import values
from tests.support import waiting


@pytest.fixture
def source():
    with streamlog.open(":memory:") as source:
        for name in ("orders", "log-1"):
            source.create_topic(name, partitions=2, retention_ms=-1)
            send(source, name, 0, 50)
        yield source


def send(cluster, topic: str, start: int, end: int) -> None:
    with cluster.producer() as producer:
        producer.send_many(topic, [(b"%d" % number, b"%d" % number) for number in range(start, end)])


def numbers(cluster, topic: str) -> list[int]:
    return sorted(map(int, values(cluster, topic))) if topic in cluster.topics else []


def test_copies_topics_options_and_group_offsets(cluster, source) -> None:
    source.consumer_group("readers", ["orders"]).reset_offsets("latest")
    for count in (50, 60):
        with connectors.Worker(cluster) as worker:
            worker.source("copy", connectors.mirror(source, ["orders", "log-*"]))
            worker.run(stop_at_end=True)
            [status] = worker.status()
            assert (status.state, sorted(status.topics)) == ("FINISHED", ["log-1", "orders"])
            assert status.records == (100 if count == 50 else 10)
            assert sum(worker.offsets("copy").values()) == count + 50
            with pytest.raises(IllegalStateError, match="resumes after the last copied record"):
                worker.alter_offsets("copy", None)
        assert numbers(cluster, "orders") == list(range(count))
        send(source, "orders", 50, 60)
    topic = cluster.topic("orders")
    assert (len(topic), topic.config["retention.ms"]) == (2, "-1")
    assert sum(cluster.consumer_group("readers").offsets().values()) == 50


def test_mirrored_topic_feeds_a_sink(cluster, source) -> None:
    """The sink keeps receiving mirrored records after the mirror is paused and resumed."""
    found: list[int] = []
    with connectors.Worker(cluster) as worker:
        worker.source("copy", connectors.mirror(source), to="orders")
        worker.sink("list", lambda records: found.extend(int(record.value) for record in records), "orders")
        waiting.until(lambda: len(found) == 50)
        worker.pause("copy")
        waiting.until(lambda: worker.status()[0].state == "PAUSED")
        send(source, "orders", 50, 60)
        worker.resume("copy")
        waiting.until(lambda: len(found) == 60)
        worker.run(stop_at_end=True)
    assert sorted(found) == list(range(60))
    assert "log-1" not in cluster.topics


def test_shares_positions_with_the_mirror_function(tmp_path: Path, source) -> None:
    with streamlog.open(tmp_path / "copy") as cluster:
        assert streamlog.mirror(source, cluster, "orders").records == 50
        send(source, "orders", 50, 60)
        with connectors.Worker(cluster) as worker:
            worker.source("copy", connectors.mirror(source), to="orders")
            worker.run(stop_at_end=True)
            assert worker.status()[0].records == 10
        send(source, "orders", 60, 70)
        assert streamlog.mirror(source, cluster, "orders").records == 10
        assert numbers(cluster, "orders") == list(range(70))


def test_invalid_options_are_rejected(cluster, source) -> None:
    with connectors.Worker(cluster) as worker:
        with pytest.raises(ConfigError, match="does not support transform"):
            worker.source("copy", connectors.mirror(source), transform=lambda record: record)
        with pytest.raises(ConfigError, match="mirror that specifies topics"):
            worker.source("copy", connectors.mirror(source, "orders"), to="log-1")
        with pytest.raises(ConfigError, match="needs a destination topic"):
            worker.source("numbers", lambda position: [])
