"""Queries warn when they include earlier versions of imported rows. Exports have the current ones."""

import re
from decimal import Decimal

import pytest

import streamlog
from streamlog import connectors, pitfalls
from tests.connectors.databases.helpers import run

UPDATE, DELETE = "UPDATE t SET n = 11 WHERE id = 1", "DELETE FROM t WHERE id = 2"
TOTAL = "SELECT COUNT(*), SUM(n) FROM shop.t"


@pytest.fixture
def cluster():
    with streamlog.open(":memory:", num_partitions=2) as cluster:
        yield cluster


@pytest.fixture
def change(cluster, tmp_path):
    def change(*statements: str) -> None:
        url = f"sqlite:///{tmp_path}/shop.db"
        run(url, *statements)
        with connectors.Worker(cluster) as worker:
            # With a transform, the topic is not described as a table.
            worker.source("import", connectors.tables(url), to="shop", transform=lambda record: record)
            worker.run(stop_at_end=True)

    change(
        'CREATE TABLE t (id INT, "order" TEXT, n NUMERIC(8, 2), PRIMARY KEY ("order", id))',
        "INSERT INTO t VALUES (1, 'a', 10), (2, 'b', 20)",
    )
    return change


def export(cluster, sink) -> list[str]:
    with connectors.Worker(cluster) as worker:
        worker.sink("export", sink, "shop.t")
        worker.run(stop_at_end=True)
    return [warning.split()[-1] for warning in pitfalls.take()]


@pytest.mark.parametrize(("statement", "count", "total"), [(UPDATE, 3, "61.00"), (DELETE, 2, "40.00")])
def test_remedy_of_the_warning_gives_the_current_rows(cluster, change, statement, count, total) -> None:
    change("INSERT INTO t VALUES (3, 'c', 30)")
    assert not cluster.sql(TOTAL).warnings
    change(statement)
    (warning,) = cluster.sql(TOTAL).warnings
    assert pitfalls.take() == [warning.message] and warning.message.endswith("[query-reads-history]")
    cluster.sql(re.search("CREATE TABLE.*;", warning.message)[0])
    rows = cluster.sql(TOTAL)
    assert repr(list(map(tuple, rows))) == repr([(count, Decimal(total))]) and not rows.warnings


def test_remedy_corrects_a_new_persistent_aggregate(cluster, change) -> None:
    change(UPDATE, DELETE)
    create = 'CREATE TABLE sums AS SELECT "order", SUM(n) AS n FROM shop.t GROUP BY "order"'
    assert cluster.sql(create).warnings
    cluster.sql(re.search("DROP TABLE.*;", *pitfalls.take())[0])
    assert not cluster.sql(create).warnings
    assert list(map(tuple, cluster.sql("SELECT SUM(n) FROM sums"))) == [(11,)]


def test_change_beyond_the_sample_is_found(cluster, change, monkeypatch) -> None:
    monkeypatch.setattr("streamlog.sql.columns.topic_source.SAMPLE_RECORDS", 1)
    change(DELETE)
    assert cluster.sql("SELECT id FROM shop.t WHERE n = 20").warnings and pitfalls.take()


def test_queries_of_the_history_get_no_warning(cluster, change) -> None:
    change(UPDATE, DELETE)
    for query in (
        "SELECT id FROM TOPIC 'shop.t'",
        "SELECT headers['__op'] FROM shop.t",
        "CREATE STREAM s WITH (kafka_topic='shop.t'); SELECT id FROM s",
    ):
        rows = cluster.sql(query)
        assert len(list(rows)) == 4 and not rows.warnings, query


@pytest.mark.parametrize("is_appended", [False, True])
def test_csv_has_no_row_or_column_for_a_delete(cluster, change, tmp_path, is_appended) -> None:
    path = tmp_path / "t.csv"
    if is_appended:
        assert not export(cluster, connectors.file(path))
    change(DELETE)
    assert not export(cluster, connectors.file(path))
    assert path.read_text().splitlines() == ["id,order,n", "1,a,10"]


def test_history_has_the_key_of_a_deleted_row(cluster, change, tmp_path) -> None:
    change(DELETE)
    assert not export(cluster, connectors.file(tmp_path / "t.csv", append=True))
    lines = (tmp_path / "t.csv").read_text().splitlines()
    assert sorted(lines) == ["1,a,10,insert", "2,b,,delete", "2,b,20,insert", "id,order,n,_op"]
