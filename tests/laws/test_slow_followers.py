"""Law 9: a send waits for no follower with acks 0 or 1, and for none outside the ISR with "all".

Each fault lasts longer than a test may take, so a send that waits for the follower times out. A test advances
the clock instead of waiting for a timeout.
"""

import asyncio
from contextlib import contextmanager

import pytest

import streamlog
import streamlog.aio
from streamlog.backends.local.admin import brokers_of
from streamlog.client.services.internals import runtime_of
from streamlog.errors import StreamlogError
from streamlog.testing import MovingClock, Simulation
from tests.support.waiting import all_others_wait, ignore_threads_of_others, until

LEADER, HEALTHY, SLOW = 0, 1, 2
WAIT_SECONDS = 20
LAG_SECONDS = 5
OPTIONS = {"brokers": 3, "sync": "off", "replica_lag_time_max_ms": LAG_SECONDS * 1000}

FAULTS = {
    "slow_disk": (lambda c: c.brokers[SLOW].slow_disk(60_000), lambda c: c.brokers[SLOW].slow_disk(0)),
    "delay": (lambda c: c.network.delay(LEADER, SLOW, ms=3_600_000), lambda c: c.network.heal()),
    "drop": (lambda c: c.network.drop(LEADER, SLOW), lambda c: c.network.heal()),
    "pause": (lambda c: c.brokers[SLOW].pause(), lambda c: c.brokers[SLOW].resume()),
    "fill_disk": (lambda c: c.brokers[SLOW].fill_disk(), lambda c: c.brokers[SLOW].fill_disk(False)),
}


@contextmanager
def own_producer(cluster, acks):
    with cluster.producer(acks=acks) as producer:
        yield lambda: producer.send("trips", b"x", partition=0).result(WAIT_SECONDS)


@contextmanager
def aio_producer(cluster, acks):
    async def send():
        opening = streamlog.aio.open(cluster.path, runtime=runtime_of(cluster), **OPTIONS)
        async with opening as opened, opened.producer(acks=acks) as producer:
            await asyncio.wait_for(producer.send("trips", b"x", partition=0), WAIT_SECONDS)

    yield lambda: asyncio.run(send())


@contextmanager
def kafka_producer(cluster, acks):
    confluent_kafka = pytest.importorskip("confluent_kafka")
    leader = cluster.listen().bootstrap_servers.split(",")[LEADER]
    producer = confluent_kafka.Producer(
        {"bootstrap.servers": leader, "acks": acks, "linger.ms": 0, "log_level": 0}
    )

    def send():
        errors = []
        producer.produce("trips", b"x", partition=0, on_delivery=lambda error, _: errors.append(error))
        producer.flush(WAIT_SECONDS)
        assert errors == [None]

    yield send


CLIENTS = {"own": own_producer, "shared": own_producer, "aio": aio_producer, "confluent": kafka_producer}


@pytest.fixture
def clock():
    return MovingClock()


@contextmanager
def opened(path, clock, **options):
    """Open three brokers with a topic of which each leads one partition, and which has been written to."""
    with streamlog.open(path, runtime=clock.runtime(), **OPTIONS, **options) as cluster:
        trips = cluster.create_topic("trips", partitions=3, replication_factor=3)
        assert trips[0].leader == LEADER
        for number in range(3):
            trips.write(b"first", partition=number)
        yield cluster


def end_offset(cluster, broker_id):
    return cluster.topic("trips")[0].replica_states()[broker_id].log_end_offset


def isr_of(cluster):
    return set(cluster.topic("trips")[0].isr)


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("client", CLIENTS)
def test_send_waits_only_for_the_followers_that_its_acks_need(tmp_path, clock, client, fault):
    inject, remove = FAULTS[fault]
    with opened(tmp_path / "data", clock, shared=client == "shared") as cluster:
        inject(cluster)
        for acks in 0, 1:
            with CLIENTS[client](cluster, acks) as send:
                send()
                send()
        until(lambda: end_offset(cluster, HEALTHY) == 5)

        clock.advance(LAG_SECONDS + 1)
        until(lambda: SLOW not in isr_of(cluster))
        with CLIENTS[client](cluster, "all") as send:
            send()
            send()
        assert isr_of(cluster) == {LEADER, HEALTHY}
        assert end_offset(cluster, SLOW) < end_offset(cluster, HEALTHY) == 7

        remove(cluster)
        until(lambda: SLOW in isr_of(cluster))
        assert end_offset(cluster, SLOW) == 7


@pytest.mark.parametrize("client", ["own", "shared", "confluent"])
def test_send_does_not_wait_while_another_partitions_leader_commits_slowly(tmp_path, clock, client):
    with opened(tmp_path / "data", clock, shared=client == "shared") as cluster:
        cluster.brokers[SLOW].slow_disk(60_000)
        number = next(partition.number for partition in cluster.topic("trips") if partition.leader == SLOW)
        held = cluster.producer(acks=1, linger_ms=0).send("trips", b"x", partition=number)
        until(lambda: brokers_of(cluster).brokers[SLOW].commit_due_ms())
        with CLIENTS[client](cluster, 1) as send:
            send()
        assert not held.done()


@pytest.mark.parametrize("fault", ["slow_disk", "delay"])
def test_advancing_the_clock_counts_toward_a_delay(tmp_path, clock, fault):
    ignore_threads_of_others()
    # Each jump uses up one heartbeat interval of a session, whether or not the broker's thread has run since the last.
    with opened(tmp_path / "data", clock, broker_session_timeout_ms=10**9) as cluster:
        cluster.alter_config({"replica.lag.time.max.ms": 10**9})
        FAULTS[fault][0](cluster)
        sent = cluster.producer(acks="all", delivery_timeout_ms=2**31 - 1).send("trips", b"x", partition=0)
        # The clock waits for the brokers. Otherwise it could pass the lag limit before a slow thread has run.
        until(lambda: sent.done() or (all_others_wait() and clock.advance(600)))
        assert sent.result().offset == 1
        assert isr_of(cluster) == {LEADER, HEALTHY, SLOW}


@pytest.mark.parametrize("shared", [False, True])
@pytest.mark.parametrize("fault", ["slow_disk", "delay"])
def test_closing_ends_a_delay_and_completes_the_sends_that_it_held(tmp_path, clock, fault, shared):
    with opened(tmp_path / "data", clock, shared=shared) as cluster:
        cluster.alter_config({"replica.lag.time.max.ms": 10**9})
        FAULTS[fault][0](cluster)
        sent = cluster.producer(acks="all", linger_ms=0).send("trips", b"x", partition=0)
        until(lambda: end_offset(cluster, HEALTHY) == 2)
        started_ms = clock.monotonic_ms()
    assert sent.result().offset == 1
    assert clock.monotonic_ms() - started_ms < 30_000  # half of the shortest delay


@pytest.mark.parametrize("operation", ["stop", "crash", "pause"])
def test_fault_of_a_broker_does_not_wait_for_its_slow_commit(operation):
    simulation = Simulation(1)
    with streamlog.open(":memory:", runtime=simulation, **OPTIONS) as cluster:
        trips = cluster.create_topic("trips", replication_factor=3)
        trips.write(b"first")
        cluster.brokers[SLOW].slow_disk(60_000)
        cluster.producer(acks=1).send(trips, b"x").result()
        simulation.sleep(1)
        getattr(cluster.brokers[SLOW], operation)()
        assert simulation.now_ms < 2_000


@pytest.mark.parametrize("lose_unsynced", [False, True])
@pytest.mark.parametrize(("victim", "acks"), [(LEADER, 1), (LEADER, "all"), (HEALTHY, "all")])
def test_crash_does_not_acknowledge_a_slow_commit(victim, acks, lose_unsynced):
    simulation = Simulation(1)
    with streamlog.open(":memory:", runtime=simulation, **OPTIONS) as cluster:
        trips = cluster.create_topic("trips", replication_factor=2, min_insync_replicas=2)
        cluster.brokers[victim].slow_disk(60_000)
        sent = cluster.producer(acks=acks, retries=0).send(trips, b"x")
        simulation.sleep(1)
        assert not sent.done()
        cluster.brokers[victim].crash(lose_unsynced=lose_unsynced)
        with pytest.raises(StreamlogError):
            sent.result()
        cluster.brokers[LEADER + HEALTHY - victim].crash()
        cluster.brokers[victim].start()
        assert end_offset(cluster, victim) == (0 if lose_unsynced else 1)


def removed_brokers(simulation):
    """Return the brokers that have left an ISR, from lines such as "isr of trips-0 [0, 1, 2] => [0, 1]"."""
    changes = [line.split("[", 1)[1].split("=>") for line in simulation.trace if "isr of trips" in line]
    return {int(digit) for old, new in changes for digit in old if digit.isdigit() and digit not in new}


@pytest.mark.parametrize("seed", range(3))
@pytest.mark.parametrize("fault", FAULTS)
def test_lagging_follower_never_takes_a_healthy_one_with_it(fault, seed):
    """The slow broker also leads a partition, and the partitions are idle for longer than the lag limit."""
    simulation = Simulation(seed)
    inject, remove = FAULTS[fault]
    with streamlog.open(":memory:", runtime=simulation, **OPTIONS) as cluster:
        trips = cluster.create_topic("trips", partitions=3, replication_factor=3)
        for number in range(3):
            trips.write(b"first", partition=number)
        # A faulty link also holds back the broker at its other end, if the slow broker is the leader.
        numbers = [0] if fault in ("delay", "drop") else [0, 1, 2]
        inject(cluster)
        if fault == "slow_disk":
            cluster.brokers[SLOW].slow_disk(2 * LAG_SECONDS * 1000)
        producer, removed = cluster.producer(acks=1, linger_ms=0), set()
        for _ in range(4):
            for number in numbers[: 2 if fault == "fill_disk" else 3]:
                producer.send(trips, b"x", partition=number)
            simulation.sleep(1.5 * LAG_SECONDS)
            removed |= removed_brokers(simulation)
        remove(cluster)
        simulation.sleep(3 * LAG_SECONDS)
        assert removed | removed_brokers(simulation) == {SLOW}
        assert all(len(partition.isr) == 3 for partition in trips)


@pytest.mark.parametrize("fault", FAULTS)
def test_idle_time_before_a_fault_does_not_count_as_lag(fault):
    simulation = Simulation(1)
    with streamlog.open(":memory:", runtime=simulation, **OPTIONS) as cluster:
        trips = cluster.create_topic("trips", replication_factor=3)
        trips.write(b"first")
        simulation.sleep(10 * LAG_SECONDS)
        FAULTS[fault][0](cluster)
        cluster.producer(acks=1).send(trips, b"x").result()
        simulation.sleep(0.9 * LAG_SECONDS)
        assert SLOW in isr_of(cluster)
        simulation.sleep(0.7 * LAG_SECONDS)
        assert SLOW not in isr_of(cluster)


@pytest.mark.parametrize("fault", FAULTS)
def test_lagging_follower_stays_out_of_an_isr_that_is_below_its_minimum(fault):
    simulation = Simulation(1)
    with streamlog.open(
        ":memory:", runtime=simulation, broker_session_timeout_ms=600_000, **OPTIONS
    ) as cluster:
        trips = cluster.create_topic("trips", replication_factor=3, min_insync_replicas=3)
        trips.write(b"first")
        FAULTS[fault][0](cluster)
        cluster.producer(acks=1).send(trips, b"x").result()
        simulation.sleep(5 * LAG_SECONDS)
        assert [event.message for event in cluster.events() if event.kind == "isr"] == [
            f"broker {SLOW} left the ISR of trips-0"
        ]
