"""A table follows the changes of each table or view that it joins, unless it asks for a lookup."""

from dataclasses import dataclass

import pytest

from streamlog import Streams, col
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
