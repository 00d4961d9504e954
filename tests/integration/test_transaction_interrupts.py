"""An exactly-once pipeline copies each record once despite interrupts (Ctrl-C or a time limit).

The first interrupt arrives anywhere in begin, poll, send or commit, and the second anywhere in the abort that
follows. The worker continues with the same consumer and producer, or replaces them if one of them requires
it.
"""

import random
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

import pytest

import streamlog
from streamlog.client.producing.producer import backend_of
from streamlog.client.transactions.transaction import Transaction
from streamlog.errors import IllegalStateError, ProducerBusyError
from tests.broker.builders import in_thread
from tests.broker.interrupting import KINDS, count_places, interrupted_at, places
from tests.support.waiting import until

pytestmark = pytest.mark.storm

SEED = 20_264
RECORDS = 8
ABORT_PLACES = 400
CYCLES_MAX = 100


class Pipeline:
    """An input topic, an output topic, and the clients that copy between them."""

    def __init__(self, brokers: int, may_be_stuck: bool = False) -> None:
        self.may_be_stuck = may_be_stuck
        """Whether a transaction that has ended may block the next, which takes two interrupts."""
        self.cluster: Any = streamlog.open(":memory:", brokers=brokers, sync="off")
        self.cluster.create_topic("in", replication_factor=brokers)
        self.cluster.create_topic("out", partitions=2, replication_factor=brokers)
        with self.cluster.producer() as producer:
            producer.send_many("in", [(None, b"%d" % number) for number in range(RECORDS)])
        self.group = self.cluster.consumer_group("g", ["in"], enable_auto_commit=False)
        self.consumer = self.group.consumer()
        self.producer = self.cluster.producer(transactional_id="t")
        until(lambda: self.cycle() or self.group.offsets(), "it should be warm")

    def cycle(self) -> None:
        with self.producer.transaction(self.consumer):
            for record in self.consumer.poll(0.2, max_records=2):
                self.producer.send("out", record.value, partition=record.offset % 2)

    def go_on(self) -> None:
        try:
            self.cycle()
        except IllegalStateError as error:
            assert "and create a new one" in str(error)
            if isinstance(error, ProducerBusyError):
                assert self.may_be_stuck or "in a transaction" in repr(self.producer)
            self.producer.close()
            self.consumer.close()
            self.consumer = self.group.consumer()
            self.producer = self.cluster.producer(transactional_id="t")

    def finish(self) -> Counter[int]:
        """Copy the remaining records and count the committed output values."""
        transactions: Any = backend_of(self.producer).transactions
        transactions.queue._max_block_ms = 0  # this runs in another thread, which would wait for a minute
        for _ in range(CYCLES_MAX):
            if sum(self.group.lag().values()) == 0:
                break
            self.go_on()
        with self.cluster.consumer(isolation_level="read_committed", stop_at_end=True) as reader:
            reader.assign([("out", 0), ("out", 1)])
            return Counter(int(record.value) for record in reader)


@contextmanager
def struck_in_abort(place: int | None, kind: type[BaseException]) -> Iterator[list[str | None]]:
    """Also interrupt the first abort, and yield a list that records where."""
    struck: list[str | None] = []
    if place is None:
        yield struck
        return
    abort = Transaction._abort

    def strikes(transaction: Transaction) -> None:
        if struck:
            return abort(transaction)
        struck.append(None)
        struck[0] = interrupted_at(place, lambda: abort(transaction), kind)
        if struck[0] is not None:
            raise kind(struck[0])

    with patch.object(Transaction, "_abort", strikes):
        yield struck
    struck.append(None)  # do not interrupt the abort of a later close


def storm(brokers: int, count: int, *, twice: bool) -> None:
    """Interrupt at `count` points, with a new pipeline for each."""
    measured = Pipeline(brokers)
    total = count_places(measured.cycle)
    measured.cluster.close()
    chance = random.Random(SEED)
    print(f"{total} places, seed {SEED}")
    for first in places(total, count, SEED):
        second = 1 + int(chance.random() ** 2 * ABORT_PLACES) if twice else None
        pipeline = Pipeline(brokers, may_be_stuck=twice)
        kind = KINDS[first % 2]
        with struck_in_abort(second, kind) as again:
            where = f"place {first}: {interrupted_at(first, pipeline.cycle, kind)}, {second}: {again}"
        print(where)
        copied = in_thread(pipeline.finish).result()
        assert copied == Counter(range(RECORDS)), where
        in_thread(pipeline.cluster.close).result()


@pytest.mark.parametrize("twice", [False, True], ids=["once", "twice"])
@pytest.mark.parametrize("brokers", [1, 3])
def test_exactly_once_with_interrupts_at_sampled_points(brokers: int, twice: bool) -> None:
    storm(brokers, 5, twice=twice)


@pytest.mark.long
@pytest.mark.parametrize("twice", [False, True], ids=["once", "twice"])
@pytest.mark.parametrize(("brokers", "count"), [(1, 1_500), (3, 300)], ids=["1", "3"])
def test_exactly_once_with_interrupts_at_many_points(brokers: int, count: int, twice: bool) -> None:
    """Most points are in the client, which a single broker tests just as well and five times faster."""
    storm(brokers, count, twice=twice)
