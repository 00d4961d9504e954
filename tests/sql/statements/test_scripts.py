"""Variables, type aliases, SET and ALTER."""

import pytest

import streamlog
from streamlog.errors import SqlError


@pytest.fixture
def sql():
    with streamlog.open(":memory:") as cluster:
        yield lambda text, *parameters: [tuple(row) for row in cluster.sql(text, *parameters)]


def test_variables_are_substituted_in_later_statements(sql):
    script = """
        DEFINE name = 'clicks'; DEFINE page = '/cart';
        CREATE STREAM ${name} (page STRING, ms INT);
        INSERT INTO ${NAME} VALUES ('${page}', ?), ('${other}', ?);
        SELECT page FROM ${name} WHERE ms > ?;
    """
    assert sql(script, 5, 6, 4) == [("/cart",), ("${other}",)]
    assert sql("UNDEFINE page; SHOW VARIABLES") == [("NAME", "clicks")]
    with pytest.raises(SqlError, match=r"line 2, column 10: the variable \$\{page\} is not defined"):
        sql("SELECT 1;\n  SELECT ${page}")


def test_type_aliases_are_stored_and_outlived_by_their_streams(tmp_path):
    with streamlog.open(tmp_path) as cluster:
        cluster.sql("CREATE TYPE money AS DECIMAL(6, 2); CREATE TYPE item AS STRUCT<price money>")
    with streamlog.open(tmp_path) as cluster:
        assert [tuple(row) for row in cluster.sql("SHOW TYPES")] == [
            ("money", "DECIMAL(6, 2)"),
            ("item", "STRUCT<price DECIMAL(6, 2)>"),
        ]
        cluster.sql("CREATE STREAM orders (n INT, items ARRAY<item>); INSERT INTO orders (n) VALUES (2)")
        cluster.sql(
            "SELECT ?; CREATE STREAM totals AS SELECT CAST(n * ? AS Money) AS total FROM orders", 0, 3
        )
        cluster.sql("DROP TYPE money; DROP TYPE item; DROP TYPE IF EXISTS item")
    with streamlog.open(tmp_path) as cluster:
        assert str(cluster.sql("SELECT total FROM totals")[0][0]) == "6.00"
        assert [row[0] for row in cluster.sql("SHOW STREAMS")] == ["orders", "totals"]
        assert not list(cluster.sql("SHOW TYPES"))


def test_alter_adds_columns_and_leaves_queries_unchanged(sql):
    sql("CREATE STREAM clicks (id STRING KEY, price DECIMAL(4, 2)) WITH (partitions=1)")
    sql("CREATE STREAM copy AS SELECT * FROM clicks; INSERT INTO clicks VALUES ('a', 1)")
    sql("CREATE TYPE tags AS ARRAY<STRING>; ALTER STREAM clicks ADD COLUMN ms INT, ADD `my tags` tags")
    sql("INSERT INTO clicks VALUES ('b', 2, 7, ARRAY['x'])")
    assert sql("SELECT * FROM clicks") == [("a", 1, None, None), ("b", 2, 7, ["x"])]
    assert sql("SELECT * FROM copy") == [("a", 1), ("b", 2)]


def test_set_accepts_the_existing_behavior(sql):
    assert sql("SET 'auto.offset.reset' = 'earliest'; UNSET 'auto.offset.reset'; SELECT 1") == [(1,)]


@pytest.mark.parametrize(
    ("statement", "message"),
    [
        ("SET 'auto.offset.reset' = 'latest'", "always 'earliest'"),
        ("SET 'commit.interval.ms' = '1'", "is not supported"),
        ("UNDEFINE x", "there is no variable"),
        ("CREATE TYPE int AS STRING", "built-in type"),
        ("CREATE TYPE a AS ARRAY<a>", "type"),
        ("CREATE TYPE a AS INT; CREATE TYPE A AS STRING", "already exists"),
        ("DROP TYPE a", "there is no type"),
        ("ALTER TABLE t ADD x INT", "use ALTER STREAM"),
        ("ALTER STREAM t ADD N INT", "twice|duplicate|more than once"),
        ("CREATE STREAM u AS SELECT n FROM t; ALTER STREAM u ADD x INT", "come from its query"),
        ("CREATE SOURCE CONNECTOR c WITH ('a'='b')", "streamlog connect"),
    ],
)
def test_invalid_statement(sql, statement, message):
    sql("CREATE STREAM t (n INT)")
    with pytest.raises(SqlError, match=message):
        sql(statement)
