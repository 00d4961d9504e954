"""Scheduled jobs in one process."""

import shutil
from datetime import UTC, datetime, timedelta

import pytest

import streamlog
from streamlog import errors
from streamlog.client.scheduling import index, mover
from streamlog.client.scheduling.schedule import ScheduleStatus, schedule_of
from streamlog.client.services.internals import admin_of, backend_of
from streamlog.core.share.schedule_topic import schedule_name
from streamlog.testing import MovingClock, Simulation
from streamlog.testing.request_faults import Faults
from tests.client.scheduling.jobs import WAIT_MS, enqueued, numbers
from tests.support.waiting import all_others_wait, ignore_threads_of_others, until

GROUP = "mail/é \n" * 50
NAME = schedule_name(GROUP)
EMPTY = ScheduleStatus(0, 0, None)


@pytest.fixture
def clock():
    return MovingClock()


@pytest.fixture
def cluster(clock):
    ignore_threads_of_others()
    with streamlog.open(":memory:", runtime=clock.runtime()) as cluster:
        cluster.create_topic("jobs", 2, retention_ms=-1)
        yield cluster


@pytest.fixture
def schedule(cluster):
    return schedule_of(cluster, GROUP)


def move(schedule):
    stop = schedule.start()
    schedule.move_due(WAIT_MS)
    stop()


def test_records_arrive_unchanged_when_due(cluster, schedule, clock):
    headers = (("a", b"1"), ("a", None))
    due_ms = clock.wall_ms() + 3_600_000
    schedule.add("jobs", None, b"k", headers=headers, partition=1, delay="1h")
    options = {"value_serializer": "json", "partitioner": lambda *_: 1}
    schedule.add("jobs", [1], b"k", delay=timedelta(hours=1), producer_options=options)
    later = datetime(2200, 1, 1)
    schedule.add("jobs", b"later", at=later)
    move(schedule)
    assert not enqueued(cluster)
    assert schedule.status().due_count == 0
    clock.advance(3600)
    assert schedule.status().due_count == 2
    move(schedule)
    records = enqueued(cluster)
    assert [(r.partition, r.key, r.value, tuple(r.headers)) for r in records] == [
        (1, b"k", None, headers),
        (1, b"k", b"[1]", ()),
    ]
    assert all(record.timestamp >= due_ms for record in records)
    assert schedule.status() == ScheduleStatus(1, 0, int(later.timestamp() * 1000))
    assert (cluster.topics, cluster.groups) == (["jobs"], [])
    with streamlog.open(cluster.path, mode="r") as reader:
        assert schedule_of(reader, GROUP).status() == schedule.status()


def test_invalid_jobs_and_an_idle_mover_create_no_topic(cluster, schedule):
    for delay in (None, True, float("nan"), float("inf"), "soon"):
        with pytest.raises(errors.ConfigError):
            schedule.add("jobs", delay=delay)
    for when in ({"at": 5}, {"at": datetime.now(UTC), "delay": 0}):
        with pytest.raises(errors.ConfigError):
            schedule.add("jobs", **when)
    for topic, partition in (("missing", None), ("jobs", 2)):
        with pytest.raises(errors.UnknownTopicOrPartitionError):
            schedule.add(topic, partition=partition, delay=0)
    cluster.topic("jobs").alter_config(max_message_bytes=1000)
    with pytest.raises(errors.RecordTooLargeError):
        schedule.add("jobs", bytes(1000), delay=0)
    move(schedule)
    assert schedule.status() == EMPTY
    assert list(backend_of(cluster).topics) == ["jobs"]


def test_job_may_exceed_the_limit_of_earlier_targets(cluster, schedule):
    cluster.create_topic("large", 2, max_message_bytes=3_000_000)
    schedule.add("jobs", delay=0)
    schedule.add("large", bytes(2_999_900), delay=0, producer_options={"max_request_size": 3_000_000})
    move(schedule)
    assert len(enqueued(cluster, "large")) == 1


def test_clock_wakes_the_mover_while_it_has_a_user(cluster, schedule, clock, monkeypatch):
    monkeypatch.setattr(mover, "POLL_MS", 10**9)
    schedule.add("jobs", b"1", delay="1h")
    schedule.add("jobs", b"2", delay="2h")
    schedule.start()
    stop = schedule_of(cluster, GROUP).start()
    stop()
    stop()
    until(all_others_wait)
    clock.advance(3600)
    until(lambda: numbers(cluster) == [1])
    until(all_others_wait)
    clock.set_wall_ms(clock.wall_ms() + 3_600_000)
    until(lambda: numbers(cluster) == [1, 2])


def test_rejected_jobs_are_kept_and_block_no_other(cluster, schedule, clock, caplog):
    topics = ("deleted", "small", "denied")
    for topic in topics:
        cluster.create_topic(topic, 2)
        schedule.add(topic, b"0" * 2000, delay=0)
    schedule.add("jobs", b"1", delay=0)
    cluster.delete_topic("deleted")
    cluster.topic("small").alter_config(max_message_bytes=1000)
    faults = Faults(cluster)
    faults.fail_next("Produce", errors.TopicAuthorizationError, times=1000, topic="denied")
    move(schedule)
    assert (numbers(cluster), schedule.status().count) == ([1], 3)
    assert all(f"cannot enqueue scheduled jobs in {topic!r}" in caplog.text for topic in topics)
    faults.clear()
    cluster.create_topic("deleted", 2)
    cluster.topic("small").alter_config(max_message_bytes=None)
    clock.advance(3600)
    move(schedule)
    assert [numbers(cluster, topic) for topic in topics] == [[0]] * 3


def test_index_that_missed_tombstones_is_rebuilt(cluster, schedule, clock, tmp_path):
    store = cluster.path / "streams" / NAME
    schedule.add("jobs", b"1", delay="1h")
    schedule.add("jobs", b"2", delay="100d")
    move(schedule)
    assert schedule.status().count == 2
    shutil.copytree(store, tmp_path / "stale")
    clock.advance(3600)
    move(schedule)
    for _ in range(3):
        clock.advance(7 * 86400)
        admin_of(cluster).compact(NAME)
    assert all(record.value for record in cluster.topic(NAME)[0].read())
    shutil.copytree(tmp_path / "stale", store, dirs_exist_ok=True)
    move(schedule)
    assert (numbers(cluster), schedule.status().count) == ([1], 1)


def test_index_resumes(cluster, schedule, monkeypatch):
    schedule.add("jobs", b"9", delay="1h")
    move(schedule)
    monkeypatch.delattr(index.Index, "clear")
    for number in range(2):
        schedule.add("jobs", b"%d" % number, delay=0)
        move(schedule)
    assert numbers(cluster) == [0, 1]


def test_deleted_jobs_are_not_moved(cluster, schedule, clock):
    schedule.start()
    schedule.add("jobs", b"1", delay="1h")
    assert schedule.status().count == 1
    schedule.delete()
    assert schedule.status() == EMPTY
    schedule.add("jobs", b"2", delay="1h")
    clock.advance(3600)
    schedule.move_due(WAIT_MS)
    assert numbers(cluster) == [2]


def test_open_transaction_of_an_earlier_mover_is_aborted(cluster, schedule):
    schedule.add("jobs", b"1", delay=0)
    earlier = mover.fencing_producer(cluster, NAME)
    with pytest.raises(errors.ProducerFencedError), earlier.transaction():
        earlier.send("jobs", b"1").result()
        earlier.send(NAME, None, cluster.topic(NAME)[0].read()[0].key).result()
        move(schedule)
    assert numbers(cluster) == [1]


def test_mover_that_regains_its_id_does_not_repeat_a_move(cluster, schedule, monkeypatch):
    original = mover.Transfer.move

    def overtaken(transfer, producer, chosen, checkpoint, confirm):
        original(transfer, producer, chosen, checkpoint, lambda: None)
        return original(transfer, producer, chosen, checkpoint, confirm)

    monkeypatch.setattr(mover.Transfer, "move", overtaken)
    schedule.add("jobs", b"1", delay=0)
    move(schedule)
    assert numbers(cluster) == [1]


def simulate(seed):
    simulation = Simulation(seed)
    with streamlog.open(":memory:", brokers=3, runtime=simulation) as cluster:
        cluster.create_topic("jobs", 2, 3, min_insync_replicas=2)
        schedule, faults = schedule_of(cluster, GROUP), Faults(cluster)
        schedule.start()
        for number in range(20):
            schedule.add(
                "jobs", b"%d" % number, b"%d" % (simulation.clock.wall_ms() + 1000 * number), delay=number
            )
        faults.delay("Produce", 200)
        for _ in range(3):
            faults.drop_next("EndTxn", after=simulation.random.random() < 0.5)
            broker = cluster.brokers[simulation.random.randrange(3)]
            broker.crash()
            simulation.sleep(simulation.random.uniform(2, 12))
            broker.start()
            simulation.sleep(5)
        schedule.move_due(WAIT_MS)
        assert numbers(cluster) == list(range(20))
        assert all(record.timestamp >= int(record.key) for record in enqueued(cluster))
        assert (schedule.status(), cluster.topic(NAME).replication_factor) == (EMPTY, 3)
    return simulation.digest


def test_broker_failures_neither_lose_nor_repeat_jobs():
    simulate(0)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(1, 7))
def test_simulation_is_reproducible(seed):
    assert simulate(seed) == simulate(seed)


def test_unavailable_partition_blocks_no_other():
    simulation = Simulation()
    with streamlog.open(":memory:", brokers=3, runtime=simulation) as cluster:
        cluster.create_topic("jobs", 2, 3)
        broker = cluster.brokers[cluster.create_topic("fragile", 2, 1)[0].leader]
        schedule = schedule_of(cluster, GROUP)
        schedule.add("jobs", b"0", delay=0)
        move(schedule)
        schedule.add("fragile", b"2", partition=0, delay=0)
        schedule.add("jobs", b"1", delay=0.1)
        broker.stop()
        schedule.start()
        with pytest.raises(errors.StreamlogTimeoutError):
            schedule.move_due(2000)
        assert numbers(cluster) == [0, 1]
        broker.start()
        schedule.move_due(WAIT_MS)
        assert numbers(cluster, "fragile") == [2]
