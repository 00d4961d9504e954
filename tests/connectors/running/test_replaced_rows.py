"""Sinks that keep one row or document per key stop before one event replaces another."""

import json

import pytest

from streamlog import Record, Streams, col, connectors, sum_
from streamlog.errors import ConnectorError
from tests.connectors.databases.helpers import export, run, send, send_records
from tests.connectors.http_server import serving

ORDERS = [(b"c%d" % (number % 3), {"id": number}) for number in range(10)]
KEYS = {"text": b"c%d", "object": b'{"customer":%d}', "two_fields": b'{"a":%d,"b":"x"}', "binary": b"\0\0%c"}


@pytest.fixture
def url(cluster, tmp_path):
    cluster.create_topic("orders", partitions=2)
    return f"sqlite:///{tmp_path}/a.db"


def ids(url):
    return [id for (id,) in run(url, "SELECT id FROM orders ORDER BY id")]


@pytest.mark.parametrize("key", KEYS)
@pytest.mark.parametrize("history", ["one_batch", "later_run", "expired"])
@pytest.mark.parametrize(
    ("remedy", "expected"), [({"key_ignore": True}, [0, 1, 2]), ({"key_ignore": False}, [1, 2])]
)
def test_database_sink_stops_until_the_intent_is_stated(cluster, url, key, history, remedy, expected):
    send(cluster, "orders", (KEYS[key] % 0, {"id": 0}), (KEYS[key] % 1, {"id": 1}), partition=1)
    if history != "one_batch":
        export(cluster, url, "orders")
    if history == "expired":
        cluster.topic("orders")[1].delete_records(1)
        expected = [1, 2]
    send(cluster, "orders", (KEYS[key] % 0, {"id": 2}), partition=1)
    for policy in ({}, {"errors_tolerance": "all"}):
        with pytest.raises(
            ConnectorError, match=r"orders-1@2 would replace.*key_ignore=True.*key_ignore=False"
        ):
            export(cluster, url, "orders", **policy)
    if history != "one_batch":
        assert ids(url) == [0, 1]
        if remedy["key_ignore"]:
            with pytest.raises(ConnectorError, match="Drop it"):
                export(cluster, url, "orders", **remedy)
            run(url, "DROP TABLE orders")
    export(cluster, url, "orders", **remedy)
    assert ids(url) == expected


def test_key_option_or_a_table_of_the_user_states_the_intent(cluster, url):
    send(cluster, "orders", *ORDERS)
    export(cluster, f"{url}1", "orders", key="key")
    run(f"{url}2", "CREATE TABLE orders (customer TEXT PRIMARY KEY, id INT)")
    export(cluster, f"{url}2", "orders")
    assert ids(f"{url}1") == ids(f"{url}2") == [7, 8, 9]
    export(cluster, f"{url}3", "orders", key="id")
    run(f"{url}4", "CREATE TABLE orders (number INTEGER PRIMARY KEY, id INT)")
    export(cluster, f"{url}4", "orders", key_ignore=True)
    assert ids(f"{url}3") == ids(f"{url}4") == list(range(10))


def test_tables_and_distinct_keys_need_no_option(cluster, url):
    cluster.create_topic("compacted", partitions=2, cleanup_policy="compact")
    cluster.declare_topic("declared", key=str, value="json", table=True, partitions=2)
    for topic in ("compacted", "declared", "in_sql"):
        send(cluster, topic, *ORDERS)
    cluster.sql("CREATE TABLE latest (k STRING PRIMARY KEY, id INT) WITH (kafka_topic='in_sql')")
    send(cluster, "distinct", *ORDERS[:3], (None, {"id": 1, "key": "x"}), (None, {"id": 2, "key": "y"}))
    send(cluster, "deleting", *ORDERS, (b"c0", None))
    send_records(cluster, "captured", *[Record(key=b"a", value=b'{"id":1}', headers=(("__op", b"u"),))] * 2)
    for _ in range(2):
        send(cluster, "orders", *ORDERS)
        app = Streams(cluster, "sales")
        app.stream("orders", key="str", value="json").group_by_key().aggregate("s", n=sum_(col.id)).to("sums")
        app.run(stop_at_end=True)
    export(cluster, url, "compacted", "declared", "in_sql", "distinct", "captured", "sums")
    export(cluster, url, "deleting", max_poll_records=2)


@pytest.mark.parametrize("has_keys", [False, True])
def test_reset_neither_stops_the_sink_nor_repeats_rows(cluster, url, has_keys):
    def send_numbers(numbers):
        for n in numbers:
            send(cluster, "orders", (b"%d" % n if has_keys else None, {"id": n}), partition=n % 2)

    send_numbers(range(4))
    export(cluster, url, "orders")
    run(url, "DELETE FROM orders WHERE id = 2")
    send_numbers([4])
    cluster.connectors.reset("export")
    export(cluster, url, "orders", max_poll_records=2)
    assert ids(url) == list(range(5))


@pytest.mark.parametrize("is_one_run", [False, True])
@pytest.mark.parametrize(("key_ignore", "count"), [(False, 2), (True, 3)])
def test_search_sink_stops_until_the_intent_is_stated(cluster, url, is_one_run, key_ignore, count):
    def index(name="orders", **options):
        with connectors.Worker(cluster) as worker:
            worker.sink(f"to-{name[:6]}", connectors.search(f"{server.url}/{name}", **options), "orders")
            worker.run(stop_at_end=True)
        actions = [json.loads(line) for body in server.bodies for line in body.splitlines()[::2]]
        return [target["_id"] for action in actions for target in action.values()]

    pytest.importorskip("urllib3")
    with serving(lambda request: (200, {}, b'{"errors":false,"items":[]}')) as server:
        send(cluster, "orders", *ORDERS[:2])
        if not is_one_run:
            index()
            cluster.connectors.reset("to-orders")
            assert sorted(index()) == ["c0", "c0", "c1", "c1"]
        server.requests.clear()
        send(cluster, "orders", ORDERS[3])
        with pytest.raises(ConnectorError, match="would replace an earlier record with the key 'c0'"):
            index()
        assert not any(b'"id": 3' in body for body in server.bodies)
        server.requests.clear()
        assert len(set(index("second", key_ignore=key_ignore))) == count


@pytest.mark.parametrize("key_ignore", [False, True])
def test_index_with_a_date_needs_the_intent(cluster, url, key_ignore):
    def index(**options):
        with connectors.Worker(cluster) as worker:
            sink = connectors.search(f"{server.url}/orders-%Y", **options)
            worker.sink("index", sink, "orders", errors_tolerance="all")
            worker.run(stop_at_end=True)

    pytest.importorskip("urllib3")
    send(cluster, "orders", ORDERS[0])
    with serving(lambda request: (200, {}, b'{"errors":false,"items":[]}')) as server:
        with pytest.raises(ConnectorError, match="has a date"):
            index()
        assert not server.bodies
        index(key_ignore=key_ignore)
        assert (b'"_id":"c0"' in server.bodies[0]) != key_ignore
