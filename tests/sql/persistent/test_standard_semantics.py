"""Outside ksqlDB's dialect, a view equals its SELECT, and has the keys and the layout that it has in that dialect."""

import json
import random
import time
from collections import Counter
from dataclasses import dataclass

import pytest
from msgspec.structs import replace

import streamlog
from streamlog.errors import SqlError
from streamlog.sql.session import context_of
from tests.sql.persistent.helpers import KSQLDB, STANDARD, bag, send
from tests.streams.scenes import warned

ORDERS = "CREATE STREAM orders (key STRING KEY, who STRING, cents INT) WITH (partitions=3{})"
USERS = "CREATE TABLE {} (key STRING PRIMARY KEY, city STRING, age INT) WITH (partitions=2{})"
FORMAT = ", kafka_topic='orders', value_format='JSON'"
USERS_FORMAT = FORMAT.replace("orders", "users")
JOINED = "FROM orders o {} JOIN users u ON o.who = u.key"
PER_CITY = f"SELECT u.city, COUNT(*) AS n, SUM(o.cents) AS cents {JOINED} GROUP BY u.city"
DAILY = "FROM orders WINDOW TUMBLING (SIZE 1 DAY)"
VIEWS = {
    "by a field": "SELECT who, SUM(cents) AS cents FROM orders GROUP BY who",
    "by a number": "SELECT cents, COUNT(*) AS n FROM orders GROUP BY cents",
    "by a condition": "SELECT cents > 1 AS is_large, COUNT(*) AS n FROM orders GROUP BY cents > 1",
    "by an array": "SELECT SPLIT(who, 'n') AS parts, COUNT(*) AS n FROM orders GROUP BY SPLIT(who, 'n')",
    "by the key": "SELECT key, COUNT(*) AS n, MAX(cents) AS top FROM orders GROUP BY key",
    "by the key, filtered": "SELECT key, COUNT(*) AS n FROM orders WHERE cents > 0 GROUP BY key HAVING COUNT(*) > 2",
    "by a hidden field": "SELECT COUNT(*) AS n FROM orders GROUP BY who",
    "by two fields": "SELECT who, cents, COUNT(*) AS n FROM orders GROUP BY who, cents",
    "windows": f"SELECT who, windowstart AS start, COUNT(*) AS n {DAILY} GROUP BY who",
    "windows by the key": f"SELECT key, windowstart AS start, COUNT(*) AS n {DAILY} GROUP BY key",
    "sessions by the key": "SELECT key, COUNT(*) AS n FROM orders WINDOW SESSION (1 HOUR) GROUP BY key",
    "of a table": "SELECT city, COUNT(*) AS n, SUM(age) AS total, AVG(age) AS mean FROM users GROUP BY city",
    "of a whole table": "SELECT COUNT(*) AS n, SUM(age) AS total FROM users",
    "of two tables": "SELECT a.city, SUM(b.age) AS total FROM users a JOIN users b ON a.key = b.key GROUP BY a.city",
    "join": PER_CITY.format(""),
    "left join": PER_CITY.format("LEFT"),
    "swapped join": "SELECT u.city, COUNT(*) AS n FROM users u JOIN orders o ON o.who = u.key GROUP BY u.city",
    "join by two fields": f"SELECT u.age, o.who, COUNT(*) AS n {JOINED.format('')} GROUP BY o.who, u.age",
    "join by an array": f"SELECT ARRAY[u.age] AS ages, COUNT(*) AS n {JOINED.format('')} GROUP BY ARRAY[u.age]",
    "join as one group": f"SELECT SUM(u.age) AS total {JOINED.format('LEFT')}",
    "join with a time": f"SELECT u.city, MAX(o.rowtime) AS seen {JOINED.format('')} GROUP BY u.city",
    "distinct join": f"SELECT DISTINCT u.city, o.cents {JOINED.format('')}",
    "join in order": "SELECT u.city, LATEST_BY_OFFSET(o.cents) AS last, EARLIEST_BY_OFFSET(o.who) AS first "
    f"{JOINED.format('LEFT')} GROUP BY u.city",
    "join on the key": "SELECT o.key, SUM(u.age) AS n FROM orders o LEFT JOIN users u ON o.key = u.key GROUP BY o.key",
}


@dataclass
class Order:
    who: str | None
    cents: int | None


@dataclass
class User:
    city: str | None
    age: int | None


def create_sources(cluster, kind):
    """Create `orders` and `users`, and return the topic to which users are written."""
    if kind == "sql":
        cluster.sql(f"{ORDERS.format('')}; {USERS.format('users', '')}")
        return "users"
    cluster.declare_topic("orders", value=Order, partitions=3)
    topic = "users" if kind == "declared" else "people"
    cluster.declare_topic(topic, key=str, value=User, table=True, partitions=2)
    if kind == "view":
        cluster.sql("CREATE TABLE users AS SELECT key, city, age FROM people")
    return topic


def write(cluster, users, seed, has_nulls=True):
    choose = random.Random(seed).choice
    names = ["ann", "bob", "eve"]
    null = [None] * has_nulls
    for name in names:
        row = {"city": choose(["Oslo", "Rome", *null]), "age": choose([20, 30, *null * 2])}
        send(cluster, users, (name, choose([row, row, *null])))
    start_ms = int(time.time() * 1000) + 1
    with cluster.producer() as producer:
        for number in range(9):
            key = choose([*names, *null])
            value = {"who": choose([*names, *null]), "cents": choose([1, 2, *null])}
            producer.send(
                "orders",
                None if has_nulls and number == seed else json.dumps(value).encode(),
                key=key and key.encode(),
                partition=None if key else number % 3,
                timestamp=start_ms + number,  # the order of ties between partitions is undefined
            )


def rows_of(cluster, query):
    return Counter(repr(tuple(row)) for row in cluster.sql(query))


@pytest.mark.parametrize("kind", ["sql", "declared", "view"])
def test_views_equal_their_selects(tmp_path, kind):
    names = {f"v{number}": title for number, title in enumerate(VIEWS)}

    def check(cluster):
        for name, title in names.items():
            assert rows_of(cluster, f"SELECT * FROM {name}") == rows_of(cluster, VIEWS[title]), title

    with streamlog.open(tmp_path, sync="off") as cluster:
        users = create_sources(cluster, kind)
        write(cluster, users, 0)
        for name, title in names.items():
            assert "with standard semantics" in cluster.sql(f"CREATE TABLE {name} AS {VIEWS[title]}").message
        check(cluster)
        write(cluster, users, 1)
        check(cluster)
    with streamlog.open(tmp_path, sync="off") as cluster:
        write(cluster, users, 2)
        check(cluster)
        send(cluster, users, ("ann", None), ("bob", None), ("eve", {"city": None, "age": None}))
        check(cluster)
    with streamlog.open(tmp_path, mode="r") as cluster:
        check(cluster)
    assert not warned()


@pytest.fixture
def cluster():
    with streamlog.open(":memory:") as cluster:
        yield cluster


def latest_records(cluster, topic):
    records = {record.key: record.value for part in cluster.topic(topic) for record in part.read(0, 1000)}
    return {key: value for key, value in records.items() if value is not None}


@pytest.mark.parametrize("kind", ["sql", "view"])
def test_keys_and_layout_are_those_of_the_dialect(cluster, kind):
    write(cluster, create_sources(cluster, kind), 0, has_nulls=False)
    for number, (title, query) in enumerate(VIEWS.items()):
        ours, theirs = f"v{number}", f"k{number}"
        cluster.sql(f"CREATE TABLE {ours} AS {query}; CREATE TABLE {theirs} {KSQLDB} AS {query}")
        assert rows_of(cluster, f"SELECT * FROM {ours}") == rows_of(cluster, f"SELECT * FROM {theirs}"), title
        assert list(cluster.sql(f"DESCRIBE {ours}")) == list(cluster.sql(f"DESCRIBE {theirs}")), title
        assert latest_records(cluster, ours) == latest_records(cluster, theirs), title
        cluster.sql("PAUSE ALL")


@pytest.mark.parametrize(
    "options",
    [
        "key_format='JSON'",
        "key_format='KAFKA'",
        "key_format='DELIMITED'",
        "format='AVRO'",
        "key_in_value=true",
    ],
)
@pytest.mark.parametrize("title", ["by a field", "by the key", "windows", "left join"])
def test_null_group_fits_each_key_format(cluster, title, options):
    write(cluster, create_sources(cluster, "sql"), 0)
    cluster.sql(f"CREATE TABLE v WITH ({options}) AS {VIEWS[title]}")
    expected = rows_of(cluster, VIEWS[title])
    assert any(row.startswith("(None") for row in expected)
    assert (
        rows_of(cluster, "SELECT * FROM v")
        == rows_of(cluster, "SELECT * FROM v WHERE rowoffset >= 0")
        == expected
    )
    assert not cluster.sql("SELECT * FROM v").warnings


@pytest.mark.parametrize(
    "condition", ["key IS NULL", "key = 'ann'", "key > 'ann'", "key IN ('ann', NULL)", "n > 0"]
)
def test_null_key_is_found_in_the_store_only_by_its_condition(cluster, condition):
    write(cluster, create_sources(cluster, "sql"), 0)
    cluster.sql(f"CREATE TABLE v AS {VIEWS['by the key']}")
    expected = bag(cluster, f"SELECT * FROM ({VIEWS['by the key']}) WHERE {condition}")
    assert expected and bag(cluster, f"SELECT * FROM v WHERE {condition}") == expected


def test_records_with_keys_close_the_window_of_the_null_group(cluster):
    create_sources(cluster, "sql")
    window = "WINDOW TUMBLING (SIZE 1 SECOND, GRACE PERIOD 0 SECONDS)"
    cluster.sql(f"CREATE TABLE v AS SELECT key, COUNT(*) AS n FROM orders {window} GROUP BY key EMIT FINAL")
    start_ms = int(time.time()) * 1000
    with cluster.producer() as producer:
        for partition in range(3):
            producer.send("orders", b"{}", partition=partition, timestamp=start_ms)
            producer.send(
                "orders", b"{}", key=b"%d" % partition, partition=partition, timestamp=start_ms + 1000
            )
    assert bag(cluster, "SELECT key, n FROM v") == {(None, 3): 1}


def test_followed_join_keeps_the_order_of_offsets_across_a_restart(tmp_path):
    start_ms = int(time.time() * 1000)
    for cents, city in enumerate(["Oslo", "Rome", "Bern"]):
        with streamlog.open(tmp_path, sync="off") as cluster:
            if not cents:
                create_sources(cluster, "sql")
                cluster.sql(f"CREATE TABLE v AS {VIEWS['join in order']}")
            cluster.sql("INSERT INTO users VALUES ('ann', ?, 1)", city)
            cluster.sql(
                "INSERT INTO orders (key, who, cents, rowtime) VALUES ('1', 'ann', ?, ?)",
                cents,
                start_ms - cents,
            )
            assert bag(cluster, "SELECT * FROM v") == {(city, cents, "ann"): 1}


def test_followed_join_writes_a_rounded_average_as_a_number(cluster):
    create_sources(cluster, "sql")
    mean = "ROUND(AVG(CAST(o.cents AS DECIMAL(5, 2))), 1) AS mean"
    cluster.sql(
        f"CREATE TABLE v AS SELECT u.city, {mean} {JOINED.format('')} GROUP BY u.city; PAUSE v; RESUME v"
    )
    cluster.sql(
        "INSERT INTO users VALUES ('ann', 'Oslo', 1); INSERT INTO orders VALUES ('1', 'ann', 2); SELECT * FROM v"
    )
    assert latest_records(cluster, "v") == {b"Oslo": b'{"mean":2.0}'}


@pytest.mark.parametrize(
    ("key", "where", "rows"),
    [("who", "", None), ("who", "WHERE who IS NOT NULL", {}), ("COALESCE(who, '')", "", {"": 1})],
)
def test_null_group_does_not_fit_a_declared_topic(cluster, key, where, rows):
    create_sources(cluster, "sql")
    totals = cluster.declare_topic("totals", key=str, value=int, table=True, partitions=2)
    cluster.sql(
        f"CREATE TABLE totals AS SELECT {key} AS who, COUNT(*) AS value FROM orders {where} GROUP BY 1"
    )
    warnings = cluster.sql("INSERT INTO orders (cents) VALUES (1); SELECT * FROM totals").warnings
    assert ["with COALESCE" in str(warning) for warning in warnings] == [True] * (rows is None)
    assert dict(totals.items()) == (rows or {})


def test_option_drops_the_null_group(cluster):
    write(cluster, create_sources(cluster, "sql"), 0)
    for number, column in enumerate(["key", "who"]):
        query = f"SELECT {column}, COUNT(*) AS n FROM orders {{}} GROUP BY {column}"
        cluster.sql(f"CREATE TABLE v{number} WITH (null_keys='drop') AS {query.format('')}")
        assert bag(cluster, f"SELECT * FROM v{number}") == bag(
            cluster, query.format(f"WHERE {column} IS NOT NULL")
        )


def test_tombstones_of_a_stream_are_passed_on(cluster):
    create_sources(cluster, "sql")
    send(cluster, "orders", ("a", {"cents": 1}), ("a", None), ("b", {"cents": 2}))
    cluster.sql("CREATE STREAM amounts AS SELECT key, cents FROM orders; SELECT * FROM amounts")
    assert latest_records(cluster, "amounts") == {b"b": b'{"cents":2}'}


@pytest.mark.parametrize("column", ["key", "who"])
def test_push_query_on_an_undeclared_topic_has_a_null_group(cluster, column):
    cluster.create_topic("orders", 2)
    send(cluster, "orders", ("a", {"who": "a"}), (None, {"who": None}))
    query = f"SELECT {column}, COUNT(*) FROM orders GROUP BY {column} EMIT CHANGES LIMIT 2"
    assert bag(cluster, query) == {("a", 1): 1, (None, 1): 1}


# -- the dialect ---------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("declared", "of_view", "of_query", "semantics"),
    [
        ("", "", "", "standard"),
        (", kafka_topic='o'", "WITH (value_format='JSON')", "", "standard"),
        (FORMAT, "", "", "ksqldb"),
        (", kafka_topic='o', key_format='KAFKA'", "", "", "ksqldb"),
        (", kafka_topic='o', format='JSON'", "", "", "ksqldb"),
        (", value_format='JSON'", "", "", "standard"),
        (", format='JSON'", "", "", "standard"),
        ("", KSQLDB, "", "ksqldb"),
        ("", "", KSQLDB, "ksqldb"),
        (FORMAT, STANDARD, "", "standard"),
        (FORMAT, "", STANDARD, "standard"),
    ],
)
def test_sources_or_the_property_choose_the_dialect(cluster, declared, of_view, of_query, semantics):
    cluster.sql(f"{ORDERS.format(declared)}; CREATE STREAM copy {of_view} AS SELECT * FROM orders")
    cluster.sql("INSERT INTO orders (key, cents) VALUES ('a', 1); SELECT * FROM copy; TERMINATE copy")
    reply = cluster.sql(f"CREATE TABLE v {of_query} AS {VIEWS['by a field'].replace('orders', 'copy')}")
    assert f"with {semantics} semantics" in reply.message
    assert bag(cluster, "SELECT * FROM v") == ({} if semantics == "ksqldb" else {(None, 1): 1})
    assert ("ksqldb-dialect" in warned()) == (semantics == "ksqldb")


def test_format_alone_is_standard_over_a_topic_in_another_case(cluster):
    cluster.create_topic("Orders", partitions=3)
    cluster.sql(ORDERS.format(", value_format='JSON'"))
    assert "with standard semantics" in cluster.sql(f"CREATE TABLE v AS {VIEWS['by a field']}").message


def test_declaration_of_an_earlier_release_keeps_its_dialect(cluster):
    create = ORDERS.format(", value_format='JSON'")
    cluster.sql(create)
    catalogue = context_of(cluster).catalogue
    catalogue.put("orders", replace(catalogue.find("orders"), is_ksqldb=None))
    for name in ("first", "second", "third"):
        assert "with ksqldb semantics" in cluster.sql(f"CREATE TABLE {name} AS {VIEWS['by a field']}").message
        cluster.sql(create.replace("CREATE", "CREATE OR REPLACE"))


@pytest.mark.parametrize(
    ("declared", "options", "query"),
    [
        (USERS_FORMAT, "", PER_CITY.format("")),
        ("", KSQLDB, PER_CITY.format("")),
        ("", "", PER_CITY.format("").replace("users", "users FOR SYSTEM_TIME AS OF o.rowtime AS")),
        ("", "", PER_CITY.format("").replace("GROUP", "WINDOW TUMBLING (SIZE 1 DAY) GROUP")),
    ],
)
def test_lookup_is_named_in_the_reply_and_ignores_changes(cluster, declared, options, query):
    cluster.sql(f"{ORDERS.format('')}; {USERS.format('users', declared)}")
    assert "looks up users" in cluster.sql(f"CREATE TABLE v {options} AS {query}").message
    cluster.sql("INSERT INTO users VALUES ('ann', 'Oslo', 1); INSERT INTO orders VALUES ('1', 'ann', 1)")
    cluster.sql("SELECT * FROM v; INSERT INTO users VALUES ('ann', 'Rome', 1)")
    assert bag(cluster, "SELECT city FROM v") == {("Oslo",): 1}


@pytest.mark.parametrize("title", ["by a field", "by the key", "windows", "of a table", "left join"])
def test_property_rebuilds_a_table_of_the_dialect_with_the_same_layout(cluster, title):
    cluster.sql(
        f"{ORDERS.format(FORMAT)}; {USERS.format('users', USERS_FORMAT)}; CREATE TABLE v AS {VIEWS[title]}"
    )
    for seed in range(3):
        write(cluster, "users", seed)
        cluster.sql("SELECT * FROM v")
    send(cluster, "orders", ("ann", None))
    assert rows_of(cluster, "SELECT * FROM v") != rows_of(cluster, VIEWS[title])
    columns = list(cluster.sql("DESCRIBE v"))
    for seed, outcome in enumerate(["rebuilt", "replaced"], 3):
        reply = cluster.sql(f"CREATE OR REPLACE TABLE v {STANDARD} AS {VIEWS[title]}")
        assert reply.message.startswith(f"{outcome} table v with standard semantics")
        write(cluster, "users", seed)
        assert rows_of(cluster, "SELECT * FROM v") == rows_of(cluster, VIEWS[title])
    assert list(cluster.sql("DESCRIBE v")) == columns


def test_table_with_a_condition_on_the_clock_is_rejected(cluster):
    write(cluster, create_sources(cluster, "sql"), 0)
    recent = "WHERE rowtime > UNIX_TIMESTAMP() - 60000"
    with pytest.raises(SqlError, match="apply it in the SELECT that reads the result"):
        cluster.sql(f"CREATE TABLE v AS SELECT who, COUNT(*) FROM orders {recent} GROUP BY who")
    cluster.sql(f"CREATE STREAM s AS SELECT who FROM orders {recent}")
    cluster.sql("CREATE TABLE v AS SELECT who, MAX(rowtime) AS seen FROM orders GROUP BY who")
    found = bag(cluster, f"SELECT who FROM v {recent.replace('rowtime', 'seen')}")
    assert found == bag(cluster, "SELECT DISTINCT who FROM s")
