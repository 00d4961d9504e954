"""Share fetches that wait in their coordinator, as requests to a broker."""

import random
from contextlib import suppress
from itertools import count

import pytest
from msgspec.structs import astuple, replace

import streamlog
from streamlog.backends.local.admin import brokers_of
from streamlog.broker.coordinators.share_coordinator import ShareCoordinator
from streamlog.broker.requests.api import Produce, ShareRequest
from streamlog.broker.turns.pending import Pending
from streamlog.cluster.share_groups import log_range
from streamlog.core.share import share_events as events
from streamlog.core.share.share_state import ShareMember
from streamlog.errors import ClosedError, DiskFullError
from streamlog.format.batch import seal_entries
from streamlog.storage.env_transactions import WriteTransaction
from streamlog.testing import Simulation
from tests.broker.interrupting import interrupted_at


class Scene:
    """A queue with two partitions, and the members "a" and "b", each in a process of its own."""

    def __init__(self, cluster):
        self.cluster, self.broker = cluster, brokers_of(cluster).broker
        cluster.create_topic("jobs", partitions=2)
        self.queue = cluster.share_group("workers", "jobs")
        self.partitions = [self.broker.partition("jobs", number) for number in range(2)]
        self.ranges = [log_range(own, own.view, "read_committed") for own in self.partitions]
        for member in "ab":
            self.post(self.fetch(member, 1, wait_ms=0))

    def fetch(self, member, sequence, wait_ms=50, **fields):
        return events.ShareFetch(
            member,
            ranges=self.ranges,
            records_max=1,
            member=ShareMember(("jobs",), member),
            sequence=sequence,
            follows_logs=True,
            wait_ms=wait_ms,
            **fields,
        )

    def job(self):
        return Produce([("jobs", 1, seal_entries([b""], [b"job"], self.broker.clock.wall_ms()))])

    def post(self, *requests):
        """Have one turn decide some requests, and return them."""
        posted = [
            self.broker.enqueue(request if type(request) is Produce else ShareRequest("workers", request))
            for request in requests
        ]
        self.broker.advance()
        return posted


@pytest.fixture
def scene():
    with streamlog.open(":memory:", runtime=Simulation(seed=1)) as cluster:
        yield Scene(cluster)


def offsets(pending):
    assert pending.done
    return [span.first for span in pending.result().acquired]


@pytest.mark.parametrize("is_fetch_first", [True, False])
def test_fetch_gets_a_job_of_its_own_turn(scene, is_fetch_first):
    fetch, job = scene.fetch("a", 2), scene.job()
    pending = scene.post(fetch, job)[0] if is_fetch_first else scene.post(job, fetch)[1]
    assert offsets(pending) == [0]


def test_oldest_fetch_gets_the_job_and_the_other_keeps_waiting(scene):
    [older], [newer] = scene.post(scene.fetch("b", 2)), scene.post(scene.fetch("a", 2))
    scene.post(scene.job())
    assert offsets(older) == [0] and not newer.done
    scene.post(scene.job())
    assert offsets(newer) == [1]


def test_wait_stores_nothing_and_ends_on_time(scene):
    commit = scene.broker.environment.last_transaction_id()
    [pending] = scene.post(scene.fetch("a", 2))
    scene.broker.runtime.sleep(0.049)
    assert not pending.done and not any(partition.takes_all for partition in scene.partitions)
    scene.broker.runtime.sleep(0.002)
    assert offsets(pending) == [] and all(partition.takes_all for partition in scene.partitions)
    assert scene.broker.environment.last_transaction_id() == commit


ENDINGS = {
    "woken": lambda scene: events.EndWait("a", 2),
    "repeated": lambda scene: scene.fetch("a", 2, wait_ms=0),
    "left": lambda scene: scene.fetch("a", 3, wait_ms=0, leaves=True),
    "died": lambda scene: events.EndProcess("a"),
}


@pytest.mark.parametrize("ending", ENDINGS)
@pytest.mark.parametrize("is_parked", [True, False])
def test_abandoned_fetch_takes_no_job(scene, ending, is_parked):
    requests = [scene.fetch("a", 2), ENDINGS[ending](scene), scene.job()]
    pending = scene.post(requests.pop(0))[0] if is_parked else None
    first = scene.post(*requests)[0]
    assert offsets(pending or first) == []
    status = scene.queue.status()
    assert (status.waiting, status.members) == (1, 1 if ending in ("left", "died") else 2)


@pytest.mark.parametrize("ending", ["woken", "repeated"])
def test_overtaken_fetch_takes_no_job(scene, ending):
    scene.post(ENDINGS[ending](scene), scene.job())
    assert offsets(*scene.post(scene.fetch("a", 2))) == []
    assert offsets(*scene.post(scene.fetch("a", 3))) == [0]


def test_both_copies_of_a_resent_fetch_get_the_same_job(scene):
    copies = scene.post(scene.fetch("a", 2)) + scene.post(scene.fetch("a", 2))
    scene.post(scene.job(), scene.job())
    assert [offsets(copy) for copy in copies] == [[0], [0]]


@pytest.mark.parametrize("level", ["read_committed", "read_uncommitted"])
@pytest.mark.parametrize("seed", range(3))
def test_coordinator_finds_the_bounds_that_a_member_would_report(scene, monkeypatch, level, seed):
    chosen, found, current_range = random.Random(seed), {}, ShareCoordinator._current_range

    def note(self, turn, log, isolation_level):
        found[log.partition] = current_range(self, turn, log, isolation_level)
        return found[log.partition]

    def change_randomly(producers):
        number = chosen.randrange(2)
        if chosen.random() < 0.2:
            scene.cluster.topic("jobs")[number].delete_records(found["jobs", number].end)
        else:
            chosen.choice(producers).send("jobs", b"job", partition=number).result()
        assert list(found.values()) == [log_range(own, own.view, level) for own in scene.partitions]

    monkeypatch.setattr(ShareCoordinator, "_current_range", note)
    scene.cluster.share_group("workers", "jobs", isolation_level=level)
    scene.post(replace(scene.fetch("a", 2, wait_ms=600_000), records_max=0))
    plain, transactional = scene.cluster.producer(), scene.cluster.producer(transactional_id="t")
    for _ in range(20):
        with suppress(ZeroDivisionError), transactional.transaction():
            for _ in range(chosen.randrange(4)):
                change_randomly([plain, transactional])
            if chosen.random() < 0.5:
                raise ZeroDivisionError
        change_randomly([plain])


def test_failed_commit_fails_the_fetch_that_it_would_have_answered(scene, monkeypatch):
    def fail(_):
        raise DiskFullError("no space")

    [pending] = scene.post(scene.fetch("a", 2))
    with monkeypatch.context() as patch:
        patch.setattr(WriteTransaction, "commit", fail)
        [job] = scene.post(scene.job())
    assert type(job.error) is type(pending.error) is DiskFullError
    scene.post(scene.job())
    assert offsets(*scene.post(scene.fetch("b", 2))) == [0]


def test_interrupted_turns_park_and_answer_a_fetch_once():
    with streamlog.open(":memory:", sync="off") as cluster:
        scene = Scene(cluster)
        for offset in count():
            fetch = scene.fetch("a", 2 * offset + 2, wait_ms=600_000)
            pending, job = Pending(ShareRequest("workers", fetch)), Pending(scene.job())

            def run_two_turns(requests=(pending, job)):
                for request in requests:
                    scene.broker.put(request)
                    scene.broker.advance()

            place = interrupted_at(offset + 1, run_two_turns)
            run_two_turns()
            scene.broker.wait(pending, 25_000)
            assert offsets(pending) == [offset], place
            accepted = events.Acknowledgement(
                *astuple(scene.ranges[1])[:2], offset, offset + 1, events.ACCEPT
            )
            scene.post(scene.fetch("a", 2 * offset + 3, wait_ms=0, acknowledgements=[accepted]))
            if place is None:
                break
        assert offset > 100 and all(partition.takes_all for partition in scene.partitions)


def test_closing_fails_a_parked_fetch(scene):
    [pending] = scene.post(scene.fetch("a", 2))
    assert not pending.done
    scene.cluster.close()
    assert type(pending.error) is ClosedError
