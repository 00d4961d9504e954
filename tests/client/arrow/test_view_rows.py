"""`to_arrow` of a SQL query's result has the columns and the types of `SELECT *`."""

from dataclasses import dataclass
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal

import pytest

from tests.support.backend_kinds import cluster_of_kind

pytest.importorskip("pyarrow")

NOON = datetime(2026, 1, 5, 12, tzinfo=UTC)


@dataclass
class Sale:
    shop: str | None
    day: date
    at: datetime
    amount: Decimal


@pytest.fixture
def cluster(streamlog_cluster):
    sales = streamlog_cluster.declare_topic("sales", key=int, value=Sale, partitions=2)
    for number, (shop, amount) in enumerate([("007", "9.50"), ("7", "100.00"), (None, "1.25"), ("7", "2")]):
        sales.write(Sale(shop, NOON.date(), NOON, Decimal(amount)), key=number)
    return streamlog_cluster


def rows_of(table, columns):
    return sorted(table.select(columns).to_pylist(), key=lambda row: row["total"])


@pytest.mark.parametrize(
    "view",
    [
        "TABLE v AS SELECT day, SUM(amount) AS total FROM sales GROUP BY day",
        "TABLE v AS SELECT shop, SUM(amount) AS total, day, MAX(at) AS at FROM sales GROUP BY day, shop",
        "TABLE v AS SELECT SUM(amount) AS total, AVG(amount * 1e0) AS mean FROM sales",
        "STREAM v AS SELECT day, amount * 2 AS total FROM sales",
    ],
)
def test_rows_equal_those_of_sql(cluster, view):
    cluster.sql(f"CREATE {view}")
    rows = cluster.sql("SELECT * FROM v")
    columns = [name for name in rows.columns if name != "key"]
    for table in (cluster.topic("v").to_arrow(), cluster.topic("v").arrow_batches().read_all()):
        assert rows_of(table, columns) == rows_of(rows.arrow(), columns)
        assert table.column_names[5:] == columns


@pytest.mark.parametrize("grouping", ["", "GROUP BY day"])
def test_windows_have_their_bounds(cluster, grouping):
    cluster.sql(f"""
        CREATE STREAM timed WITH (kafka_topic='sales', timestamp='at');
        CREATE TABLE v AS SELECT {"day, " * bool(grouping)}SUM(amount) AS total
        FROM timed WINDOW TUMBLING (SIZE 1 HOUR) {grouping}
    """)
    assert rows_of(cluster.topic("v").to_arrow(), ["window_start", "window_end", "total"]) == [
        {"window_start": NOON, "window_end": NOON + timedelta(hours=1), "total": Decimal("112.75")}
    ]


def test_json_format_gives_the_stored_fields(cluster):
    cluster.sql("CREATE TABLE v AS SELECT day, SUM(amount) AS total FROM sales GROUP BY day")
    assert cluster.topic("v").to_arrow("json")["total"].to_pylist() == ["112.75"]


@pytest.mark.parametrize("kind", ["guest", "kafka"])
def test_other_backends_give_the_same_columns(kind, tmp_path):
    with cluster_of_kind(kind, tmp_path) as cluster:
        sales = cluster.declare_topic("sales", key=int, value=Sale, partitions=2)
        sales.write(Sale("7", NOON.date(), NOON, Decimal("9.50")), key=1)
        cluster.sql("CREATE TABLE v AS SELECT day, SUM(amount) AS total FROM sales GROUP BY day")
        assert rows_of(cluster.topic("v").to_arrow(), ["day", "total"]) == [
            {"day": NOON.date(), "total": Decimal("9.50")}
        ]
        assert cluster.topic("sales").to_arrow().select(["at", "amount"]).to_pylist() == [
            {"at": NOON, "amount": Decimal("9.50")}
        ]
