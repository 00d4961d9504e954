"""Transactional IDs as seen through a read-only opening."""

from pathlib import Path

import pytest

import streamlog
from streamlog.backends.local.admin import brokers_of
from streamlog.core.transaction.transaction import State
from streamlog.record import TopicPartition
from tests.support.waiting import until


@pytest.mark.parametrize("brokers", [1, 3])
def test_reader_sees_the_latest_state_of_each_transactional_id(tmp_path: Path, brokers: int) -> None:
    with (
        streamlog.open(tmp_path / "data", brokers=brokers, sync="off") as cluster,
        streamlog.open(tmp_path / "data", mode="r") as reader,
    ):
        assert reader.transactions() == {}
        cluster.create_topic("t", partitions=2, replication_factor=brokers)
        ids = [f"id-{number}" for number in range(5)]  # in several partitions of __transaction_state
        producers = [cluster.producer(transactional_id=name) for name in ids]
        for producer in producers:
            for _ in range(2):
                with producer.transaction():
                    producer.send("t", b"v")
        complete = dict.fromkeys(ids, State.COMPLETE_COMMIT)
        until(lambda: {name: one.state for name, one in reader.transactions().items()} == complete)
        with producers[0].transaction():
            producers[0].send("t", b"v", partition=1).result(10)
            until(lambda: reader.transactions()["id-0"].state is State.ONGOING)
            opened = reader.transactions()["id-0"]
            assert opened.partitions == (TopicPartition("t", 1),)
            assert opened.started_ms > 0


def test_expired_transactional_id_is_removed(tmp_path: Path) -> None:
    with (
        streamlog.open(tmp_path / "data", sync="off", transactional_id_expiration_ms=1) as cluster,
        streamlog.open(tmp_path / "data", mode="r") as reader,
    ):
        cluster.producer(transactional_id="id").close()
        assert list(reader.transactions()) == ["id"]
        until(lambda: brokers_of(cluster).broker.coordinators.expire() or reader.transactions() == {})
