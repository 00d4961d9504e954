"""Law 10 for the queries that people run on logs: the result does not depend on which log came first."""

import csv
import json
import logging
import sqlite3
import time as clock
from contextlib import closing
from datetime import datetime
from functools import partial
from pathlib import Path

import pytest

from streamlog import connectors, pitfalls
from tests.laws.logs import LAYOUTS, LINES, READERS, comparable, export, records_of, table_rows, write

FIRST_LOGS = ["access", "python", "json", "json_fields"]


def write_after(cluster, first, *lines):
    """Write a log that fills the sample, and then some lines with the keys b-0, b-1 and so on."""
    layout = LAYOUTS.get(first, first)
    write(cluster, "mixed", records_of("a", layout, 2_400) + records_of("b", lines.__getitem__, len(lines)))


def result(cluster, query):
    """Return the rows and the warnings of a query."""
    rows = cluster.sql(query)
    warnings = list(map(str, rows.warnings))
    pitfalls.take()
    return list(map(tuple, rows)), warnings


def keys_where(cluster, condition, is_persistent):
    query = f"SELECT key AS line FROM mixed WHERE {condition}"
    if is_persistent:
        cluster.sql(f"CREATE OR REPLACE STREAM found AS {query}")
        query = "SELECT line FROM found"
    return sorted(row.line for row in cluster.sql(query))


@pytest.mark.parametrize("is_persistent", [False, True])
@pytest.mark.parametrize("first", ["access", "json"])
def test_value_is_searched_as_it_was_written(cluster, first, is_persistent):
    write_after(cluster, first, '{"level": "WARN", "card": "declined"}', 'WARN "card": "declined"', "WARN")
    conditions = [
        """value LIKE '%"card": "declined"%'""",
        "rowvalue ILIKE '%DECLINED%'",
        "CONTAINS(value, 'declined')",
        "UCASE(value) LIKE '%DECLINED%'",
        "REGEXP_EXTRACT('decl[a-z]+', value) = 'declined'",
    ]
    assert keys_where(cluster, " AND ".join(conditions), is_persistent) == ["b-0", "b-1"]


def test_value_of_json_is_still_an_object(cluster):
    write(cluster, "orders", records_of("a", lambda n: '{"state": "paid"}', 1))
    columns = "value, LEN(value), CAST(value AS STRING), CONTAINS(value, 'state'), CONTAINS(value, 'paid')"
    assert result(cluster, f"SELECT {columns} FROM orders WHERE value LIKE '%paid%'") == (
        [({"state": "paid"}, 1, '{"state":"paid"}', True, False)],
        [],
    )


@pytest.mark.parametrize("is_persistent", [False, True])
@pytest.mark.parametrize("field", ["message", "msg"])
def test_contains_finds_keys_in_json_that_is_not_a_log(cluster, field, is_persistent):
    results = [{field: "failed", "error": "timeout"}, {field: "no error found"}]
    write(cluster, "mixed", records_of("a", lambda n: json.dumps(results[n]), 2))
    assert keys_where(cluster, "CONTAINS(value, 'error')", is_persistent) == ["a-0"]


@pytest.mark.parametrize("is_persistent", [False, True])
@pytest.mark.parametrize("first", FIRST_LOGS)
def test_nested_fields_of_a_json_line(cluster, first, is_persistent):
    write_after(cluster, first, '{"user": {"id": 3, "roles": ["admin"]}, "message": ["a", "b"]}')
    conditions = [
        "user->id = 3",
        "user['roles'][1] = 'admin'",
        "message[2] = 'b'",
        "rowvalue['user']['id'] = 3",
        "value->user->id = 3",
    ]
    assert keys_where(cluster, " AND ".join(conditions), is_persistent) == ["b-0"]


@pytest.mark.parametrize("reader", ["pull_query", "persistent_query", "sqlite", "parquet"])
@pytest.mark.parametrize("first", ["access", "python"])
def test_json_line_has_log_columns_under_other_names(cluster, first, reader):
    lines = [
        {"@timestamp": "2026-01-05T10:00:00.000Z", "log.level": "error", "message": "late"},
        {"ts": 1767607200, "severity": "ERROR", "message": "late"},
        {"asctime": "2026-01-05 10:00:00,000", "levelname": "ERROR", "message": "late"},
        {"timestamp": "2026-01-05T11:00:00+01:00", "level": "ERROR", "message": "late"},
    ]
    runs = [
        records_of("a", LAYOUTS[first], 2_400),
        records_of("b", lambda n: json.dumps(lines[n]), len(lines)) + records_of("c", LAYOUTS["python"], 1),
    ]
    names = ["time", "level", "message"]
    rows = [row for row in READERS[reader](cluster, "mixed", runs, names) if row["key"].startswith("b")]
    expected = {"time": datetime(2026, 1, 5, 10), "level": "ERROR", "message": "late"}
    assert [comparable(row, names) for row in rows] == [expected] * len(lines)


def json_with_other_names(number):
    return json.dumps({"timestamp": "2026-01-05T10:00:00Z", "level": "ERROR", "msg": "late"})


def exported(kind):
    """Return a sink, and a function that reads its rows."""
    if kind == "sqlite":
        return connectors.sql("sqlite:///copy.db", key="key", auto_evolve=True), lambda: table_rows("mixed")
    path = Path(f"copy.{kind}")
    parse = csv.DictReader if kind == "csv" else partial(map, json.loads)
    return connectors.file(str(path), include_keys=True), lambda: list(parse(path.read_text().splitlines()))


@pytest.mark.parametrize("kind", ["sqlite", "csv", "jsonl"])
@pytest.mark.parametrize("first", ["access", "python"])
def test_sink_fills_log_columns_from_other_names_whichever_text_log_is_first(cluster, first, kind, warned):
    write_after(cluster, first, json_with_other_names(0))
    sink, rows = exported(kind)
    export(cluster, "mixed", sink)
    [row] = [row for row in rows() if row["key"] == "b-0"]
    assert str(row["time"]).replace("T", " ").startswith("2026-01-05 10:00:00")
    if (first, kind) != ("access", "csv"):  # Its header has been written without that column.
        assert row["message"] == "late"
    assert all("has no column" in warning for warning in warned.take())


@pytest.mark.parametrize("count", [10, 2_400])
@pytest.mark.parametrize("is_incremental", [False, True])
def test_advice_for_json_lines_that_were_copied_before_the_first_text_line(
    cluster, count, is_incremental, warned
):
    write(cluster, "mixed", records_of("a", json_with_other_names, count))
    if is_incremental:
        export(cluster, "mixed", exported("sqlite")[0])
        assert "time" not in table_rows("mixed")[0] and not warned.take()
    write(cluster, "mixed", records_of("b", LAYOUTS["python"], 1))
    export(cluster, "mixed", exported("sqlite")[0])
    is_complete = all(row["time"] and row["message"] for row in table_rows("mixed"))
    assert is_complete == (count == 10 and not is_incremental)
    advice = 'COALESCE(time, "timestamp") and COALESCE(message, "msg")'
    assert [advice in warning for warning in warned.take()] == [True] * (not is_complete)
    with closing(sqlite3.connect("copy.db")) as database:
        query = f"SELECT {advice.replace(' and ', ', ')} FROM mixed"
        assert all(map(all, database.execute(query)))
    write(cluster, "mixed", records_of("c", json_with_other_names, 1) + records_of("d", LAYOUTS["python"], 1))
    export(cluster, "mixed", exported("sqlite")[0])
    assert [row["message"] for row in table_rows("mixed") if row["key"] == "c-0"] == ["late"]


def log_an_error(cluster):
    handler = connectors.LogHandler(cluster, "mixed")
    handler.handle(logging.LogRecord("pay", logging.ERROR, "pay.py", 1, "declined", (), None))
    handler.close()


@pytest.mark.parametrize("is_first", [False, True])
def test_record_of_the_log_handler_has_a_time_and_level(cluster, is_first):
    write(cluster, "mixed", [] if is_first else records_of("a", LAYOUTS["python"], LINES))
    log_an_error(cluster)
    write(cluster, "mixed", records_of("b", LAYOUTS["python"], 1))
    query = "SELECT level, component FROM mixed WHERE message = 'declined' AND time > '2020-01-01'"
    assert result(cluster, query) == ([("ERROR", "pay")], [])


def test_advice_for_json_lines_that_differ_in_their_field_names(cluster):
    write_after(cluster, "json")
    log_an_error(cluster)
    query = "SELECT message FROM mixed WHERE {} = 'ERROR' AND message = 'declined'"
    rows, [warning] = result(cluster, query.format("level"))
    advice = 'COALESCE(level, UCASE("log.level"))'
    assert not rows and advice in warning
    assert result(cluster, query.format(advice)) == ([("declined",)], [])


ACCESS_AT_10_30 = '10.0.0.1 - - [05/Jan/2026:11:30:00 +0100] "GET / HTTP/1.1" 502 0'


def json_at(time):
    return lambda number: json.dumps({"time": time, "level": "INFO"})


@pytest.mark.parametrize(
    "query",
    [
        "SELECT key FROM mixed ORDER BY {0} DESC LIMIT 1",
        "SELECT key, {0} AS logged FROM mixed ORDER BY logged DESC LIMIT 1",
        "SELECT key, {0} FROM mixed ORDER BY 2 DESC LIMIT 1",
        "SELECT ARG_MAX(key, {0}), MAX({0}) FROM mixed",
    ],
)
def test_cast_orders_json_times_with_an_offset(cluster, query):
    write_after(cluster, json_at("2026-01-05T11:00:00+01:00"), ACCESS_AT_10_30)
    [row], warnings = result(cluster, query.format("CAST(time AS TIMESTAMP)"))
    assert (row[0], warnings) == ("b-0", [])


@pytest.mark.parametrize(
    "time", ["2026-01-05T10:00:00Z", "2026-01-05T10:00:00+00:00", "2026-01-04T11:00:00+01:00"]
)
def test_json_times_that_sort_correctly_get_no_warning(cluster, time):
    write_after(cluster, json_at(time), ACCESS_AT_10_30)
    assert result(cluster, "SELECT key FROM mixed ORDER BY time DESC LIMIT 1") == ([("b-0",)], [])


@pytest.mark.parametrize("time", ["2026-01-05T10:00:00Z", "2026-01-05T11:00:00+01:00"])
def test_advice_of_a_sink_for_json_times_with_an_offset(cluster, time, warned):
    write_after(cluster, json_at(time), ACCESS_AT_10_30)
    export(cluster, "mixed", connectors.sql("sqlite:///copy.db", key="key", auto_evolve=True))
    assert ["datetime(time)" in warning for warning in warned.take()] == [True] * ("+" in time)
    with closing(sqlite3.connect("copy.db")) as database:
        assert database.execute("SELECT key FROM mixed ORDER BY datetime(time) DESC").fetchone() == ("b-0",)


@pytest.mark.parametrize(
    ("first", "second", "omitted"),
    [
        ("access", "python", "level"),
        ("access", "json", "message"),
        ("python", "access", "status"),
        ("python", "json_fields", "queue"),
        ("json", "access", "path"),
    ],
)
def test_star_warns_only_if_it_returns_a_line_without_its_columns(cluster, first, second, omitted):
    write_after(cluster, first, LAYOUTS[second](0).replace("09:00:00", "07:00:00"))
    _, [warning] = result(cluster, "SELECT * FROM mixed WHERE key = 'b-0'")
    assert omitted in warning and "select value" in warning
    [row], warnings = result(cluster, f"SELECT {omitted}, value FROM mixed WHERE key = 'b-0'")
    assert None not in row and not warnings
    for query in "SELECT * FROM mixed WHERE key <> 'b-0'", "SELECT * FROM mixed ORDER BY key LIMIT 5":
        assert result(cluster, query)[1] == []


def test_nested_field_with_a_dot(cluster):
    write_after(cluster, "access", '{"user": {"id": 3}}')
    assert result(cluster, "SELECT user.id, user FROM mixed WHERE user.id = 3") == ([(3, '{"id":3}')], [])


def test_text_lines_among_the_records_of_a_pattern_get_no_warning(cluster):
    write_after(cluster, lambda n: '{"time": "2026-01-05T09:00:00", "status": 502}', LAYOUTS["python"](0))
    assert result(cluster, "SELECT COUNT(*) FROM mixed WHERE status >= 500") == ([(2_400,)], [])


def import_files(cluster, paths, **options):
    cluster.declare_topic("mixed", partitions=2, retention_ms=-1)
    with connectors.Worker(cluster) as worker:
        worker.source(paths, connectors.files(paths, complete=True, **options), "mixed")
        worker.run(stop_at_end=True)


@pytest.fixture
def one_hour_ahead(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "CET-1")
        clock.tzset()
        yield
    clock.tzset()


@pytest.mark.posix("time.tzset")
def test_advice_for_local_times_among_times_with_a_zone(cluster, tmp_path, one_hour_ahead):
    (tmp_path / "app.log").write_text(LAYOUTS["python"](0) + "\n")
    (tmp_path / "web.log").write_text(LAYOUTS["access"](0) + "\n")
    for name in "app.log", "web.log":
        import_files(cluster, name, line_time=True)
    query = "SELECT DATE_TRUNC('hour', {}), COUNT(*) FROM mixed {} GROUP BY 1"
    for time in "time", "CONVERT_TZ(time, '+01:00', 'UTC')":
        _, [warning] = result(cluster, query.format(time, ""))
        assert "log-times-are-local" in warning and "FROM_UNIXTIME(rowtime)" in warning
    by_file = "CASE WHEN headers['file'] LIKE '%app.log' THEN CONVERT_TZ(time, '+01:00', 'UTC') ELSE time END"
    hour = datetime(2026, 1, 5, 8)
    for time in "FROM_UNIXTIME(rowtime)", by_file:
        assert result(cluster, query.format(time, "")) == ([(hour, 2)], [])
    assert result(cluster, query.format("time", "WHERE status = 200")) == ([(hour, 1)], [])


@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize("layout", ["json", "gunicorn", "access"])
def test_advice_for_entries_that_first_line_joins(cluster, tmp_path, layout, count, warned):
    lines = [LAYOUTS[layout](0), LAYOUTS["python"](0), *map(LAYOUTS[layout], range(count))]
    for name in "a.log", "b.log":
        (tmp_path / name).write_text("\n".join(lines) + "\n")
    import_files(cluster, "a.log", first_line=r"^\d{4}-")
    [warning] = warned.take()
    assert "without --first-line" in warning
    import_files(cluster, "b.log")
    assert result(cluster, "SELECT COUNT(*) FROM mixed WHERE headers['file'] = 'b.log'") == (
        [(len(lines),)],
        [],
    )


@pytest.mark.parametrize(
    ("first", "condition", "advice", "corrected"),
    [
        ("json", "value LIKE '%user%'", "CAST(value AS STRING)", "CAST(value AS STRING) LIKE '%user%'"),
        (
            "access",
            "user->id = 3",
            "EXTRACTJSONFIELD(user",
            "CASE WHEN user LIKE '{%' THEN EXTRACTJSONFIELD(user, '$.id') END = '3'",
        ),
    ],
)
def test_advice_for_a_persistent_query_that_may_store_rows(
    cluster, first, condition, advice, corrected, warned
):
    write_after(cluster, first, '{"user": {"id": 3}}')
    query = "CREATE STREAM {} AS SELECT line FROM (SELECT key AS line FROM mixed WHERE {})"
    cluster.sql(query.format("found", corrected))
    assert result(cluster, "SELECT line FROM found") == ([("b-0",)], []) and not warned.take()
    cluster.sql(query.format("missed", condition))
    cluster.sql("SELECT line FROM missed")
    assert {advice in warning for warning in warned.take()} == {True}


def test_hidden_columns_are_not_in_the_text_that_identifies_stored_state(cluster):
    write_after(cluster, "json", '{"level": "WARN"}')
    cluster.sql(
        "CREATE TABLE counts AS SELECT level, COUNT(*) AS n FROM mixed WHERE value LIKE '%WARN%' GROUP BY level"
    )
    assert result(cluster, "SELECT * FROM counts") == ([("WARN", 1)], [])
    stored = b"".join(record.value or b"" for name in cluster.topics for record in cluster.topic(name).read())
    assert b"filter((value LIKE '%WARN%'))" in stored
