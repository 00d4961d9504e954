"""Stores without a stream time write their changelogs to Kafka, although librdkafka cannot send the timestamp 0."""

from __future__ import annotations

from dataclasses import dataclass

import pytest

from streamlog.streams.tasks.task import OutputRecords
from tests.support.backend_kinds import cluster_of_kind


@dataclass
class Sale:
    shop: str
    amount: int


@dataclass
class Shop:
    city: str


def test_aggregate_of_a_join_is_written_and_restored(tmp_path):
    with cluster_of_kind("kafka", tmp_path) as cluster:
        sales = cluster.declare_topic("sales", key=str, value=Sale, partitions=3)
        shops = cluster.declare_topic("shops", key=str, value=Shop, partitions=2, table=True)
        shops.write(Shop("Oslo"), key="s")
        sales.write(Sale("s", 5), key="a")
        cluster.sql(
            "CREATE TABLE totals AS SELECT t.city, SUM(e.amount) AS total "
            "FROM sales e JOIN shops t ON e.shop = t.key GROUP BY t.city"
        )
        assert list(map(tuple, cluster.sql("SELECT city, total FROM totals"))) == [("Oslo", 5)]
        cluster.sql("PAUSE totals")
        sales.write(Sale("s", 7), key="b")
        cluster.sql("RESUME totals")
        assert list(map(tuple, cluster.sql("SELECT city, total FROM totals"))) == [("Oslo", 12)]


@pytest.mark.parametrize(("given", "sent"), [(0, 1), (5, 5), ([0, 5], [1, 5]), ([1, 5], [1, 5])])
def test_only_earlier_timestamps_are_replaced(given, sent):
    assert OutputRecords("t", [b"a", b"b"], [b"1", b"2"], given).not_before(1).timestamps == sent
