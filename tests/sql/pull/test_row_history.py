"""A query reads the current rows of a compacted topic, and of an existing topic that gets a streams table."""

import pytest

from streamlog import Streams, col, pitfalls, sum_
from tests.sql.typed_records import memory_cluster, rows, spread


@pytest.fixture
def cluster():
    pitfalls.take()
    with memory_cluster() as cluster:
        yield cluster


def sell(cluster, build, *orders):
    """Run an application once for each order, so that each one updates the output."""
    cluster.create_topic("orders", partitions=2, exist_ok=True)
    cluster.create_topic("sold", partitions=2, exist_ok=True)  # so that the application does not describe it
    app = Streams(cluster, "shop")
    build(app.stream("orders", value="json")).to("sold")
    for product, quantity in orders:
        with cluster.producer(value_serializer="json") as producer:
            producer.send("orders", {"product": product, "quantity": quantity}, key=product.encode())
        app.run(stop_at_end=True)


def totals(orders):
    return orders.group_by(col.product).aggregate("sold", units=sum_(col.quantity))


@pytest.mark.parametrize(
    ("build", "column", "expected"),
    [
        (totals, "units", 9),
        (lambda orders: totals(orders).to_stream(), "units", 9),
        (lambda orders: orders.group_by(col.product).count(), "value", 3),
    ],
)
def test_current_rows_of_a_streams_table(cluster, build, column, expected):
    sell(cluster, build, ("tea", 2), ("jam", 4), ("tea", 3))
    result = cluster.sql(f"SELECT SUM({column}) FROM sold")
    assert [tuple(row) for row in result] == [(expected,)] and not result.warnings


def test_persistent_aggregate_follows_a_streams_table(cluster):
    sell(cluster, totals, ("tea", 2), ("tea", 3))
    create = "CREATE TABLE sums AS SELECT key, SUM(units) AS n FROM sold GROUP BY key"
    assert not cluster.sql(create).warnings
    assert rows(cluster, "SELECT n FROM sums") == [(5,)]


def test_current_rows_of_a_compacted_topic(cluster):
    cluster.create_topic("cities", partitions=2, cleanup_policy="compact")
    spread(cluster, "cities", (b"ann", b"Oslo"), (b"bob", b"Rome"), (b"ann", b"Oulu"))
    assert rows(cluster, "SELECT * FROM cities ORDER BY key") == [("ann", "Oulu"), ("bob", "Rome")]


def test_events_and_queries_of_the_history_have_every_record(cluster):
    sell(cluster, totals, ("tea", 2), ("tea", 3))
    for query in (
        "SELECT quantity FROM orders",
        "SELECT units FROM TOPIC 'sold'",
        "CREATE STREAM updates WITH (kafka_topic='sold'); SELECT units FROM updates",
    ):
        result = cluster.sql(query)
        assert len(list(result)) == 2 and not result.warnings, query


def test_output_of_a_stream_has_every_record(cluster):
    sell(cluster, lambda orders: orders.distinct(col.quantity, within="1h"), ("tea", 2), ("tea", 3))
    result = cluster.sql("SELECT quantity FROM sold")
    assert len(list(result)) == 2 and not result.warnings


def test_table_that_shares_its_output_with_events_is_no_table(cluster):
    def build(orders):
        totals(orders).to("sold")
        return orders

    sell(cluster, build, ("tea", 2), ("tea", 3))
    assert rows(cluster, "SELECT COUNT(*) FROM sold") == [(4,)]
