"""The DB-API module follows PEP 249, and works with pandas."""

from datetime import datetime

import pytest

import streamlog
from streamlog import dbapi

QUOTES = "'); DROP STREAM clicks; -- ?"


@pytest.fixture
def connection():
    with dbapi.connect(":memory:") as connection:
        cursor = connection.cursor()
        cursor.execute("CREATE STREAM clicks (page STRING, ms INT, price DECIMAL(6, 2)) WITH (partitions=2)")
        cursor.executemany("INSERT INTO clicks (page, ms) VALUES (?, ?)", [("/", 1), (QUOTES, 2), (None, 3)])
        assert cursor.description is None
        connection.commit()
        yield connection


def test_cursor_describes_and_fetches_rows(connection):
    cursor = connection.cursor().execute("SELECT * FROM clicks ORDER BY ms")
    assert cursor.description[2] == ("price", "DECIMAL", None, None, 6, 2, None)
    assert [column[1] for column in cursor.description] == [dbapi.STRING, dbapi.NUMBER, dbapi.NUMBER]
    assert cursor.description[0][1] != dbapi.NUMBER and cursor.rowcount == 3
    assert cursor.fetchone() == ("/", 1, None)
    assert cursor.fetchmany() == [(QUOTES, 2, None)]
    assert list(cursor) == [(None, 3, None)]
    assert (cursor.fetchone(), cursor.fetchall()) == (None, [])


@pytest.mark.filterwarnings("ignore:pandas only supports")
def test_pandas_reads_a_query_with_numpy_parameters(connection):
    pandas, numpy = pytest.importorskip("pandas"), pytest.importorskip("numpy")
    query = "SELECT ms + ? AS n, ? AS time FROM clicks WHERE page = ?"
    frame = pandas.read_sql(
        query, connection, params=[numpy.int64(5), numpy.datetime64("2026-01-05", "ns"), QUOTES]
    )
    assert frame.to_dict("records") == [{"n": 7, "time": datetime(2026, 1, 5)}]


@pytest.mark.parametrize(
    ("statement", "parameters", "error"),
    [
        ("SELECT missing FROM clicks", (), dbapi.ProgrammingError),
        ("SELECT 'unclosed", (), dbapi.ProgrammingError),
        ("SELECT ?, '?'", (1, 2), dbapi.ProgrammingError),
        ("SELECT ?", "a", dbapi.ProgrammingError),
        ("SELECT ?", {"a": 1}, dbapi.ProgrammingError),
        ("SELECT * FROM clicks EMIT CHANGES", (), dbapi.NotSupportedError),
    ],
)
def test_failed_statement_leaves_no_result(connection, statement, parameters, error):
    cursor = connection.cursor().execute("SELECT 1")
    with pytest.raises(error):
        cursor.execute(statement, parameters)
    with pytest.raises(dbapi.ProgrammingError, match="no result"):
        cursor.fetchall()


def test_rollback_does_not_pretend_to_undo(connection):
    connection.cursor().execute("SELECT * FROM clicks;")
    connection.rollback()
    connection.cursor().execute("INSERT INTO clicks (ms) VALUES (4); SELECT 1")
    with pytest.raises(dbapi.NotSupportedError):
        connection.rollback()


def test_result_warnings_are_python_warnings(connection):
    with pytest.warns(dbapi.Warning, match="2 values became NULL"):
        connection.cursor().execute("SELECT SQRT(1 - ms) FROM clicks")


def test_connection_closes_only_the_cluster_that_it_opened(tmp_path):
    with dbapi.connect(tmp_path / "data") as connection:
        cursor = connection.cursor().execute("CREATE STREAM t (n INT); INSERT INTO t VALUES (1)")
    with pytest.raises(dbapi.InterfaceError):
        cursor.execute("SELECT 1")
    with streamlog.open(tmp_path / "data") as cluster:
        dbapi.connect(cluster).close()
        assert list(cluster.sql("SELECT n FROM t")) == [(1,)]
    with pytest.raises(dbapi.OperationalError, match="sync"):
        dbapi.connect(tmp_path / "data", sync="sometimes")


def polars_for(text):
    """Import polars for a type or an expression. Older versions take STRUCT for a string type, and fail."""
    return pytest.importorskip("polars", minversion="2.2" if "STRUCT" in text else None)


@pytest.mark.parametrize("other", ["ms", "STRUCT(n := ms)"])
def test_polars_reads_wide_decimals_and_structs(connection, other):
    polars = polars_for(other)
    wide = "CAST(ms AS DECIMAL)"
    columns = f"{wide} + 1 AS a, {wide} * {wide} AS b, {wide} / {wide} AS c, {other} AS d"
    query = f"SELECT {columns}, CAST(ms / 8.0 AS ANY_DECIMAL) AS e FROM clicks ORDER BY ms"
    assert polars.read_database(query, connection).rows() == connection.cursor().execute(query).fetchall()


@pytest.mark.parametrize(
    ("first", "last", "code"),
    [(1, 2.5, "DOUBLE"), (None, "x", "STRING"), ({"x": 1}, {"x": 2}, "STRUCT<x ANY>"), (None, 1, "BIGINT")],
)
def test_undeclared_column_is_described_by_its_values(first, last, code):
    values = [first] * 1100 + [last]
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("t", partitions=2)
        with cluster.producer(value_serializer="json") as producer:
            for value in values:
                producer.send("t", {"v": value}, partition=0)
        connection = dbapi.connect(cluster)
        assert connection.cursor().execute("SELECT v FROM t").description[0][1] == code
        frame = polars_for(code).read_database("SELECT v FROM t", connection)
        assert frame["v"].to_list() == values


def test_executemany_counts_its_rows_and_writes_none_if_one_is_invalid(connection):
    cursor, insert = connection.cursor(), "INSERT INTO clicks (ms) VALUES (?), (0)"
    assert cursor.execute(insert, [4]).rowcount == 2
    assert cursor.executemany(insert, ([n] for n in range(3))).rowcount == 6
    assert cursor.executemany(insert, []).rowcount == 0
    for invalid in (["many"], [1, 2]):
        with pytest.raises(dbapi.ProgrammingError, match=r"'many'|expected 1 param"):
            cursor.executemany(insert, [[5], invalid])
    assert cursor.execute("SELECT COUNT(*) FROM clicks").fetchall() == [(11,)]


def test_missing_values_of_pandas_are_null(connection):
    cursor = connection.cursor().execute("INSERT INTO clicks VALUES (?, ?, ?)", [float("nan")] * 3)
    with pytest.raises(dbapi.ProgrammingError, match="no results to fetch"):  # JupySQL relies on these words.
        cursor.fetchmany(2)
    assert cursor.execute("SELECT * FROM clicks WHERE ms IS NULL").fetchall() == [(None, None, None)]
