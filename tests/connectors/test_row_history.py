"""Exports of a transformed import have its current rows, or else its history."""

import pytest

import streamlog
from streamlog import connectors, pitfalls
from tests.connectors.databases.helpers import run

DELETE = "DELETE FROM t WHERE id = 2"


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
