"""A new field reaches Parquet directories and CSV files."""

import csv
from decimal import Decimal

import pytest

from streamlog import Record, connectors
from streamlog.errors import ConnectorError
from streamlog.files import open_text
from streamlog.files.column_types import native_headers
from tests.connectors.databases.helpers import send, send_records
from tests.connectors.declared import NewOrder, Order, copy

parquet = pytest.importorskip("pyarrow.parquet")


@pytest.mark.parametrize("is_one_run", [False, True])
def test_all_parquet_files_get_a_new_column(cluster, tmp_path, is_one_run: bool) -> None:
    cluster.create_topic("t", partitions=2)
    for number, fields in enumerate([{}, {"snow": 1.5}, {"note": None}]):
        send(cluster, "t", (b"a" if number else None, {"id": number, **fields}), partition=number % 2)
        if number == 2 or not is_one_run:
            copy(cluster, connectors.parquet(tmp_path))
    assert len(set(map(parquet.read_schema, tmp_path.glob("*.parquet")))) == 1
    assert parquet.read_table(tmp_path).sort_by("id").select(["key", "snow", "note"]).to_pydict() == {
        "key": [None, "a", "a"],
        "snow": [None, 1.5, None],
        "note": [None] * 3,
    }


def test_earlier_parquet_rows_get_the_default_of_a_new_field(cluster, tmp_path) -> None:
    old = cluster.declare_topic("t", key=int, value=Order, table=True, partitions=2)
    old.write(Order(1, 5), key=1)
    old.write(None, key=2)
    copy(cluster, connectors.parquet(tmp_path))
    cluster.declare_topic("t", key=int, value=NewOrder, table=True).write(
        NewOrder(3, Decimal("0.1"), "USD"), key=3
    )
    copy(cluster, connectors.parquet(tmp_path))
    columns = parquet.read_table(tmp_path).sort_by("key").to_pydict()
    assert (columns["total"], columns["currency"]) == ([5, Decimal("0.1")], ["EUR", "USD"])


@pytest.mark.parametrize("name", ["t.csv", "t.tsv", "t.csv.gz"])
def test_csv_of_events_gains_columns_and_keeps_its_rows(cluster, tmp_path, name: str) -> None:
    topic = cluster.create_topic("t", partitions=2)
    rows = [{"a\nb": 'x\r\n"y"\n'}, {"a\nb": None}, {"snow": "4"}, {"a\nb": "z", "rain": "5", "hail": "6"}]
    for row in rows:
        send(cluster, "t", (None, row), partition=0)
        copy(cluster, connectors.file(tmp_path / name))
        topic[0].delete_records(topic[0].high_watermark)
    with open_text(tmp_path / name, newline="") as file:
        header, *found = csv.reader(file, delimiter="\t" if "tsv" in name else ",")
    assert header == ["a\nb", "snow", "rain", "hail"]
    assert found == [[row.get(title) or "" for title in header] for row in rows]


def test_earlier_csv_rows_get_the_default_of_a_new_field(cluster, tmp_path) -> None:
    cluster.declare_topic("t", key=int, value=Order, partitions=2).write(Order(1, 5), key=1)
    copy(cluster, connectors.file(tmp_path / "t.csv"))
    cluster.declare_topic("t", key=int, value=NewOrder).write(NewOrder(3, Decimal("0.1"), "USD"), key=3)
    copy(cluster, connectors.file(tmp_path / "t.csv"))
    assert [row["currency"] for row in csv.DictReader((tmp_path / "t.csv").read_text().splitlines())] == [
        "EUR",
        "USD",
    ]


@pytest.mark.parametrize("name", ["t.csv", "t.csv.gz"])
def test_csv_continues_in_a_new_file_as_advised(cluster, tmp_path, name: str) -> None:
    path = tmp_path / name
    send(cluster, "t", (None, {"id": 1}))
    copy(cluster, connectors.file(path, append=True))  # Such a file is never written again.
    send(cluster, "t", (None, {"id": 2}), (None, {"id": 3, "snow": 4}))
    with pytest.raises(ConnectorError, match=r"no column 'snow'.*rename the file and create an empty one"):
        copy(cluster, connectors.file(path))
    earlier = path.rename(tmp_path / f"old-{name}")
    path.touch()
    copy(cluster, connectors.file(path))
    with open_text(earlier) as old, open_text(path) as new:
        assert (old.read(), new.read()) == ("id\n1\n", "id,snow\n2,\n3,4\n")


@pytest.mark.parametrize("is_one_run", [False, True])
def test_imported_boolean_widens_to_an_integer(cluster, tmp_path, is_one_run: bool) -> None:
    for number, kind in ((1, "boolean"), (5, "integer")):
        send_records(cluster, "t", Record(value=b'{"n":%d}' % number, headers=native_headers({"n": kind})))
        if number == 5 or not is_one_run:
            copy(cluster, connectors.parquet(tmp_path))
    assert parquet.read_table(tmp_path)["n"].to_pylist() == [1, 5]
