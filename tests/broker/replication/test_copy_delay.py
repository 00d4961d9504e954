"""Followers copy a series of records in one fetch, unless a client needs them."""

import pytest

import streamlog
from streamlog.backends.local.admin import brokers_of
from streamlog.broker.replication import copy_delay
from streamlog.runtime import ThreadedRuntime
from streamlog.runtime.clock import ManualClock
from streamlog.testing.replication import wait_for_followers
from tests.support.waiting import until

RECORDS = 50


@pytest.fixture
def clock():
    """Return a clock that stands still, so that all sends follow each other within a millisecond."""
    return ManualClock(1_000_000)


@pytest.fixture
def no_timer(monkeypatch):
    monkeypatch.setattr(copy_delay.CopyDelay, "_serve", lambda self, now_ms: None)


@pytest.fixture
def cluster(tmp_path, clock):
    with streamlog.open(tmp_path / "data", brokers=3, sync="off", runtime=ThreadedRuntime(clock)) as opened:
        for name in "trips", "other":
            opened.create_topic(name, replication_factor=3).write(b"first")
        yield opened


def send_series(cluster, acks=1, count=RECORDS):
    with cluster.producer(acks=acks) as producer:
        for _ in range(count):
            producer.send("trips", b"x").result(30)


def replicas(cluster):
    return [broker.partitions["trips", 0] for broker in brokers_of(cluster).brokers]


def end_offsets(cluster):
    return [replica.state.log_end_offset for replica in replicas(cluster)]


def delay_series(cluster, acks=1):
    """Send one record, which is copied, and then a series, which is not. Return the leader's end offset."""
    send_series(cluster, acks, 1)
    until(lambda: replicas(cluster)[0].state.high_watermark == 2)
    send_series(cluster, acks)
    assert end_offsets(cluster) == [2 + RECORDS, 2, 2]
    return 2 + RECORDS


ENDINGS = {
    "acks=all": lambda cluster: send_series(cluster, "all", 1),
    "acks=all to another topic": lambda cluster: cluster.topic("other").write(b"x"),
    "consumer": lambda cluster: cluster.consumer().assign(cluster.topic("trips")),
}


@pytest.mark.parametrize("acks", [0, 1])
@pytest.mark.parametrize("ending", ENDINGS)
def test_client_that_needs_the_records_ends_the_delay(no_timer, cluster, ending, acks):
    end_offset = delay_series(cluster, acks)
    ENDINGS[ending](cluster)
    until(lambda: min(end_offsets(cluster)) >= end_offset)


def test_waiting_in_a_test_ends_the_delay(no_timer, cluster):
    end_offset = delay_series(cluster)
    wait_for_followers(cluster, ["trips"])  # as `settle` and the assertions do
    assert end_offsets(cluster) == [end_offset] * 3


def test_read_returns_the_delayed_records_after_one_commit_of_each_follower(no_timer, cluster):
    end_offset = delay_series(cluster)
    follower = brokers_of(cluster).brokers[1].environment
    commits = follower.last_transaction_id()
    assert cluster.topic("trips")[0].high_watermark == end_offset
    assert follower.last_transaction_id() - commits <= 2  # the second may store the high watermark
    send_series(cluster)
    assert len(list(cluster.topic("trips").read())) == end_offset + RECORDS


def test_read_in_the_owner_of_a_shared_directory_ends_the_delay(no_timer, tmp_path, monkeypatch):
    monkeypatch.setattr(copy_delay, "GAP_US_MAX", 60_000_000)
    # On the real clock, a follower's periodic fetch would also end the delay.
    timeouts = {"replica_fetch_wait_max_ms": 600_000, "replica_lag_time_max_ms": 1_200_000}
    with streamlog.open(tmp_path / "data", brokers=3, sync="off", shared=True, **timeouts) as cluster:
        trips = cluster.create_topic("trips", replication_factor=3)
        trips.write(b"first")
        end_offset = delay_series(cluster)
        assert len(list(trips.read())) == end_offset


def test_read_does_not_wait_for_a_slow_follower(no_timer, cluster):
    delay_series(cluster)
    cluster.brokers[2].pause()
    assert cluster.topic("trips")[0].high_watermark == 2
    assert replicas(cluster)[0].delayed_end_offset  # a read that had waited in vain would have cleared this


def test_stopping_the_leader_loses_no_delayed_record(no_timer, cluster):
    end_offset = delay_series(cluster)
    cluster.brokers[0].stop()
    assert end_offsets(cluster) == [end_offset, end_offset]


def test_closing_makes_the_delayed_records_readable(no_timer, cluster):
    end_offset, path = delay_series(cluster), cluster.path
    cluster.close()
    with streamlog.open(path, mode="r") as reader:
        assert reader.topic("trips")[0].high_watermark == end_offset


@pytest.mark.parametrize("fault", ["crash", "pause"])
def test_record_before_a_pause_of_2_ms_survives_its_leader(no_timer, cluster, clock, fault):
    end_offset = delay_series(cluster)
    clock.advance(2)
    getattr(cluster.brokers[0], fault)()
    assert end_offsets(cluster)[-2:] == [end_offset, end_offset]


def test_send_after_a_pause_is_not_delayed(no_timer, cluster, clock):
    end_offset = delay_series(cluster)
    clock.advance(2)
    send_series(cluster, count=1)
    until(lambda: end_offsets(cluster) == [end_offset + 1] * 3)


def test_nothing_is_delayed_while_a_consumer_is_assigned(no_timer, cluster):
    with cluster.consumer() as consumer:
        consumer.assign(cluster.topic("trips"))
        send_series(cluster)
        until(lambda: end_offsets(cluster) == [1 + RECORDS] * 3)


@pytest.mark.filterwarnings("ignore")
@pytest.mark.parametrize(
    "config",
    [{"replica.lag.max.messages": 10}, {"replica.lag.time.max.ms": 10, "replica.fetch.wait.max.ms": 5}],
)
def test_nothing_is_delayed_if_that_could_shrink_the_isr(no_timer, cluster, config):
    cluster.alter_config(config)
    send_series(cluster)
    until(lambda: end_offsets(cluster) == [1 + RECORDS] * 3)


def test_delay_ends_by_itself_when_the_series_pauses(cluster):
    send_series(cluster)
    until(lambda: replicas(cluster)[0].state.high_watermark == 1 + RECORDS)


def test_delay_ends_within_5_ms_although_the_series_continues(no_timer, cluster, clock, monkeypatch):
    delay_series(cluster)
    delay, begun_ms = brokers_of(cluster).peers.copy_delay, clock.monotonic_ms()

    class SendingWaiter:
        def wait(self, timeout_ms):
            assert clock.monotonic_ms() - begun_ms + timeout_ms <= 5
            clock.advance(1)
            send_series(cluster, count=1)

    monkeypatch.setattr(delay, "_waiter", SendingWaiter())
    delay._wait_for_end()
    assert clock.monotonic_ms() - begun_ms == 4
    assert end_offsets(cluster)[1:] == [2, 2]
