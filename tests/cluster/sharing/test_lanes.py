"""Commits on a guest's lanes are stored once and in order, whatever happens to the lane, the caller or the owner."""

import os
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import pytest

from streamlog import errors
from streamlog.client.services.internals import backend_of
from streamlog.cluster.sharing import frames, host, lanes
from streamlog.cluster.sharing.link import Link
from streamlog.cluster.sharing.memory import memory_transport
from streamlog.testing import Simulation
from tests.broker.interrupting import count_places, interrupted_at, places
from tests.support.waiting import all_others_wait, ignore_threads_of_others, until


def pool_of(cluster):
    return backend_of(cluster).connect().lanes


def open_lane(guest):
    """Write to a topic of no interest until the next commit will take a lane."""
    other = guest.declare_topic("other", partitions=2)
    until(lambda: other.write(b"") and pool_of(guest)._idle and not pool_of(guest)._is_suspended)


@pytest.fixture
def topic(directory):
    """A topic of a guest that has a lane to an owner in this process."""
    directory.owner()
    return table_of(directory.guest())


def table_of(guest):
    table = guest.declare_topic("t", key=str, value=int, table=True, partitions=2)
    open_lane(guest)
    return table


def values(topic):
    return [record.value for record in topic.read()]


def test_small_writes_do_not_use_the_link(topic, monkeypatch):
    guest = topic._cluster
    store = guest.event_store("events", partitions=2)
    posted, post = [], Link.post
    monkeypatch.setattr(Link, "post", lambda link, *given: posted.append(given[0]) or post(link, *given))
    topic.write(1, key="a")
    topic.update("a", lambda count: count + 1)
    guest.transact(lambda transaction: transaction.write(topic, transaction.get(topic, "a") + 1, key="a"))
    store.append(b"k", [b"event"], expected=0)
    assert values(topic) == [1, 2, 3]
    assert [request for request in posted if type(request).__name__ == "Commit"] == []


def test_record_that_is_larger_than_the_socket_buffers(topic):
    large = topic._cluster.declare_topic("large", partitions=2, max_message_bytes=30_000_000)
    value = os.urandom(20_000_000)
    large.write(value)
    assert values(large) == [value]


class Lossy:
    """A simulated directory that loses one frame on a lane, together with the lane or with the owner."""

    def __init__(self, directory, lost, kills_owner):
        self.simulation = Simulation(seed=1)
        self.owner = directory.owner(runtime=self.simulation)
        self.guest = directory.guest(runtime=self.simulation)
        self.table = self.guest.declare_topic("t", key=str, value=int, table=True, partitions=2)
        self.lost, self.kills_owner, self.has_lost = lost, kills_owner, False
        self.meanwhile = bool

    def arm(self):
        other = self.guest.declare_topic("other", partitions=2)
        while not pool_of(self.guest)._idle:
            other.write(b"")
        memory_transport(self.simulation).cuts_before = self._cuts

    def _cuts(self, frame):
        if self.has_lost or type(frame) is not self.lost or frame.number:  # a lane's frames have the number 0
            return False
        self.has_lost = True
        self.meanwhile()
        if self.kills_owner:
            backend_of(self.owner).close()
        return True


@pytest.fixture(
    params=[(lost, kills) for lost in (frames.Commit, frames.Results) for kills in (False, True)], ids=str
)
def lossy(directory, request):
    scene = Lossy(directory, *request.param)
    yield scene
    assert scene.has_lost


def test_write_is_stored_once(lossy):
    lossy.arm()
    assert [lossy.table.write(value, key="a").offset for value in (1, 2)] == [0, 1]
    assert values(lossy.table) == [1, 2]


def test_update_is_applied_once(lossy):
    lossy.arm()
    assert [lossy.table.update("a", lambda count: count + 1, default=0) for _ in range(2)] == [1, 2]
    assert values(lossy.table) == [1, 2]


def test_append_is_no_conflict_with_itself(lossy):
    store = lossy.guest.event_store("events", partitions=2)
    lossy.arm()
    assert store.append(b"k", [b"a", b"b"], expected=0) == 2
    assert [event.value for event in store.read(b"k")] == [b"a", b"b"]


def test_process_adds_each_record_once(lossy):
    deposits = lossy.guest.declare_topic("deposits", key=str, value=int, partitions=2)
    for cents in range(1, 11):
        deposits.write(cents, key="a")
    lossy.arm()
    group = lossy.guest.consumer_group("g", [deposits], max_poll_records=3)
    lossy.guest.process(
        group, lambda record: lossy.table.get("a", 0) + record.value, lossy.table, stop_at_end=True
    )
    assert values(lossy.table) == [cents * (cents + 1) // 2 for cents in range(1, 11)]


def test_error_after_a_resend_is_indefinite(directory):
    lossy = Lossy(directory, frames.Results, kills_owner=False)
    lossy.arm()
    lossy.meanwhile = lambda: lossy.owner.topic("t").alter_config(max_message_bytes=1)
    with pytest.raises(errors.RecordTooLargeError) as raised:
        lossy.table.write(1, key="a")
    assert raised.value.indefinite and values(lossy.table) == [1]


@pytest.mark.posix("SIGSTOP")
def test_write_that_timed_out_never_follows_a_later_one(directory):
    owner = directory.remote()
    guest = directory.guest()
    store = guest.event_store("events", partitions=2)
    for number in range(0, 10, 2):
        open_lane(guest)
        owner.stop()
        with pytest.raises(errors.StreamlogTimeoutError, match=f"process {owner.pid}") as raised:
            store.append(b"k", [b"%d" % number], timeout=0)
        assert raised.value.indefinite and raised.value.timeout_ms == 0
        with ThreadPoolExecutor() as pool:
            later = pool.submit(store.append, b"k", [b"%d" % (number + 1)])
            until(lambda: backend_of(guest).link.has_requests)
            owner.resume()
            later.result()
    stored = [int(event.value) for event in store.read(b"k")]
    assert stored == sorted(set(stored)) and {1, 3, 5, 7, 9} <= set(stored)


@pytest.mark.posix("SIGKILL")
def test_threads_continue_when_the_owner_is_killed(directory):
    owner = directory.remote()
    table = table_of(directory.guest())

    def count(key):
        return [table.update(key, lambda count: count + 1, default=0) for _ in range(100)]

    with ThreadPoolExecutor() as pool:
        counts = pool.map(count, "abcd")
        until(lambda: table.get("a", 0) > 10)
        owner.kill()
        assert list(counts) == [list(range(1, 101))] * 4


@pytest.mark.posix("SIGSTOP")
def test_closing_ends_the_wait_on_a_lane(directory):
    ignore_threads_of_others()
    owner = directory.remote()
    guest = directory.guest()
    table = table_of(guest)
    owner.stop()
    with ThreadPoolExecutor() as pool:
        write = pool.submit(table.write, 1, key="a")
        until(lambda: not pool_of(guest)._idle and all_others_wait())
        backend_of(guest).close()
        with pytest.raises((errors.ClosedError, errors.NetworkError)) as raised:
            write.result()
    owner.resume()
    assert raised.value.indefinite


@pytest.mark.parametrize("limited", [lanes, host])
def test_callers_without_a_lane_use_the_link(directory, monkeypatch, limited):
    monkeypatch.setattr(limited, "LANES_MAX", 2)
    directory.owner()
    guest = directory.guest()
    topic = guest.declare_topic("t", value=int, partitions=2)
    with ThreadPoolExecutor(12) as pool:
        list(pool.map(topic.write, range(600)))
    assert sorted(values(topic)) == list(range(600))
    assert len(pool_of(guest)._idle) <= 2


@pytest.mark.posix("fork")
@pytest.mark.filterwarnings("ignore:This process")
def test_forked_child_does_not_share_its_parents_lane(directory):
    directory.remote()
    table = table_of(directory.guest())
    if (child := os.fork()) == 0:
        try:
            for number in range(50):
                table.write(number, key="child")
            os._exit(0)
        finally:
            os._exit(1)
    offsets = [table.write(number, key="parent").offset for number in range(50)]
    assert os.waitpid(child, 0)[1] == 0
    assert [record.offset for record in table.read(key="parent")] == offsets
    assert [record.value for record in table.read(key="child")] == list(range(50))


def test_interrupted_write_is_stored_at_most_once_and_in_order(topic):
    guest = topic._cluster
    total = count_places(lambda: topic.write(0, key="a"))
    acknowledged = []
    for number, place in enumerate(places(total, 40, seed=1), 1):
        open_lane(guest)
        interrupted_at(place, partial(topic.write, 2 * number - 1, key="a"))
        topic.write(2 * number, key="a")
        acknowledged.append(2 * number)
    stored = values(topic)
    assert stored == sorted(set(stored)) and set(acknowledged) <= set(stored)
    assert len(stored) < 2 * len(acknowledged) + 1, "no write was interrupted before it was sent"
