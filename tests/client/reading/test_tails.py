"""`read(last=N)` from a topic's tail equals that of a fresh reader, after any history."""

import random
from contextlib import ExitStack
from dataclasses import dataclass

import pytest

import streamlog
from streamlog.backends.local.admin import brokers_of
from streamlog.client.groups.resent_copies import copy_headers
from streamlog.client.reading import tails
from streamlog.client.reading.pages import position_of
from streamlog.client.topics.topic_reading import TopicReading
from streamlog.cluster.partition_cleaning import compact_once, due_compaction
from tests.support.backend_kinds import committed
from tests.support.open_transactions import OtherTransaction
from tests.support.sharing import open_guest


@pytest.fixture
def searches(monkeypatch):
    """The sizes of the pages that were not taken from a tail."""
    sizes, searched = [], TopicReading._searched
    monkeypatch.setattr(
        TopicReading, "_searched", lambda *arguments: sizes.append(arguments[-1].size) or searched(*arguments)
    )
    return sizes


class History:
    """The changes that a test can make to a topic."""

    def __init__(self, owner, transaction, seed):
        self.owner, self.transaction, self.random = owner, transaction, random.Random(seed)
        self.time_ms = 1_700_000_000_000
        self.create()

    def create(self):
        self.topic = self.owner.create_topic("t", partitions=2, delete_retention_ms=0, retention_ms=-1)

    def record(self):
        """Return a value, a key, and a timestamp that may be tied or late."""
        self.time_ms += self.random.randrange(2)
        may_delete = len(self.topic.partitions) == 2  # a tombstone is rejected if its key has moved
        value = None if may_delete and self.random.random() < 0.2 else b"%d" % self.random.getrandbits(20)
        return value, b"%d" % self.random.randrange(8), self.time_ms - self.random.choice([0, 0, 0, 5])

    def write(self):
        for _ in range(self.random.randint(1, 3)):
            value, key, timestamp = self.record()
            self.topic.write(value, key, timestamp=timestamp)

    def send_in_transaction(self):
        value, key, timestamp = self.record()
        self.transaction.send("t", value, key, timestamp=timestamp)

    def end_transaction(self):
        self.transaction.end(commits=self.random.random() < 0.6)

    def change_policy(self):
        self.topic.alter_config(
            cleanup_policy=self.random.choice(["delete", "compact,delete", "compact,delete"])
        )

    def compact(self):
        self.owner.clean()

    def trim(self):
        partition = self.random.choice(self.topic.partitions)
        partition.delete_records(self.random.randint(partition.log_start_offset, partition.high_watermark))

    def add_partition(self):
        self.topic.add_partitions(len(self.topic.partitions) + 1)

    def recreate(self):
        self.transaction.end(commits=False)
        self.topic.delete()
        self.create()
        self.write()


@pytest.mark.parametrize(("kind", "seed"), [("owner", 1), ("guest", 2), ("read-only", 3)])
def test_tail_equals_a_fresh_read(kind, seed, tmp_path, searches):
    with ExitStack() as resources:
        owner = resources.enter_context(
            streamlog.open(tmp_path, shared=kind != "owner", sync="off", log_cleaner_backoff_ms="1d")
        )
        history = History(owner, resources.enter_context(OtherTransaction(owner)), seed)
        reader = owner
        if kind != "owner":
            reader = resources.enter_context(
                open_guest(tmp_path) if kind == "guest" else streamlog.open(tmp_path, mode="r")
            )
        steps = [history.write] * 8 + [history.trim, history.change_policy]
        steps += [history.send_in_transaction, history.end_transaction, history.compact] * 3
        reads = 0
        for turn in [history.write, history.add_partition, history.recreate] * 2:
            for step in [*history.random.sample(steps, len(steps)), turn]:
                step()
                if history.random.random() < 0.8:
                    count = history.random.choice([1, 4, 7])
                    expected = sorted(committed(owner, "t"), key=position_of)[-count:]
                    assert list(reader.topic("t").read(last=count)) == expected
                    reads += 1
    assert len(searches) < reads / 2


@pytest.fixture
def cluster():
    with streamlog.open(":memory:", log_cleaner_backoff_ms="1d") as cluster:
        yield cluster


def values(records):
    return [record.value for record in records]


def test_compaction_that_outlasts_its_policy_is_noticed(cluster):
    topic = cluster.declare_topic("t", key=str, value=int, partitions=2, cleanup_policy="compact")
    for value, key in enumerate("baac"):
        topic.write(value, key, partition=0)
    partition = brokers_of(cluster).partition("t", 0)
    work = due_compaction(brokers_of(cluster), partition, None, force=True)
    topic.alter_config(cleanup_policy="delete")
    assert values(topic.read(last=3)) == [1, 2, 3]
    compact_once(partition, partition.truncations, work)
    assert values(topic.read(last=3)) == [0, 2, 3]


def test_resent_copy_counts_once_its_original_is_deleted(cluster):
    topic = cluster.declare_topic("t", value=int, partitions=2)
    topic.write(0, partition=0, timestamp=1)
    topic.write(1, partition=0, timestamp=2)
    topic.write(0, partition=0, timestamp=3, headers=copy_headers("t", None, 1))
    assert values(topic.read(last=1)) == [1]
    topic[0].delete_records(1)
    assert values(topic.read(last=1)) == [0]


@dataclass
class Basket:
    items: list[str]


def test_callers_share_no_object(cluster, searches):
    topic = cluster.declare_topic("t", value=Basket, partitions=2)
    topic.write(Basket(["tea"]))
    next(topic.read(last=1)).value.items.clear()
    assert (values(topic.read(last=1)), searches) == ([Basket(["tea"])], [1])


def test_large_records_are_not_kept(cluster, searches, monkeypatch):
    monkeypatch.setattr(tails, "BYTES_MAX", 10)
    topic = cluster.create_topic("t", partitions=2)
    topic.write(b"small", headers={"name": b"larger"})
    assert values(topic.read(last=1)) == values(topic.read(last=1)) and searches == [1, 1]
