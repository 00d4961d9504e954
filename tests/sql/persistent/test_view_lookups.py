"""A table follows the changes of each table or view that it joins, unless it asks for a lookup."""

from dataclasses import dataclass

import pytest

from streamlog import Streams, col
from streamlog.errors import SqlError
from tests.sql.typed_records import memory_cluster
from tests.streams.pricing import Pricing
from tests.streams.scenes import warned


@dataclass
class Customer:
    city: str
    visits: int = 0


@dataclass
class Order:
    customer: str


VIEW = "CREATE TABLE active AS SELECT"
VIEWS = {
    "projected": f"{VIEW} key, city FROM customers",
    "filtered": f"{VIEW} * FROM customers WHERE city <> 'Bonn'",
    "joined": f"""CREATE TABLE homes AS SELECT key, city FROM customers;
        CREATE TABLE guests AS SELECT key, visits FROM customers;
        {VIEW} h.key, h.city FROM homes h JOIN guests g ON h.key = g.key""",
    "chained": f"CREATE TABLE below AS SELECT * FROM customers; {VIEW} * FROM below",
    "defined_output": "CREATE TABLE active (key STRING PRIMARY KEY, city STRING) WITH (kafka_topic='copies')",
}
PER_CITY = "SELECT c.city, COUNT(*) AS n FROM orders o JOIN {} c ON o.customer = c.key {} GROUP BY c.city"


def cities_after_a_move(view, joined="active", window="", select=PER_CITY):
    """Count an order by its customer's city, and return the cities after the customer has moved."""
    with memory_cluster() as cluster:
        customers = cluster.declare_topic("customers", key=str, value=Customer, table=True, partitions=2)
        orders = cluster.declare_topic("orders", key=int, value=Order, partitions=2)
        app = Streams(cluster, "copying")
        app.table(customers).filter(col.visits >= 0).to("copies")
        start_ms = Pricing(cluster).time_ms(0)

        def write(name, customer, after_ms):
            customers.write(customer, key=name, timestamp=start_ms + after_ms)
            app.run(stop_at_end=True)

        def cities():
            return [row.city for row in cluster.sql("SELECT * FROM result")]

        write("ann", Customer("Oslo"), 0)
        orders.write(Order("ann"), key=1, timestamp=start_ms + 1)
        cluster.sql(f"{view}; CREATE TABLE result AS {select.format(joined, window)}")
        assert cities() == ["Oslo"]
        write("ann", Customer("Oslo", visits=1), 2)
        write("bob", Customer("Graz"), 3)
        assert cities() == ["Oslo"]
        assert not warned()
        write("ann", Customer("Rome"), 4)
        return cities()


@pytest.mark.parametrize("view", VIEWS)
def test_view_of_a_table_is_followed(view):
    assert cities_after_a_move(VIEWS[view]) == ["Rome"]
    assert not warned()


@pytest.mark.parametrize(
    ("joined", "window", "city"),
    [
        ("copies", "", "Rome"),
        ("active FOR SYSTEM_TIME AS OF o.rowtime AS", "", "Oslo"),
        ("active", "WINDOW TUMBLING (SIZE 1 DAY)", "Oslo"),
    ],
)
def test_as_of_and_windows_look_rows_up(joined, window, city):
    assert cities_after_a_move(VIEWS["filtered"], joined, window) == [city]
    assert not warned()


@pytest.mark.parametrize("joined", ["customers", "active"])
@pytest.mark.parametrize("aggregate", ["MAX(o.rowtime)", "LATEST_BY_OFFSET(o.key)"])
def test_join_with_record_metadata_is_followed(joined, aggregate):
    select = PER_CITY.replace("COUNT(*)", aggregate)
    assert cities_after_a_move(VIEWS["filtered"], joined, select=select) == ["Rome"]


SOURCES = """
    CREATE STREAM payments (customer STRING KEY, cents INT) WITH (partitions=2);
    CREATE STREAM visits (customer STRING, n INT) WITH (partitions=2);
    INSERT INTO payments (customer, cents, rowtime) VALUES ('ann', 1, 10), ('bob', 5, 15), ('ann', 2, 20), ('ann', 4, 30);
    INSERT INTO visits (customer, n, rowtime) VALUES ('ann', 1, 11), ('bob', 2, 16), ('ann', 3, 21), ('ann', 4, 31);
"""
TOTALS = "CREATE TABLE totals AS SELECT customer, SUM(cents) AS cents FROM payments GROUP BY customer"
SEEN = "CREATE STREAM seen AS SELECT v.n, t.cents FROM visits v JOIN {} t ON v.customer = t.customer"


@pytest.mark.parametrize("joined", ["totals", "positive"])
def test_join_finds_each_earlier_row_of_a_view_of_its_script(joined):
    with memory_cluster() as cluster:
        positive = "CREATE TABLE positive AS SELECT * FROM totals WHERE cents > 0"
        cluster.sql(f"{SOURCES} {TOTALS}; {positive}; {SEEN.format(joined)}")
        rows = cluster.sql("SELECT n, cents FROM seen ORDER BY n")
        assert list(rows) == [(1, 1), (2, 5), (3, 3), (4, 7)] and not rows.warnings


def test_view_starts_although_the_join_of_its_script_fails():
    with memory_cluster() as cluster:
        with pytest.raises(SqlError, match="missing"):
            cluster.sql(f"{SOURCES} {TOTALS}; {SEEN.format('missing')}")
        assert [row.state for row in cluster.sql("SHOW QUERIES")] == ["running"]
