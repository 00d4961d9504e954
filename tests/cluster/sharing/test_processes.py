"""Processes that are stopped, interrupted or forked while they share a directory."""

import itertools
import select
import signal

import pytest

from streamlog.client.services.internals import backend_of
from streamlog.cluster.sharing import frames, guest_groups, sockets
from streamlog.errors import StreamlogTimeoutError
from streamlog.runtime import ThreadedRuntime
from streamlog.version import VERSION
from tests.broker.interrupting import interrupted_at
from tests.support.waiting import until

FORKS = """
import os, threading, warnings
from streamlog.errors import StoreForkedError
warnings.simplefilter("ignore", DeprecationWarning)
topic = cluster.topic("t")
producer, busy = cluster.producer(linger_ms=60_000), cluster.producer()
transactional, consumer, store = cluster.producer(transactional_id="x"), cluster.consumer(), cluster.state_store("s")
consumer.assign([("t", 0)])
producer.send("t", b"first").result()
batched, done = producer.send("t", b"parent"), []

def work():
    while not done:
        busy.send("busy", b"x").result()
        cluster.topic("busy")[0].read(0, 1)

def raises(call):
    try:
        call()
    except StoreForkedError:
        return True

def child(number):
    if number % 2:
        producer.send("t", b"child %d" % number).result()
    else:
        producer.send_many("t", [(None, b"child %d" % number)]).result()
    assert not cluster.is_owner and topic[0].high_watermark > 1
    assert all(map(raises, (lambda: consumer.poll(0), transactional.transaction().__enter__, lambda: store.get(b"k"))))
    cluster.close()

thread = threading.Thread(target=work)
thread.start()
result = []
for number in range(4):
    pid = os.fork()
    if not pid:
        try:
            child(number)
            os._exit(0)
        except BaseException:
            sys.excepthook(*sys.exc_info())
            os._exit(1)
    result.append(os.waitpid(pid, 0)[1])
done.append(True)
thread.join()
batched.result()
"""

ORPHAN = """
import os
producer = cluster.producer()
parent_died, alive = os.pipe()
if not os.fork():
    os.close(alive)
    os.read(parent_died, 1)
    producer.send("t", b"orphan").result()
    cluster.close()
    os._exit(0)
"""


def test_stopped_owner_blocks_writes_but_not_reads(directory, monkeypatch):
    monkeypatch.setattr(guest_groups, "LOOKUP_MS", 20)
    owner, guest = directory.remote(), directory.guest()
    guest.create_topic("t")
    producer = guest.producer()
    producer.send("t", b"before").result()
    guest.consumer_group("g", ["t"]).reset_offsets("latest")
    impatient = guest.producer(delivery_timeout_ms=60, request_timeout_ms=20, linger_ms=0)
    owner.stop()
    assert directory.values(guest) == [b"before"]
    assert guest.consumer_group("g").offsets() == {("t", 0): 1}
    waiting = producer.send("t", b"during")
    with pytest.raises(StreamlogTimeoutError, match=f"process {owner.pid}"):
        waiting.result(timeout=0.02)
    with pytest.raises(StreamlogTimeoutError, match=f"delivery_timeout_ms.*process {owner.pid}"):
        impatient.send("t", b"expired").result(timeout=60)
    assert not guest.is_owner
    owner.resume()
    assert waiting.result().offset == 1


def test_stopped_guest_neither_blocks_the_host_nor_loses_its_membership(directory):
    owner, stopped = directory.owner(), directory.remote()
    owner.create_topic("t")
    stopped.run(
        "consumer = cluster.consumer_group('g', ['t']).consumer()\nwhile not consumer.assignment: consumer.poll(0.01)"
    )
    stopped.stop()
    _, session = backend_of(owner)._host._guests.values()
    sent, queue = [], session.connection.queue
    session.connection.queue = lambda data: (sent.append(data), queue(data))
    with directory.guest().producer() as producer:
        for _ in range(200):
            producer.send("t", b"x").result()
    assert len(sent) < 10  # changes are coalesced
    assert len(owner.consumer_group("g").members()) == 1
    stopped.resume()
    assert stopped.run("result = 0\nwhile result < 200: result += len(consumer.poll(1))") == 200


def test_host_stops_reading_from_a_guest_that_does_not_read(directory, monkeypatch):
    monkeypatch.setattr(sockets, "SEND_BUFFER_BYTES", 4096)
    monkeypatch.setattr(sockets, "RECEIVE_BYTES", 4096)
    owner = directory.owner()
    sessions, request = backend_of(owner)._host._guests, frames.encode(frames.Call(1, "unknown", []))
    visitor = frames.Visitor("0" * 16, 1, frames.Terms("off", {}), 0)
    deaf = sockets.SocketTransport(ThreadedRuntime()).connect(str(directory.path))
    deaf.queue(frames.encode(frames.Hello(frames.PROTOCOL, VERSION, frames.encode_value(visitor))))
    for _ in range(20_000):
        deaf.queue(request)
    until(
        lambda: deaf.flush() or ("0" * 16 in sessions and sessions["0" * 16].connection.is_blocked),
        seconds=60,
    )
    guest = directory.guest()
    for number in range(20):  # each call gives the host another round in which it could read
        deaf.flush()
        guest.create_topic(f"t{number}")
    assert len(sessions["0" * 16].connection._unsent) < 2 * 4096 // len(request)
    deaf.close()


def test_owner_that_computes_in_python_still_serves(directory):
    owner, guest = directory.remote(), directory.guest()
    guest.create_topic("t")
    owner.start("while cluster.topic('t')[0].high_watermark < 3: sum(range(1000))")
    with guest.producer() as producer:
        for _ in range(3):
            producer.send("t", b"x").result()
    assert owner.process.stdout.readline() == "None\n"


@pytest.mark.parametrize("method", ["_send_queued", "await_frames", "receive"])
def test_next_call_continues_after_an_interrupt(directory, monkeypatch, method):
    owner, guest = directory.remote(), directory.guest()
    guest.create_topic("t")
    producer, original, main = guest.producer(linger_ms=60_000), getattr(sockets.SocketConnection, method), []

    def interrupted(connection, *arguments):
        result = original(connection, *arguments)
        if main == [backend_of(guest).runtime.caller()]:
            main.clear()
            raise KeyboardInterrupt  # what was transferred is forgotten
        return result

    if method != "_send_queued" and not hasattr(select, "epoll"):
        pytest.skip("only the link's thread receives")
    monkeypatch.setattr(sockets.SocketConnection, method, interrupted)
    main.append(backend_of(guest).runtime.caller())
    futures = []
    while main:  # the link's thread may receive the reply first
        futures.append(producer.send("t", b"%d" % len(futures)))
        try:
            futures[-1].result()
        except KeyboardInterrupt:
            assert not main
    futures.append(producer.send("t", b"%d" % len(futures)))
    assert [future.result().offset for future in futures] == list(range(len(futures)))
    assert owner.run("result = cluster.topic('t')[0].high_watermark") == len(futures)


@pytest.mark.usefixtures("without_gc")
@pytest.mark.parametrize("runs_brokers", [False, True])
def test_send_survives_an_interrupt_at_any_point(directory, runs_brokers):
    owner, guest = directory.owner(), directory.guest()
    guest.create_topic("t")
    producer = guest.producer(linger_ms=60_000)
    if runs_brokers:
        owner.close()
    producer.send("t", b"0").result()
    for number in itertools.count(1):
        future = producer.send("t", b"%d" % number)
        where = interrupted_at(3 * number, future.result)
        assert future.result().offset == number, where
        if where is None:
            break
    assert directory.values(guest) == [b"%d" % one for one in range(number + 1)]
    assert number > 20


def test_signal_handler_can_flush_while_its_thread_waits_for_the_owner(directory, monkeypatch):
    directory.remote()
    guest = directory.guest()
    guest.create_topic("t")
    producer, other, offsets = guest.producer(), guest.producer(), []
    original = sockets.SocketConnection.await_frames

    def signalled(connection, timeout_ms):
        monkeypatch.undo()
        signal.raise_signal(signal.SIGUSR1)
        return original(connection, timeout_ms)

    if not hasattr(select, "epoll"):
        pytest.skip("only the link's thread receives")
    before = signal.signal(
        signal.SIGUSR1, lambda *_: offsets.append(other.send("t", b"handler").result().offset)
    )
    try:
        monkeypatch.setattr(sockets.SocketConnection, "await_frames", signalled)
        while not offsets:
            producer.send("t", b"main").result()
    finally:
        signal.signal(signal.SIGUSR1, before)
    assert directory.values(guest)[offsets[0]] == b"handler"


@pytest.mark.parametrize("parent_is_owner", [True, False])
def test_forked_child_continues_with_the_cluster_and_its_producers(directory, parent_is_owner):
    if not parent_is_owner:
        directory.owner()
    parent, cluster = directory.remote(), directory.guest()
    cluster.create_topic("t"), cluster.create_topic("busy")
    assert parent.run(FORKS) == [0] * 4
    assert directory.values(cluster) == [b"first", *(b"child %d" % number for number in range(4)), b"parent"]


def test_forked_child_does_not_hide_the_death_of_its_parent(directory):
    parent, guest = directory.remote(), directory.guest()
    guest.create_topic("t")
    parent.run(ORPHAN)
    parent.kill()
    until(lambda: directory.values(guest) == [b"orphan"], seconds=60)
    guest.producer().send("t", b"guest").result()
