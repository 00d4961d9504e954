"""Records that contradict the inferred columns give the right result or an error."""

import json

import pytest

from streamlog.errors import SqlError
from streamlog.files.column_types import HEADER
from streamlog.sql.columns import topic_source
from tests.sql.typed_records import memory_cluster, rows, write

SAMPLE = 5


@pytest.fixture
def cluster(monkeypatch):
    monkeypatch.setattr(topic_source, "SAMPLE_RECORDS", SAMPLE)
    with memory_cluster() as cluster:
        yield cluster


def write_cells(cluster, type, *cells):
    types = json.dumps({"x": type}).encode()
    write(cluster, "t", *(json.dumps({"x": cell}) for cell in cells), headers=[(HEADER, types)])


@pytest.mark.parametrize("field", ["value", "key", "headers", "Key"])
@pytest.mark.parametrize("count", [1, SAMPLE], ids=["in the sample", "after the sample"])
def test_field_replaces_a_pseudo_column_wherever_it_first_occurs(cluster, field, count):
    write(cluster, "t", *[("k", '{"n":1}')] * count, ("k", json.dumps({"n": 2, field: 5})))
    for number, (query, expected) in enumerate(
        [
            (f"SELECT n FROM t WHERE {field} IS NOT NULL", 2),
            (f"SELECT n FROM t WHERE {field} = 5", 2),
            (f"SELECT {field} + 1 AS n FROM t WHERE {field} > 0", 6),
        ]
    ):
        cluster.sql(f"CREATE STREAM kept{number} AS {query}")
        assert rows(cluster, query) == rows(cluster, f"SELECT n FROM kept{number}") == [(expected,)]


def test_nested_field_or_string_is_not_a_hidden_field(cluster):
    write(cluster, "t", *['{"n":1}'] * SAMPLE, '{"n":{"key":1,"value":2}}', '{"n":"key"}', "key")
    assert not cluster.sql("SELECT key, COUNT(*) FROM t GROUP BY key").warnings


@pytest.mark.parametrize("count", [2, SAMPLE], ids=["in the sample", "after the sample"])
def test_string_among_numbers_is_named(cluster, count):
    write_cells(cluster, "integer", "9", *["10"] * (count - 1))
    write_cells(cluster, "string", "approx. 12")
    for query in (
        "MAX(x) FROM t",
        "COUNT(*) FROM t WHERE x < 10",
        "COUNT(*) FROM t WHERE x < '10'",
        "ROUND(x) FROM t",
    ):
        with pytest.raises(SqlError, match=f"'approx. 12' at offset {count} .* TRY_CAST"):
            cluster.sql(f"SELECT {query}")
    assert rows(cluster, "SELECT MAX(TRY_CAST(x AS INT)), COUNT(x) FROM t") == [(10, count + 1)]
    cluster.sql("CREATE TABLE totals AS SELECT SUM(x) AS total FROM t")
    assert rows(cluster, "SELECT total FROM totals") == [(10 * count - 1,)]
    assert len(list(cluster.topic("totals-dead-letters").read())) == 1


@pytest.mark.parametrize("query", ["MIN(x) FROM t", "x FROM t WHERE x > '2026-01-01'", "YEAR(x) FROM t"])
def test_string_among_dates_is_named(cluster, query):
    write_cells(cluster, "date", "2026-01-05", "2026-01-06")
    write_cells(cluster, "string", "soon")
    with pytest.raises(SqlError, match="'soon' at offset 2"):
        cluster.sql(f"SELECT {query}")


@pytest.mark.parametrize("count", [2, SAMPLE], ids=["in the sample", "after the sample"])
def test_code_with_a_leading_zero_is_found_among_integers(cluster, count):
    write_cells(cluster, "integer", *["2134"] * count)
    write_cells(cluster, "string", "02134")
    assert rows(cluster, "SELECT x FROM t WHERE x = '02134'") == [("02134",)]


def test_column_is_a_string_if_files_disagree(cluster):
    write_cells(cluster, "integer", "10001", "94105")
    write_cells(cluster, "string", "10001")
    assert rows(cluster, "SELECT x, COUNT(*) FROM t GROUP BY x ORDER BY x") == [("10001", 2), ("94105", 1)]
