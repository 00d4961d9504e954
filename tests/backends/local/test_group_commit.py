"""Threads that share a producer and each wait for their own record."""

import threading

import pytest

import streamlog
from streamlog.backends.local import group_commit
from streamlog.backends.local.group_commit import GroupCommit
from streamlog.runtime import ThreadedRuntime
from tests.support.waiting import SECONDS_MAX, until


class Writes:
    """A `write` function whose first call blocks until it is released."""

    def __init__(self):
        self.calls = []
        self.released = threading.Event()

    def __call__(self, batches):
        self.calls.append(sorted(batches))
        assert self.released.wait(SECONDS_MAX)


def started(rounds, batch, write):
    thread = threading.Thread(target=rounds.write, args=(batch, write))
    thread.start()
    return thread


@pytest.fixture
def patient(monkeypatch):
    monkeypatch.setattr(group_commit, "WAIT_MS_MAX", int(SECONDS_MAX * 1000))


def test_single_thread_writes_without_waiting():
    class NeverWaits(ThreadedRuntime):
        def waiter(self):
            return type("Waiter", (), {"set": lambda self: None})()

    rounds, calls = GroupCommit(NeverWaits()), []
    for batch in "abc":
        rounds.write(batch, lambda batches: calls.append(list(batches)))
    assert calls == [["a"], ["b"], ["c"]]


def test_batches_that_arrive_during_a_commit_share_the_next(patient):
    rounds, write = GroupCommit(ThreadedRuntime()), Writes()
    threads = [started(rounds, "a", write)]
    until(lambda: write.calls)
    threads.append(started(rounds, "b", write))
    until(lambda: rounds._next is not None)
    threads += [started(rounds, batch, write) for batch in "cde"]
    until(lambda: len(rounds._next.batches) == 4)
    assert write.calls == [["a"]]
    write.released.set()
    for thread in threads:
        thread.join()
    assert write.calls == [["a"], ["b", "c", "d", "e"]]


def test_blocked_commit_does_not_block_the_next_for_long():
    rounds, write, calls = GroupCommit(ThreadedRuntime()), Writes(), []
    thread = started(rounds, "a", write)
    until(lambda: write.calls)
    rounds.write("b", lambda batches: calls.append(list(batches)))
    write.released.set()
    thread.join()
    assert calls == [["b"]]


def test_round_of_an_interrupted_leader_is_abandoned():
    class Interrupted(ThreadedRuntime):
        def waiter(self):
            return type("Waiter", (), {"set": lambda self: None, "wait": lambda self, _: interrupt()})()

    def interrupt():
        if interrupts:
            raise interrupts.pop()
        return False

    def write_nested(_):
        with pytest.raises(KeyboardInterrupt):
            rounds.write("b", calls.extend)

    rounds, calls, interrupts = GroupCommit(Interrupted()), [], [KeyboardInterrupt]
    rounds.write("a", write_nested)
    rounds.write("c", calls.extend)  # joins the abandoned round, so its caller must send the batch
    rounds.write("d", calls.extend)
    assert calls == ["d"]


@pytest.mark.parametrize("partitions", [1, 3])
@pytest.mark.parametrize("timeout", [None, 25, 0.999])
def test_each_thread_gets_the_offset_of_its_own_record(tmp_path, partitions, timeout):
    def result(future):
        while True:
            try:
                return future.result(timeout)
            except streamlog.errors.StreamlogTimeoutError:
                assert timeout == 0.999

    def work(name):
        for number in range(40):
            value = b"%s %d" % (name, number)
            written = result(producer.send("t", value, key=name))
            acknowledged[written.partition, written.offset] = value

    acknowledged = {}
    with streamlog.open(tmp_path) as cluster, cluster.producer(linger_ms=600_000) as producer:
        cluster.create_topic("t", partitions=partitions)
        threads = [threading.Thread(target=work, args=(b"thread-%d" % number,)) for number in range(6)]
        for thread in threads:
            thread.start()
        for thread in threads:
            thread.join()
        stored = [
            record for number in range(partitions) for record in cluster.topic("t")[number].read(0, 999)
        ]
    assert len(stored) == 240
    assert {(record.partition, record.offset): record.value for record in stored} == acknowledged
    for key in {record.key for record in stored}:
        assert [int(record.value.split()[1]) for record in stored if record.key == key] == list(range(40))
