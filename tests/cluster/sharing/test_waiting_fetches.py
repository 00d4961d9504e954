"""Share fetches that wait in the owner, with real threads and processes. No wait ends by its timeout."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from streamlog.backends.local import share_membership
from streamlog.backends.local.admin import brokers_of
from streamlog.backends.local.opening import open_as_owner
from streamlog.cluster.sharing.lanes import Lanes
from tests.support.waiting import SECONDS_MAX, until

WAIT_MS = 600_000
WORKER = f"""
from streamlog.backends.local import share_membership
share_membership.WAIT_MS_MAX = {WAIT_MS}
cluster.share_group("workers", "jobs").consumer().poll(60)
"""


@pytest.fixture
def owner(directory, monkeypatch):
    monkeypatch.setattr(share_membership, "WAIT_MS_MAX", WAIT_MS)
    cluster = directory.owner()
    cluster.create_topic("jobs", partitions=2)
    return cluster


@pytest.fixture
def threads(directory):
    with ThreadPoolExecutor() as pool:
        yield pool
        directory.close()  # ends the polls of a test that has failed


def is_parked(owner):
    return brokers_of(owner).broker.coordinators.has_parked_fetches


def values(jobs):
    return [(job.value, job.delivery_count) for job in jobs]


@pytest.mark.parametrize("worker", ["owner", "guest"])
@pytest.mark.parametrize("writer", ["owner", "guest"])
@pytest.mark.parametrize("call", ["write", "send", "send_many"])
def test_every_route_of_a_record_wakes_the_fetch(directory, owner, threads, worker, writer, call):
    """The routes through the C extension would commit without a turn that could answer it."""
    clusters = {"owner": owner, "guest": directory.guest()}
    topic, producer = clusters[writer].declare_topic("jobs"), clusters[writer].producer()
    enqueue = {
        "write": lambda: topic.write(b"job", partition=1),
        "send": lambda: producer.send(topic, b"job", partition=1).result(),
        "send_many": lambda: producer.send_many(topic, [(b"key", b"job")]).result(),
    }[call]
    consumer = clusters[worker].share_group("workers", "jobs").consumer()
    for number in range(4):
        poll = threads.submit(consumer.poll, 60)
        until(lambda: is_parked(owner))
        if number == 3:
            owner.topic("jobs").alter_config(retention_ms=10**9)
        enqueue()
        assert values(poll.result(SECONDS_MAX)) == [(b"job", 1)]


def test_wait_of_an_owners_consumer_continues_after_a_handover(directory, owner, threads):
    poll = threads.submit(owner.share_group("workers", "jobs").consumer().poll, 60)
    until(lambda: is_parked(owner))
    with open_as_owner(directory.path, sync="off") as server:
        until(lambda: is_parked(server))
        server.declare_topic("jobs").write(b"job")
        assert values(poll.result(SECONDS_MAX)) == [(b"job", 1)]


@pytest.mark.posix("signals")
def test_killed_worker_takes_no_job(directory, owner):
    worker = directory.remote()
    worker.start(WORKER)
    until(lambda: is_parked(owner))
    worker.kill()
    until(lambda: not is_parked(owner))
    owner.declare_topic("jobs").write(b"job")
    with owner.share_group("workers", "jobs").consumer() as consumer:
        assert values(consumer.poll(0)) == [(b"job", 1)]
        consumer.commit()


@pytest.mark.parametrize("place", ["owner", "guest"])
def test_interrupted_fetch_takes_no_job(directory, owner, monkeypatch, place):
    def interrupt(*_):
        until(lambda: is_parked(owner))
        raise KeyboardInterrupt

    queue = (owner if place == "owner" else directory.guest()).share_group("workers", "jobs")
    with queue.consumer() as consumer:
        for _ in range(3):  # opens a lane
            consumer.poll(0)
        with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
            patch.setattr(Lanes, "_await_reply", interrupt)
            patch.setattr(type(brokers_of(owner).broker), "wait", interrupt)
            consumer.poll(60)
        until(lambda: not is_parked(owner))
        owner.declare_topic("jobs").write(b"job")
        assert queue.status().running == 0
        assert values(consumer.poll(0)) == [(b"job", 1)]
        consumer.commit()
