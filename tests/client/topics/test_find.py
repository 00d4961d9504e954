"""`find` gives what a filter of `items` gives. `test_random_tables.py` compares them after random histories."""

import asyncio
import enum
from dataclasses import dataclass, field
from datetime import UTC, date, datetime, timedelta, timezone
from decimal import Decimal
from ipaddress import IPv4Address
from pathlib import Path
from typing import Annotated, Literal, NamedTuple, NewType, TypedDict
from uuid import UUID

import msgspec
import pydantic
import pytest

import streamlog
from streamlog import Record, aio
from streamlog.client.topics import table_replica
from streamlog.errors import ConfigError, DeserializationError, UnsupportedOperationError
from tests.support.backend_kinds import KINDS, cluster_of_kind
from tests.support.open_transactions import OtherTransaction

NOON = datetime(2026, 5, 1, 12, tzinfo=UTC)
Code = NewType("Code", int)


class Size(enum.Enum):
    SMALL = "s"
    LARGE = "l"


class Color(enum.StrEnum):
    RED = "red"
    BLUE = "blue"


@dataclass
class Item:
    name: str = "saw"
    count: int = 0
    price: Decimal = Decimal(0)
    weight: float = 0.0
    is_sold: bool = False
    owner: UUID | None = None
    day: date = date.min
    at: datetime = NOON
    size: Size = Size.SMALL
    color: Color = Color.RED
    state: Literal["new", "used"] = "new"
    tags: list[str] = field(default_factory=list)
    code: Annotated[Code, msgspec.Meta(ge=0)] = 0

    @property
    def title(self):
        return self.name.title()


@pytest.fixture
def cluster(streamlog_cluster):
    return streamlog_cluster


def declare(cluster, value=Item, **options):
    return cluster.declare_topic("t", key=int, value=value, table=True, partitions=2, **options)


def keys(items):
    return sorted(key for key, _ in items)


@pytest.mark.parametrize(
    ("name", "stored", "wanted"),
    [
        ("name", "é", "é"),
        ("count", 5, 5.0),
        ("count", 1, True),
        ("price", Decimal("1.50"), Decimal("1.5")),
        ("price", Decimal("1.50"), 1.5),
        ("weight", 2.0, 2),
        ("is_sold", True, True),
        ("owner", UUID(int=7), UUID(int=7)),
        ("day", date(2026, 5, 1), date(2026, 5, 1)),
        ("at", NOON + timedelta(hours=1), datetime(2026, 5, 1, 15, tzinfo=timezone(timedelta(hours=2)))),
        ("size", Size.LARGE, Size.LARGE),
        ("color", Color.BLUE, "blue"),
        ("state", "used", "used"),
        ("tags", ["a"], ["a"]),
        ("code", 4, 4),
    ],
)
def test_values_are_compared_as_in_python(cluster, name, stored, wanted):
    table = declare(cluster)
    table.write(Item(), key=1)
    assert table.find(**{name: wanted}) == []
    table.write(row := Item(**{name: stored}), key=2)
    assert table.find(**{name: wanted}) == [(2, row)]


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"nmae": "saw"},
        {"title": "Saw"},
        {"name": 5},
        {"name": None},
        {"count": "5"},
        {"count": 1.5},
        {"price": 0.1},
        {"is_sold": "true"},
        {"owner": str(UUID(int=7))},
        {"day": NOON},
        {"at": NOON.date()},
        {"size": "s"},
        {"color": "green"},
        {"state": "broken"},
        {"tags": ("a",)},
        {"code": "4"},
        {"name": "saw", "count": "5"},
    ],
    ids=str,
)
def test_search_that_can_match_nothing_is_refused_on_an_empty_table(cluster, fields):
    table = declare(cluster)
    with pytest.raises(ConfigError, match=[*fields, "at least one field"][len(fields) - 1]):
        table.find(**fields)
    with pytest.raises(ConfigError):
        cluster.transact(lambda transaction: transaction.find(table, **fields))


@pytest.mark.parametrize(
    ("annotation", "stored", "wrong"),
    [
        (pydantic.HttpUrl, pydantic.HttpUrl("https://a.org/"), "https://a.org/"),
        (pydantic.AnyUrl | None, pydantic.AnyUrl("s3://a/b"), 5),
        (Annotated[pydantic.IPvAnyAddress, pydantic.AfterValidator(str)], "10.0.0.1", 5),
        (pydantic.IPvAnyAddress, IPv4Address("10.0.0.1"), "10.0.0.1"),
        (IPv4Address, IPv4Address("10.0.0.1"), "10.0.0.1"),
        (Path, Path("a"), "a"),
        (pydantic.AwareDatetime, NOON, NOON.replace(tzinfo=None)),
        (pydantic.NaiveDatetime, NOON.replace(tzinfo=None), NOON),
        (pydantic.PastDatetime, NOON.replace(year=2001), "2001-05-01T12:00:00Z"),
        (pydantic.PastDate, date(2001, 5, 1), NOON),
    ],
    ids=str,
)
@pytest.mark.filterwarnings("ignore:Pydantic serializer warnings")
def test_value_that_a_model_would_convert_is_refused(cluster, annotation, stored, wrong):
    cls = pydantic.create_model("Row", x=(annotation, ...))
    table = declare(cluster, cls)
    table.write(cls(x=stored), key=1)
    assert keys(table.find(x=stored)) == [1]
    with pytest.raises(ConfigError, match="cannot match x="):
        table.find(x=wrong)


def test_none_and_values_outside_a_constraint(cluster):
    table = declare(cluster)
    table.write(Item(), key=1)
    table.write(Item(owner=UUID(int=1)), key=2)
    assert (keys(table.find(owner=None)), table.find(code=-1)) == ([1], [])


def test_all_fields_must_match_and_rows_move_between_values(cluster):
    table = declare(cluster)
    for key in range(12):
        table.write(Item(name=f"n{key % 2}", count=key % 3), key=key)
    assert keys(table.find(name="n0", count=0)) == [0, 6]
    table.write(Item(name="n0", count=0), key=1)
    table.write(Item(name="n1", count=0), key=0)
    table.write(None, key=6)
    assert keys(table.find(name="n0", count=0)) == [1]
    assert keys(table.find(count=0, name="n1", tags=[])) == [0, 3, 9]


class Renamed(msgspec.Struct, rename="camel"):
    user_name: str


class Typed(TypedDict):
    user_name: str


class Pair(NamedTuple):
    user_name: str


class Aliased(pydantic.BaseModel):
    model_config = pydantic.ConfigDict(populate_by_name=True)
    user_name: str = pydantic.Field(alias="userName")


@pytest.mark.parametrize("cls", [Renamed, Typed, Pair, Aliased])
def test_fields_have_their_names_in_python(cluster, cls):
    table = declare(cluster, cls)
    table.write(cls(user_name="ann"), key=1)
    table.write(cls(user_name="bob"), key=2)
    assert keys(table.find(user_name="bob")) == [2]
    with pytest.raises(ConfigError, match="user_name"):
        table.find(userName="bob")


@pytest.mark.parametrize("value", ["json", dict])
def test_json_objects_have_any_field(cluster, value):
    table = declare(cluster, value)
    rows = [{"self": 1}, {"self": 1.0, "table": None}, {"self": "1", "table": {"a": 1}}, {"self": [1]}]
    for key, row in enumerate([*rows, [1]] if value == "json" else rows):
        table.write(row, key=key)
    assert (keys(table.find(self=1)), keys(table.find(table={"a": 1}))) == ([0, 1], [2])
    assert (keys(table.find(table=None)), table.find(other="x")) == ([0, 1, 3], [])
    assert keys(cluster.transact(lambda transaction: transaction.find(table, table=None, self=1))) == [0, 1]


def test_declared_type_need_not_be_hashable(cluster):
    table = declare(cluster, Annotated[Item, {"description": "a tool"}])
    table.write(Item(count=1), key=1)
    table.write(Item(count=2), key=2)
    assert keys(table.find(count=2)) == [2]


class Cat(msgspec.Struct, tag=True):
    lives: int


class Dog(msgspec.Struct, tag=True):
    tricks: int | None


def test_member_of_a_union_without_the_field_does_not_match(cluster):
    table = declare(cluster, Cat | Dog)
    table.write(Cat(1), key=1)
    table.write(Dog(None), key=2)
    assert (keys(table.find(lives=1)), keys(table.find(tricks=None))) == ([1], [2])


@pytest.mark.parametrize("value", [int, str, bytes])
def test_scalars_have_no_fields(cluster, value):
    with pytest.raises(ConfigError, match="no field"):
        declare(cluster, value).find(real=1)


def test_topic_must_be_a_table(cluster):
    with pytest.raises(UnsupportedOperationError, match=r"find\(\)"):
        cluster.declare_topic("events", value=Item).find(name="saw")


def test_validator_decides_the_value_and_may_read_the_table(cluster):
    class User(pydantic.BaseModel):
        email: str

        @pydantic.field_validator("email")
        @classmethod
        def normalize(cls, email):
            assert 0 not in table
            return email.lower()

    table = None
    table = declare(cluster, User)
    cluster.topic("t").write(b'{"email":"Ann@Example.org"}', key=b"1")
    assert (keys(table.find(email="ann@example.org")), table.find(email="Ann@Example.org")) == ([1], [])


def test_later_spelling_of_a_key_replaces_its_row(cluster):
    table = declare(cluster)
    partition = table.write(Item("saw"), key=42).partition
    assert keys(table.find(name="saw")) == [42]
    cluster.topic("t").write(b'{"name":"axe"}', key=b"042", partition=partition)
    assert (table.find(name="saw"), keys(table.find(name="axe"))) == ([], [42])


def test_unreadable_row_raises_until_it_is_replaced(cluster):
    table = declare(cluster)
    table.write(Item(), key=1)
    cluster.topic("t").write(b'{"count":"many"}', key=b"2")
    for _ in range(2):
        with pytest.raises(DeserializationError, match="write a new value"):
            table.find(name="saw")
    table.write(None, key=2)
    assert keys(table.find(name="saw")) == [1]


def test_expired_and_uncommitted_rows_are_left_out(cluster, streamlog_clock):
    table = declare(cluster, retention_ms="1h")
    table.write(Item(), key=1)
    assert keys(table.find(name="saw")) == [1]
    streamlog_clock.advance("2h")
    with OtherTransaction(cluster) as other:
        other.send(table, Item(), 2)
        table.write(Item(), key=3)
        assert keys(table.find(name="saw")) == [3]
        other.end(True)
    assert keys(table.find(name="saw")) == [2, 3]


def test_only_changed_and_matching_rows_are_decoded_again(cluster):
    @dataclass
    class Counted:
        group: int

        def __post_init__(self):
            decoded.append(self.group)

    decoded = []
    table = declare(cluster, Counted)
    with cluster.producer() as producer:
        producer.send_many(table, [(key, Counted(key % 100)) for key in range(200)])
    table.find(group=1)
    table.write(Counted(7), key=1)
    decoded.clear()
    assert keys(table.find(group=1)) == [101]
    assert decoded == [7, 1]


def test_table_is_scanned_if_its_map_does_not_fit(cluster, monkeypatch):
    monkeypatch.setenv("STREAMLOG_TABLE_MEMORY_MB", "1")
    table = declare(cluster, Renamed)
    with cluster.producer() as producer:
        producer.send_many(table, [(key, Renamed(str(key))) for key in range(3_000)])
    assert keys(table.find(user_name="7")) == [7]
    assert table_replica.replica_of(cluster, "t")._rows.maps == {}


def test_handler_finds_its_own_outputs(cluster):
    table, counts = declare(cluster), []
    inputs = cluster.declare_topic("inputs", key=int, value=int, partitions=2)
    for key in range(4):
        inputs.write(key, key=key)

    def handle(record):
        counts.append(len(table.find(name="saw")))
        return Record(table, key=record.key, value=Item())

    cluster.process(cluster.consumer_group("g", [inputs]), handle, stop_at_end=True)
    assert counts == [0, 1, 2, 3]


@pytest.mark.parametrize("kind", KINDS)
def test_each_kind_of_cluster(kind, tmp_path):
    with cluster_of_kind(kind, tmp_path) as cluster:
        table = declare(cluster)
        for key in range(3):
            table.write(Item(count=key % 2), key=key)
            assert keys(table.find(count=0)) == list(range(0, key + 1, 2))
    with streamlog.open(tmp_path, mode="r") as reader:
        assert keys(declare(reader).find(count=0)) == [0, 2]


def test_asyncio():
    async def main():
        async with aio.open(":memory:") as cluster:
            table = await declare(cluster)
            await table.write(Item(), key=1)
            return await table.find(name="saw"), await cluster.transact(lambda own: own.find(table, count=0))

    assert asyncio.run(main()) == ([(1, Item())],) * 2
