"""The fast paths for typed records give the results and errors of the general ones."""

from dataclasses import dataclass, field
from decimal import Decimal
from itertools import count
from typing import Annotated, Generic, NamedTuple, TypeVar

import msgspec
import pytest

import streamlog
from streamlog import Record, serde
from streamlog.client.batch_decoder import BatchDecoder
from streamlog.client.handles import formats_of
from streamlog.errors import SerializationError
from streamlog.files.column_types import HEADER
from tests.support.backend_kinds import KINDS, cluster_of_kind

T = TypeVar("T")


@dataclass
class Order:
    id: int
    total: Decimal = Decimal("1.50")

    def __post_init__(self):
        if self.id < 0:
            raise StopIteration


@dataclass
class Refund:
    id: int


ODD_RECORDS = {
    "tombstone": (b"7", None, [(7, None)]),
    "no key": (None, b'{"id":7}', [(None, Order(7))]),
    "nested tag": (b"7", b'{"id":7,"card":{"type":"Refund"}}', [(7, Order(7))]),
    "own tag": (b"7", b'{"type":"Order","id":7}', [(7, Order(7))]),
    "other member": (b"7", b'{"type":"Refund","id":7}', []),
    "bad key": (b"x", b'{"id":7}', []),
    "bad field": (b"7", b'{"id":"x"}', []),
    "empty value": (b"7", b"", []),
    "StopIteration": (b"7", b'{"id":-1}', []),
}
"""A stored key and value, and the result of reading them, if any."""


@pytest.fixture
def cluster():
    with streamlog.open(":memory:") as cluster:
        yield cluster


def fill(cluster, topic, items):
    with cluster.producer() as producer:
        for partition in range(2):
            for key, value in items:
                producer.send(topic, value, key, {"trace": b"1"}, partition)


@pytest.mark.parametrize("route", ["read", "run"])
@pytest.mark.parametrize("odd", ODD_RECORDS)
def test_one_odd_record_leaves_the_rest_of_its_batch_alone(cluster, route, odd):
    orders = cluster.declare_topic("orders", key=int, value=Order, partitions=2)
    cluster.declare_topic("orders", key=int, value=Order | Refund)
    key, value, result = ODD_RECORDS[odd]
    plain = [(b"%d" % id, b'{"id":%d}' % id) for id in range(20)]
    fill(cluster, "orders", [*plain, (key, value), *plain])
    records, failed = [], []

    def on_error(record, error):
        failed.append((error.partition, error.offset, record.value))

    if route == "read":
        records += orders.read(on_error=on_error)
    else:
        cluster.consumer_group("g", [orders]).run(records.append, stop_at_end=True, on_error=on_error)
    records.sort(key=lambda record: record.partition)
    expected = [(id, Order(id)) for id in range(20)]
    assert [(record.key, record.value) for record in records] == [*expected, *result, *expected] * 2
    assert [record.offset for record in records] == [at for at in range(41) if result or at != 20] * 2
    assert {record.headers for record in records} == {(("trace", b"1"),)}
    assert sorted(failed) == ([] if result else [(0, 20, value), (1, 20, value)])


@pytest.mark.parametrize("kind", KINDS)
def test_each_topic_of_a_group_has_its_own_formats(kind, tmp_path):
    with cluster_of_kind(kind, tmp_path) as cluster:
        orders = cluster.declare_topic("orders", key=int, value=Order, partitions=2)
        refunds = cluster.declare_topic("refunds", key=str, value=serde.msgpack(Refund), partitions=2)
        cluster.create_topic("notes", partitions=2)
        items = {"orders": (1, Order(1)), "refunds": ("a", Refund(2)), "notes": (b"1", b"{}")}
        topics, records = [orders, refunds, "notes"], []
        for topic, item in zip(topics, items.values(), strict=True):
            fill(cluster, topic, [item] * 20)
        for _ in range(2):  # the second run finds everything committed
            cluster.consumer_group("g", topics).run(records.append, stop_at_end=True)
    assert [(record.key, record.value) == items[record.topic] for record in records] == [True] * 120


def test_a_batch_is_decoded_together_unless_it_has_an_imported_row(cluster):
    decoder = BatchDecoder(*formats_of(cluster.declare_topic("orders", key=str, value=Order))[:2])
    traced = Record("orders", 1, 2, 3, b"a", b'{"id":7}', (("trace", b"1"),))
    assert decoder.records([traced]) == [Record("orders", 1, 2, 3, "a", Order(7), traced.headers)]
    assert decoder.records([traced, msgspec.structs.replace(traced, headers=((HEADER, b"{}"),))]) is None


def test_custom_deserializers_are_called_in_the_order_of_the_records(cluster):
    calls, records = count(), []
    numbering = serde.Serde(bytes, lambda data: next(calls))
    topic = cluster.declare_topic("calls", key=numbering, value=numbering, partitions=2)
    fill(cluster, "calls", [(b"k", b"v")] * 20)
    cluster.consumer_group("g", [topic]).run(records.append, stop_at_end=True)
    assert [(record.key, record.value) for record in records] == [(at, at + 1) for at in range(0, 80, 2)]


@dataclass(slots=True)
class Constrained:
    size: Annotated[int, msgspec.Meta(gt=0)]


@dataclass
class Box(Generic[T]):
    size: T


@dataclass
class IntBox(Box[int]):
    pass


@dataclass
class Unset:
    size: int
    label: str = field(init=False, default="none")


@pytest.mark.parametrize(("cls", "invalid"), [(Constrained, 0), (IntBox, "x"), (Unset, None), (Refund, 1.5)])
def test_send_accepts_exactly_the_values_that_the_class_reads(cluster, cls, invalid):
    topic = cluster.declare_topic("sizes", value=cls)
    with cluster.producer() as producer:
        producer.send(topic, cls(1))
        with pytest.raises(SerializationError, match="could not be read"):
            producer.send(topic, cls(invalid))
    assert [record.value for record in topic.read()] == [cls(1)]


class Pair(NamedTuple):
    key: str
    value: list[object]


@pytest.mark.parametrize(
    ("cls", "result", "expected"),
    [
        (Refund, Refund(1), [("a", Refund(1))]),
        (Refund, Refund("x"), []),
        (Refund, None, []),
        (int, 0, [("a", 0)]),
        (list, [[1], [2]], [("a", [1]), ("a", [2])]),
        (Pair, Pair("b", ["c", []]), [("b", Pair("c", []))]),
    ],
)
def test_process_interprets_a_result_of_the_declared_class_like_any_other(cluster, cls, result, expected):
    source = cluster.declare_topic("source", key=str, value=int, partitions=2)
    target = cluster.declare_topic("target", key=str, value=cls, partitions=2)
    source.write(1, key="a")
    group = cluster.consumer_group("g", [source])
    cluster.process(group, lambda record: result, to=target, stop_at_end=True, on_error="skip")
    assert [(record.key, record.value) for record in target.read()] == expected
