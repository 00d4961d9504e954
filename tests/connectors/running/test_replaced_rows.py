"""The warning for sinks that keep one row or document per key."""

from __future__ import annotations

import pytest

from streamlog import Record, Streams, col, connectors, sum_
from tests.connectors.databases.helpers import export, run, send, send_records
from tests.connectors.http_server import serving
from tests.support.named_warnings import warnings_as_errors

WARNING = "sink-replaces-rows"
ORDERS = [(b"c%d" % (number % 3), {"id": number}) for number in range(10)]


@pytest.fixture
def url(cluster, tmp_path):
    cluster.create_topic("orders", partitions=2)
    send(cluster, "orders", *ORDERS)
    return f"sqlite:///{tmp_path}/a.db"


def test_database_sink_warns_unless_the_intent_is_stated(cluster, url, caplog):
    with warnings_as_errors(WARNING):
        export(cluster, url, "orders", max_poll_records=1)
    assert "set key='key'" in caplog.text
    with warnings_as_errors():
        export(cluster, f"{url}2", "orders", key="key")
        run(f"{url}3", "CREATE TABLE orders (customer TEXT PRIMARY KEY, id INT)")
        export(cluster, f"{url}3", "orders")
    for suffix in "23":
        assert run(url + suffix, "SELECT id FROM orders ORDER BY id") == [(7,), (8,), (9,)]


def test_updates_and_distinct_keys_cause_no_warning(cluster, url):
    cluster.create_topic("compacted", partitions=2, cleanup_policy="compact")
    send(cluster, "compacted", *ORDERS)
    send(cluster, "distinct", *ORDERS[:3], (None, {"id": 1, "key": "x"}), (None, {"id": 2, "key": "y"}))
    send(cluster, "deleting", *ORDERS, (b"c0", None))
    send_records(cluster, "captured", *[Record(key=b"a", value=b'{"id":1}', headers=(("__op", b"u"),))] * 2)
    for _ in range(2):
        send(cluster, "orders", *ORDERS)
        app = Streams(cluster, "sales")
        app.stream("orders", key="str", value="json").group_by_key().aggregate("s", n=sum_(col.id)).to("sums")
        app.run(stop_at_end=True)
    with warnings_as_errors():
        export(cluster, url, "compacted", "distinct", "deleting", "captured", "sums")


@pytest.mark.parametrize(("key_ignore", "expected"), [(None, [WARNING]), (False, []), (True, [])])
def test_search_sink_warns_unless_the_intent_is_stated(cluster, url, key_ignore, expected):
    pytest.importorskip("urllib3")
    with (
        serving(lambda request: (200, {}, b'{"errors":false,"items":[]}')) as server,
        warnings_as_errors(*expected),
        connectors.Worker(cluster) as worker,
    ):
        worker.sink("index", connectors.search(server.url, key_ignore=key_ignore), "orders")
        worker.run(stop_at_end=True)


def test_key_of_an_earlier_run_is_noticed(cluster, url):
    cluster.create_topic("visits", partitions=2)
    for number, (key, expected) in enumerate([(b"ann", []), (b"bob", []), (b"ann", [WARNING])]):
        send(cluster, "visits", (key, {"id": number}))
        with warnings_as_errors(*expected):
            export(cluster, url, "visits")
