"""Options, keys, queries and sinks of a topic with several files. `tests/laws/test_instalments.py` has the matrix."""

from datetime import date
from pathlib import Path

import pytest

from streamlog import connectors
from streamlog.errors import SqlError
from streamlog.files.column_types import types_of
from tests.connectors.databases.helpers import csv_row, run, send_records
from tests.laws.instalments import READERS, Sql, run_import, write_rows
from tests.support import waiting

SINKS = pytest.mark.parametrize("reader", [READERS["sqlite"], READERS["parquet"]], ids=["sqlite", "parquet"])


@pytest.fixture(autouse=True)
def _in_tmp_path(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def add_file(cells):
    day = len(list(Path().glob("t/*")))
    write_rows(Path(f"t/day-{day}.csv"), enumerate(cells, day * 1_000_000))


def import_days(cluster, *days, reader=READERS["sql"], **options):
    """Import each list of cells as a file, and return the reader's values."""
    for cells in days:
        add_file(cells)
        run_import(cluster, "t", reader, **options)
    return [value for _, value in sorted(reader.read(cluster, "t").items())]


@pytest.mark.parametrize(
    ("days", "expected"),
    [
        ([["1.5"], ["2,5", "none yet", "3,5"]], [1.5, 2.5, "none yet", 3.5]),
        (
            [["25/03/2026"], ["01/02/2026"], ["03/26/2026"]],
            [date(2026, 3, 25), date(2026, 2, 1), date(2026, 3, 26)],
        ),
        ([["1.5"], ["9007199254740993"]], [1.5, 9007199254740993]),
        ([["5%"], ["7%", "0"]], [0.05, 0.07, 0]),
    ],
)
def test_file_has_its_own_spelling(cluster, days, expected):
    assert import_days(cluster, *days) == expected


def test_stray_percentage_is_the_only_misfit(cluster):
    import_days(cluster, ["5"], ["7", "12", "3%"])
    assert sum("x" in types_of(record.headers).types for record in cluster.topic("t").read()) == 3


def test_types_option_takes_precedence(cluster):
    import_days(cluster, ["pending"])
    assert import_days(cluster, ["2", "3"], types={"x": "double"}) == ["pending", 2, 3]
    assert import_days(cluster, ["NULL"], types={"x": "string"})[-1] == "NULL"


def test_replaced_table_takes_its_types_from_all_its_files_and_no_others(cluster):
    assert import_days(cluster, ["A7"], replace=True) == ["A7"]
    Path("t/day-0.csv").unlink()
    add_file(["NULL"])
    assert import_days(cluster, ["9.5"], replace=True) == [None, 9.5]


def test_unmarked_text_stays_text(cluster):
    cluster.create_topic("t", partitions=2, retention_ms=-1)
    send_records(cluster, "t", csv_row({"id": "integer"}, id="-1", x="NO"))
    assert import_days(cluster, ["YES", "NO"]) == ["NO", "YES", "NO"]


def test_text_file_of_an_earlier_release_does_not_end_the_type(cluster):
    cluster.create_topic("t", partitions=2, retention_ms=-1)
    with cluster.producer() as producer:
        for row in (
            csv_row({"id": "integer", "x": "integer"}, id="-2", x="1"),
            csv_row({"id": "integer"}, id="-1", x="unread"),
        ):
            producer.send("t", row.value, headers=row.headers, partition=0)
    assert import_days(cluster, ["2", "NULL"]) == [1, "unread", 2, None]


@pytest.mark.parametrize(("first", "later"), [(["1"], ["NA"]), (["1.5"], ["2.50", "x"]), (["YES"], ["NO"])])
def test_keys_are_those_of_the_file_alone(cluster, first, later):
    import_days(cluster, first, later, key="x")
    assert {record.key.decode() for record in cluster.topic("t").read()} >= set(later)


def test_excluded_column_leaves_no_mark(cluster):
    add_file(["secret"])
    run_import(cluster, "t", Sql(), exclude="x")
    [record] = cluster.topic("t").read()
    assert not types_of(record.headers).marks


@pytest.mark.parametrize(
    ("first", "last", "expected"), [("NO", "YES", ["NO", "YES"]), ("YES", "MAYBE", [True, "MAYBE"])]
)
def test_sample_decides_for_the_rest_of_a_large_file(cluster, first, last, expected):
    Path("t").mkdir()
    rows = [f"{number},{cell},{'z' * 600}\n" for number, cell in enumerate([first] * 2000 + [last])]
    Path("t/large.csv").write_text("id,x,note\n" + "".join(rows))
    cluster.create_topic("t")  # with one partition, SQL's sample is the start of the file
    with connectors.Worker(cluster) as worker:
        worker.source("in", connectors.files("t/", format="csv"), to="t")
        worker.run(stop_at_end=True)
    values = Sql().read(cluster, "t")
    assert [values[0], values[2000]] == expected


@pytest.mark.parametrize(
    ("days", "query", "expected"),
    [
        ([["4"], ["YES", "NO"]], "SELECT COUNT(*) FROM t WHERE x = 4", 1),
        ([["pending"], ["4", "5"]], "SELECT SUM(TRY_CAST(x AS INT)) FROM t", 9),
        ([["4"], ["5", "unread"]], "SELECT SUM(TRY_CAST(x AS INT)) FROM t", 9),
        ([["4"], ["unread", "5"]], "SELECT COUNT(*) FROM t WHERE x = 'unread'", 1),
        ([["4"], ["unread", "5"]], "SELECT COUNT(*) FROM t WHERE x <> 'unread'", 2),
        ([["NO"], ["YES", "NO"]], "SELECT COUNT(*) FROM t WHERE x = 'NO'", 2),
        ([["YES", "NO"], ["NO"]], "SELECT MAX(UPPER(x)) FROM t", "YES"),
        ([["NULL", "NULL"], ["4"]], "SELECT SUM(CAST(NULLIF(x, 'NULL') AS INT)) FROM t", 4),
        ([["NULL", "NULL"], ["4"]], "SELECT COUNT(*) FROM t WHERE x <> 'NULL'", 1),
        ([["25/03/2026"], ["01/02/2026"]], "SELECT COUNT(*) FROM t WHERE x = '01/02/2026'", 1),
        (
            [["25/03/2026"], ["01/02/2026"]],
            "SELECT MIN(PARSE_DATE(x, 'dd/MM/yyyy')) FROM t",
            date(2026, 2, 1),
        ),
    ],
)
def test_query_may_use_either_type_of_a_column(cluster, days, query, expected):
    import_days(cluster, *days)
    assert cluster.sql(query)[0][0] == expected


def test_query_that_fits_neither_type_fails(cluster):
    import_days(cluster, ["A7", "B8"], ["120"])
    with pytest.raises(SqlError, match="STRING"):
        cluster.sql("SELECT SUM(x) FROM t")


@pytest.mark.parametrize("declaration", [None, "CREATE STREAM t (id BIGINT, x DATE)"])
def test_persistent_query_gets_decided_cells(cluster, declaration):
    import_days(cluster, ["25/03/2026"], ["01/02/2026"])
    if declaration:
        cluster.sql(declaration)
    cluster.sql("CREATE STREAM days AS SELECT id, x FROM t")
    assert sorted(Sql().read(cluster, "days").values()) == [date(2026, 2, 1), date(2026, 3, 25)]


@pytest.mark.parametrize(
    ("days", "expected"), [([["NULL"], ["2,5"]], [None, 2.5]), ([["NA", "x"], ["2,5"]], ["NA", "x", "2,5"])]
)
def test_copy_by_a_persistent_query_is_equal(cluster, days, expected):
    import_days(cluster, *days)
    cluster.sql("CREATE STREAM copied AS SELECT * FROM t")
    assert [row.x for row in cluster.sql("SELECT x FROM copied ORDER BY id")] == expected


def test_typed_table_of_the_user_gets_the_numbers_of_a_text_column(cluster):
    reader = READERS["sqlite"]
    import_days(cluster, ["pending"])
    add_file(["2,5"])
    run_import(cluster, "t", Sql())
    run(reader.url, "CREATE TABLE t (id INTEGER, x REAL)")
    with connectors.Worker(cluster) as worker:
        worker.sink("out", reader.sink("t"), "t", errors_tolerance="all")
        worker.run(stop_at_end=True)
    assert run(reader.url, "SELECT x FROM t") == [(2.5,)]


@SINKS
def test_sink_that_cannot_restore_cells_keeps_their_values(cluster, reader, caplog):
    import_days(cluster, ["4.50"], reader=reader)
    for partition in cluster.topic("t"):
        partition.delete_records(partition.high_watermark)
    assert import_days(cluster, ["4.50", "007"], reader=reader) == ["4.5", "4.50", "007"]
    assert "if the topic still has them" in caplog.text
    Path("t").rename("again")
    run_import(cluster, "again", reader)
    assert sorted(reader.read(cluster, "again").values()) == ["007", "4.50", "4.50"]


@SINKS
def test_sink_restores_the_cells_of_its_current_run(cluster, reader, caplog):
    import_days(cluster, ["4.50", "NA"])
    sink = reader.sink("t")
    sink.batch_limits = None
    with connectors.Worker(cluster) as worker:
        worker.sink("out", sink, "t")
        waiting.until(lambda: worker.status()[0].records == 2)
        import_days(cluster, ["007"])
        worker.run(stop_at_end=True)
    assert sorted(reader.read(cluster, "t").values()) == ["007", "4.50", "NA"]


def test_restoring_keeps_the_changes_of_other_programs(cluster):
    reader = READERS["sqlite"]
    import_days(cluster, ["4.50", "5.50"], reader=reader)
    run(reader.url, "UPDATE t SET x = 6.5 WHERE id = 1")
    assert import_days(cluster, ["007"], reader=reader) == ["4.50", "6.5", "007"]


@pytest.mark.parametrize("cell", ["14:30", "2026-03-01", "2026-03-01T10:00:00Z"])
def test_times_keep_their_form_next_to_a_remark_in_sqlite(cluster, cell):
    first, second, remark = import_days(cluster, [cell], [cell, "soon"], reader=READERS["sqlite"])
    assert (first, remark) == (second, "soon")
