"""The commands keep one column for headers that differ only in letter case."""

from pathlib import Path

import pytest


@pytest.fixture(autouse=True)
def _topic(cli, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    cli("topics", "create", "t", "--partitions", "2", "--config", "retention.ms=-1")


def test_connect_exports_one_column(cli):
    Path("in").mkdir()
    for name, text in {"a": "id,Name\na,x\n", "b": "id,name\nb,y\n"}.items():
        Path(f"in/{name}.csv").write_text(text)
        assert cli("connect", "./in/", "t", "--format", "csv").code == 0
        assert cli("connect", "t", "./out.csv").code == 0
    assert sorted(Path("out.csv").read_text().split()) == ["a,x", "b,y", "id,Name"]


@pytest.mark.parametrize("runs", [[["a.csv", "b.csv"]], [["a.csv"], ["b.csv"]]], ids=["one run", "two runs"])
def test_produce_continues_the_column(cli, runs):
    Path("a.csv").write_text("id,Amount\n1,5\n")
    Path("b.csv").write_text("id,amount\n2,7\n")
    for paths in runs:
        assert cli("produce", "t", *paths, "--format", "csv").code == 0
    done = cli("sql", "SELECT * FROM t ORDER BY id", "--format", "csv")
    assert done.text.split() == ["id,Amount", "1,5", "2,7"]


def test_produce_continues_a_parquet_column(cli):
    pyarrow = pytest.importorskip("pyarrow")
    parquet = pytest.importorskip("pyarrow.parquet")
    for id, name in enumerate(["Amount", "amount"]):
        parquet.write_table(pyarrow.table({"id": [id], name: [5]}), "day.parquet")
        assert cli("produce", "t", "day.parquet", "--format", "parquet").code == 0
    done = cli("sql", "SELECT * FROM t ORDER BY id", "--format", "csv")
    assert done.text.split() == ["id,Amount", "0,5", "1,5"]
