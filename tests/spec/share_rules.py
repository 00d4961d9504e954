"""The rules of share groups (KIP-932), as scenarios that must pass on an embedded cluster and on Apache Kafka.

A scenario with a `Member` sends raw requests, and so tests the broker. The others use the Python API.
"""

import base64
import os
from collections import Counter
from contextlib import ExitStack, suppress

import pytest

from streamlog.errors import IllegalStateError, InvalidRecordStateError
from tests.support.waiting import until
from tests.wire.wire_client import WireClient

ACCEPT, RELEASE, REJECT = 1, 2, 3
INVALID_RECORD_STATE = 121
SHORT_LOCK_MS = 3_000


class World(ExitStack):
    """A topic with two partitions and a group of the same name. The jobs are in partition 1."""

    def __init__(self, cluster, name, address, pass_time, restart):
        super().__init__()
        self.cluster, self.name, self.dead = cluster, name, f"{name}.dead"
        self.address, self.pass_time, self.restart = address, pass_time, restart
        cluster.create_topic(name, partitions=2)

    def queue(self, count, **options):
        """Declare the group, and write jobs in one batch."""
        options.setdefault("delivery_count_limit", 5)
        self.jobs = self.cluster.share_group(self.name, self.name, value_deserializer="json", **options)
        with self.cluster.producer(linger_ms=10_000) as producer:
            self.send(producer, range(count))
        return self.jobs

    def send(self, producer, numbers):
        for number in numbers:
            producer.send(self.name, b"%d" % number, partition=1)
        producer.flush()

    def consumer(self):
        return self.enter_context(self.jobs.consumer(acknowledgement_mode="explicit"))

    def expire(self):
        self.pass_time(SHORT_LOCK_MS / 1000 + 0.5)

    def rest(self):
        """Finish the queue, and return the value and delivery count of each job."""
        with self.jobs.consumer(stop_at_end=True) as consumer:
            return counts(consumer)

    def letters(self):
        return sorted(int(record.value) for part in self.cluster.topic(self.dead) for record in part.read(0))

    def check_start(self, offset):
        until(lambda: self.jobs.offsets()[self.name, 1] == offset, lambda: str(self.jobs.offsets()), 0.2)


class Member:
    """A raw client that reads partition 1."""

    def __init__(self, world):
        self.client = world.enter_context(WireClient(world.address()))
        member_id = base64.urlsafe_b64encode(os.urandom(16)).decode().rstrip("=")
        self.ids, self.member_epoch, self.session_epoch = (
            {"group_id": world.name, "member_id": member_id},
            0,
            -1,
        )
        until(lambda: self._is_assigned(world.name))

    def _is_assigned(self, topic):
        self.client.call("FindCoordinator", 3, key=topic)
        fields = {"member_epoch": self.member_epoch, "subscribed_topic_names": [topic]}
        response = self.client.call("ShareGroupHeartbeat", 1, **self.ids, **fields)
        self.member_epoch = 0 if response["error_code"] else response["member_epoch"]
        for assigned in (response["assignment"] or {}).get("topic_partitions", ()):
            self.topic_id = assigned["topic_id"]
        return hasattr(self, "topic_id")

    def _call(self, api, batches, **fields):
        self.session_epoch += 1
        partitions = [{"partition_index": 1, "acknowledgement_batches": batches}]
        topics = [{"topic_id": self.topic_id, "partitions": partitions}]
        response = self.client.call(
            api, 1, **self.ids, share_session_epoch=self.session_epoch, topics=topics, **fields
        )
        assert response["error_code"] == 0
        return [partition for topic in response["responses"] for partition in topic["partitions"]]

    def fetch(self):
        """Wait for records, and return their delivery counts by offset."""
        limits = {
            "max_wait_ms": 100,
            "min_bytes": 1,
            "max_bytes": 1 << 20,
            "max_records": 500,
            "batch_size": 500,
        }
        found = {}

        def fetch_once():
            for partition in self._call("ShareFetch", [], **limits):
                for span in partition["acquired_records"]:
                    offsets = range(span["first_offset"], span["last_offset"] + 1)
                    found.update(dict.fromkeys(offsets, span["delivery_count"]))
            return found

        until(fetch_once, seconds=0.3)
        return found

    def acknowledge(self, first, last, *outcomes):
        batch = {"first_offset": first, "last_offset": last, "acknowledge_types": list(outcomes)}
        return self._call("ShareAcknowledge", [batch])[0]["error_code"]

    def leave(self):
        self.client.call("ShareGroupHeartbeat", 1, **self.ids, member_epoch=-1)


def counts(jobs):
    return sorted((job.value, job.delivery_count) for job in jobs)


def release_and_reject(world):
    world.queue(10)
    with world.consumer() as a:
        for job in a.poll(30):
            a.acknowledge(job, {3: "release", 4: "reject"}.get(job.value, "accept"))
    assert world.rest() == [(3, 2)]
    world.check_start(10)


def raw_release_and_reject(world):
    world.queue(10)
    a = Member(world)
    assert a.fetch() == dict.fromkeys(range(10), 1)
    assert a.acknowledge(0, 9, *[ACCEPT] * 3, RELEASE, REJECT, *[ACCEPT] * 5) == 0
    assert a.fetch() == {3: 2}
    assert a.acknowledge(3, 3, ACCEPT) == 0
    world.check_start(10)


def late_acknowledgement(world):
    world.queue(3, record_lock_duration_ms=SHORT_LOCK_MS, dead_letters=world.dead)
    with world.consumer() as a:
        held = a.poll(30)
        b = Member(world)
        world.expire()
        assert b.fetch() == {0: 2, 1: 2, 2: 2}
        for job, outcome, delay in zip(held, ["accept", "reject", "release"], [None, None, 2], strict=True):
            with pytest.raises(InvalidRecordStateError):
                a.acknowledge(job, outcome, delay=delay)
        assert b.acknowledge(0, 2, RELEASE) == 0
        b.leave()
    assert (world.rest(), world.letters()) == ([(0, 3), (1, 3), (2, 3)], [])


def raw_late_acknowledgement(world):
    world.queue(1, record_lock_duration_ms=SHORT_LOCK_MS)
    a, b = Member(world), Member(world)
    assert a.fetch() == {0: 1}
    world.expire()
    assert b.fetch() == {0: 2}
    assert (a.acknowledge(0, 0, ACCEPT), b.acknowledge(0, 0, RELEASE)) == (INVALID_RECORD_STATE, 0)
    assert b.fetch() == {0: 3}


def range_with_an_unheld_offset(world):
    world.queue(3)
    with world.consumer() as a:
        held = a.poll(30)
        a.acknowledge(held[1])
        with pytest.raises(InvalidRecordStateError):
            a.acknowledge(held)
        a.acknowledge(held[::2], "release")
    assert world.rest() == [(0, 2), (2, 2)]


def raw_range_with_an_unheld_offset(world):
    world.queue(3)
    a = Member(world)
    assert len(a.fetch()) == 3
    assert (a.acknowledge(1, 1, ACCEPT), a.acknowledge(0, 2, ACCEPT)) == (0, INVALID_RECORD_STATE)
    assert (a.acknowledge(0, 0, RELEASE), a.acknowledge(2, 2, RELEASE)) == (0, 0)
    assert a.fetch() == {0: 2, 2: 2}


def _last_attempt(world, consumer):
    for count in range(1, 6):
        held = consumer.poll(30)
        assert counts(held) == [(0, count)] and world.letters() == []
        if count < 5:
            consumer.acknowledge(held, "release")
    return held


def release_at_the_limit(world):
    world.queue(1, dead_letters=world.dead)
    with world.consumer() as a:
        a.acknowledge(_last_attempt(world, a), "release")
    assert (world.rest(), world.letters()) == ([], [0])
    world.check_start(1)


def expiry_at_the_limit(world):
    world.queue(1, dead_letters=world.dead, record_lock_duration_ms=SHORT_LOCK_MS)
    with world.consumer() as a:
        _last_attempt(world, a)
        world.expire()
    assert (world.rest(), world.letters()) == ([], [0])
    world.check_start(1)


def raw_groups_shrink_until_the_limit(world):
    world.queue(16)
    a, sizes, deliveries = Member(world), [], Counter()
    while deliveries != dict.fromkeys(range(16), 5):
        held = a.fetch()
        deliveries.update(list(held))
        assert max(held.values()) < 5 or len(held) == 1
        sizes += [len(held)] * (0 in held)
        assert a.acknowledge(min(held), max(held), RELEASE) == 0
    assert sizes == [16, 16, 16, 8, 1]
    world.check_start(16)


def raw_broker_failure(world):
    world.queue(3, record_lock_duration_ms=SHORT_LOCK_MS)
    a = Member(world)
    assert len(a.fetch()) == 3
    assert a.acknowledge(0, 0, ACCEPT) == 0
    world.expire()
    assert a.fetch() == {1: 2, 2: 2}
    assert a.acknowledge(1, 1, RELEASE) == 0
    world.restart()
    assert Member(world).fetch() == {1: 3, 2: 2}


def aborted_transactions(world):
    world.queue(0)
    with world.cluster.producer(transactional_id=world.name) as producer:
        for number in range(3):
            with suppress(KeyError), producer.transaction():
                world.send(producer, [number])
                if number != 1:
                    raise KeyError
    until(lambda: world.cluster.topic(world.name)[1].high_watermark == 6)
    assert world.rest() == [(1, 1)]


def deleted_records(world):
    world.queue(5)
    with world.consumer() as a:
        a.acknowledge(a.poll(30), "release")
    world.cluster.topic(world.name)[1].delete_records(3)
    assert world.rest() == [(3, 2), (4, 2)]
    world.check_start(5)


def exception_in_a_loop(world):
    with pytest.raises(KeyError), world.queue(6).consumer() as consumer:
        for job in consumer:
            if job.value == 2:
                raise KeyError
    assert world.rest() == [(2, 2), (3, 1), (4, 1), (5, 1)]


def poll_with_unacknowledged_jobs(world):
    world.queue(2)
    a = world.consumer()
    first, second = a.poll(30)
    a.acknowledge(first)
    with pytest.raises(IllegalStateError):
        a.poll(0)
    a.acknowledge(second)
    assert a.poll(0) == []


RULES = [
    release_and_reject,
    raw_release_and_reject,
    late_acknowledgement,
    raw_late_acknowledgement,
    range_with_an_unheld_offset,
    raw_range_with_an_unheld_offset,
    release_at_the_limit,
    expiry_at_the_limit,
    raw_groups_shrink_until_the_limit,
    aborted_transactions,
    deleted_records,
    exception_in_a_loop,
    poll_with_unacknowledged_jobs,
    raw_broker_failure,
]
