"""Composite and misspelled values of the SQL sink's `key` option."""

import pytest

from streamlog import connectors
from streamlog.errors import ConfigError, ConnectorError
from tests.connectors.databases.helpers import export, run, send_in_order


@pytest.mark.parametrize("record_key", [b"Ulm", None])
@pytest.mark.parametrize("key", ["city,minute", "city, minute", ["city", "minute"], ("city", "minute")])
def test_new_table_gets_a_composite_key(cluster, url, key, record_key) -> None:
    for n, minute in enumerate([1, 2, 1]):
        send_in_order(cluster, (record_key, {"city": "Ulm", "minute": minute, "n": n}))
        export(cluster, url, "t", key=key)
    assert run(url, "SELECT * FROM t ORDER BY minute") == [("Ulm", 1, 2), ("Ulm", 2, 1)]


def test_field_name_may_contain_a_comma(cluster, url) -> None:
    send_in_order(cluster, (None, {"a,b": 1}), (None, {"a,b": 1}))
    export(cluster, url, "t", key="a,b")
    assert run(url, "SELECT * FROM t") == [(1,)]


@pytest.mark.parametrize("key", [[], [1], 1])
def test_invalid_key_is_rejected(url, key) -> None:
    with pytest.raises(ConfigError, match="list of column names"):
        connectors.sql(url, key=key)


@pytest.mark.parametrize("key", ["minuet", "minute", "Minute", "id", "city_id"])
def test_only_a_misspelled_key_stops_the_sink(cluster, url, key) -> None:
    send_in_order(cluster, (b"1", {"city": "Ulm", "minute": 1, "paid": True}))
    if key == "minuet":
        with pytest.raises(ConnectorError, match="did you mean 'minute'"):
            export(cluster, url, "t", key=key)
        run(url, "CREATE TABLE t (minuet TEXT PRIMARY KEY, city TEXT, minute INT, paid BOOLEAN)")
    export(cluster, url, "t", key=key)
    assert run(url, "SELECT city FROM t") == [("Ulm",)]


def test_key_must_be_unique(cluster, url) -> None:
    run(url, "CREATE TABLE t (id INTEGER PRIMARY KEY, city TEXT)")
    send_in_order(cluster, *[(None, {"city": "Ulm"})] * 2)
    with pytest.raises(ConnectorError, match=r"not a unique column.*unique index"):
        export(cluster, url, "t", key="city", errors_tolerance="all")
    run(url, "CREATE UNIQUE INDEX cities ON t (city)")
    export(cluster, url, "t", key="city")
    assert run(url, "SELECT city FROM t") == [("Ulm",)]
