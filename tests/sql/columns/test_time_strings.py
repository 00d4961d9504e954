"""Strings are compared as times with a constant date or timestamp."""

import json

import pytest

from tests.sql.typed_records import both_ways, memory_cluster, rows, spread, store_old_entry

TIMES = [
    *("2024-01-01T10:30:00Z", "2024-01-01 10:30:00", "2024-01-01T10:30:00.000Z", "2024-01-01T10:30:00.25Z"),
    *(
        "2024-01-01T12:30:00+02:00",
        "2023-12-31T23:30:00-1100",
        "2024-01-02T00:30:00+01:00",
        "2024-01-01T09:00",
    ),
    *("2024-01-01", "2024-01-01T00:00:00Z", "2024-01-02T00:00:00+00:00", None),
]
CONDITIONS = [
    *(f"t {sign} $" for sign in ("=", "<>", "<", "<=", ">", ">=", "IS DISTINCT FROM")),
    *("$ < t", "t BETWEEN $ AND '2024-01-01 12:00:00'", "t NOT IN ($, '2024-01-02')", "t IN ($, NULL)"),
    "CASE t WHEN $ THEN TRUE END",
]


def select(constant):
    tests = (f"{test.replace('$', constant)} AS c{number}" for number, test in enumerate(CONDITIONS))
    return f"SELECT id, {', '.join(tests)} FROM events"


@pytest.fixture
def cluster():
    with memory_cluster() as cluster:
        spread(cluster, "events", *(json.dumps({"id": id, "t": t}).encode() for id, t in enumerate(TIMES)))
        yield cluster


@pytest.mark.parametrize("time", ["2024-01-01 10:30:00", "2024-01-01T11:30:00+01:00", "2024-01-01"])
def test_comparisons_equal_those_of_timestamps_in_duckdb(cluster, time):
    with pytest.importorskip("duckdb").connect() as duck:
        duck.execute("SET TimeZone = 'UTC'; CREATE TABLE events (id INT, t TIMESTAMPTZ)")
        duck.executemany("INSERT INTO events VALUES (?, ?)", list(enumerate(TIMES)))
        expected = sorted(duck.execute(select(repr(time))).fetchall())
    assert sorted(both_ways(cluster, select(repr(time)))) == expected
    assert sorted(rows(cluster, select("?"), *[time] * len(CONDITIONS))) == expected


def test_other_strings_and_nanoseconds_keep_their_order(cluster):
    for later in (
        "unknown",
        "2024-01-01 10:00:00 INFO up",
        "2024-01-01T10:00:00.000000001Z",
        "2024-13-01 10:00+02",
    ):
        assert rows(cluster, "SELECT ? > '2024-01-01 10:00:00'", later) == [(True,)]


@pytest.mark.parametrize("keys", ["t", "t, one", "one, t"])
def test_materialized_table_finds_other_spellings(cluster, keys):
    one = "MIN(0)" if keys == "t" else "id * 0"
    cluster.sql(f"CREATE TABLE m AS SELECT t, {one} AS one, COUNT(*) n FROM events GROUP BY {keys}")
    for sign in ("=", "<=", ">"):
        for time in ("other", "2024-01-01 10:30", "2024-01-01 23:30:00"):
            found = rows(cluster, f"SELECT t FROM m WHERE one = 0 AND t {sign} ? ORDER BY t", time)
            assert found == rows(cluster, f"SELECT t FROM events WHERE t {sign} ? ORDER BY t", time)


def test_stored_query_of_an_earlier_release_compares_times(cluster):
    columns = ", ".join(f"c{number} BOOLEAN" for number in range(len(CONDITIONS)))
    time = "'2024-01-01 10:30:00'"
    store_old_entry(cluster, "old", f"CREATE STREAM old (id INT, {columns})", select(time), semantics=8)
    assert sorted(rows(cluster, "SELECT * FROM old")) == sorted(rows(cluster, select(time)))
    assert "as text" in str(rows(cluster, "EXPLAIN old"))
