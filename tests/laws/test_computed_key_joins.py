"""Equal decimals and UUIDs match in SQL, however an application has computed and spelled its keys."""

from dataclasses import dataclass
from decimal import Decimal
from itertools import combinations
from uuid import UUID

import pytest

import streamlog
from streamlog import Streams, col

ID = UUID(int=7)


@dataclass
class Sale:
    price: Decimal | None
    text: str
    cents: int = 20
    id: UUID = ID


@dataclass
class Name:
    name: str


STREAMS = {
    "field": ("sales", "price"),
    "string": ("sales", "text"),
    "integer": ("sales", "cents"),
    "scaled": ("sales", "CAST({}.price AS DECIMAL(9, 3))"),
    "rekeyed": ("rekeyed", "key"),
}
TABLES = {"declared": ("names", "key"), "counted": ("counts", "key")}
SIDES = STREAMS | TABLES
PAIRS = [
    pair for pair in combinations(SIDES, 2) if SIDES[pair[1]][0] != "sales" and pair != ("string", "declared")
]


def run(cluster, key):
    app = Streams(cluster, "app")
    sales = app.stream("sales", value=Sale)
    sales.rekey(key).to("rekeyed")
    sales.group_by(key).count().to("counts")
    app.run(stop_at_end=True)


@pytest.fixture(scope="module", params=["field", "function"])
def cluster(request):
    with streamlog.open(":memory:") as cluster:
        names = cluster.declare_topic("names", key=Decimal, value=Name, table=True, partitions=2)
        names.write(Name("twenty"), key=Decimal("20.0"), timestamp=1)
        sales = cluster.declare_topic("sales", key=str, value=Sale, partitions=2)
        sales.write(Sale(Decimal("20.00"), "20.000"), key="a", timestamp=3)
        sales.write(Sale(None, "none", cents=3), key="b", timestamp=2)
        for _ in range(2):  # the second run sees no keys
            run(cluster, col.price if request.param == "field" else lambda sale: sale.price)
        yield cluster


def operand(side, alias):
    column = SIDES[side][1]
    return column.format(alias) if "{" in column else f"{alias}.{column}"


@pytest.mark.parametrize(("left", "right"), PAIRS)
def test_join_finds_the_equal_decimal(cluster, left, right):
    on = f"{operand(left, 'a')} = {operand(right, 'b')}"
    query = f"SELECT TRUE AS found FROM {SIDES[left][0]} a JOIN {SIDES[right][0]} b ON {on}"
    assert list(cluster.sql(query)) == [(True,)]
    for kind in ["TABLE", "STREAM"] if left in STREAMS else ["TABLE"]:
        cluster.sql(f"CREATE {kind} v AS {query}")
        try:
            assert list(cluster.sql("SELECT found FROM v")) == [(True,)], kind
        finally:
            cluster.sql(f"DROP {kind} v DELETE TOPIC")


@pytest.mark.parametrize("constant", ["20", "20.0", "'20.000'"])
@pytest.mark.parametrize("topic", ["rekeyed", "counts"])
def test_condition_finds_the_equal_decimal(cluster, topic, constant):
    assert list(cluster.sql(f"SELECT key FROM {topic} WHERE key = {constant}")) == [(Decimal(20),)]


@pytest.mark.parametrize("key", [col.id, lambda sale: sale.id], ids=["field", "function"])
def test_uuid_key_is_returned_as_such(key):
    with streamlog.open(":memory:") as cluster:
        cluster.declare_topic("sales", key=str, value=Sale, partitions=2).write(Sale(None, ""), key="a")
        cluster.event_store("events", key=UUID, value=Name, partitions=2).append(ID, [Name("created")])
        run(cluster, key)
        for topic in "rekeyed", "counts", "events":
            cluster.sql(f"CREATE TABLE of_{topic} AS SELECT key AS id, COUNT(*) FROM {topic} GROUP BY key")
            assert list(cluster.sql(f"SELECT key FROM {topic} WHERE key = ?", ID)) == [(ID,)]
            assert list(cluster.sql(f"SELECT id FROM of_{topic}")) == [(ID,)]


def test_edited_function_changes_the_type_of_the_keys():
    with streamlog.open(":memory:") as cluster:
        sales = cluster.declare_topic("sales", key=str, value=Sale, partitions=2)
        for name in "price", "text":
            sales.write(Sale(Decimal("1.50"), "tea"), key="a")
            app = Streams(cluster, "app")
            app.stream(sales).rekey(lambda sale, name=name: getattr(sale, name)).to("rekeyed")
            app.run(stop_at_end=True)
        assert ("tea",) in list(cluster.sql("SELECT key FROM rekeyed"))


@pytest.mark.parametrize(("left", "right"), [('"7.50"', "7.5"), ("true", "1")])
def test_join_of_undeclared_values_agrees_with_their_comparison(left, right):
    with streamlog.open(":memory:") as cluster:
        for topic, values in {"a": [left, "2", '"3"'], "b": [right]}.items():
            cluster.create_topic(topic, partitions=2)
            with cluster.producer() as producer:
                for value in values:
                    producer.send(topic, f'{{"k": {value}}}'.encode())
        assert len(cluster.sql(f"SELECT k FROM a WHERE k = {right}")) == 1
        assert len(cluster.sql("SELECT a.k FROM a JOIN b ON a.k = b.k")) == 1
