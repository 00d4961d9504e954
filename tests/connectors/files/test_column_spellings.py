"""Files whose headers differ only in letter case fill one column."""

import json
from datetime import date
from pathlib import Path

import pytest

from streamlog import connectors
from streamlog.connectors.files.column_spellings import ColumnSpellings
from streamlog.errors import ConnectorError
from tests.connectors.databases.helpers import csv_row, send_records
from tests.laws.instalments import READERS, run_import

FORMATS = pytest.mark.parametrize("format", ["csv", "parquet"])
RUNS = pytest.mark.parametrize("is_one_run", [True, False], ids=["one run", "two runs"])
OPTIONS = {
    "plain": {},
    "key": {"key": "id"},
    "append": {"key": "Id", "append": True},
    "replace": {"replace": True},
    "replace by key": {"key": "ID", "replace": True},
}


@pytest.fixture(autouse=True)
def _in_tmp_path(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("t").mkdir()


def add_file(text, format="csv"):
    path = Path(f"t/{'abcdef'[len(list(Path('t').iterdir()))]}.{format}")
    path.write_text(text)
    if format == "parquet":
        table = pytest.importorskip("pyarrow.csv").read_csv(path)
        pytest.importorskip("pyarrow.parquet").write_table(table, path)
    return path


def load(cluster, *files, is_one_run=False, format="csv", reader=READERS["sql"], **options):
    for number, text in enumerate(files, 1):
        add_file(text, format)
        if number == len(files) or not is_one_run:
            run_import(cluster, "t", reader, format, **options)


def columns(cluster):
    return {name for record in cluster.topic("t").read() for name in json.loads(record.value or "{}")}


def column(cluster, query):
    result = cluster.sql(query)
    assert not result.warnings
    return sorted(row[0] for row in result)


@FORMATS
@RUNS
@pytest.mark.parametrize("options", OPTIONS.values(), ids=OPTIONS)
def test_queries_see_one_column(cluster, format, is_one_run, options):
    load(cluster, "id,Amount\n1,5\n", "ID,amount\n2,7\n", is_one_run=is_one_run, format=format, **options)
    assert columns(cluster) == {"id", "Amount"}
    cluster.sql("CREATE TABLE v AS SELECT SUM(amount) AS total FROM t")
    assert column(cluster, "SELECT SUM(amount) FROM t") == column(cluster, "SELECT total FROM v") == [12]


@FORMATS
@pytest.mark.parametrize("reader", READERS.values(), ids=READERS)
def test_readers_see_one_column(cluster, format, reader):
    load(cluster, "id,x\n1,5\n", "ID,X\n2,7\n", format=format, reader=reader)
    assert reader.read(cluster, "t") == {1: 5, 2: 7}


@pytest.mark.parametrize(("key", "stored"), [("id", b"1"), ("shop,id", b'{"id":1,"shop":"a"}')])
def test_keys_neither_change_nor_split(cluster, key, stored):
    load(cluster, "Shop,ID,n\na,1,5\n", "SHOP,Id,N\na,1,7\n", key=key.split(","), append=True)
    assert [record.key for record in cluster.topic("t").read()] == [stored, stored]
    assert column(cluster, "SELECT n FROM t") == [7]


def test_replaced_table_keeps_its_spelling_and_unchanged_rows(cluster):
    load(cluster, "id,Amount\n1,5\n2,6\n", key="id", replace=True)
    Path("t/a.csv").write_text("id,amount\n1,5\n2,7\n")
    run_import(cluster, "t", READERS["sql"], key="id", replace=True)
    assert len(list(cluster.topic("t").read())) == 3
    assert column(cluster, "SELECT SUM(amount) FROM t") == [12]


@RUNS
def test_types_and_exclude_match_both_spellings(cluster, is_one_run):
    files = "id,Zip,Pin\n1,10115,1\n", "id,ZIP,PIN\n2,20095,2\n"
    load(cluster, *files, is_one_run=is_one_run, types={"zip": "string"}, exclude="pin")
    assert columns(cluster) == {"id", "Zip"}
    assert column(cluster, "SELECT zip FROM t") == ["10115", "20095"]


@FORMATS
@RUNS
def test_column_that_the_newest_file_lacks_is_continued(cluster, format, is_one_run):
    load(cluster, "id,Größe\n1,5\n", "id\n2\n", "id,größe\n3,7\n", is_one_run=is_one_run, format=format)
    assert columns(cluster) == {"id", "Größe"}


@RUNS
def test_date_order_and_decimal_mark_continue(cluster, is_one_run):
    files = "id;D;N\n1;;\n", "id;d;n\n2;03/25/2026;1.5\n", "id;d;n\n3;01/02/2026;1.250\n"
    load(cluster, *files, is_one_run=is_one_run)
    assert [tuple(row) for row in cluster.sql("SELECT d, n FROM t WHERE id = 3")] == [
        (date(2026, 1, 2), 1.25)
    ]


def test_growing_file_continues_the_column_and_omits_its_repeated_header(cluster):
    load(cluster, "id,Amount\n1,5\n", "id,amount\n2,7\n")
    with open("t/b.csv", "a") as file:
        file.write("id,amount\n3,1\n")
    run_import(cluster, "t", READERS["sql"])
    assert column(cluster, "SELECT amount FROM t") == [1, 5, 7]


@pytest.mark.parametrize("options", [{}, {"key": "id", "replace": True}], ids=["plain", "replace"])
def test_topic_that_has_both_spellings_continues(cluster, monkeypatch, options):
    with monkeypatch.context() as patch:  # as in 0.4.0
        patch.setattr(ColumnSpellings, "spelled", lambda self, names: list(names))
        load(cluster, "id,Amount\n1,5\n", "id,amount\n2,7\n", **options)
    with open("t/a.csv", "a") as file:
        file.write("3,1\n")
    run_import(cluster, "t", READERS["sql"], **options)
    assert column(cluster, 'SELECT COALESCE("Amount", "amount") FROM t') == [1, 5, 7]
    Path("t").rename("fresh")
    run_import(cluster, "fresh", READERS["sql"], **options)
    cluster.sql("CREATE TABLE v AS SELECT SUM(amount) AS total FROM fresh")
    assert column(cluster, "SELECT total FROM v") == [13]


def test_skipped_file_does_not_decide_the_spelling(cluster):
    with pytest.raises(ConnectorError, match="no key column"):
        load(cluster, "code,AMOUNT\n1,5\n", "id,amount\n2,7\n", is_one_run=True, key="id")
    assert columns(cluster) == {"id", "amount"}


def test_columns_that_one_file_has_both_stay_distinct(cluster):
    load(cluster, "id,q,Q\n1,1,100\n", "id,q\n2,2\n", "id,Q\n3,200\n", format="parquet")
    assert column(cluster, "SELECT SUM(q) * 1000 + SUM(Q) FROM t") == [3300]


def test_json_fields_stay_distinct(cluster):
    load(cluster, '{"q":1}\n', '{"Q":2}\n', format="json")
    assert column(cluster, "SELECT SUM(q) FROM t") == [1]


def test_transform_gets_the_names_of_the_file(cluster):
    cluster.create_topic("t", partitions=2)
    send_records(cluster, "t", csv_row({"amount": "integer"}, amount="5"))
    add_file("Amount\n7\n")
    seen = []
    with connectors.Worker(cluster) as worker:
        worker.source("in", connectors.files("t/", format="csv"), to="t", transform=seen.append)
        worker.run(stop_at_end=True)
    assert "Amount" in str(seen)
