"""Records that contradict the inferred columns give the right result or a warning."""

from __future__ import annotations

import json

import pytest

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
def test_late_field_that_a_pseudo_column_hides_gets_a_warning(cluster, field):
    write(cluster, "t", *['{"n":1}'] * SAMPLE, json.dumps({"n": 2, field: 5}))
    result = cluster.sql(f"SELECT n FROM t WHERE {field} IS NOT NULL")
    [warning] = result.warnings
    assert (warning.offset, f"rowvalue['{field}']" in warning.message) == (SAMPLE, True)
    result = cluster.sql(f"SELECT n FROM t WHERE rowvalue['{field}'] = 5")
    assert ([row.n for row in result], list(result.warnings)) == ([2], [])


def test_nested_field_or_string_is_not_a_hidden_field(cluster):
    write(cluster, "t", *['{"n":1}'] * SAMPLE, '{"n":{"key":1,"value":2}}', '{"n":"key"}', "key")
    assert not cluster.sql("SELECT key, COUNT(*) FROM t GROUP BY key").warnings


@pytest.mark.parametrize("count", [2, SAMPLE], ids=["in the sample", "after the sample"])
def test_string_among_numbers_is_named(cluster, count):
    write_cells(cluster, "integer", "9", *["10"] * (count - 1))
    write_cells(cluster, "string", "approx. 12")
    for query, expected in [("MAX(x) FROM t", 10), ("COUNT(*) FROM t WHERE x < 10", 1)]:
        result = cluster.sql(f"SELECT {query}")
        assert list(map(tuple, result)) == [(expected,)]
        assert result.warnings[0].offset == count
        assert all(part in result.warnings[0].message for part in ("column x", "'approx. 12'", "TRY_CAST"))


@pytest.mark.parametrize("count", [2, SAMPLE], ids=["in the sample", "after the sample"])
def test_code_with_a_leading_zero_is_found_among_integers(cluster, count):
    write_cells(cluster, "integer", *["2134"] * count)
    write_cells(cluster, "string", "02134")
    assert rows(cluster, "SELECT x FROM t WHERE x = '02134'") == [("02134",)]


def test_column_is_a_string_if_files_disagree(cluster):
    write_cells(cluster, "integer", "10001", "94105")
    write_cells(cluster, "string", "10001")
    assert rows(cluster, "SELECT x, COUNT(*) FROM t GROUP BY x ORDER BY x") == [("10001", 2), ("94105", 1)]
