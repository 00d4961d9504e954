"""The C replacements for `Producer.send` and the consumer's iterator support what the Python originals support.

Every test runs with and without the C extension, so the Python code is the reference for the expected values.
"""

import copy
import functools
import inspect
import pickle
import pydoc
import threading
import weakref
from collections.abc import Generator
from contextlib import closing
from unittest import mock

import pytest

import streamlog
from streamlog import Producer
from streamlog.client.consuming import assigned_partition
from streamlog.client.consuming.consumer import engine_of
from tests.support.waiting import until


@pytest.fixture
def cluster():
    with streamlog.open(":memory:", sync="off") as cluster:
        cluster.create_topic("t")
        yield cluster


@pytest.fixture
def producer(cluster):
    with cluster.producer() as producer:
        producer.send("t", b"first").result()
        yield producer


def test_send_can_be_referenced_weakly(producer):
    assert weakref.ref(Producer.send)() is Producer.send
    assert weakref.WeakMethod(producer.send)()("t", b"v").result().offset == 1


def test_send_looks_like_a_method(producer):
    send = producer.send
    assert inspect.ismethod(send) and inspect.isfunction(Producer.send)
    assert send.__self__ is producer and send.__func__ is Producer.send
    assert send == producer.send == Producer.send.__get__(producer)
    assert (send.__name__, send.__qualname__, send.__module__) == (
        "send",
        "Producer.send",
        Producer.__module__,
    )
    assert list(inspect.signature(send).parameters)[:3] == ["topic", "value", "key"]
    assert inspect.getsource(send).lstrip().startswith("def send(")
    assert repr(Producer.send).startswith("<function Producer.send at ")
    assert functools.wraps(send)(lambda: None).__doc__ == send.__doc__


def test_help_shows_the_docstring_of_send(producer):
    for documented in (Producer, Producer.send, producer.send):
        assert Producer.send.__doc__.splitlines()[0] in pydoc.render_doc(documented)


def test_send_is_pickled_and_copied_by_reference():
    assert pickle.loads(pickle.dumps(Producer.send)) is Producer.send
    assert copy.copy(Producer.send) is copy.deepcopy(Producer.send) is Producer.send


def test_send_accepts_attributes(producer):
    with mock.patch.object(Producer.send, "alters_data", True, create=True):
        assert producer.send.alters_data
    assert not hasattr(producer.send, "alters_data")


def test_send_can_be_mocked_with_its_signature(producer):
    original = Producer.send
    with mock.patch.object(Producer, "send", autospec=True, side_effect=original) as spy:
        assert producer.send("t", b"v").result().offset == 1
        spy.assert_called_once_with(producer, "t", b"v")
    assert Producer.send is original
    fake = mock.create_autospec(Producer, instance=True)
    fake.send("t", b"v")
    with pytest.raises(TypeError):
        fake.send()


def test_subclass_can_override_send(producer):
    class Shouting(Producer):
        def send(self, topic, value):
            return super().send(topic, value.upper())

    producer.__class__ = Shouting
    assert producer.send("t", b"v").value == b"V"


class Bytes(bytes):
    pass


@pytest.mark.parametrize(
    ("args", "kwargs"),
    [
        ((), {}),
        (("t",), {}),
        ((), {"topic": "t", "value": b"v"}),
        (("t",), {"key": b"k", "value": b"v"}),
        (("t",), {"".join(["val", "ue"]): b"v"}),
        (("t", b"v"), {"value": b"w"}),
        (("t", b"v", b"k"), {"key": b"l"}),
        (("t", b"v"), {"unknown": 1}),
        (("t", b"v"), {"on_delivery": print}),
        (("t", "text"), {}),
        (("t", Bytes(b"v"), bytearray(b"k")), {}),
        (("t", bytes(2_000_000)), {}),
        ((["t"], b"v"), {}),
        (("no such topic", b"v"), {}),
    ],
)
def test_send_treats_arguments_as_the_python_function_does(producer, args, kwargs):
    def outcome(send):
        try:
            future = send(producer, *args, **kwargs)
        except Exception as error:
            return type(error), str(error)
        return future.result().topic, future.key, future.value

    python_send = type(outcome)(
        Producer.send.__code__, Producer.send.__globals__, None, Producer.send.__defaults__
    )
    python_send.__qualname__ = "Producer.send"
    assert outcome(Producer.send) == outcome(python_send)


def test_columns_may_hold_subclasses_of_bytes(cluster, producer):
    producer.send_columns("t", [Bytes(b"a"), b"b"], [None, Bytes(b"k")]).result()
    producer.send_many("t", [(Bytes(b"k"), Bytes(b"c"))]).result()
    assert [record.value for record in cluster.topic("t")[0].read()] == [b"first", b"a", b"b", b"c"]


@pytest.fixture(params=["default", "python"])
def consumer(cluster, request, monkeypatch):
    if request.param == "python":
        monkeypatch.setattr(assigned_partition, "speedups", None)
    with cluster.producer() as producer:
        producer.send_many("t", [(None, b"v")] * 5)
    with cluster.consumer(auto_offset_reset="earliest") as consumer:
        consumer.assign([("t", 0)])
        yield consumer


def test_iterator_can_be_closed(consumer):
    with closing(iter(consumer)) as records:
        assert isinstance(records, Generator) and weakref.ref(records)() is records
        assert next(records).offset == 0
    assert list(records) == []
    assert next(iter(consumer)).offset == 1


def test_iterator_supports_send_and_throw(consumer):
    records = iter(consumer)
    with pytest.raises(TypeError, match="just-started generator"):
        records.send(1)
    assert [records.send(None).offset, records.send(1).offset] == [0, 1]
    with pytest.raises(KeyError):
        records.throw(KeyError())
    with pytest.raises(StopIteration):
        records.send(1)


def test_iterator_rejects_a_second_thread_and_stays_usable(cluster, consumer):
    records, received = iter(consumer), []
    thread = threading.Thread(target=lambda: received.extend(next(records) for _ in range(7)), daemon=True)
    thread.start()
    until(lambda: engine_of(consumer).is_waiting)
    for call in (records.__next__, records.close):
        with pytest.raises(ValueError, match="generator already executing"):
            call()
    with cluster.producer() as producer:
        producer.send_many("t", [(None, b"v")] * 2)
    thread.join()
    assert [record.offset for record in received] == list(range(7))


def test_iterator_checks_any_kind_of_notification_after_each_record(consumer):
    """On Apache Kafka the notification is an object with `__bool__`, not a dict."""
    consumer.poll(0, max_records=1)
    [assigned] = engine_of(consumer).assigned.values()
    requested_at = []

    def partitions():
        while assigned.buffered:
            requested_at.append(assigned.position)
            yield assigned, object(), 1

    assert len(list(assigned_partition.iterate_records_fast(partitions(), lambda: 0))) == 4
    assert requested_at == [1, 2, 3, 4]
