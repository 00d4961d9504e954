"""Writes to three replicas with real threads and `sync="off"`."""

import lmdb
import pytest

import streamlog
from streamlog.backends.local.admin import brokers_of
from streamlog.errors import ReentrantCallError
from tests.support.commits import meanwhile
from tests.support.waiting import until


@pytest.fixture
def cluster():
    with streamlog.open(":memory:", brokers=3, sync="off") as cluster:
        cluster.create_topic("t", replication_factor=3)
        yield cluster


def values(cluster):
    return [record.value for record in cluster.topic("t")[0].read()]


def test_send_is_retried_when_a_follower_fails_and_then_the_leader_crashes(cluster):
    leader = brokers_of(cluster).leader("t", 0)
    follower = next(broker for broker in brokers_of(cluster).brokers if broker is not leader)

    def fill_disk():
        follower.disk_is_full = True
        raise lmdb.DiskError("no space left on device")

    with cluster.producer(linger_ms=0) as producer:
        for _ in range(20):
            producer.send("t", b"before").result()
        meanwhile(follower, fill_disk)
        future = producer.send("t", b"once")
        until(lambda: leader.partitions["t", 0].state.log_end_offset == 21 and follower.disk_is_full)
        cluster.brokers[
            follower.id
        ].pause()  # as the next leader, it would reject the retry while its disk is full
        cluster.brokers[leader.id].crash()
        follower.disk_is_full = False
        cluster.brokers[follower.id].resume()
        assert future.result().offset == 20
        producer.send("t", b"after").result()
    assert values(cluster) == [b"before"] * 20 + [b"once", b"after"]


def test_waiting_for_a_record_inside_a_turn_raises(cluster):
    errors = []

    def send_and_wait():
        try:
            inner.send("t", b"inner").result()
        except ReentrantCallError as error:
            errors.append(error)

    with cluster.producer() as outer, cluster.producer() as inner:
        for producer in (outer, inner):
            producer.send("t", b"first").result()
        meanwhile(brokers_of(cluster).leader("t", 0), send_and_wait)
        outer.send("t", b"outer").result()
    assert len(errors) == 1
    assert sorted(values(cluster)) == [b"first", b"first", b"inner", b"outer"]
