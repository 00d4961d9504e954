"""Values keep their types through the JSON that streamlog itself has written."""

from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal

import pytest

import streamlog
from streamlog import Streams, col, collect, connectors, first, last, max_, serde, sum_
from streamlog.errors import StreamProcessingError

VALUES = {
    "decimal": [Decimal("9.50"), Decimal("100.00"), Decimal("20.00")],
    "duration": [timedelta(seconds=9), timedelta(seconds=100), timedelta(seconds=20)],
}


@dataclass
class Sale:
    shop: str
    price: float


@dataclass
class Bill:
    total: object


@pytest.fixture
def cluster():
    with streamlog.open(":memory:") as cluster:
        yield cluster


def run(cluster, name, build, **options):
    app = Streams(cluster, name, **options)
    build(app)
    app.run(stop_at_end=True)
    return app


def write_bills(cluster, values, make=lambda total: {"note": "7", "total": total}):
    numbers = cluster.declare_topic("numbers", key=str, value=int, partitions=2)
    for number in range(len(values)):
        numbers.write(number, key="shop")
    run(cluster, "billing", lambda app: app.stream(numbers).map(lambda at: make(values[at])).to("bills"))


@pytest.mark.parametrize(
    ("make", "path"),
    [
        (lambda total: {"total": total}, "total"),
        (lambda total: {"sums": {"net": total, "note": "a"}}, "sums->net"),
        (lambda total: {"totals": [total]}, "totals[1]"),
        (Bill, "total"),
        (lambda total: total, "value"),
    ],
)
@pytest.mark.parametrize("kind", VALUES)
def test_sql_orders_a_written_value_by_its_value(cluster, kind, make, path):
    write_bills(cluster, VALUES[kind], make)
    query = f"SELECT key, MAX({path}) AS high, MIN({path}) AS low FROM bills GROUP BY key"
    cluster.sql(f"CREATE TABLE extremes AS {query}")
    for text in query, "SELECT * FROM extremes":
        assert list(cluster.sql(text)) == [("shop", max(VALUES[kind]), min(VALUES[kind]))]


def test_field_is_described_whichever_record_first_has_it(cluster):
    write_bills(cluster, [None, 0, *VALUES["decimal"]])
    run(cluster, "billing", lambda app: app.stream("numbers").map(lambda _: {}).to("bills"))  # a restart
    assert cluster.sql("SELECT SUM(total), MAX(note) FROM bills")[0] == (Decimal("129.50"), "7")


@pytest.mark.parametrize("aggregate", [{"single": sum_(col.total)}, {"total": sum_(col.total)}])
def test_aggregate_of_computed_decimals_is_described(cluster, aggregate):
    numbers = cluster.declare_topic("numbers", key=str, value=int, partitions=2)
    for key, number in ("a", 9), ("b", 100):
        numbers.write(number, key=key)

    def build(app):
        groups = app.stream(numbers).map(lambda number: {"total": Decimal(number)}).group_by_key()
        is_single = "single" in aggregate
        table = (
            groups.aggregate("sums", aggregate["single"])
            if is_single
            else groups.aggregate("sums", **aggregate)
        )
        table.to("sums")

    run(cluster, "sums", build)
    assert cluster.sql(f"SELECT MAX({'total' if 'total' in aggregate else 'value'}) FROM sums")[0][0] == 100


@pytest.mark.parametrize("kind", VALUES)
def test_later_application_orders_by_value(cluster, kind):
    low, high, _ = VALUES[kind]
    write_bills(cluster, VALUES[kind])

    def build(app):
        bills = app.stream("bills", key="str", value="json")
        bills.group_by_key().aggregate("highest", max_(col.total))
        bills.filter(col.total > low).group_by_key().count("large")
        bills.group_by_key().top(1, by=col.total, store="best")
        bills.map(lambda bill: type(bill["total"]).__name__).group_by_key().aggregate("seen", last())

    app = run(cluster, "report", build)
    assert [app.store(name)["shop"] for name in ("highest", "large", "seen")] == [high, 2, "str"]
    assert "100" in app.store("best")["shop"][0]["total"]


def test_sink_gets_a_decimal_column(cluster, tmp_path):
    parquet = pytest.importorskip("pyarrow.parquet")
    write_bills(cluster, VALUES["decimal"])
    with connectors.Worker(cluster) as worker:
        worker.sink("lake", connectors.parquet(tmp_path / "lake"), ["bills"])
        worker.run(stop_at_end=True)
    table = parquet.read_table(next((tmp_path / "lake").rglob("*.parquet")))
    assert table["total"].to_pylist() == VALUES["decimal"] and table["note"].to_pylist() == ["7"] * 3


@pytest.mark.parametrize("text", ["shop,price\na,1.5\na,2\n", "shop;price\na;1,5\na;2\n"])
@pytest.mark.parametrize("is_table", [False, True])
def test_class_reads_the_cells_of_a_csv_file(cluster, tmp_path, text, is_table):
    (tmp_path / "sales.csv").write_text(text)
    with connectors.Worker(cluster) as worker:
        worker.source(
            "sales", connectors.files(str(tmp_path / "sales.csv"), format="csv", key="price"), to="sales"
        )
        worker.run(stop_at_end=True)

    def build(app):
        sales = (app.table if is_table else app.stream)("sales", value=Sale)
        sales.group_by(lambda sale: sale.shop).aggregate("totals", sum_(lambda sale: sale.price))

    assert run(cluster, "totals", build).store("totals")["a"] == 3.5


@pytest.mark.parametrize(
    ("single", "named", "expected"),
    [
        (collect, {}, lambda sales: sales),
        (None, {"all": collect}, lambda sales: {"all": sales}),
        (None, {"old": first, "new": last}, lambda sales: {"old": sales[0], "new": sales[-1]}),
    ],
)
def test_aggregates_return_the_class_of_their_input(cluster, single, named, expected):
    topic, sales, seen = cluster.declare_topic("sales", value=Sale, partitions=2), [], []

    def build(app):
        groups = app.stream(topic).group_by(col.shop)
        arguments = [single()] if single else []
        table = groups.aggregate("kept", *arguments, **{name: make() for name, make in named.items()})
        table.to_stream().peek(seen.append).to("results")

    for price in 1.0, 2.0:
        sales.append(Sale("a", price))
        topic.write(sales[-1], key=b"a")
        assert run(cluster, "sales", build).store("kept")["a"] == seen[-1] == expected(sales)


@pytest.mark.parametrize("values", [["n/a", 3, 4], [3, "n/a", 4]])
def test_values_that_cannot_be_compared_stop_the_run(cluster, values):
    topic = cluster.declare_topic("readings", key=str, value="json", partitions=2)
    for value in values:
        topic.write({"n": value}, key="a")

    def build(app):
        app.stream(topic).group_by_key().aggregate("highest", max_(col.n))

    with pytest.raises(StreamProcessingError, match=f"{values[0]!r} with {values[1]!r}.*on_error='skip'"):
        run(cluster, "highest", build)
    assert run(cluster, "highest", build, on_error="skip").store("highest")["a"] == 4


@dataclass
class Fee:
    amount: Decimal


@pytest.mark.parametrize("double", [col.amount * 2, lambda fee: Decimal(fee["amount"]) * 2])
def test_decimal_of_a_json_schema_is_a_number(cluster, double):
    cluster.create_topic("fees", partitions=2)
    with cluster.producer(value_serializer=serde.json_schema(Fee)) as producer:
        producer.send("fees", Fee(Decimal("1.50")))
    seen = []

    def build(app):
        fees = app.stream("fees", value="schema")
        fees.map(double).peek(seen.append)
        fees.map(lambda fee: fee | {"amount": fee["amount"] + 1}).to("raised", value="json")

    run(cluster, "fees", build)
    assert seen == [Decimal("3.00")]
    assert cluster.sql("SELECT amount FROM raised")[0][0] == Decimal("2.50")


def test_table_is_not_restored_without_a_row(cluster):
    cluster.create_topic("stock", partitions=2)

    def write(key, value):
        with cluster.producer(value_serializer="json") as producer:
            producer.send("stock", value, key=key, partition=1)

    def rows(value, **options):
        app = run(cluster, "stock", lambda app: app.table("stock", key="str", value=value), **options)
        return dict(app.store("stock").items())

    write(b"a", 5), write(b"b", 6), write(b"b", [7])
    assert rows("json") == {"a": 5, "b": [7]}
    with pytest.raises(StreamProcessingError, match=r"record 0 of stock.1 .* on_error='skip'"):
        rows(list[int])
    assert rows(list[int], on_error="skip") == {"b": [7]}
