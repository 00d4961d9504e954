"""The garbage collector frees reference cycles that pass through objects that streamlog returns."""

import copy
import gc
import pickle
import sys
import weakref

import msgspec
import pytest

import streamlog
from streamlog import Record
from streamlog.client.serde import Serde
from tests.support.waiting import until


class Node:
    def __init__(self, data=None):
        self.data = data

    def encode(self, value):
        return value


@pytest.fixture
def cluster():
    with streamlog.open(":memory:", sync="off") as cluster:
        cluster.create_topic("t")
        with cluster.producer() as producer:
            producer.send_many("t", [(b"k", b"%d" % number) for number in range(20)])
        yield cluster


def assert_collected(references):
    assert references
    until(
        lambda: (gc.collect(), not any(reference() for reference in references))[1],
        "still alive",
        seconds=0.02,
    )


def link(node, holder):
    """Close the cycle and return a weak reference into it."""
    node.holder = holder
    return weakref.ref(node)


@pytest.mark.parametrize("field", ["key", "value"])
@pytest.mark.parametrize("read", [list, lambda consumer: consumer.poll(0)], ids=["iterate", "poll"])
def test_deserialized_object_may_refer_to_its_record(cluster, field, read):
    options = {f"{field}_deserializer": Node}
    with cluster.consumer(stop_at_end=True, auto_offset_reset="earliest", **options) as consumer:
        consumer.assign([("t", 0)])
        references = [link(getattr(record, field), record) for record in read(consumer)]
    assert_collected(references)


class Subclass(Record, frozen=True):
    extra: object = None


HOLDERS = {
    "value": lambda node: Record(value=node),
    "headers": lambda node: Record(headers=(("name", node),)),
    "copy": lambda node: copy.copy(Record(value=node)),
    "replace": lambda node: msgspec.structs.replace(Record(value=b"v"), value=node),
    "subclass": lambda node: Subclass(value=node),
    "subclass field": lambda node: Subclass(extra=node),
    "serde": lambda node: Serde(node.encode, node.encode),
}


@pytest.mark.parametrize("kind", HOLDERS)
def test_cycle_through_a_constructed_object_is_collected(kind):
    node = Node()
    reference = link(node, HOLDERS[kind](node))
    del node
    assert_collected([reference])


def test_cycle_through_columns_is_collected(cluster):
    with cluster.consumer(auto_offset_reset="earliest") as consumer:
        consumer.assign([("t", 0)])
        [columns] = consumer.poll_columns(0)
    columns.values[0] = Node()
    reference = link(columns.values[0], columns)
    del columns
    assert_collected([reference])


@pytest.mark.parametrize("owner", ["serializer", "partitioner", "attribute"])
def test_object_that_the_producer_refers_to_may_keep_futures(cluster, owner):
    node = Node()
    options = {
        "serializer": {"value_serializer": node.encode},
        "partitioner": {"partitioner": lambda topic, key, value, count, node=node: 0},
        "attribute": {},
    }[owner]
    with cluster.producer(linger_ms=1_000_000, **options) as producer:
        producer._backend.node = node if owner == "attribute" else None  # keeps `send` on its fast path
        reference = link(node, [producer.send("t", b"v") for _ in range(3)])
    del node, options, producer
    assert_collected([reference])


def test_records_of_bytes_are_not_tracked(cluster):
    """Otherwise every collection would have to visit all the records that a program keeps."""
    assert [gc.is_tracked(record) for record in cluster.topic("t")[0].read()] == [False] * 20


def test_long_chain_of_records_is_freed_without_recursion():
    innermost = Node()
    reference, record = weakref.ref(innermost), Record(value=innermost)
    for _ in range(200_000):
        record = Record(value=record)
    del innermost, record
    assert reference() is None


def test_subclass_instances_are_freed_and_never_reused_as_records(cluster):
    before, node = sys.getrefcount(Subclass), Node()
    reference = weakref.ref(node)
    records = [Subclass(value=node, extra=node) for _ in range(100)]
    assert pickle.loads(pickle.dumps(Subclass(extra=1))) == Subclass(extra=1)
    del records, node
    after = sys.getrefcount(Subclass)
    assert (reference(), after) == (None, before)
    assert {type(record) for record in cluster.topic("t")[0].read()} == {Record}
