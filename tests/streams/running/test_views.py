"""Tests for `StoreView` within one process."""

from collections.abc import Mapping

import pytest

import streamlog
from streamlog import Streams, hopping, session, tumbling
from streamlog.errors import IllegalStateError
from streamlog.testing import TopologyDriver

SECONDS = (0, 5, 30)
WINDOWS = {
    "tumbling": (tumbling("10s"), [(0, 10_000, 2), (30_000, 40_000, 1)]),
    "hopping": (
        hopping("10s", "5s"),
        [(0, 10_000, 2), (5_000, 15_000, 1), (25_000, 35_000, 1), (30_000, 40_000, 1)],
    ),
    "session": (session("10s"), [(0, 5_000, 2), (30_000, 30_000, 1)]),
}


@pytest.mark.parametrize(("windows", "right"), WINDOWS.values(), ids=WINDOWS)
def test_windowed_store_lists_each_window(cluster, windows, right):
    app = Streams(cluster, "app")
    app.stream("clicks", key="str").group_by_key().window(windows).count("n")
    with TopologyDriver(app, {"clicks": 2}) as driver:
        for second in SECONDS:
            for key in ("bob", "ann"):
                driver.send("clicks", b"", key=key, timestamp=second * 1000)
        store = driver.store("n")
        assert [(key, tuple(window)) for key, window in store.items()] == [
            (key, window) for key in ("ann", "bob") for window in right
        ]
        assert len(store.items()) == 2 * len(right) and store != dict(store.items())
        assert list(store.items("b")) == list(store.items())[len(right) :]
        assert [tuple(window) for window in store.windows("ann")] == right
        assert store.windows("ann", since=..., until=...) == store.windows("ann")
        assert [tuple(window) for window in store.windows("ann", since=25_000)] == right[-(len(right) // 2) :]


def test_plain_store_supports_lookups_and_iteration(cluster):
    app = Streams(cluster, "app")
    app.stream("clicks", key="str").group_by_key().count("n")
    with TopologyDriver(app, {"clicks": 2}) as driver:
        for key in ("bob", "ann", "ann"):
            driver.send("clicks", b"", key=key)
        store = driver.store("n")
        assert (
            list(store.items()) == [("ann", 2), ("bob", 1)]
            and list(store) == ["ann", "bob"]
            and len(store) == 2
        )
        assert store["ann"] == 2 and "cy" not in store and store.get("cy", 0) == 0
        with pytest.raises(LookupError, match="'n' has no key 'cy'"):
            store["cy"]


@pytest.fixture
def counts(cluster):
    app = Streams(cluster, "app")
    app.stream("clicks", key="str").group_by_key().count("n")
    with TopologyDriver(app, {"clicks": 2}) as driver:
        for key in ("bob", "ann", "cy", "ann"):
            driver.send("clicks", b"", key=key)
        yield driver.store("n")


def test_store_compares_equal_to_a_dict_and_raises_key_error(counts):
    expected = {"ann": 2, "bob": 1, "cy": 1}
    assert isinstance(counts, Mapping) and counts
    assert counts == expected and expected == counts
    assert counts != {**expected, "ann": 3} and counts != {"ann": 2} and counts != list(expected)
    assert {counts: "hashable"}[counts] == "hashable"
    with pytest.raises(KeyError):
        counts["dee"]


def test_items_is_a_view_that_also_supports_next(counts):
    items = counts.items()
    assert list(items) == list(items) == [("ann", 2), ("bob", 1), ("cy", 1)]
    assert len(items) == 3 and ("bob", 1) in items and ("bob", 2) not in items
    assert items == {"ann": 2, "bob": 1, "cy": 1}.items()
    assert next(items) == ("ann", 2) and next(items) == ("bob", 1) and list(items) == [("cy", 1)]
    part = counts.items("b", "c")
    assert list(part) == [("bob", 1)] and len(part) == 1 and ("ann", 2) not in part


@pytest.mark.parametrize(
    ("key_format", "stored", "key"),
    [("int64", (7).to_bytes(8, "big"), 7), ("json", b'"ann"', "ann"), ("msgpack", b"\xa1a", "a")],
)
def test_iterated_keys_can_be_looked_up_in_any_format(cluster, key_format, stored, key):
    app = Streams(cluster, "app")
    app.table("rows", key=key_format, value="str")
    with TopologyDriver(app) as driver:
        driver.send("rows", "x", key=stored)
        store = driver.store("rows")
        assert list(store) == [key] and store[key] == store[stored] == "x"
        assert "other" not in store


def test_store_of_an_application_that_has_never_run_raises(cluster):
    app = Streams(cluster, "app")
    app.stream("clicks").group_by_key().count("n")
    with pytest.raises(IllegalStateError, match="has not run yet"):
        app.store("n").get("ann")
    assert repr(app.store("n")) == "<StoreView 'n', not readable>"


def test_results_remain_readable_after_the_cluster_is_closed():
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("clicks", partitions=2)
        cluster.producer().send("clicks", b"", key=b"ann").result()
        app = Streams(cluster, "app")
        app.stream("clicks", key="str").group_by_key().count("n")
        app.run(stop_at_end=True)
    assert app.store("n") == {"ann": 1}


def test_store_converts_to_a_dict(counts):
    assert dict(counts) == {**counts} == {"ann": 2, "bob": 1, "cy": 1}
    assert counts.keys() == {"ann", "bob", "cy"}
    assert list(counts.values()) == [2, 1, 1] and 2 in counts.values() and len(counts.values()) == 3


def test_global_table_is_updated_while_there_is_no_other_input(cluster):
    app = Streams(cluster, "app")
    app.stream("in").join(app.global_table("rows", key="str", value="str")).to("out")
    with TopologyDriver(app) as driver:
        driver.send("rows", "x", key="ann")
        assert driver.store("rows") == {"ann": "x"}
