"""Reading and writing through a declared class: libraries, changed values, other members and earlier imports."""

import asyncio
from dataclasses import dataclass, field, make_dataclass
from datetime import date, datetime, timedelta
from decimal import Decimal
from typing import Any, Generic, Literal, TypeVar

import msgspec
import pydantic
import pytest
from pydantic import AliasPath, BaseModel, Field

import streamlog
import streamlog.aio
from streamlog import Streams, col, connectors, pitfalls, serde
from streamlog.errors import DeserializationError, SerializationError
from streamlog.testing import assert_records


@pytest.fixture
def cluster():
    with streamlog.open(":memory:", num_partitions=2, log_retention_ms=-1) as cluster:
        yield cluster
        assert pitfalls.take() == []


def holding(annotation, **options):
    return make_dataclass("Item", [("x", annotation, field(**options))])


def values(topic):
    return [record.value for record in topic.read()]


def send(cluster, topic, value, key=None):
    with cluster.producer() as producer:
        producer.send(topic, value, key)


class Aliased(BaseModel, extra="forbid"):
    read: int = Field(validation_alias="in")
    written: Decimal | None = Field(None, serialization_alias="out")
    deep: int = Field(0, validation_alias=AliasPath("a", 1, "b"))
    document: pydantic.Json[list[int]]

    @pydantic.computed_field
    def double(self) -> int:
        return 2 * self.read


class Outer(BaseModel):
    parts: dict[str, list[Aliased | None]]


@pytest.mark.parametrize("format", [serde.json, serde.msgpack])
def test_model_reads_what_it_writes_and_keeps_its_bytes(cluster, format):
    inner = Aliased.model_validate({"in": 1, "written": "9.50", "a": [0, {"b": 3}], "document": "[1]"})
    for value in inner, Outer(parts={"p": [inner, None]}), holding(Aliased)(inner):
        topic = cluster.declare_topic(type(value).__name__, value=format(type(value)))
        topic.write(value)
        assert values(topic) == [value]
    assert values(cluster.topic("Aliased")) == [
        format().serialize(inner.model_dump(mode="json", by_alias=True))
    ]


def test_table_model_is_written_after_a_commit_and_read_with_its_types(cluster):
    sqlmodel = pytest.importorskip("sqlmodel")

    class CommittedSale(sqlmodel.SQLModel, table=True):
        id: int | None = sqlmodel.Field(None, primary_key=True)
        day: date

    engine, topic = sqlmodel.create_engine("sqlite://"), cluster.declare_topic("t", value=CommittedSale)
    CommittedSale.__table__.create(engine)
    with sqlmodel.Session(engine) as session:
        session.add(sale := CommittedSale(day=date(2026, 1, 5)))
        session.commit()
        send(cluster, topic, sale)
    engine.dispose()
    assert [(sale.id, sale.day) for sale in values(topic)] == [(1, date(2026, 1, 5))]


@dataclass
class Cents:
    x: int

    def __post_init__(self):
        self.x *= 100


@pytest.mark.parametrize(
    "value",
    [
        pydantic.create_model("Item", x=(pydantic.SecretStr, ...))(x="hunter2"),
        holding(Any)(Decimal(1)),
        holding(float | None)(float("inf")),
        Cents(1),
    ],
)
def test_changed_value_is_rejected(cluster, value):
    topic = cluster.declare_topic("t", value=type(value))
    with pytest.raises(
        SerializationError, match=r"field 'x'.*remove it from the class.*exclude=True"
    ) as caught:
        send(cluster, topic, value)
    assert "hunter2" not in f"{caught.value} {caught.value.facts}" and values(topic) == []


@pytest.mark.parametrize(
    "value",
    [
        holding(Any, compare=False)(Decimal(1)),
        pydantic.create_model("Item", x=(pydantic.SecretStr, Field("", exclude=True)))(x="hunter2"),
        make_dataclass("Item", [("_x", Any, None)])(Decimal(1)),
        holding(Decimal)("9.50"),
        holding(str)(date(2026, 1, 5)),
        holding(list[int])((1, 2)),
        holding(float | None)(float("nan")),
        make_dataclass("Item", [("x", int)], eq=False)(1),
    ],
)
def test_conversion_to_the_declared_type_or_unstored_field_is_accepted(cluster, value):
    send(cluster, cluster.declare_topic("t", value=type(value)), value)
    assert pitfalls.take() == []


@pytest.mark.parametrize("wrong", ["many", 2j])
def test_error_names_a_field_beyond_the_start_of_a_long_value(cluster, wrong):
    cls = holding(list[int])
    with pytest.raises(SerializationError, match=rf"topic 't'.*field 'x\[99\]' is {wrong!r}"):
        send(cluster, cluster.declare_topic("t", value=cls), cls([0] * 99 + [wrong]))


def test_scalars_of_a_data_frame(cluster):
    pandas, numpy = pytest.importorskip("pandas"), pytest.importorskip("numpy")
    cls = holding(tuple[datetime, timedelta, datetime | None, int | None])
    topic = cluster.declare_topic("t", key=int, value=cls)
    topic.write(
        cls((pandas.Timestamp("2026-01-05"), pandas.Timedelta("5s"), pandas.NaT, pandas.NA)), numpy.int8(7)
    )
    times = (
        numpy.datetime64("2026-01-05T00:00"),
        numpy.timedelta64(5 * 10**9, "ns"),
        numpy.datetime64("NaT", "s"),
    )
    send(cluster, topic, cls((*times, numpy.nan)), numpy.int64(7))
    expected = cls((datetime(2026, 1, 5), timedelta(seconds=5), None, None))
    assert [(record.key, record.value) for record in topic.read()] == [(7, expected)] * 2
    value = holding(datetime)(pandas.Timestamp("2026-01-05 00:00:00.000000001"))
    with pytest.raises(SerializationError, match="does not keep its value"):
        send(cluster, cluster.declare_topic("nanoseconds", value=type(value)), value)


def test_one_producer_checks_each_record_for_its_own_topic(cluster):
    one, other = cluster.declare_topic("a", value=Welcome), cluster.declare_topic("b", value=Welcome)
    with cluster.producer() as producer:
        for number, topic in enumerate([one, one, other, other, one]):
            producer.send(topic, Welcome(number), b"k")
            with pytest.raises(SerializationError, match=f"topic {topic.name!r}"):
                producer.send(topic, Welcome(None))
    assert [[value.id for value in values(topic)] for topic in (one, other)] == [[0, 1, 4], [2, 3]]


def test_generic_model_needs_no_type_argument(cluster):
    content = TypeVar("content")

    class Box(BaseModel, Generic[content]):
        x: content

    topic = cluster.declare_topic("t", value=Box[Decimal])
    topic.write(Box(x=Decimal("9.50")))
    assert [box.x for box in values(topic)] == [Decimal("9.50")]


def test_class_that_is_defined_again(cluster):
    topic = cluster.declare_topic("t", value=holding(int))
    topic.write(holding(int)(1))
    with pytest.raises(SerializationError, match="defined again"):
        topic.write(make_dataclass("Item", ["x", "y"])(1, 2))


@pytest.mark.parametrize(
    "source, key, target, expected",
    [
        (str, "7", int, [7]),
        (str, "007", int, []),
        (bytes, b"a", str, ["a"]),
        ("int64", 7, bytes, [bytes(7) + b"\7"]),
    ],
)
def test_process_converts_a_key_only_without_loss(cluster, source, key, target, expected):
    one, other = cluster.declare_topic("a", key=source), cluster.declare_topic("b", key=target)
    one.write(b"v", key)
    cluster.process(
        cluster.consumer_group("g", [one]), lambda record: b"v", to=other, on_error="skip", stop_at_end=True
    )
    assert [record.key for record in other.read()] == expected


# -- other members of a union --------------------------------------------------------------------------------

NAMES = ("Welcome", "Close", "Survey")
Welcome, Close, Survey = DATACLASSES = [make_dataclass(name, [("id", int)]) for name in NAMES]
STRUCTS = [msgspec.defstruct(name, [("id", int)], tag=True) for name in NAMES]
MODELS = [pydantic.create_model(name, kind=(Literal[name], name), id=(int, ...)) for name in NAMES]


@pytest.mark.parametrize("was_union", [False, True])
@pytest.mark.parametrize("classes", [DATACLASSES, STRUCTS, MODELS])
def test_old_worker_retries_only_the_jobs_of_a_newer_class(cluster, classes, was_union):
    first, second, third = classes
    old = cluster.declare_topic("t", value=first | second if was_union else first)
    new = cluster.declare_topic("t", value=first | second | third)
    new.write(first(id=1))
    new.write(third(id=2), b"newer")
    send(cluster, "t", b'{"type": "Junk", "kind": "Junk"}', b"junk")
    done, attempts = [], {}
    cluster.share_group("q", [old]).run(
        lambda job: done.append(job.value),
        retries=2,
        backoff=0,
        on_error=lambda job, error: attempts.update({job.key: job.delivery_count}),
        stop_at_end=True,
    )
    assert (done, attempts) == ([first(id=1)], {b"newer": 3, b"junk": 1})


def test_asyncio_worker_in_a_guest_learns_of_a_newer_class(tmp_path):
    async def main(owner):
        async with streamlog.aio.open(tmp_path, shared=True) as cluster:
            old, attempts = await cluster.declare_topic("t", value=Welcome, partitions=2), []
            owner.declare_topic("t", value=Welcome | Close).write(Close(1))
            await cluster.share_group("q", [old]).run(
                print,
                retries=1,
                backoff=0,
                on_error=lambda job, _: attempts.append(job.delivery_count),
                stop_at_end=True,
            )
            return attempts

    with streamlog.open(tmp_path, shared=True) as owner:
        assert asyncio.run(main(owner)) == [2]


@pytest.mark.parametrize("format", [serde.json, serde.msgpack])
def test_only_a_member_rejects_the_other_members(cluster, format):
    old, outsider = (cluster.declare_topic("t", value=format(cls)) for cls in (Welcome, Survey))
    new = cluster.declare_topic("t", value=format(Welcome | Close))
    send(cluster, "t", format().serialize({"id": 1, "type": "data"}), b"k")
    new.write(Close(2), b"k")
    pitfalls.take()
    assert values(outsider) == [Survey(1), Survey(2)]
    with pytest.raises(DeserializationError, match="'Close', not Welcome"):
        values(old)
    app, seen = Streams(cluster, "app", on_error="skip"), []
    app.stream(old).peek(seen.append)
    app.run(stop_at_end=True)
    assert seen == [Welcome(1)]


def test_event_store_gains_a_class(cluster):
    old = cluster.event_store("t", key=int, value=Welcome)
    old.append(1, [Welcome(1)])
    new = cluster.event_store("t", key=int, value=Welcome | Close)
    new.append(1, [Close(2)])
    assert [event.value for event in new.read(1)] == [Welcome(1), Close(2)]
    with pytest.raises(DeserializationError, match="'Close', not Welcome"):
        old.read(1)


def test_assert_records_allows_for_the_tag(cluster):
    topic = cluster.declare_topic("t", value=Welcome | Close)
    topic.write(Close(1))
    for given, right, wrong in ("t", Close(1), Welcome(1)), (topic, {"id": 1}, {"type": "Welcome", "id": 1}):
        assert_records(cluster, given, [right])
        with pytest.raises(AssertionError):
            assert_records(cluster, given, [wrong])


# -- rows that were imported first ---------------------------------------------------------------------------


@pytest.mark.parametrize(
    "format, text, annotation, expected",
    [
        ("csv", "id,X\na,3.0\nb,\n", int | None, [3, None]),
        ("csv", "id;x\na;1.234\nb;2.000,50\n", Decimal, [1234, Decimal("2000.50")]),
        ("csv", "id,x\na,13.01.2026\nb,01.02.2026\n", date, [date(2026, 1, 13), date(2026, 2, 1)]),
        ("csv", "id,x\na,[1]\nb,[]\n", list[int], [[1], []]),
        ("csv", "id,x\na,1.50\nb,\n", str | None, ["1.50", None]),
        ("json", '{"id":"a","x":3.0}\n{"id":"b","x":4}\n', int, [3, 4]),
    ],
)
def test_class_reads_the_rows_of_an_earlier_import(cluster, tmp_path, format, text, annotation, expected):
    (tmp_path / "rows").write_text(text)
    with connectors.Worker(cluster) as worker:
        worker.source("s", connectors.files(tmp_path / "rows", format=format, key="id"), to="t")
        worker.run(stop_at_end=True)
    cls = holding(annotation)
    topic, rows = (
        cluster.declare_topic("t", key=str, value=cls, table=True),
        dict(zip("ab", map(cls, expected), strict=True)),
    )
    assert {record.key: record.value for record in topic.read()} == rows == dict(topic.items())
    copy = cluster.declare_topic("copy", key=str, value=cls)
    for name in "app", "app":  # the second one restores the table
        app = Streams(cluster, name)
        app.table(topic, store="rows").to_stream().map(col).to(copy)
        app.run(stop_at_end=True)
        assert dict(app.store("rows")) == rows == {record.key: record.value for record in copy.read()}


def test_key_of_an_imported_table_is_read_as_its_column(cluster):
    topic = cluster.declare_topic("t", key=int)
    for key in b'{"id":7}', b'{"id":8,"line":1}':
        send(cluster, "t", b"", key)
    assert [record.key for record in topic.read(on_error=lambda *_: None)] == [7]


def test_other_records_are_not_converted(cluster):
    topic = cluster.declare_topic("t", value=Welcome)
    cluster.topic("t").write(b'{"id": "1"}', headers={"trace": "1"})
    with pytest.raises(DeserializationError):
        values(topic)
