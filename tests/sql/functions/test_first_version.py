"""Queries that were stored with the first version of the rules keep their keys and column types."""

import pytest

from tests.sql.typed_records import memory_cluster, rows, store_old_entry, stored, write


@pytest.fixture
def cluster():
    with memory_cluster() as cluster:
        cluster.sql("CREATE STREAM t (price DECIMAL(6, 2), n INT); INSERT INTO t VALUES (7.95, 3)")
        yield cluster


@pytest.mark.parametrize(
    ("expression", "type", "key"),
    [
        ("price / 3", "DECIMAL(17, 13)", "2.65"),
        ("ABS(price / 7)", "DECIMAL(17, 13)", "1.135714285714285714285714286"),
        ("ROUND(n, 1)", "INTEGER", "3.0"),
        ("ROUND(n, 0)", "INTEGER", "3"),
    ],
)
def test_group_keys_keep_their_spelling(cluster, expression, type, key):
    query = f"SELECT {expression} AS k, COUNT(*) AS c FROM t GROUP BY {expression}"
    store_old_entry(cluster, "old", f"CREATE TABLE old (k {type} PRIMARY KEY, c BIGINT)", query)
    assert stored(cluster, "old") == [(key, '{"c":1}')]


def test_query_can_be_replaced_by_itself(cluster):
    query = (
        "SELECT ROUND(price, 1) AS a, CEIL(price) AS b, MOD(price, 2) AS c, AS_MAP(ARRAY['n'], ARRAY[n]) AS d, "
        "ENTRIES(MAP('n' := n), TRUE) AS e FROM t"
    )
    columns = "a DECIMAL(6, 2), b DECIMAL(6, 2), c DECIMAL(6, 2), d MAP<STRING, ANY>, e ARRAY<ANY>"
    store_old_entry(cluster, "old", f"CREATE STREAM old ({columns})", query)
    cluster.sql(f"CREATE OR REPLACE STREAM old AS {query}")
    assert rows(cluster, "SELECT a, b, d FROM old") == [(8, 8, {"n": 3})]


def test_rounded_average_of_decimals_is_written_as_a_number(cluster):
    cluster.sql("CREATE TABLE means AS SELECT n, ROUND(AVG(price), 2) AS mean FROM t GROUP BY n")
    assert stored(cluster, "means") == [("3", '{"mean":7.95}')]


def test_new_queries_spell_quotients_and_rounded_fields_as_before(cluster):
    assert str(rows(cluster, "SELECT price / 3 FROM t")[0][0]) == "2.65"
    write(cluster, "u", '{"x":1.25}', '{"x":2}')
    assert repr(rows(cluster, "SELECT ROUND(x, 1) FROM u")) == "[(1.3,), (2.0,)]"


@pytest.mark.parametrize(
    ("value", "places", "expected"),
    [
        (1.15 * 0.1, ", 2", 0.12),
        (-0.11500000000000002, ", 2", -0.12),  # a half rounds away from zero
        (1.005 * 100, "", 101),
        (0.114999999999, ", 2", 0.11),
        (1234567890123.446, ", 1", 1234567890123.4),
        (1.15 * 0.1, ", 17", 1.15 * 0.1),
        (1.15 * 0.1, ", NULL", None),
    ],
)
def test_new_queries_round_a_double_next_to_a_half_as_that_half(cluster, value, places, expected):
    assert list(cluster.sql(f"SELECT ROUND(?{places}) FROM t", value)) == [(expected,)]
