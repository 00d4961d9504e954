"""A versioned table gives each record the row of its time, whenever the record arrives."""

from random import Random

import pytest

from streamlog import Streams, col
from streamlog.errors import ConfigError
from streamlog.testing import TopologyDriver
from tests.streams.pricing import AS_OF, KEY_TYPES, Pricing
from tests.streams.scenes import DAY, HOUR, START, warned
from tests.support.backend_kinds import cluster_of_kind

WEEK = {"min_compaction_lag_ms": "7d"}


@pytest.mark.parametrize(
    ("route", "key"),
    [
        *zip(["python", "derived", "repartitioned", "disk"], KEY_TYPES, strict=True),
        *(("sql", key) for key in KEY_TYPES),
    ],
)
def test_records_in_any_order_get_the_row_of_their_time(cluster, route, key):
    pricing = Pricing(cluster, key, **WEEK)
    random = Random(f"{route} {key}")
    for hour in (0, 5, 10):
        for farm in range(5):  # the partitions are not in time order
            for offset in sorted(random.sample(range(5), 2)):
                pricing.price(farm, hour + offset, random.choice([None, *range(1, 6)]))
        for _ in range(15):
            pricing.pickup(random.randrange(6), random.randrange(-1, hour + 5))
        cluster.clean()
        assert pricing.run(route, versioned=True) == pricing.expected()
    assert "compaction" not in str(warned())


@pytest.mark.parametrize("route", ["python", "sql"])
def test_versions_in_several_partitions(cluster, route):
    pricing = Pricing(cluster, **WEEK)
    pricing.price_all(0, 40)
    pricing.run(route, versioned=True)
    pricing.prices.add_partitions(3)
    pricing.price_all(4, 50)
    pricing.run(route, versioned=True)
    for farm in range(8):
        pricing.pickup(farm, 5)
        pricing.pickup(farm, 2)
    assert pricing.run(route, versioned=True) == [50, 40] * 8


@pytest.mark.parametrize("route", ["python", "sql"])
def test_version_that_only_the_store_still_has(cluster, route):
    pricing = Pricing(cluster, min_compaction_lag_ms="1h", max_compaction_lag_ms="1h")
    pricing.price_all(0, 40)
    pricing.run(route, versioned=True)
    pricing.pickup(0, 2)
    pricing.price_all(4, 50)
    cluster.clean()
    assert pricing.run(route, versioned=True) == [40]
    assert not warned()


@pytest.mark.parametrize("time", ["PROCTIME()", "p.arrival"])
def test_processing_time_gets_the_newer_row(cluster, time):
    pricing = Pricing(cluster, **WEEK)
    pricing.price(0, 0, 40)
    pricing.price(0, 4, 50)
    source = "(SELECT key, id, PROCTIME() AS arrival FROM pickups)"
    clause = f"FOR SYSTEM_TIME AS OF {time} AS"
    pricing.query(clause, source=source)
    pricing.pickup(0, 2)
    assert pricing.query(clause, source=source) == [50]
    assert not warned()


@pytest.mark.parametrize("kind", ["guest", pytest.param("kafka", marks=pytest.mark.long)])
def test_other_backends(tmp_path, kind):
    with cluster_of_kind(kind, tmp_path) as cluster:
        pricing = Pricing(cluster, **WEEK)
        for hour in (0, 4, 8):
            pricing.price(0, hour, 40 + hour)
            pricing.pickup(0, hour + 1)
            pricing.pickup(0, hour // 2)
            assert pricing.query(AS_OF, pauses=False) == pricing.expected()


def test_one_query_with_both_kinds_of_lookup(cluster):
    pricing = Pricing(cluster, **WEEK)
    pricing.price(0, 0, 40)
    pricing.price(0, 4, 50)
    select = "SELECT r.cents FROM pickups p JOIN prices FOR SYSTEM_TIME AS OF {} AS r ON p.key = r.key"
    cluster.sql(f"CREATE STREAM paid AS {select.format('p.rowtime')} UNION ALL {select.format('PROCTIME()')}")
    cluster.sql.run(stop_at_end=True)
    pricing.pickup(0, 2)
    assert sorted(row.cents for row in cluster.sql("SELECT cents FROM paid")) == [40, 50]


def test_time_of_the_earlier_record_of_a_pair(cluster):
    pricing = Pricing(cluster, **WEEK)
    pricing.price(0, 0, 40)
    pricing.price(0, 4, 50)
    pricing.pickup(0, 2)
    pricing.pickup(0, 6)
    cluster.sql(f"""CREATE STREAM paid AS SELECT r.cents
        FROM pickups p JOIN pickups later WITHIN 1 DAY ON p.key = later.key AND p.id < later.id
        JOIN prices {AS_OF} r ON p.key = r.key""")
    assert [row.cents for row in cluster.sql("SELECT cents FROM paid")] == [40]


def test_tables_of_sql_with_event_times_and_composite_keys(cluster):
    cluster.sql("""
        CREATE TABLE rates (a INT PRIMARY KEY, b DOUBLE PRIMARY KEY, since BIGINT, rate INT)
            WITH (timestamp='since', partitions=2);
        CREATE STREAM sales (a INT, b DOUBLE, sold BIGINT) WITH (timestamp='sold', partitions=3);
        CREATE STREAM paid AS SELECT s.sold, r.rate
            FROM sales s JOIN rates FOR SYSTEM_TIME AS OF s.sold AS r ON s.a = r.a AND s.b = r.b""")
    cluster.topic("rates").alter_config(**WEEK)
    for day in range(3):
        cluster.sql(f"INSERT INTO rates VALUES (1, 2.5, {START + day * DAY}, {day})")
    cluster.sql.run(stop_at_end=True)
    for day in (2, 0, 1):
        cluster.sql(f"INSERT INTO sales VALUES (1, 2.5, {START + day * DAY + 1})")
    assert [row.rate for row in cluster.sql("SELECT rate FROM paid ORDER BY sold")] == [0, 1, 2]


def test_filtered_and_undecodable_versions():
    errors = []
    app = Streams(":memory:", "paid", on_error=lambda record, error: errors.append(record.value))
    prices = app.table("prices", key="str", value="json", versioned=True).filter(col > 0)
    app.stream("pickups", key="str", value="json").left_join(prices).to("paid")
    with TopologyDriver(app, partitions={"prices": 2, "pickups": 2}) as driver:
        for hour, price in enumerate([40, b"{", 0, 50]):
            driver.send("prices", price, key="a", timestamp=START + hour * HOUR)
        for hour in range(4):
            driver.send("pickups", hour, key="a", timestamp=START + hour * HOUR)
        assert [price for _, (_, price) in driver.read("paid")] == [40, 40, None, 50]
    assert errors == [b"{"]


def test_versioned_is_no_duration():
    with pytest.raises(ConfigError, match="min_compaction_lag_ms"):
        Streams(":memory:", "paid").table("prices", versioned="7d")
