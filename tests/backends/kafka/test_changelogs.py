"""Stores without a stream time write their changelogs to Kafka, although librdkafka cannot send the timestamp 0."""

from dataclasses import dataclass

import pytest

from streamlog.streams.rows.records import OutputRecords
from tests.support.backend_kinds import cluster_of_kind


@dataclass
class Sale:
    shop: str
    amount: int


@dataclass
class Shop:
    city: str


QUERY = "SELECT t.city, {} AS total FROM sales e JOIN shops t ON e.shop = t.key GROUP BY t.city"
STATEMENTS = {
    "restart": ("PAUSE totals; RESUME totals", 12),
    "rebuild": ("REBUILD totals", 12),
    "replacement": (
        "CREATE OR REPLACE TABLE totals WITH (on_change='rebuild') AS " + QUERY.format("SUM(2 * e.amount)"),
        24,
    ),
}


@pytest.mark.parametrize(("statement", "total"), STATEMENTS.values(), ids=STATEMENTS)
def test_aggregate_of_a_join_is_written_and_restored(tmp_path, statement, total):
    with cluster_of_kind("kafka", tmp_path) as cluster:
        sales = cluster.declare_topic("sales", key=str, value=Sale, partitions=3)
        shops = cluster.declare_topic("shops", key=str, value=Shop, partitions=2, table=True)
        shops.write(Shop("Oslo"), key="s")
        sales.write(Sale("s", 5), key="a")
        cluster.sql("CREATE TABLE totals AS " + QUERY.format("SUM(e.amount)"))
        assert list(map(tuple, cluster.sql("SELECT city, total FROM totals"))) == [("Oslo", 5)]
        cluster.sql(statement)
        sales.write(Sale("s", 7), key="b")
        assert list(map(tuple, cluster.sql("SELECT city, total FROM totals"))) == [("Oslo", total)]


@pytest.mark.parametrize(("given", "sent"), [(0, 1), (5, 5), ([0, 5], [1, 5]), ([1, 5], [1, 5])])
def test_only_earlier_timestamps_are_replaced(given, sent):
    assert OutputRecords("t", [b"a", b"b"], [b"1", b"2"], given).not_before(1).timestamps == sent
