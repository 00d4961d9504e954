"""Sinks continue the targets that an earlier release wrote, and never replace its files."""

import csv
import json
from pathlib import Path

import pytest

from streamlog.errors import ConnectorError
from tests.promises.archives import archives, execute, extract, open_after
from tests.promises.sinks import OUTPUTS, export


@pytest.fixture(params=archives("sinks"), ids=lambda archive: archive.parent.name)
def cluster(request, tmp_path, monkeypatch):
    extract(request.param, tmp_path)
    monkeypatch.chdir(tmp_path)
    with open_after(1, sync="off") as cluster:
        yield cluster


def rows(name):
    if name.endswith(".parquet"):
        return pytest.importorskip("pyarrow.parquet").read_table(name).to_pylist()
    lines = Path(name).read_text().splitlines()
    return list(csv.DictReader(lines) if name.endswith(".csv") else map(json.loads, lines))


@pytest.mark.parametrize("name", OUTPUTS)
def test_history_of_a_table_is_kept(cluster, name):
    assert len(rows(name)) == 2
    cluster.topic("table").write(b'{"n":3}', key=b"b")
    export(cluster, name)
    cluster.topic("table").write(b'{"n":4}', key=b"a")
    with pytest.raises(ConnectorError, match=r"earlier release.*--append"):
        export(cluster, name)
    assert sorted(int(row["n"]) for row in rows(name)) == [1, 2, 3]
    export(cluster, name, append=True)
    assert sorted(int(row["n"]) for row in rows(name)) == [1, 2, 3, 4]


@pytest.mark.parametrize(
    ("name", "key"), [("events.csv", None), ("events.jsonl", None), ("events.parquet", r"\x80")]
)
def test_files_keep_their_columns_and_their_spelling_of_keys(cluster, name, key):
    assert len(rows(name)) == 1
    cluster.topic("events").write(b'{"n":2}', key=b"\x80")
    export(cluster, name)
    assert [row.get("key") for row in rows(name)] == [key, key]


def test_table_keeps_its_spelling_of_keys_and_stops_at_a_repeated_one(cluster):
    cluster.topic("events").write(b'{"n":2}', key=b"\x80")
    with pytest.raises(ConnectorError, match="key_ignore=False"):
        export(cluster, "events.db")
    export(cluster, "events.db", key_ignore=False)
    assert execute("events.db", "SELECT * FROM rows") == [(r"\x80", 2)]


def test_upsert_clears_only_the_columns_of_earlier_records(cluster):
    cluster.topic("table").write(b'{"n":3}', key=b"a")
    export(cluster, "table.db")
    assert execute("table.db", "SELECT n, city, note FROM rows") == [(3, None, "mine")]
