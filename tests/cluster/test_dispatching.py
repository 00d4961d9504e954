"""Dispatching produce requests to leaders: which ones are combined, and how failures are reported."""

import gc

import pytest

import streamlog
from streamlog.backends.local.admin import brokers_of
from streamlog.broker.requests.api import Produce
from streamlog.broker.turns.pending import Pending
from streamlog.cluster.deliveries import Item
from streamlog.cluster.transaction_partitions import TransactionPartitions
from streamlog.errors import StreamlogTimeoutError
from streamlog.testing import Simulation
from tests.broker.builders import batch_of
from tests.broker.interrupting import KINDS


def test_requests_with_different_acks_are_not_combined() -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=2, sync="off", runtime=simulation) as cluster:
        cluster.create_topic("t", partitions=3, replication_factor=2)
        first, *_, last = [p.number for p in cluster.topic("t").partitions if p.leader == 0]
        assert first != last
        cluster.brokers[1].pause()
        dispatcher = brokers_of(cluster).peers.dispatcher
        now_ms = simulation.clock.wall_ms()
        careless = Pending(Produce([("t", first, batch_of(b"x", timestamp=now_ms))], 1))
        careful = Pending(Produce([("t", last, batch_of(b"y", timestamp=now_ms))], -1))
        dispatcher.put(careless)
        dispatcher.put(careful)
        dispatcher.advance()
        assert careless.done and careless.reply[0].base_offset == 0
        assert not careful.done, "acks=all waits for the follower, whoever else sends to the same leader"
        assert cluster.topic("t")[last].high_watermark == 0
        cluster.brokers[1].resume()
        dispatcher.wait(careful, 10_000)
        assert careful.reply[0].base_offset == 0
        assert cluster.topic("t")[last].high_watermark == 1


def test_unawaited_record_times_out_when_its_leader_is_unresponsive() -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=2, sync="off", runtime=simulation) as cluster:
        topic = cluster.create_topic("t", 1, replication_factor=1)
        cluster.brokers[topic[0].leader].pause()
        with cluster.producer(linger_ms=0, delivery_timeout_ms=3000, request_timeout_ms=2000) as producer:
            told: list[BaseException | None] = []
            producer.send("t", b"x").add_done_callback(lambda future: told.append(future.exception()))
            simulation.sleep(3.5)
            assert [type(error) for error in told] == [StreamlogTimeoutError]


def test_close_reports_which_records_may_have_been_written() -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=2, sync="off", runtime=simulation) as cluster:
        topic = cluster.create_topic("t", 2, replication_factor=2)
        first, second = sorted(topic.partitions, key=lambda partition: partition.leader)
        cluster.brokers[first.leader].pause()  # also stops it from replicating the other broker
        dispatcher, now_ms = brokers_of(cluster).peers.dispatcher, simulation.clock.wall_ms()
        sent = Pending(Produce([("t", second.number, batch_of(b"x", timestamp=now_ms))], -1))
        dispatcher.put(sent)
        dispatcher.advance()
        unsent = Pending(Produce([("t", second.number, batch_of(b"y", timestamp=now_ms))], -1))
        dispatcher.put(unsent)
    assert [pending.reply[0].error.indefinite for pending in (sent, unsent)] == [True, False]


@pytest.mark.parametrize("kind", KINDS)
@pytest.mark.parametrize("place", ["before it is sent", "as its producer is told"])
def test_interrupt_does_not_strand_unawaited_records(
    monkeypatch: pytest.MonkeyPatch, place: str, kind: type[BaseException]
) -> None:
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=2, sync="off", runtime=simulation) as cluster:
        cluster.create_topic("t", replication_factor=2)
        brokers, strikes, told = brokers_of(cluster), [kind()], []
        leader = brokers.leader

        def struck(*asked: object) -> object:
            if strikes:
                raise strikes.pop()
            return leader(*asked) if asked[0] == "t" else told.append(asked[0])

        now_ms = simulation.clock.wall_ms()
        first, second = (Pending(Produce([("t", 0, batch_of(x, timestamp=now_ms))])) for x in (b"1", b"2"))
        if place == "before it is sent":
            monkeypatch.setattr(brokers, "leader", struck)
            first.on_done = told.append
        else:
            first.on_done = struck
        second.on_done = told.append
        dispatcher = brokers.peers.dispatcher
        dispatcher.put(first)
        try:
            dispatcher.advance()
        except kind:
            pass  # the interrupt may hit one of the simulated threads instead
        dispatcher.put(second)
        simulation.sleep(3)
        assert not strikes and set(map(id, told)) == {id(first), id(second)}
        assert [record.value for record in cluster.topic("t")[0].read()] == [b"1", b"2"]


def test_transaction_resumes_promptly_after_an_interrupt(monkeypatch: pytest.MonkeyPatch) -> None:
    """An interrupt before a partition is added to the transaction must not cause a wait for the timeout."""
    simulation = Simulation(1)
    with streamlog.open(":memory:", brokers=2, sync="off", runtime=simulation) as cluster:
        cluster.create_topic("t", replication_factor=2)

        def struck(*_: object) -> None:
            monkeypatch.undo()
            raise KeyboardInterrupt

        with cluster.producer(transactional_id="t") as producer, producer.transaction():
            future = producer.send("t", b"x")
            monkeypatch.setattr(TransactionPartitions, "add", struck)
            with pytest.raises(KeyboardInterrupt):
                future.result()
            begun_ms = simulation.clock.monotonic_ms()
            future.result()
            assert simulation.clock.monotonic_ms() - begun_ms < 5_000


def test_unresponsive_leader_with_a_full_inbox_does_not_block_other_partitions() -> None:
    simulation = Simulation(1)
    with streamlog.open(
        ":memory:", brokers=2, sync="off", runtime=simulation, inbox_requests_max=2
    ) as cluster:
        topic = cluster.create_topic("t", 10, replication_factor=1)
        silent = topic[0].leader
        theirs = {partition.number for partition in topic if partition.leader == silent}
        cluster.brokers[silent].pause()
        with cluster.producer(linger_ms=0, delivery_timeout_ms=3000, request_timeout_ms=2000) as producer:
            begun_ms = simulation.clock.monotonic_ms()
            sent = [producer.send("t", b"x", partition=number) for number in range(10)]
            assert simulation.clock.monotonic_ms() - begun_ms < 1000
            failed = {number for number, future in enumerate(sent) if future.exception() is not None}
        assert len(theirs) == 5 and failed == theirs


def test_record_is_freed_once_it_is_acknowledged() -> None:
    """Freeing must not depend on the garbage collector, or every batch would keep its bytes until it runs."""

    def items() -> int:
        return sum(type(one) is Item for one in gc.get_objects())

    with streamlog.open(":memory:", brokers=3, sync="off", runtime=Simulation(1)) as cluster:
        cluster.create_topic("t", replication_factor=3)
        with cluster.producer() as producer:
            before = items()
            gc.disable()
            try:
                for _ in range(20):
                    producer.send("t", b"x").result()
                kept = items() - before
            finally:
                gc.enable()
            assert kept <= 1, "the newest may wait for its deadline to be looked at"
