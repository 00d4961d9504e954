"""Race tests for `send`, which appends without the lock.

A sweep visits the points of an operation at which CPython can switch threads or run a signal handler. At each
one, another thread or a handler on the same thread sends and flushes. The stress tests are in
`test_producer.py` (threads) and tests/integration/test_interrupts.py (Ctrl-C).

In every interleaving, each record is written once, each thread's records stay in order, and each future
reports its own record's offset.
"""

import gc
import random
import threading
from collections.abc import Callable
from types import FrameType
from typing import Any

import pytest

from streamlog import Cluster, Producer, Topic
from streamlog.backends.local.admin import brokers_of
from streamlog.backends.local.sender import Sender
from streamlog.client.producing.producer import backend_of
from streamlog.client.producing.producer_batch import ProducerBatch, SendFuture
from streamlog.client.producing.topic_buffer import TopicBuffer
from streamlog.errors import ClosedError
from tests.broker.interrupting import HERE, _is_place, watching
from tests.support.waiting import until

BATCHING = (
    "client/producing/producer.py",
    "client/producing/producer_batch.py",
    "backends/local/accumulator.py",
    "backends/local/sender.py",
)
SAMPLE = 90
SEED = 20_262


def sender_of(producer: Producer) -> Sender:
    backend: Any = backend_of(producer)
    sender: Sender = backend.sender
    return sender


class Intervention:
    """A tracer that runs `meddle` once, at the n-th switch point that `act` reaches in the batching code."""

    def __init__(self, at: int, meddle: Callable[[], object], everywhere: bool = False) -> None:
        """Count switch points in the whole library if `everywhere` is true."""
        self.at = at
        self.files = ".py" if everywhere else BATCHING
        self.meddle = meddle
        self.seen = 0
        self.location = ""

    def run(self, act: Callable[[], object]) -> object:
        with watching(lambda path: path.startswith(HERE) and path.endswith(self.files), self._step):
            return act()

    def _step(self, frame: FrameType, last: int) -> None:
        if not _is_place(frame.f_code, last, frame.f_lasti):
            return
        self.seen += 1
        if self.seen == self.at:
            code = frame.f_code
            self.location = f"{code.co_filename.rsplit('/', 1)[1]}:{frame.f_lineno} {code.co_name}"
            self.meddle()


class Table:
    """A topic, a lingering producer and a list of the records sent with it."""

    def __init__(self, cluster: Cluster, topic: Topic, **options: Any) -> None:
        self.topic = topic
        self.producer: Producer = cluster.producer(linger_ms=600_000, **options)
        self.sent: list[tuple[bytes, bytes, SendFuture]] = []
        self.begin = topic[0].high_watermark
        self.late: list[threading.Thread] = []

    def send(self, who: bytes, value: bytes | None = None) -> None:
        value = who + b" %d" % len(self.sent) if value is None else value
        headers = [("who", who)] if len(self.sent) % 3 == 0 else None
        self.sent.append((who, value, self.producer.send(self.topic.name, value, key=who, headers=headers)))

    def elsewhere(self, run: Callable[[], object]) -> None:
        """Run `run` in another thread, and continue without it if it may be waiting for the lock."""
        thread = threading.Thread(target=run)
        thread.start()
        thread.join(0.02 if sender_of(self.producer).has_lock() else 20)
        self.late.append(thread)

    def check(self, where: str) -> None:
        for thread in self.late:
            thread.join(20)
            assert not thread.is_alive(), f"{where}: hangs"
        self.producer.flush()
        count = self.topic[0].high_watermark - self.begin
        found = self.topic[0].read(self.begin, max_records=count)
        assert sorted(record.value or b"" for record in found) == sorted(
            value for _, value, _ in self.sent
        ), where
        for who in {who for who, _, _ in self.sent}:
            own = [value for sender, value, _ in self.sent if sender == who]
            assert [record.value for record in found if record.key == who] == own, f"{where}: order"
        for who, value, future in self.sent:
            record = found[future.result().offset - self.begin]
            assert (record.key, record.value) == (who, value), f"{where}: a future of somebody else's record"
            assert record.timestamp == future.result().timestamp
            assert not record.headers or record.headers == (("who", who),)


def send_into_open_batch(table: Table) -> None:
    table.send(b"own")


def send_into_full_batch(table: Table) -> None:
    table.send(b"own", b"own " + b"x" * 5000)


def send_two_and_flush(table: Table) -> None:
    table.send(b"own")
    table.send(b"own")
    table.producer.flush()


def send_many(table: Table) -> None:
    values = [b"own many %d" % number for number in range(3)]
    sent = table.producer.send_many(table.topic.name, [(b"own", value) for value in values])
    table.sent += [(b"own", value, future) for value, future in zip(values, sent, strict=True)]


def other_thread_flushes(table: Table) -> None:
    def run() -> None:
        table.send(b"other")
        table.producer.flush()

    if sender_of(table.producer).has_lock():
        return  # it would only wait for the lock
    table.elsewhere(run)


def other_thread_sends(table: Table) -> None:
    table.elsewhere(lambda: table.send(b"other"))


def handler_sends(table: Table) -> None:
    for _ in range(2):  # the first cannot join the batch that is about to open, but the second could
        table.send(b"handler")


@pytest.mark.parametrize("act", [send_into_open_batch, send_into_full_batch, send_two_and_flush, send_many])
@pytest.mark.parametrize("meddle", [other_thread_flushes, other_thread_sends, handler_sends])
def test_send_is_correct_when_interleaved_at_sampled_points(
    cluster: Cluster, single: Topic, act: Callable[[Table], None], meddle: Callable[[Table], None]
) -> None:
    sweep(cluster, single, act, meddle, SAMPLE)


@pytest.mark.long
@pytest.mark.parametrize("act", [send_into_open_batch, send_into_full_batch, send_two_and_flush, send_many])
@pytest.mark.parametrize("meddle", [other_thread_flushes, other_thread_sends, handler_sends])
def test_send_is_correct_when_interleaved_at_every_point(
    cluster: Cluster, single: Topic, act: Callable[[Table], None], meddle: Callable[[Table], None]
) -> None:
    sweep(cluster, single, act, meddle, 10**9)


def sweep(
    cluster: Cluster, topic: Topic, act: Callable[[Table], None], meddle: Callable[[Table], None], count: int
) -> None:
    def intervene(at: int) -> Intervention:
        table = Table(cluster, topic, batch_size=4000)
        table.send(b"own")
        intervention = Intervention(at, lambda: meddle(table))
        intervention.run(lambda: act(table))
        table.check(f"bytecode {at}, {intervention.location}")
        table.producer.close()
        return intervention

    total = intervene(0).seen
    assert total > 5
    rng = random.Random(SEED)
    points = range(1, total + 1)
    for at in points if total <= count else sorted(rng.sample(points, count)):
        intervene(at)


@pytest.mark.parametrize("act", [send_into_open_batch, send_into_full_batch, send_two_and_flush, send_many])
def test_close_from_a_signal_handler_completes_and_loses_nothing(
    cluster: Cluster, single: Topic, act: Callable[[Table], None]
) -> None:
    """The handler may run in a producer step, in a turn, or outside both."""

    def intervene(at: int) -> Intervention:
        table = Table(cluster, single, batch_size=4000)
        table.send(b"own")
        intervention = Intervention(at, table.producer.close, everywhere=True)
        try:
            intervention.run(lambda: act(table))
        except ClosedError:
            pass  # the producer was closed before the call got this far
        where = f"place {at}, {intervention.location}"
        # A close from inside a turn waits in the broker's outbox, which any thread may empty.
        until(lambda: backend_of(table.producer).is_closed == bool(intervention.location), where)
        table.producer.close()
        found = [record.value for record in single[0].read(table.begin, max_records=100)]
        assert all(found.count(value) == 1 for _, value, _ in table.sent), where
        return intervention

    total = intervene(0).seen
    for at in sorted(random.Random(SEED).sample(range(1, total + 1), min(total, 40))):
        intervene(at)


# -- specific races ------------------------------------------------------------------------------------------


def open_batch(producer: Producer) -> ProducerBatch:
    batch = backend_of(producer).topics["single"].batches[0]
    assert batch is not None
    return batch


def test_records_that_saw_the_same_tail_get_distinct_indexes(cluster: Cluster, single: Topic) -> None:
    table = Table(cluster, single)
    table.send(b"first")
    batch = open_batch(table.producer)
    early = SendFuture(batch, len(batch.tail), b"late", b"late", 5)  # a send preempted after reading the tail
    table.send(b"own")
    batch.tail.append(early)
    table.sent.append((b"late", b"late", early))
    table.check("two looked at the same tail")
    assert [future.index for _, _, future in table.sent] == [0, 1, 2]


def test_sends_and_send_many_share_a_batch(cluster: Cluster, single: Topic) -> None:
    table = Table(cluster, single)
    for _ in range(3):
        table.send(b"own")
        send_many(table)
        table.send(b"other")
    assert len({id(future.batch) for _, _, future in table.sent}) == 1
    assert table.producer.pending_records == 15
    table.check("mixed")


def test_record_sent_by_a_handler_during_sealing_is_written_once(
    cluster: Cluster, single: Topic, monkeypatch: pytest.MonkeyPatch
) -> None:
    take = ProducerBatch.take
    table = Table(cluster, single)

    def intervene(batch: ProducerBatch) -> None:
        monkeypatch.setattr(ProducerBatch, "take", take)
        table.send(b"handler")
        take(batch)
        table.send(b"handler")

    for _ in range(2):
        table.send(b"own")
    monkeypatch.setattr(ProducerBatch, "take", intervene)
    table.producer.flush()
    assert len(table.sent) == 4
    table.check("a handler on the sealing thread")


def test_miscounted_size_never_produces_an_oversized_batch(cluster: Cluster) -> None:
    topic = cluster.create_topic("small", config={"max.message.bytes": 4000})
    table = Table(cluster, topic)
    called: list[object] = []
    for number in range(100):
        table.send(b"own", b"%03d" % number + b"x" * 100)
        table.sent[-1][2].add_done_callback(called.append)
        batch = backend_of(table.producer).topics["small"].batches[0]
        assert batch is not None
        batch.size_bytes = 0  # a preempted thread stores a stale size
    assert len({id(future.batch) for _, _, future in table.sent}) == 1
    table.check("in parts")
    table.producer.close()
    assert called == [future for _, _, future in table.sent]
    assert [future.result().offset for _, _, future in table.sent] == list(range(100))
    assert [m.offset for m in table.sent[0][2].batch.metadata_of(0, 100)] == list(range(100))


def test_parts_of_a_batch_fail_together(cluster: Cluster) -> None:
    cluster.create_topic("keyed", config={"max.message.bytes": 2000, "cleanup.policy": "compact"})
    with cluster.producer(linger_ms=600_000) as producer:
        futures = []
        for number in range(50):
            futures.append(producer.send("keyed", b"x" * 100, key=b"k" if number < 49 else None))
            backend_of(producer).topics["keyed"].batches[0].size_bytes = 0  # type: ignore[union-attr]
        assert all(future.exception() is not None for future in futures)


def batches_alive() -> int:
    gc.collect()
    return sum(type(one) is ProducerBatch for one in gc.get_objects())


def test_sent_batches_are_freed(cluster: Cluster, single: Topic) -> None:
    before = batches_alive()
    with cluster.producer(batch_size=2000) as producer:
        for number in range(200):
            producer.send("single", b"%d" % number)
        producer.send_many("single", [(None, b"x")] * 5)
    del producer
    assert batches_alive() == before


def test_unsent_batches_are_freed(single: Topic, cluster: Cluster) -> None:
    before = batches_alive()
    producer = cluster.producer(linger_ms=600_000)
    producer.send("single", b"never sent")
    buffer: TopicBuffer = backend_of(producer).topics["single"]
    assert buffer.open_batches() and batches_alive() == before + 1
    brokers_of(cluster).broker.closed = True
    with pytest.raises(Exception, match="closed"):
        producer.close()
    brokers_of(cluster).broker.closed = False
    del producer, buffer
    assert batches_alive() == before
