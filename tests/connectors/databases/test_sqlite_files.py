"""A SQLite file at another path is the same database or another one, as the user decides."""

import os

import pytest

from streamlog import connectors
from streamlog.connectors.databases.query_source import polled_table
from streamlog.errors import ConfigError, ConnectorError
from tests.connectors.databases.helpers import run
from tests.connectors.importing import copy

FIRST = [(1, 10), (2, 20)]
SOURCES = {
    "table": lambda url, **options: connectors.tables(url, "t", **options),
    "poll": lambda url, **options: polled_table(url, "t", "n", settle_ms=0, **options),
}


@pytest.fixture(params=SOURCES)
def load(request, cluster, tmp_path):
    """A function that creates a file with some rows and copies it under a name of its own."""
    cluster.create_topic("t", partitions=2)

    def load(path, rows=(), **options):
        url = f"sqlite:///{tmp_path / path}"
        (tmp_path / path).parent.mkdir(exist_ok=True)
        if rows:
            run(
                url,
                "CREATE TABLE t (id INT PRIMARY KEY, n INT)",
                *(f"INSERT INTO t VALUES {row}" for row in rows),
            )
        return copy(cluster, SOURCES[request.param](url, **options), name=path.replace("/", "-")).copied

    load.is_poll = request.param == "poll"
    load("old/shop.db", FIRST)
    return load


def in_sql(cluster, source="t"):
    return sorted(map(tuple, cluster.sql(f"SELECT id, n FROM {source}")))


@pytest.mark.parametrize("is_moved", [False, True])
@pytest.mark.parametrize("option", ["replace", "append"])
def test_repeated_keys_need_a_decision(cluster, tmp_path, load, option, is_moved):
    if is_moved:
        os.remove(tmp_path / "old/shop.db")
    second = [(2, 20), (3, 30)]
    with pytest.raises(ConnectorError, match=r"repeats keys .*--replace .*--append"):
        load("new/shop.db", second)
    assert in_sql(cluster) == FIRST
    copied = load("new/shop.db", **{option: True})
    if option == "append":
        source = "TOPIC 't'" if load.is_poll else "t"  # In a poll, the repeated key could be an update.
        assert (copied, in_sql(cluster, source)) == (2, sorted(FIRST + second))
    else:  # An import writes a tombstone and the new row, and a poll never deletes.
        assert (copied, in_sql(cluster)) == (2 - load.is_poll, FIRST[:1] * load.is_poll + second)
    assert load("new/shop.db") == 0


def test_new_keys_are_added(cluster, load):
    load("b.db", [(3, 30)])
    assert in_sql(cluster) == [*FIRST, (3, 30)]
    with pytest.raises(ConnectorError, match="several databases"):
        load("c.db", FIRST, replace=True)


def test_stream_confirms_that_each_database_numbers_its_own_rows(cluster, load):
    cluster.sql("CREATE STREAM t (id INT, n INT)")
    load("b.db", [(1, 30)])
    assert in_sql(cluster) == sorted([*FIRST, (1, 30)])


def test_defined_table_accepts_a_file_that_has_all_its_keys(cluster, load):
    cluster.sql("CREATE TABLE t (id INT PRIMARY KEY, n INT)")
    load("b.db", [(1, 30), (2, 40)])
    assert in_sql(cluster) == [(1, 30), (2, 40)]
    with pytest.raises(ConnectorError, match="repeats keys"):
        load("c.db", [(1, 50)])


def test_options_exclude_each_other(load):
    with pytest.raises(ConfigError, match="contradict"):
        load("b.db", replace=True, append=True)
