"""Every way of sending uses the cluster's clock, with and without the C extension."""

from contextlib import nullcontext
from datetime import UTC, datetime
from unittest import mock

import freezegun
import pytest
import time_machine

import streamlog
from streamlog.errors import InvalidTimestampError
from streamlog.runtime import ThreadedRuntime
from streamlog.runtime.clock import ManualClock, SystemClock


def timestamps_of_every_way(cluster):
    """Send single records, lists and columns, and return the stored timestamps."""
    cluster.create_topic("t")
    for linger_ms in (0, 1_000_000):
        with cluster.producer(linger_ms=linger_ms) as producer:
            for _ in range(5):
                producer.send("t", b"v").result()
            futures = [producer.send("t", b"v") for _ in range(5)]
            futures += producer.send_many("t", [(None, bytes(1_000))] * 200)
            futures += producer.send_columns("t", [bytes(1_000)] * 200)
            assert [future.exception() for future in futures] == [None] * 405
    return {record.timestamp for record in cluster.topic("t")[0].read(0, 1_000)}


@pytest.mark.parametrize("sync", ["off", "full"])
@pytest.mark.parametrize("year", [2020, 2100, 2300])
def test_records_follow_time_machine(year, sync):
    now = datetime(year, 1, 2, tzinfo=UTC)
    with time_machine.travel(now, tick=False), streamlog.open(":memory:", sync=sync) as cluster:
        assert timestamps_of_every_way(cluster) == {SystemClock().wall_ms()}
        assert abs(SystemClock().wall_ms() - now.timestamp() * 1_000) <= 1


@pytest.mark.parametrize("send", ["send", "send_columns"])
def test_commit_checks_timestamps_against_the_cluster_clock(send):
    """The record is valid when it is sent, and too far in the future when it is committed."""
    with streamlog.open(":memory:", sync="off", config={"flush_ms": 1_000_000}) as cluster:
        cluster.create_topic("t", config={"message.timestamp.after.max.ms": "1000"})
        with cluster.producer(linger_ms=1_000_000) as producer:
            for _ in range(3):
                producer.send("t", b"v").result()
            sent = producer.send("t", b"v") if send == "send" else producer.send_columns("t", [b"v"])
            with time_machine.travel(0), pytest.raises(InvalidTimestampError):
                sent.result()


@pytest.mark.parametrize(
    "patch",
    [
        nullcontext,
        lambda: mock.patch("time.time_ns", return_value=5),
    ],
    ids=["nothing", "mock"],
)
def test_replacing_functions_of_the_time_module_has_no_effect(patch):
    before = SystemClock().wall_ms()
    with patch(), streamlog.open(":memory:", sync="off") as cluster:
        timestamps = timestamps_of_every_way(cluster)
    assert before <= min(timestamps) <= max(timestamps) <= SystemClock().wall_ms()


def test_records_follow_freezegun_in_a_cluster_that_is_already_open():
    with streamlog.open(":memory:", sync="off") as cluster, freezegun.freeze_time("2020-01-02"):
        assert timestamps_of_every_way(cluster) == {1_577_923_200_000}


def test_records_follow_a_manual_clock():
    with streamlog.open(":memory:", sync="off", runtime=ThreadedRuntime(clock=ManualClock(7_000))) as cluster:
        assert timestamps_of_every_way(cluster) == {7_000}


def test_records_follow_a_patched_system_clock():
    patch = mock.patch.object(SystemClock, "wall_ns", staticmethod(lambda: 7_000_000_000))
    with patch, streamlog.open(":memory:", sync="off") as cluster:
        assert timestamps_of_every_way(cluster) == {7_000}


def test_linger_deadline_follows_the_monotonic_clock_of_the_cluster():
    class Stopped(SystemClock):
        def monotonic_ms(self):
            return 5

    with streamlog.open(":memory:", sync="off", runtime=ThreadedRuntime(clock=Stopped())) as cluster:
        cluster.create_topic("t")
        with cluster.producer(linger_ms=1_000_000) as producer:
            for _ in range(5):
                future = producer.send("t", b"v")
                assert future.batch.linger_until_ms == 1_000_005
                future.result()
