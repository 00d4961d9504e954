"""A request whose reply is lost takes effect once, whether the link is cut or the owner dies with it."""

import pytest

from streamlog.client.services.internals import backend_of
from streamlog.cluster.sharing import frames
from streamlog.cluster.sharing.memory import memory_transport
from streamlog.errors import UnknownTopicOrPartitionError
from streamlog.testing import Simulation


class Scene:
    def __init__(self, directory, kills_owner):
        self.simulation = Simulation(seed=1)
        self.owner = directory.owner(runtime=self.simulation)
        self.guest = directory.guest(runtime=self.simulation)
        self.owner.create_topic("t")
        self.values = lambda: directory.values(self.guest)
        self._kills_owner = kills_owner
        self.has_lost = False

    def lose(self, is_wanted, meanwhile=bool):
        """Lose the next frame for which `is_wanted` is true."""

        def cuts(frame):
            if self.has_lost or not is_wanted(frame):
                return False
            self.has_lost = True
            meanwhile()
            if self._kills_owner:
                backend_of(self.owner).close()
            return True

        memory_transport(self.simulation).cuts_before = cuts

    def lose_reply_to(self, is_wanted, meanwhile=bool):
        numbers = []

        def is_reply(frame):
            if is_wanted(frame):
                numbers.append(frame.number)
            return isinstance(frame, frames.Reply) and frame.number in numbers

        self.lose(is_reply, meanwhile)


@pytest.fixture(params=["link", "owner"])
def scene(directory, request):
    scene = Scene(directory, request.param == "owner")
    yield scene
    assert scene.has_lost
    assert scene.simulation.now_ms < 2_000, "a timeout was needed"


def is_call(name):
    return lambda frame: isinstance(frame, frames.Call) and frame.name == name


def is_event(kind):
    return lambda frame: isinstance(frame, frames.Coordinate) and frame.kind == kind


@pytest.mark.parametrize("options", [{}, {"acks": 1, "retries": 0}, {"acks": 0}], ids=str)
def test_record_is_stored_once(scene, options):
    producer = scene.guest.producer(**options)
    scene.lose(lambda frame: isinstance(frame, frames.Results))
    for value in (b"a", b"b"):
        producer.send("t", value).result()
    assert scene.values() == [b"a", b"b"]


@pytest.mark.parametrize("lost", [frames.Commit, frames.Results])
def test_transact_is_stored_once(scene, lost):
    rows = scene.guest.declare_topic("rows", key=int, value=int, table=True, partitions=2)

    def count(transaction):
        transaction.write("t", b"counted")
        for key in range(4):
            transaction.write(rows, transaction.get(rows, key, 0) + 1, key=key)

    scene.lose(lambda frame: isinstance(frame, lost))
    scene.guest.transact(count)
    scene.guest.transact(count)
    assert (scene.values(), dict(rows.items())) == ([b"counted"] * 2, dict.fromkeys(range(4), 2))


def test_transaction_is_committed_once_and_its_futures_succeed(scene):
    producer = scene.guest.producer(transactional_id="x", linger_ms=10_000)
    futures = []
    for value in (b"a", b"b", b"c"):
        if value == b"b":
            scene.lose(lambda frame: isinstance(frame, frames.Results))
        with producer.transaction():
            futures.append(producer.send("t", value))
    assert [future.result().offset for future in futures] == [0, 2, 4]
    assert scene.values() == [b"a", b"b", b"c"]


@pytest.mark.parametrize("kind", ["JoinGroup", "SyncGroup"])
@pytest.mark.parametrize("what", ["request", "reply"])
def test_group_does_not_wait_for_a_former_member_id(scene, kind, what):
    group = scene.guest.consumer_group("g", ["t"])
    first, second = group.consumer(), group.consumer()
    while not first.assignment:
        first.poll(0.01)
    (scene.lose if what == "request" else scene.lose_reply_to)(is_event(kind))
    for _ in range(20):
        second.poll(0.01)
        first.poll(0.01)
    assert (group.state, len(group.members())) == ("Stable", 2)
    assert len(first.assignment) + len(second.assignment) == 1


def test_repeated_creation_succeeds(scene):
    scene.lose_reply_to(is_call("create_topic"))
    assert len(scene.guest.create_topic("new", 3)) == 3


def test_repeated_expansion_succeeds(scene):
    scene.lose_reply_to(is_call("create_partitions"))
    scene.guest.topic("t").add_partitions(3)
    assert len(scene.guest.topic("t")) == 3


def test_repeated_deletion_succeeds_and_spares_a_newer_topic(scene):
    scene.lose_reply_to(is_call("delete_topic"), lambda: scene.owner.create_topic("t", 5))
    scene.guest.delete_topic("t")
    assert len(scene.guest.topic("t")) == 5


def test_repeated_deletion_of_records_spares_a_newer_topic(scene):
    def recreate():
        scene.owner.delete_topic("t")
        scene.owner.create_topic("t")
        scene.owner.producer().send("t", b"new").result()

    scene.guest.producer().send("t", b"old").result()
    scene.lose_reply_to(is_call("delete_records"), recreate)
    with pytest.raises(UnknownTopicOrPartitionError):
        scene.guest.topic("t")[0].delete_records(1)
    assert scene.values() == [b"new"]


def test_repeated_deletion_of_a_group_succeeds(scene):
    group = scene.guest.consumer_group("g", ["t"])
    group.reset_offsets("earliest")
    scene.lose_reply_to(is_event("DeleteGroup"))
    group.delete()
    assert scene.guest.groups == []


def test_repeated_addition_adds_one_broker(scene):
    scene.lose_reply_to(is_call("add_broker"))
    assert scene.guest.add_broker().id == 1
    assert len(scene.guest.brokers) == 2


@pytest.mark.parametrize("lost", [frames.Commit, frames.Results])
def test_write_is_stored_once(scene, lost):
    scene.lose(lambda frame: isinstance(frame, lost))
    assert [scene.guest.topic("t").write(value).offset for value in (b"a", b"b")] == [0, 1]
    assert scene.values() == [b"a", b"b"]
