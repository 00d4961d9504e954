"""An idle consumer's fetch waits in the owner. These tests run in virtual time, in which a request takes none."""

from contextlib import ExitStack, suppress

import pytest

import streamlog
from streamlog.backends.local.admin import brokers_of
from streamlog.broker.coordinators.share_coordinator import ShareCoordinator
from streamlog.cluster.sharing import frames
from streamlog.cluster.sharing.memory import memory_transport
from streamlog.core.share.share_events import ShareFetch
from streamlog.testing import Faults, Simulation
from tests.support.sharing import open_guest

pytestmark = pytest.mark.exclusive("inspects the owner")


class Scene:
    """A queue with two partitions, and a consumer that has just finished a job."""

    def __init__(self, path, place, stack):
        self.simulation = runtime = Simulation(seed=1)
        self.owner = stack.enter_context(
            streamlog.open(path, shared=place != "exclusive", sync="off", runtime=runtime)
        )
        self.cluster = (
            stack.enter_context(open_guest(path, runtime=runtime)) if place == "guest" else self.owner
        )
        self.broker = brokers_of(self.owner).broker
        self.topic = self.owner.declare_topic("jobs", value=str, partitions=2)
        self.queue = self.cluster.share_group("workers", "jobs", value_deserializer="str")
        self.consumer = stack.enter_context(self.queue.consumer())
        self.topic.write("first")
        assert self.consumer.poll(0)
        self.consumer.commit()

    def start_poll(self, timeout=5):
        """Begin a poll in another actor, and return once it waits."""

        def poll():
            self.jobs = [(job.value, job.delivery_count) for job in self.consumer.poll(timeout)]

        self._poll = self.simulation.spawn(poll)
        self.simulation.sleep(0.001)

    def polled(self, within_ms=1):
        assert self._poll.join(within_ms)
        self._poll.result()
        return self.jobs

    @property
    def is_parked(self):
        return self.broker.coordinators.has_parked_fetches

    @property
    def commits(self):
        return self.broker.environment.last_transaction_id()


@pytest.fixture(params=["exclusive", "owner", "guest"])
def scene(request, tmp_path):
    with ExitStack() as stack:
        yield Scene(tmp_path / "data", request.param, stack)


@pytest.fixture
def fetches(monkeypatch):
    """Return a list that receives the fetches that reach a coordinator."""
    seen, decide = [], ShareCoordinator.decide_event

    def note(self, turn, staged, pending, event):
        if type(event) is ShareFetch:
            seen.append(event)
        return decide(self, turn, staged, pending, event)

    monkeypatch.setattr(ShareCoordinator, "decide_event", note)
    return seen


in_guest = pytest.mark.parametrize("scene", ["guest"], indirect=True)


@pytest.mark.parametrize("partition", [0, 1])
def test_job_takes_two_commits(scene, partition):
    scene.start_poll()
    before = scene.commits
    scene.topic.write("job", partition=partition)
    assert scene.polled() == [("job", 1)] and scene.commits == before + 1
    scene.consumer.commit()
    assert scene.commits == before + 2


def test_acknowledgements_are_stored_before_the_wait(fetches, scene):
    scene.topic.write("job")
    assert scene.consumer.poll(0)
    scene.start_poll()
    assert scene.is_parked and scene.queue.status().running == 0
    assert not any(fetch.wait_ms and fetch.acknowledgements for fetch in fetches)
    scene.consumer.wakeup()
    assert scene.polled() == []


def test_idle_consumer_waits_once_and_then_sleeps(scene, fetches):
    scene.start_poll()
    scene.simulation.sleep(2)
    assert [fetch.wait_ms for fetch in fetches if fetch.wait_ms] == [50]
    assert len(fetches) <= 12  # it checks for new partitions five times a second
    scene.topic.write("job")
    assert scene.polled() == [("job", 1)]


def test_short_polls_do_not_keep_waiting_in_the_owner(scene, fetches):
    begun_ms = scene.simulation.now_ms
    assert not any(scene.consumer.poll(timeout) for timeout in [0, 0, 0.01, 0.01, 0.01])
    assert scene.simulation.now_ms == begun_ms + 30
    assert [fetch.wait_ms for fetch in fetches if fetch.wait_ms] == [10]


def test_sleeping_consumer_waits_again_after_another_has_had_a_job(scene):
    scene.start_poll()
    scene.simulation.sleep(1)
    with scene.queue.consumer() as other:
        poll = scene.simulation.spawn(lambda: other.poll(5) and other.commit())
        scene.simulation.sleep(0.001)
        scene.topic.write("other's")
        poll.result()
    scene.simulation.sleep(0.001)
    assert scene.is_parked
    scene.topic.write("job")
    assert scene.polled() == [("job", 1)]


@pytest.mark.parametrize("commits", [True, False])
def test_fetch_ends_at_the_last_stable_offset(scene, commits):
    producer = scene.owner.producer(transactional_id="t")
    with suppress(ZeroDivisionError), producer, producer.transaction():
        scene.start_poll()
        producer.send(scene.topic, "inside", partition=1).result()
        with scene.owner.producer() as plain:
            plain.send(scene.topic, "after", partition=1)
        assert scene.is_parked and scene.queue.status().running == 0
        if not commits:
            raise ZeroDivisionError
    assert scene.polled() == [("inside", 1)] * commits + [("after", 1)]


@pytest.mark.parametrize("delay_ms", [0, 20])
def test_release_wakes_the_fetch_when_the_retry_is_due(scene, delay_ms):
    scene.topic.write("job")
    with scene.queue.consumer() as other:
        [job] = other.poll(0)
        scene.start_poll()
        assert scene.is_parked
        released_ms = scene.simulation.now_ms
        other.acknowledge(job, "release", delay=delay_ms / 1000)
        assert scene.polled(within_ms=delay_ms + 1) == [("job", 2)]
        assert scene.simulation.now_ms == released_ms + delay_ms


def test_wakeup_ends_the_wait(scene):
    scene.start_poll()
    assert scene.is_parked
    scene.consumer.wakeup()
    assert scene.polled() == []
    scene.consumer.wakeup()
    scene.start_poll()
    assert scene.polled(within_ms=0) == []


def test_closing_ends_the_wait(scene):
    scene.start_poll()
    assert scene.is_parked
    begun_ms = scene.simulation.now_ms
    scene.consumer.close()
    with pytest.raises(streamlog.errors.ClosedError):
        scene.polled()
    assert scene.simulation.now_ms < begun_ms + 10 and scene.queue.status().members == 0


def test_stop_ends_the_wait_of_a_run(scene):
    run = scene.simulation.spawn(lambda: scene.queue.run(id, workers=3))
    scene.simulation.sleep(0.001)
    assert scene.is_parked
    scene.queue.stop()
    assert run.join(10)


def test_job_in_a_new_partition_arrives(scene):
    scene.start_poll()
    scene.owner.topic("jobs").add_partitions(3)
    scene.topic.write("job", partition=2)
    assert scene.polled(within_ms=200) == [("job", 1)]


def test_job_arrives_after_replication_has_started(scene):
    scene.start_poll()
    Faults(scene.owner).delay("Produce", 1)
    scene.topic.write("job")
    assert scene.polled() == [("job", 1)]


@in_guest
def test_lost_reply_delivers_the_job_once(scene):
    lost = []

    def cuts(frame):
        return isinstance(frame, frames.Reply) and not lost and not lost.append(frame)

    scene.start_poll()
    memory_transport(scene.simulation).cuts_before = cuts
    scene.topic.write("job")
    assert scene.polled(within_ms=100) == [("job", 1)] and lost


@in_guest
def test_fetch_of_a_broken_connection_takes_no_job(scene):
    scene.start_poll()
    assert scene.is_parked
    memory_transport(scene.simulation).cut()
    scene.simulation.sleep(0.001)
    assert not scene.is_parked
    scene.topic.write("job")
    assert scene.polled(within_ms=100) == [("job", 1)]


@in_guest
def test_wait_continues_after_a_takeover(scene):
    scene.start_poll()
    assert scene.is_parked
    scene.owner.close()
    scene.cluster.declare_topic("jobs", value=str).write("job")
    assert scene.polled(within_ms=100) == [("job", 1)]
