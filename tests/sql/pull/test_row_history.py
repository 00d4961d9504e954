"""A query warns when it includes replaced rows of a compacted topic or of a streams table."""

import re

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


def apply_remedy(cluster, query):
    (warning,) = cluster.sql(query).warnings
    assert pitfalls.take() == [warning.message] and warning.message.endswith("[query-reads-history]")
    cluster.sql(re.search("after: (.*;)", warning.message)[1])


@pytest.mark.parametrize(
    ("build", "column", "expected"),
    [
        (totals, "units", 9),
        (lambda orders: totals(orders).to_stream(), "units", 9),
        (lambda orders: orders.group_by(col.product).count(), "value", 3),
    ],
)
def test_remedy_gives_the_current_rows_of_a_streams_table(cluster, build, column, expected):
    sell(cluster, build, ("tea", 2), ("jam", 4), ("tea", 3))
    apply_remedy(cluster, "SELECT * FROM sold")
    result = cluster.sql(f"SELECT SUM({column}) FROM sold")
    assert [tuple(row) for row in result] == [(expected,)] and not result.warnings


def test_remedy_corrects_a_new_persistent_aggregate(cluster):
    sell(cluster, totals, ("tea", 2), ("tea", 3))
    create = "CREATE TABLE sums AS SELECT key, SUM(units) AS n FROM sold GROUP BY key"
    apply_remedy(cluster, create)
    assert not cluster.sql(create).warnings
    assert rows(cluster, "SELECT n FROM sums") == [(5,)]


def test_remedy_gives_the_current_rows_of_a_compacted_topic(cluster):
    cluster.create_topic("cities", partitions=2, cleanup_policy="compact")
    spread(cluster, "cities", (b"ann", b"Oslo"), (b"bob", b"Rome"), (b"ann", b"Oulu"))
    apply_remedy(cluster, "SELECT COUNT(*) FROM cities")
    assert rows(cluster, "SELECT * FROM cities ORDER BY key") == [("ann", "Oulu"), ("bob", "Rome")]


def test_table_without_updates_gets_no_warning_when_it_is_read_again(cluster):
    sell(cluster, totals, ("tea", 2), ("jam", 3))
    for query in ["SELECT SUM(units) FROM sold"] * 2 + ["SELECT * FROM sold a JOIN sold b ON a.key = b.key"]:
        assert not cluster.sql(query).warnings


def test_events_and_queries_of_the_history_get_no_warning(cluster):
    sell(cluster, totals, ("tea", 2), ("tea", 3))
    for query in (
        "SELECT quantity FROM orders",
        "SELECT units FROM TOPIC 'sold'",
        "SELECT rowtime, units FROM sold",
        "CREATE STREAM updates WITH (kafka_topic='sold'); SELECT units FROM updates",
    ):
        result = cluster.sql(query)
        assert len(list(result)) == 2 and not result.warnings, query


def test_output_of_a_stream_gets_no_warning(cluster):
    sell(cluster, lambda orders: orders.distinct(col.quantity, within="1h"), ("tea", 2), ("tea", 3))
    result = cluster.sql("SELECT quantity FROM sold")
    assert len(list(result)) == 2 and not result.warnings
