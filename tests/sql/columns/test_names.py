"""Fields and declared columns take precedence over pseudo-columns, except in older stored queries."""

import pytest

from tests.sql.typed_records import both_ways, memory_cluster, rows, store_old_entry, stored, write


@pytest.fixture
def cluster():
    with memory_cluster() as cluster:
        yield cluster


@pytest.mark.parametrize("field", ["value", "Value", "VALUE", "key", "KEY", "headers"])
def test_field_replaces_pseudo_column(cluster, field):
    write(cluster, "t", ("a", f'{{"{field}":4}}'), ("b", f'{{"{field}":6}}'))
    for name in (field.lower(), field.upper()):
        assert both_ways(cluster, f"SELECT {name} + 1 AS n FROM t") == [(5,), (7,)]
    assert cluster.sql("SELECT * FROM t").columns == ("rowkey" if field.lower() == "key" else "key", field)
    assert both_ways(cluster, "SELECT rowkey AS k, rowvalue AS v FROM t") == [
        ("a", {field: 4}),
        ("b", {field: 6}),
    ]


def test_grouping_by_a_field_called_key_ignores_the_record_key(cluster):
    write(cluster, "t", ("a", '{"key":"x"}'), ("b", '{"key":"x"}'))
    assert both_ways(cluster, "SELECT key, COUNT(*) AS n FROM t GROUP BY key", "TABLE") == [("x", 2)]
    assert both_ways(cluster, "SELECT rowkey, COUNT(*) AS n FROM t GROUP BY rowkey", "TABLE") == [
        ("a", 1),
        ("b", 1),
    ]


def test_declared_columns_replace_pseudo_columns_in_any_case(cluster):
    cluster.sql("CREATE STREAM t (KEY INT KEY, Value INT, ROWOFFSET INT); INSERT INTO t VALUES (1, 2, 3)")
    assert both_ways(cluster, "SELECT key + value + rowoffset AS n, rowkey AS k FROM t") == [(6, "1")]
    assert rows(cluster, "SELECT value FROM t WHERE rowoffset = 3") == [(2,)]


def test_field_named_like_a_reserved_pseudo_column_gets_a_suffix(cluster):
    write(cluster, "t", ("a", '{"n":1,"rowkey":"b","rowoffset":7}'))
    assert cluster.sql("SELECT * FROM t").columns == ("key", "n", "rowkey_field", "rowoffset_field")
    assert both_ways(cluster, "SELECT rowkey AS k, rowoffset AS o, rowkey_field, n FROM t") == [
        ("a", 0, "b", 1)
    ]


@pytest.mark.parametrize("column", ["value", "VALUE"])
def test_column_hides_the_pseudo_column_of_a_joined_source(cluster, column):
    cluster.sql(f"""
        CREATE STREAM s (id INT KEY, {column} INT); CREATE TABLE t (id INT PRIMARY KEY, n INT);
        INSERT INTO t VALUES (1, 2); INSERT INTO s VALUES (1, 40);
    """)
    assert both_ways(cluster, "SELECT value + n AS x, t.value AS v FROM s JOIN t ON s.id = t.id") == [
        (42, {"n": 2})
    ]
    query = "SELECT SUM(value) AS value FROM t JOIN (SELECT * FROM s) AS q ON q.id = t.id GROUP BY n ORDER BY value"
    assert rows(cluster, query) == [(40,)]


def test_print_shows_the_record_itself(cluster):
    write(cluster, "t", ("a", '{"key":1,"value":2}'))
    (row,) = cluster.sql("PRINT t FROM BEGINNING LIMIT 1")
    assert (row.key, row.value) == ("a", {"key": 1, "value": 2})


def test_later_field_does_not_change_a_stored_query(cluster):
    write(cluster, "t", '{"n":1}')
    cluster.sql("CREATE STREAM copied AS SELECT value AS v FROM t")
    write(cluster, "t", '{"value":2}')
    cluster.sql("PAUSE ALL; RESUME ALL; CREATE OR REPLACE STREAM copied AS SELECT value AS v FROM t")
    write(cluster, "t", '{"value":3}')
    assert rows(cluster, "SELECT v FROM copied") == [({"n": 1},), ({"value": 2},), ({"value": 3},)]


def test_old_query_keeps_the_pseudo_column(cluster):
    write(cluster, "t", ("a", '{"value":2,"rowkey":"field"}'))
    query = "SELECT value AS v, rowkey AS k FROM t"
    found = {"t": {"value": "BIGINT", "rowkey": "STRING"}}
    store_old_entry(cluster, "old", "CREATE STREAM old (v ANY, k STRING)", query, found=found)
    assert rows(cluster, "SELECT v, k FROM old") == [({"value": 2, "rowkey": "field"}, "field")]
    assert rows(cluster, query) == [(2, "a")]


def test_old_query_keeps_its_column_of_doubles(cluster):
    cluster.sql("CREATE STREAM t (price DECIMAL(4, 2)); INSERT INTO t VALUES (2.50)")
    store_old_entry(cluster, "old", "CREATE STREAM old (x DOUBLE)", "SELECT price * 1.5 AS x FROM t")
    assert stored(cluster, "old") == [(None, '{"x":3.75}')]


def test_old_declaration_keeps_unquoted_json_keys(cluster):
    create = "CREATE TABLE old (k STRING PRIMARY KEY, n INT) WITH (key_format='JSON')"
    store_old_entry(cluster, "old", create)
    cluster.sql(create.replace("CREATE", "CREATE OR REPLACE"))
    cluster.sql("INSERT INTO old VALUES ('a', 1)")
    assert stored(cluster, "old") == [("a", '{"n":1}')]
