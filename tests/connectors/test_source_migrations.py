"""Columns and tables that change between two imports."""

from contextlib import nullcontext

import pytest

import streamlog
from streamlog import connectors, pitfalls
from streamlog.client.declarations.descriptions import store_source_tables
from streamlog.client.reading.newest_record import newest_record
from streamlog.connectors.settings import endpoints
from streamlog.errors import SqlError
from streamlog.files.source_tables import SourceColumn, SourceTable
from tests.connectors.databases.helpers import run

RENAME = "ALTER TABLE t RENAME n TO m"
LOST = "no longer have the column 'n'.*CREATE OR REPLACE.*COALESCE"
VIEW = "CREATE OR REPLACE TABLE v WITH (on_change='rebuild') AS SELECT c, SUM({}) s FROM t GROUP BY c"


@pytest.fixture
def cluster():
    with streamlog.open(":memory:", num_partitions=2) as cluster:
        yield cluster


@pytest.fixture
def url(tmp_path):
    url = f"sqlite:///{tmp_path}/a.db"
    run(url, "CREATE TABLE t (id INTEGER PRIMARY KEY, c TEXT, n INT, u INT)")
    run(url, "INSERT INTO t VALUES (1, 'a', 5, 1), (2, 'a', 6, 2)")
    return url


def connect(cluster, source, to="t", name="import", **options):
    with connectors.Worker(cluster) as worker:
        endpoints.add(worker, name, str(source), str(to), options)
        worker.run(stop_at_end=True)


def warned():
    return [warning.split()[-1].strip("[]") for warning in pitfalls.take()]


def result(cluster, query="SELECT s FROM v"):
    (row,) = cluster.sql(query)
    return row[0], warned()


@pytest.mark.parametrize(("change", "column", "total"), [(RENAME, "m", 11), ("ALTER TABLE t DROP n", "u", 3)])
def test_query_stops_at_a_lost_column_until_it_is_rebuilt(cluster, url, change, column, total):
    connect(cluster, url, table="t")
    cluster.sql(VIEW.format("n"))
    assert result(cluster) == (11, [])
    run(url, change)
    connect(cluster, url, table="t")
    for _ in range(2):
        with pytest.raises(SqlError, match=LOST):
            result(cluster)
    assert [record.value for record in cluster.topic("v").read()][-1] == b'{"s":11}'
    cluster.sql(VIEW.format(column))
    assert result(cluster) == (total, [])


def test_column_that_only_older_rows_lack_is_not_reported(cluster, url):
    run(url, *(f"INSERT INTO t VALUES ({id}, 'a', 0, {id})" for id in range(3, 9)))
    connect(cluster, url, poll="u", settle_ms=0)
    run(url, "ALTER TABLE t ADD m INT", "INSERT INTO t VALUES (9, 'a', 0, 9, 4)")
    connect(cluster, url, poll="u", settle_ms=0)
    cluster.sql(VIEW.format("m"))
    assert result(cluster) == (4, [])


@pytest.mark.parametrize(
    ("format", "second", "is_lost"),
    [
        ("csv", "c,m,u\na,5,1\n", True),
        ("csv", "c\na\n", True),
        ("csv", "c,n\na,\n", False),
        ("json", '{"c":"a"}\n', False),
    ],
)
def test_replaced_file_loses_a_column(cluster, tmp_path, format, second, is_lost):
    path = tmp_path / f"t.{format}"
    path.write_text("c,n,u\na,5,1\n" if format == "csv" else '{"c":"a","n":5}\n')
    connect(cluster, path, replace=True, format=format)
    cluster.sql(VIEW.format("n"))
    path.write_text(second)
    connect(cluster, path, replace=True, format=format)
    with pytest.raises(SqlError, match=LOST) if is_lost else nullcontext():
        assert result(cluster) == (None, [])


@pytest.mark.parametrize("policy", ["", "WITH (on_error='skip')"])
def test_stream_continues_with_both_names_of_a_column(cluster, url, policy):
    create = f"CREATE OR REPLACE STREAM v {policy} AS SELECT id, {{}} AS s FROM t"
    connect(cluster, url, table="t")
    cluster.sql(create.format("n") + "; SELECT * FROM v; PAUSE v")
    for change in "UPDATE t SET n = 7 WHERE id = 1", RENAME:
        run(url, change)
        connect(cluster, url, table="t")
    with pytest.raises(SqlError, match=LOST):
        cluster.sql("RESUME v; SELECT * FROM v")
    cluster.sql(create.format("COALESCE(m, n)"))
    assert sorted(row.s for row in cluster.sql("SELECT s FROM v")) == [5, 6, 6, 7, 7]


def test_column_that_a_captured_table_still_has_is_not_lost(cluster, url):
    connect(cluster, url, table="t")
    columns = tuple(map(SourceColumn, ["id", "c", "n", "u", "m"]))
    store_source_tables(cluster, "t", [SourceTable(columns, '{"id":null}', "public.t")])
    cluster.sql(VIEW.format("m").replace("SUM", "COUNT"))
    assert result(cluster) == (0, [])


@pytest.mark.parametrize("poll", ["id", "u"])
@pytest.mark.parametrize(("change", "total"), [(RENAME, 11), ("ALTER TABLE t ADD m INT DEFAULT 1", 2)])
def test_poll_starts_again_for_values_that_earlier_rows_lack(cluster, url, poll, change, total):
    options = {"table": "t", "poll": poll, "settle_ms": 0}
    connect(cluster, url, **options)
    run(url, change)
    for _ in range(2):
        connect(cluster, url, **options)
        assert result(cluster, "SELECT SUM(m) FROM t") == (total, [])
        assert len(list(cluster.topic("t").read())) == 4


def test_poll_without_a_unique_key_stops_for_values_that_earlier_rows_lack(cluster, url):
    options = {"table": "t", "poll": "id", "key": "c", "settle_ms": 0}
    connect(cluster, url, **options)
    run(url, RENAME, "INSERT INTO t VALUES (3, 'a', 7, 3)")
    with pytest.raises(streamlog.errors.ConnectorError, match=r"column 'm' .* new topic, or add --append"):
        connect(cluster, url, **options)
    connect(cluster, url, "fresh", **options)
    connect(cluster, url, append=True, **options)
    assert [len(list(cluster.topic(name).read())) for name in ("t", "fresh")] == [3, 3]


@pytest.mark.parametrize("change", ["ALTER TABLE t RENAME TO z", "DROP TABLE t"])
def test_topic_of_a_missing_table_is_reported_until_it_is_deleted(cluster, url, change):
    run(url, "CREATE TABLE kept (n INT)", "CREATE TABLE unused (n INT)")
    connect(cluster, url, "shop", table="*")
    run(url, change, "DROP TABLE unused")
    connect(cluster, url, "shop", table="*")
    assert warned() == ["imported-table-missing"]
    cluster.delete_topic("shop.t")
    connect(cluster, url, "shop", table="*")
    assert not warned()


def test_export_omits_deleted_rows_without_a_declaration(cluster, url, tmp_path):
    connect(cluster, url, table="t")
    run(url, "DELETE FROM t WHERE id = 1")
    connect(cluster, url, table="t")
    connect(cluster, "t", tmp_path / "out.csv", "export")
    assert (tmp_path / "out.csv").read_text().splitlines() == ["id,c,n,u", "2,a,6,2"]
    assert not warned()


def test_newest_record_is_found_before_many_tombstones(cluster):
    topic = cluster.create_topic("t", partitions=2)
    for value in [b"old", b"new", *[None] * 20]:
        topic.write(value, key=b"k")
    assert newest_record(cluster, "t").value == b"new"


def test_sink_suggests_a_new_topic_after_a_key_is_renamed(cluster, url, tmp_path):
    target = f"sqlite:///{tmp_path}/out.db"
    connect(cluster, url, table="t")
    connect(cluster, "t", target, "export")
    run(url, "ALTER TABLE t RENAME id TO pid")
    connect(cluster, url, table="t")
    with pytest.raises(streamlog.errors.ConnectorError, match="new topic"):
        connect(cluster, "t", target, "export")
    connect(cluster, url, "fresh", table="t")
    connect(cluster, "fresh", target, "fresh")
    assert sorted(run(target, "SELECT pid, n FROM fresh")) == [(1, 5), (2, 6)]


def test_renamed_text_key_is_not_stored_as_json(cluster, url, tmp_path):
    target = f"sqlite:///{tmp_path}/out.db"
    run(url, "CREATE TABLE items (sku TEXT PRIMARY KEY, n INT)", "INSERT INTO items VALUES ('a', 1)")
    connect(cluster, url, table="items")
    connect(cluster, "t", target, "export")
    run(url, "ALTER TABLE items RENAME sku TO code")
    connect(cluster, url, table="items")
    with pytest.raises(streamlog.errors.ConnectorError, match="new topic"):
        connect(cluster, "t", target, "export")


def test_copy_follows_a_column_that_becomes_text(cluster, url, tmp_path):
    target = f"sqlite:///{tmp_path}/out.db"
    connect(cluster, url, table="t")
    connect(cluster, "t", target, "export")
    run(url, "ALTER TABLE t DROP n", "ALTER TABLE t ADD n TEXT", "UPDATE t SET n = IIF(id = 1, 'A-1', '01')")
    connect(cluster, url, table="t")
    connect(cluster, "t", target, "export")
    assert run(target, "SELECT n FROM t ORDER BY id") == [("A-1",), ("01",)]
