"""The clients of a history check.

Every value is unique and has the form `kind:writer:number`. The kind is `p` for a plain record and `t` for a
transactional one, whose writer is the name of its transaction. The numbers of a writer increase.
"""

import itertools
import threading
import time
from contextlib import suppress

from tests.acceptance.history.events import (
    Aborted,
    Acknowledged,
    Committed,
    Committing,
    OffsetCommitted,
    Polled,
)
from tests.support.sharing import open_guest

PLAIN_TOPIC, MIXED_TOPIC, COPY_TOPIC = TOPICS = "plain", "mixed", "copy"
PARTITIONS = 2
PLAIN, MIXED = ([(topic, number) for number in range(PARTITIONS)] for topic in (PLAIN_TOPIC, MIXED_TOPIC))
GROUP = "members"
TRANSACTIONAL_IDS = ("a", "b", "first")
FRESH_PARTITIONS = 50


class AbortRequested(Exception):
    """Raised inside a transaction to abort it."""


def group_of(cluster):
    return cluster.consumer_group(
        GROUP, [PLAIN_TOPIC, MIXED_TOPIC], enable_auto_commit=False, isolation_level="read_committed"
    )


def copy(cluster, stop_at_end):
    """Copy the plain topic exactly once."""
    group = cluster.consumer_group("copier", [PLAIN_TOPIC])
    cluster.process(group, lambda record: record.value, to=COPY_TOPIC, stop_at_end=stop_at_end)


class Workload:
    """The actors of one process. Each takes its own random number generator and is called again when it ends."""

    def __init__(self, cluster, record, seed):
        self._cluster = cluster
        self._record = record
        self._seed = seed
        self._names = itertools.count()

    def actors(self, profile, rng):
        """Return the actors of a profile.

        `quiet` leaves the brokers idle often enough for the C fast paths, `busy` runs every kind of client, and `fresh`
        races a reader against the first transaction of new partitions. `guests` calls `Topic.write` in a guest.
        """
        if profile == "fresh":
            return [self.transact_on_fresh_partitions]
        if profile == "guests":
            guest = open_guest(self._cluster.path)

            def write_in_guest(rng):
                self.write_singly(rng, guest)

            return [write_in_guest] * 3 + [self.read_committed, self.transact_a]
        shared = self._cluster.producer(linger_ms=rng.choice([0, 2]))
        pause = 0.0005 if profile == "quiet" else 0.01

        def write_shared(rng):
            self.write(rng, shared, pause)

        def write_alone(rng):
            with self._cluster.producer() as producer:
                self.write(rng, producer, pause)

        actors = [write_shared] * rng.choice([1, 2]) + [self.read_committed]
        if profile == "busy":
            actors += [write_alone, self.transact_a, self.transact_b, self.read_uncommitted]
            actors += [self.read_in_group, self.read_in_group, self.copy]
        return actors

    def _new_name(self):
        return f"{self._seed}.{next(self._names)}"

    def _record_acknowledgements(self, values, futures):
        for value, future in zip(values, futures, strict=True):
            written = future.result()
            self._record(Acknowledged(written.topic, written.partition, written.offset, value.decode()))

    def _record_poll(self, reader, level, records, may_rewind=False):
        for place, some in itertools.groupby(records, lambda record: (record.topic, record.partition)):
            polled = [(record.offset, record.value.decode()) for record in some]
            self._record(Polled(reader, level, *place, polled, may_rewind))

    def write(self, rng, producer, pause):
        writer, numbers = self._new_name(), itertools.count()
        while True:
            topic = rng.choice([PLAIN_TOPIC, PLAIN_TOPIC, MIXED_TOPIC])
            values = [f"p:{writer}:{next(numbers)}".encode() for _ in range(rng.choice([1, 1, 1, 5, 20]))]
            key = b"%d" % rng.randrange(8)
            if rng.random() < 0.3:
                futures = producer.send_many(topic, [(key, value) for value in values])
            else:
                futures = [producer.send(topic, value, key) for value in values]
            self._record_acknowledgements(values, futures)
            time.sleep(rng.random() * pause)

    def write_singly(self, rng, cluster):
        writer, topics = self._new_name(), [cluster.topic(name) for name in (PLAIN_TOPIC, MIXED_TOPIC)]
        for number in itertools.count():
            value = f"p:{writer}:{number}"
            written = rng.choice(topics).write(value.encode(), b"%d" % rng.randrange(8))
            self._record(Acknowledged(written.topic, written.partition, written.offset, value))
            time.sleep(rng.random() * 0.002)

    def _run_transaction(self, producer, places, *, flushes, commits):
        name = self._new_name()
        with suppress(AbortRequested), producer.transaction():
            for number, (topic, partition) in enumerate(places):
                producer.send(topic, f"t:{name}:{number}".encode(), partition=partition)
            if flushes:
                producer.flush()
            if not commits:
                raise AbortRequested
            self._record(Committing(name, len(places)))
        self._record(Committed(name) if commits else Aborted(name))

    def transact_a(self, rng):
        self._transact(rng, "a")

    def transact_b(self, rng):
        self._transact(rng, "b")

    def _transact(self, rng, transactional_id):
        with self._cluster.producer(transactional_id=transactional_id) as producer:
            while True:
                places = rng.choices(MIXED, k=3)
                self._run_transaction(
                    producer, places, flushes=rng.random() < 0.8, commits=rng.random() < 0.6
                )
                time.sleep(rng.random() * 0.02)

    def read_committed(self, rng):
        self._read(rng, "read_committed")

    def read_uncommitted(self, rng):
        self._read(rng, "read_uncommitted")

    def _read(self, rng, level):
        with self._cluster.consumer(isolation_level=level, auto_offset_reset="none") as consumer:
            consumer.assign(PLAIN + MIXED)
            for place, end in consumer.end_offsets(PLAIN + MIXED).items():
                consumer.seek(place, max(0, end - 200))
            reader = self._new_name()
            while True:
                self._record_poll(reader, level, consumer.poll(0.1, rng.choice([1, 7, 500, 500])))

    def read_in_group(self, rng):
        with group_of(self._cluster).consumer() as consumer:
            for _ in range(rng.randrange(20, 200)):
                records = consumer.poll(0.1)
                self._record_poll(GROUP, "read_committed", records, may_rewind=True)
                ends = {(record.topic, record.partition): record.offset + 1 for record in records}
                if ends:
                    consumer.commit(ends)
                for place, end in ends.items():
                    self._record(OffsetCommitted(*place, end))
                time.sleep(0.01)

    def copy(self, rng):
        copy(self._cluster, stop_at_end=False)

    def transact_on_fresh_partitions(self, rng):
        """Run the first transaction of each partition of a new topic while a consumer rereads that partition.

        A partition has no transaction state until then, so readers take a different path up to that moment.
        """
        topic = f"fresh-{self._new_name()}"
        self._cluster.create_topic(topic, FRESH_PARTITIONS, min(3, len(self._cluster.brokers)))
        writer = self._new_name()
        values = [f"p:{writer}:{number}".encode() for number in range(FRESH_PARTITIONS)]
        with self._cluster.producer() as producer:
            futures = [producer.send(topic, value, partition=number) for number, value in enumerate(values)]
            self._record_acknowledgements(values, futures)
        with (
            self._cluster.consumer(isolation_level="read_committed") as consumer,
            self._cluster.producer(transactional_id="first") as producer,
        ):
            rereader = Rereader(consumer, (topic, 0))
            try:
                for number in range(FRESH_PARTITIONS):
                    rereader.place = (topic, number)
                    self._run_transaction(
                        producer, [rereader.place], flushes=True, commits=rng.random() < 0.1
                    )
            finally:
                rereader.stop()
                self._record_poll(writer, "read_committed", rereader.seen.values(), may_rewind=True)
            if rereader.error is not None:
                raise rereader.error


class Rereader:
    """A thread that polls the partition `place` from its beginning as often as it can."""

    def __init__(self, consumer, place):
        self.place = place
        self.seen = {}
        self.error = None
        self._consumer = consumer
        self._is_stopped = False
        self._thread = threading.Thread(target=self._run, daemon=True)
        self._thread.start()

    def stop(self):
        self._is_stopped = True
        self._thread.join()

    def _run(self):
        consumer, assigned = self._consumer, None
        try:
            while not self._is_stopped:
                if assigned != self.place:
                    assigned = self.place
                    consumer.assign([assigned])
                consumer.seek(assigned, 0)
                for record in consumer.poll(0):
                    self.seen[record.partition, record.offset, record.value] = record
        except Exception as error:
            self.error = error
