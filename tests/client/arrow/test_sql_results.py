"""SQL results have their declared types in Arrow, DuckDB, polars and pandas."""

from collections.abc import Sequence
from decimal import Decimal

import pytest

from streamlog.errors import UnsupportedOperationError
from tests.sql.typed_records import memory_cluster, write

arrow = pytest.importorskip("pyarrow")

COLUMNS = {
    "i INT": ("1", "int32"),
    "b BIGINT": ("2", "int64"),
    "x DOUBLE": ("3", "double"),
    "d DECIMAL(6, 2)": ("4.5", "decimal128(6, 2)"),
    "s STRING": ("'a'", "string"),
    "y BYTES": ("TO_BYTES('a', 'utf8')", "binary"),
    "f BOOLEAN": ("TRUE", "bool"),
    "day DATE": ("'2026-01-01'", "date32[day]"),
    "at TIME": ("'10:00:00'", "time64[us]"),
    "ts TIMESTAMP": ("'2026-01-01 10:00:00'", "timestamp[us]"),
    "a ARRAY<INT>": ("ARRAY[1]", "list<item: int32>"),
    "m MAP<STRING, DOUBLE>": ("MAP('a' := 1)", "map<string, double>"),
    "r STRUCT<u INT, v STRING>": ("STRUCT(u := 1)", "struct<u: int32, v: string>"),
}


@pytest.fixture(scope="module")
def cluster():
    with memory_cluster() as cluster:
        cluster.sql(f"""
            CREATE STREAM t ({", ".join(COLUMNS)}) WITH (partitions=2);
            INSERT INTO t VALUES ({", ".join(value for value, _ in COLUMNS.values())});
            INSERT INTO t (i) VALUES (2);
        """)
        yield cluster


def types_of(rows):
    return list(map(str, arrow.table(rows).schema.types))


@pytest.mark.parametrize("lowest", [1, 2, 3], ids=["values", "nulls", "empty"])
def test_columns_have_their_declared_types(cluster, lowest):
    rows = cluster.sql("SELECT * FROM t WHERE i >= ?", lowest)
    assert types_of(rows) == types_of(rows[:0]) == [type for _, type in COLUMNS.values()]
    query = "SELECT SUM(i * 4000000), AVG(d), (SELECT MAX(b) FROM t WHERE i >= ?) FROM t WHERE i >= ?"
    assert types_of(cluster.sql(query, lowest, lowest)) == ["int64", "double", "int64"]


@pytest.mark.parametrize("lowest", [1, 3])
def test_duckdb_and_polars_read_a_result(cluster, lowest):
    duckdb, polars = pytest.importorskip("duckdb"), pytest.importorskip("polars")
    rows = cluster.sql("SELECT * FROM t WHERE i >= ?", lowest)
    with duckdb.connect() as duck:
        assert duck.sql("SELECT * FROM rows").fetchall() == list(map(tuple, rows))
    frame = polars.from_dataframe(rows)
    assert frame.drop("m").rows() == [tuple(row)[:11] + tuple(row)[12:] for row in rows]
    assert frame.schema["d"] == polars.Decimal(6, 2)


def test_polars_constructor_reads_a_result(cluster):
    polars = pytest.importorskip("polars")
    rows = cluster.sql("SELECT * FROM t ORDER BY i DESC")
    frame, expected = polars.DataFrame(rows), polars.from_dataframe(rows)
    assert frame.schema == expected.schema and frame.rows() == expected.rows()
    assert isinstance(rows, Sequence)
    rows = cluster.sql("SELECT i, s FROM t ORDER BY i")
    assert polars.DataFrame(list(rows)).to_dicts() == [{"i": 1, "s": "a"}, {"i": 2, "s": None}]
    assert polars.DataFrame(rows, schema=["n", "t"], orient="row").to_dicts()[0] == {"n": 1, "t": "a"}


def test_arrow_method_keeps_the_types_of_the_values(cluster):
    for query in (
        "SELECT * FROM t WHERE i = 1",
        "SELECT AVG(d) AS mean, ARRAY[MAP('a' := MAX(i))] AS maps FROM t",
    ):
        rows = cluster.sql(query)
        assert rows.arrow().to_pylist() == [row._asdict() for row in rows]
    full, empty = (cluster.sql("SELECT i, d, a, r FROM t WHERE i = ?", i).arrow() for i in (1, 3))
    assert full.schema == empty.schema
    assert list(map(str, full.schema.types)) == [
        "int64", "decimal128(6, 2)", "list<item: int64>", "struct<u: int64, v: string>",
    ]  # fmt: skip


def test_empty_data_frame_has_the_dtypes_of_a_full_one(cluster):
    pytest.importorskip("pandas")
    full, empty = (cluster.sql("SELECT * FROM t WHERE i = ?", i).df() for i in (1, 3))
    assert empty.empty and list(empty.dtypes) == list(full.dtypes)


def test_values_beyond_the_inferred_type_are_kept(cluster):
    write(
        cluster,
        "u",
        '{"mixed":1,"big":1,"o":{"a":1}}',
        '{"mixed":"x","big":99999999999999999999,"o":{"b":2}}',
    )
    with pytest.warns(UserWarning, match="has become text"):
        table = cluster.sql("SELECT * FROM u").arrow()
    assert table.to_pydict() == {
        "mixed": ["1", "x"],
        "big": [1, 99999999999999999999],
        "o": [{"a": 1, "b": None}, {"a": None, "b": 2}],
    }
    write(cluster, "late", *['{"n":1}'] * 1_100, '{"n":1.5}')
    assert cluster.sql("SELECT n FROM late").arrow()["n"][-1].as_py() == 1.5


def test_push_query_is_not_exported_as_empty(cluster):
    with pytest.raises(UnsupportedOperationError, match="push query"):
        arrow.table(cluster.sql("SELECT i FROM t EMIT CHANGES"))


def test_averages_of_decimals_are_never_decimal256(cluster):
    cluster.sql("""
        CREATE STREAM m (k INT, price DECIMAL(12, 2)) WITH (partitions=2);
        INSERT INTO m VALUES (1, 1000000000.00), (2, 0.01), (2, 0.00), (2, 0.00)
    """)
    rows = cluster.sql("SELECT AVG(price), ARRAY[AVG(price)], STRUCT(a := AVG(price)) FROM m GROUP BY k")
    for table in (rows.arrow(), pytest.importorskip("pyarrow").table(rows)):
        assert list(map(str, table.schema.types)) == ["double", "list<item: double>", "struct<a: double>"]


@pytest.mark.parametrize("first", [[], ["9.50"]])
def test_results_with_decimals_of_a_class_combine_in_one_dataset(streamlog_cluster, tmp_path, first):
    parquet = pytest.importorskip("pyarrow.parquet")
    sales = streamlog_cluster.declare_topic("sales", key=int, value=Decimal, partitions=2)
    for day, amounts in enumerate([first, ["1234.56"]]):
        for amount in amounts:
            sales.write(Decimal(amount), key=day)
        rows = streamlog_cluster.sql("SELECT SUM(value) AS total FROM sales WHERE key = ? GROUP BY key", day)
        parquet.write_table(arrow.table(rows), tmp_path / f"{day}.parquet")
    assert parquet.read_table(tmp_path)["total"].to_pylist() == [*map(Decimal, first), Decimal("1234.56")]
