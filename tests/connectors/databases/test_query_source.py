"""The query source: positions, keys and rows with equal values."""

import json
from contextlib import closing
from pathlib import Path

import pytest

from streamlog import connectors
from streamlog.connectors.databases import query_source, seen_rows
from streamlog.errors import ConnectorError
from tests.connectors.databases.helpers import run
from tests.connectors.importing import copy


def read(
    url: str, position: dict | None, batches: int = 1_000, select="t", **options
) -> tuple[list[int], dict]:
    """Start a source, read up to `batches` batches, and return the values of `n` and the position."""
    numbers = []
    with closing(connectors.query(url, select, settle_ms=0, **options)(position)) as source:
        for _ in range(batches):
            records, position = next(source)
            numbers += [json.loads(record.value)["n"] for record in records]
            if not records:
                break
    return numbers, json.loads(json.dumps(position))


def insert(url: str, *rows: tuple) -> None:
    run(url, f"INSERT INTO t VALUES {', '.join(map(repr, rows))}")


def test_table_and_statement_are_copied(cluster, url: str) -> None:
    run(url, "CREATE TABLE people (id INT, name TEXT)", "INSERT INTO people VALUES (1, 'ann'), (2, 'bob')")

    def copied(select: str) -> list[tuple[bytes, bytes]]:
        with connectors.Worker(cluster) as worker:
            worker.source("people", connectors.query(url, select, settle_ms=1), to="t")
            worker.run(stop_at_end=True)
        return [(record.key, record.value) for record in cluster.topic("t")[0].read()]

    rows = [(b"1", b'{"id":1,"name":"ann"}'), (b"2", b'{"id":2,"name":"bob"}')]
    assert copied("people") == rows
    run(url, "INSERT INTO people VALUES (7, 'eve'), (8, 'a:b')")
    rows += [(b"8", b'{"id":8,"name":"a:b"}')]
    assert copied("SELECT * FROM people WHERE name LIKE '%:%' OR name = ':x';") == rows


def test_null_key_and_unknown_key_column(cluster, url: str) -> None:
    run(url, "CREATE TABLE t (id INT, who TEXT)", "INSERT INTO t VALUES (1, NULL), (2, 'ann')")
    with connectors.Worker(cluster) as worker:
        worker.source("rows", connectors.query(url, "SELECT * FROM t -- all", key="who"), to="rows")
        worker.run(stop_at_end=True)
        worker.source("none", connectors.query(url, "t", key="whom"), to="rows")
        with pytest.raises(ConnectorError, match="no column 'whom'; they have id, who"):
            worker.run(stop_at_end=True)
    assert [record.key for record in cluster.topic("rows")[0].read()] == [None, b"ann"]


def test_timestamp_column_resumes(cluster, url: str) -> None:
    """The position stores the timestamp as a string."""
    run(url, "CREATE TABLE seen (at TIMESTAMP(3), price NUMERIC(9, 2))")
    for day in (1, 2):
        run(url, f"INSERT INTO seen VALUES ('2026-01-0{day} 03:04:05.5', 1.50)")
        with connectors.Worker(cluster) as worker:
            worker.source("seen", connectors.query(url, "seen", column="at", key="at", settle_ms=1), to="t")
            worker.run(stop_at_end=True)
    rows = [json.loads(record.value) for record in cluster.topic("t")[0].read()]
    assert [(row["at"][:10], row["price"]) for row in rows] == [("2026-01-01", 1.5), ("2026-01-02", 1.5)]


def test_missing_directory_is_not_retried(cluster, tmp_path: Path) -> None:
    with connectors.Worker(cluster) as worker:
        worker.source("from", connectors.query(f"sqlite:///{tmp_path}/no/a.db", "people"), to="people")
        with pytest.raises(ConnectorError, match="unable to open"):
            worker.run()


@pytest.mark.parametrize("batches", [1, 2, 1_000])
def test_equal_values_are_copied_once_across_restarts(url: str, monkeypatch, batches: int) -> None:
    monkeypatch.setattr(query_source, "ROWS_MAX", 4)
    monkeypatch.setattr(seen_rows, "FIELD_BYTES", 3 * seen_rows.DIGEST_BYTES)
    run(url, "CREATE TABLE t (n INT, day DATE)")
    days = [1, 2, 2, *[3] * 11, 4, 5, 6, 7, 7, *[8] * 6]
    insert(url, *((number, f"2026-01-0{day}") for number, day in reversed(list(enumerate(days)))))
    copied, position = [], None
    while True:
        numbers, position = read(url, position, batches, column="day")
        if not numbers:
            break
        copied += numbers
    assert sorted(copied) == list(range(len(days)))


def test_rows_added_at_the_last_value_are_copied(url: str) -> None:
    run(url, "CREATE TABLE t (n INT, day DATE)")
    position = None
    for rows in ([(1, 1)], [(2, 1), (1, 1)], [(3, 1), (4, 2)], [(5, 2)]):  # one row is identical to another
        insert(url, *((number, f"2026-01-0{day}") for number, day in rows))
        numbers, position = read(url, position, column="day", key="n")
        assert sorted(numbers) == sorted(number for number, _ in rows)


def test_running_source_notices_rows_added_at_the_last_value(url: str) -> None:
    run(url, "CREATE TABLE t (n INT, version INT)")
    with closing(connectors.query(url, "t", column="version", key="n", settle_ms=0)(None)) as source:
        for number in range(3):
            insert(url, (number, 7))
            assert [record.key for record in next(source)[0]] == [b"%d" % number]
            assert next(source)[0] == []


def test_position_of_an_id_column_is_only_its_value(url: str) -> None:
    run(url, "CREATE TABLE t (id INT PRIMARY KEY, n INT)")
    insert(url, (1, 1), (2, 2))
    assert read(url, None) == ([1, 2], {"after": 2})
    run(url, "UPDATE t SET n = 9")
    assert read(url, {"after": 2}) == ([], {"after": 2})


def test_position_without_digests_repeats_no_rows(url: str) -> None:
    run(url, "CREATE TABLE t (n INT, version INT)")
    insert(url, (1, 1), (2, 1), (3, 2))
    assert read(url, {"after": 1}, column="version")[0] == [3]


@pytest.mark.parametrize("batches", [1, 1_000])
def test_rows_without_a_value_are_copied_once(url: str, monkeypatch, batches: int) -> None:
    monkeypatch.setattr(query_source, "ROWS_MAX", 2)
    monkeypatch.setattr(seen_rows, "FIELD_BYTES", 2 * seen_rows.DIGEST_BYTES)
    run(url, "CREATE TABLE t (n INT PRIMARY KEY, version INT)")
    position = None
    for statements, expected in (
        ([f"INSERT INTO t (n) VALUES ({n})" for n in range(5)], [0, 1, 2, 3, 4]),
        (["UPDATE t SET version = 1 WHERE n = 1", "INSERT INTO t (n) VALUES (5)"], [1, 5]),
        (["UPDATE t SET version = NULL WHERE n = 1"], [1]),
        (["ALTER TABLE t ADD note INT", "DELETE FROM t WHERE n = 0"], []),
    ):
        run(url, *statements)
        copied = []
        for _ in range(5):
            numbers, position = read(url, position, batches, column="version", key="n")
            copied += numbers
        assert sorted(copied) == expected


def test_running_source_notices_a_row_that_replaces_one_without_a_value(url: str) -> None:
    run(url, "CREATE TABLE t (n INT PRIMARY KEY, version INT)", "INSERT INTO t (n) VALUES (1)")
    with closing(connectors.query(url, "t", column="version", key="n", settle_ms=0)(None)) as source:
        assert [len(next(source)[0]) for _ in range(2)] == [1, 0]
        run(url, "UPDATE t SET version = 1", "INSERT INTO t (n) VALUES (2)")
        assert [record.key for _ in range(3) for record in next(source)[0]] == [b"2", b"1"]


@pytest.mark.parametrize("key", ["n", "c"])
@pytest.mark.parametrize(
    ("columns", "values"),
    [
        ("n INT PRIMARY KEY, c INT", (1, 2)),
        ("n INT, c DATE", ("2026-01-01", "2026-01-02")),
        ("n INT, c INT", (1, 1)),
    ],
)
def test_default_key_must_identify_a_row(cluster, url: str, columns, values, key) -> None:
    topic = cluster.create_topic("t", partitions=2)
    run(url, f"CREATE TABLE t ({columns})")
    insert(url, *enumerate(values))
    with pytest.raises(ConnectorError, match="would be 'c', which does not identify a row"):
        copy(cluster, connectors.query(url, "t", column="c", settle_ms=0))
    assert not list(topic.read())
    assert copy(cluster, connectors.query(url, "t", column="c", key=key, settle_ms=0)).copied == 2


def test_default_key_stops_before_it_first_repeats(cluster, url: str) -> None:
    run(url, "CREATE TABLE t (n INT, c INT)", "INSERT INTO t VALUES (1, 1)")
    copy(cluster, connectors.query(url, "t", column="c", settle_ms=0))
    insert(url, (2, 1))
    with pytest.raises(ConnectorError, match="set key='c'"):
        copy(cluster, connectors.query(url, "t", column="c", settle_ms=0))
    assert copy(cluster, connectors.query(url, "t", column="c", key="c", settle_ms=0)).copied == 1


def test_too_many_equal_values_are_an_error(url: str, monkeypatch) -> None:
    monkeypatch.setattr(query_source, "EQUAL_ROWS_MAX", 2)
    run(url, "CREATE TABLE t (n INT, version INT)")
    insert(url, (1, 1), (2, 1), (3, 1))
    with pytest.raises(ConnectorError, match="more than 2 rows have the value 1"):
        read(url, None, column="version")


@pytest.mark.parametrize("select", ["t", "SELECT * FROM t", "SELECT n, changed, {} AS v FROM t"])
def test_row_that_replaces_the_only_one_with_the_latest_value_is_copied(url: str, select: str) -> None:
    def poll(position: dict | None, varying: int) -> tuple[list[int], dict]:
        return read(url, position, select=select.format(varying), column="changed", key="n")

    run(url, "CREATE TABLE t (n INT PRIMARY KEY, changed DATE)")
    insert(url, (1, "2026-01-05"))
    _, position = poll(None, 1)
    assert poll(position, 2) == ([], position)
    run(url, "DELETE FROM t")
    insert(url, (2, "2026-01-05"))
    numbers, position = poll(position, 3)
    assert (numbers, poll(position, 4)[0]) == ([2], [])
