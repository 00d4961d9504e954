"""A table that looks up a view warns once a row appears or changes after its lookup, and only then."""

from dataclasses import dataclass

import pytest

from streamlog import Streams, col
from tests.sql.typed_records import memory_cluster
from tests.streams.pricing import AS_OF, Price, Pricing
from tests.streams.scenes import warned

TABLE = "CREATE TABLE result AS SELECT p.id, SUM(v.top) AS top FROM {} GROUP BY p.id"
JOIN = "LEFT JOIN best v ON p.key = v.farm"
LOOKUPS = {
    "simple": TABLE.format(f"pickups p {JOIN}"),
    "swapped": TABLE.format("best v JOIN pickups p ON p.key = v.farm"),
    "computed": TABLE.format("pickups p LEFT JOIN best v ON LCASE(p.key) = v.farm"),
    "nested": TABLE.format(f"(SELECT key, id FROM pickups WHERE id >= 0) p {JOIN}"),
    "second": TABLE.format(f"pickups p LEFT JOIN prices {AS_OF} r ON p.key = r.key {JOIN}"),
}


def warns(statement, farm, cents, pause):
    """Look up the farms 0 and 1, of which only 0 has an offer, and return whether one more offer causes a warning."""
    warned()
    with memory_cluster() as cluster:
        pricing = Pricing(cluster)
        offers = cluster.declare_topic("offers", key=str, value=Price, partitions=2)
        cluster.sql("CREATE TABLE best AS SELECT key AS farm, MAX(cents) AS top FROM offers GROUP BY key")
        _ = cluster.sql(f"{statement}; PAUSE ALL").warnings
        offers.write(Price(40), key="farm-0", timestamp=pricing.time_ms(0))
        pricing.pickup(0, 1)
        pricing.pickup(1, 1)
        if pause != "backlog":
            cluster.sql("RESUME ALL; SELECT * FROM result" + "; PAUSE ALL" * (pause == "restart"))
        assert "lookup-misses-changes" not in warned()
        offers.write(Price(cents), key=f"farm-{farm}", timestamp=pricing.time_ms(2))
        cluster.sql("RESUME best; SELECT * FROM best")
        pricing.pickup(farm, 3)
        cluster.sql("RESUME ALL; SELECT * FROM result")
    return "lookup-misses-changes" in warned()


@pytest.mark.parametrize(
    ("farm", "cents", "is_stale"), [(0, 50, True), (1, 50, True), (0, 30, False), (2, 50, False)]
)
@pytest.mark.parametrize(
    ("form", "pause"),
    [("simple", "backlog"), ("nested", "running"), *((form, "restart") for form in LOOKUPS)],
)
def test_change_after_a_lookup(form, pause, farm, cents, is_stale):
    assert warns(LOOKUPS[form], farm, cents, pause) == is_stale


def test_lookup_after_a_step_with_state():
    assert warns(TABLE.format(f"(SELECT DISTINCT key, id FROM pickups) p {JOIN}"), 0, 50, "restart")


@pytest.mark.parametrize(
    "statement",
    [
        f"CREATE STREAM result AS SELECT p.id, v.top FROM pickups p {JOIN}",
        LOOKUPS["simple"].replace("best", f"best {AS_OF}"),
        LOOKUPS["simple"].replace("best", "best FOR SYSTEM_TIME AS OF PROCTIME() AS"),
        LOOKUPS["simple"].replace("best", "(SELECT * FROM best)"),
    ],
)
def test_query_that_states_its_intent(statement):
    assert not warns(statement, 0, 50, "restart")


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
    """Count an order by its customer's city. Changes that cannot affect the result must cause no warning."""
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
def test_view_of_a_table_warns_and_its_subquery_follows(view):
    assert cities_after_a_move(VIEWS[view]) == ["Oslo"]
    assert "lookup-misses-changes" in warned()
    assert cities_after_a_move(VIEWS[view], "(SELECT * FROM active)") == ["Rome"]
    assert not warned()


@pytest.mark.parametrize(
    ("joined", "window", "city"),
    [
        ("copies", "", "Rome"),
        ("active FOR SYSTEM_TIME AS OF o.rowtime AS", "", "Oslo"),
        ("active", "WINDOW TUMBLING (SIZE 1 DAY)", "Oslo"),
    ],
)
def test_join_that_needs_no_warning(joined, window, city):
    assert cities_after_a_move(VIEWS["filtered"], joined, window) == [city]
    assert not warned()


@pytest.mark.parametrize("joined", ["customers", "active"])
def test_tables_of_sql_are_looked_up_as_in_ksqldb(joined):
    with memory_cluster() as cluster:
        cluster.sql(f"""
            CREATE TABLE customers (key STRING PRIMARY KEY, city STRING) WITH (partitions=2);
            CREATE STREAM orders (customer STRING) WITH (partitions=2);
            INSERT INTO customers VALUES ('ann', 'Oslo'); INSERT INTO orders VALUES ('ann');
            {VIEWS["filtered"]}; CREATE TABLE result AS {PER_CITY.format(joined, "")}; SELECT * FROM result;
            INSERT INTO customers VALUES ('ann', 'Rome')
        """)
        assert [row.city for row in cluster.sql("SELECT * FROM result")] == ["Oslo"]
    assert not warned()


@pytest.mark.parametrize("joined", ["customers", "active"])
@pytest.mark.parametrize(
    ("aggregate", "advised"),
    [("MAX(o.rowtime)", "MAX(o.ts)"), ("LATEST_BY_OFFSET(o.key)", "ARG_MAX(o.key, o.ts)")],
)
def test_record_metadata_turns_a_join_into_a_lookup(joined, aggregate, advised):
    view = VIEWS["filtered"]
    select = PER_CITY.replace("COUNT(*)", aggregate)
    assert cities_after_a_move(view, joined, select=select) == ["Oslo"]
    assert "lookup-misses-changes" in warned()
    assert cities_after_a_move(view, f"{joined} FOR SYSTEM_TIME AS OF o.rowtime AS", select=select) == [
        "Oslo"
    ]
    view += "; CREATE STREAM timed AS SELECT *, rowtime AS ts FROM orders"
    select = PER_CITY.replace("COUNT(*)", advised).replace("orders", "timed")
    assert cities_after_a_move(view, f"(SELECT * FROM {joined})", select=select) == ["Rome"]
    assert not warned()
