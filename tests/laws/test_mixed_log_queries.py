"""Law 10 for the queries that people run on logs: the result does not depend on which log came first."""

import csv
import json
import logging
import time as clock
from datetime import datetime
from functools import partial
from pathlib import Path

import pytest

from streamlog import connectors, pitfalls
from streamlog.errors import ConnectorError, SqlError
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
    write(cluster, "mixed", records_of("a", lambda n: json.dumps(results[n]), 2, has_files=False))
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
@pytest.mark.parametrize("first", ["access", "json_fields"])
def test_json_line_has_log_columns_under_other_names(cluster, first, reader):
    lines = [
        {"@timestamp": "2026-01-05T10:00:00.000Z", "log.level": "error", "message": "late"},
        {"@timestamp": "2026-01-05T10:00:00Z", "log": {"level": "error"}, "msg": "late"},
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
    assert row["message"] == "late" and not warned.take()


@pytest.mark.parametrize("is_incremental", [False, True])
def test_json_lines_have_log_columns_before_the_first_text_line(cluster, is_incremental):
    write(cluster, "mixed", records_of("a", json_with_other_names, 10))
    if is_incremental:
        export(cluster, "mixed", exported("sqlite")[0])
    write(cluster, "mixed", records_of("b", LAYOUTS["python"], 1))
    export(cluster, "mixed", exported("sqlite")[0])
    assert all(row["time"] and row["message"] and row["value"] for row in table_rows("mixed"))


@pytest.mark.parametrize("kind", ["sqlite", "csv"])
def test_sink_has_the_columns_of_one_late_line(cluster, kind):
    write_after(cluster, "access", LAYOUTS["nginx_error"](0), "2026-01-05 09:00:00,000 ERROR late")
    sink, rows = exported(kind)
    export(cluster, "mixed", sink)
    [row] = [row for row in rows() if row["key"] == "b-1"]
    assert (row["message"], row["thread"] or None, row["pid"] or None) == ("late", None, None)


def cri(line):
    return f"2026-01-05T11:00:00.123456789Z stderr F {line}"


def docker(line):
    return json.dumps({"log": f"{line}\n", "stream": "stderr", "time": "2026-01-05T11:00:00.123456789Z"})


@pytest.mark.parametrize("reader", ["pull_query", "persistent_query", "sqlite"])
@pytest.mark.parametrize(
    ("wrap", "first"), [(cri, "json"), (docker, "sentence"), (docker, "json"), (cri, "access")]
)
def test_line_of_a_container_has_the_columns_of_its_text(cluster, wrap, first, reader):
    lines = [LAYOUTS[first](number) for number in range(6)]
    lines += [*(LAYOUTS[name](0) for name in ("python", "access", "json")), "ready"]
    names = ["time", "level", "message", "status"]
    found = {}
    for topic, spell in ("bare", str), ("wrapped", wrap):
        runs = [records_of("a", list(map(spell, lines)).__getitem__, len(lines))]
        write(cluster, topic, runs[0])
        if reader == "sqlite":
            with connectors.Worker(cluster) as worker:
                worker.sink(topic, exported("sqlite")[0], [topic], parse_logs=True)
                worker.run(stop_at_end=True)
            rows = table_rows(topic)
        else:
            query = f"SELECT key AS id, value AS line, {', '.join(names)} FROM {topic}"
            if reader == "persistent_query":
                cluster.sql(f"CREATE STREAM {topic}_copy AS {query}")
                query = f"SELECT * FROM {topic}_copy"
            rows = [{"key": row.id, "value": row.line, **row._asdict()} for row in cluster.sql(query)]
        found[topic] = {row["key"]: comparable(row, [*names, "value"]) for row in rows}
    found["bare"]["a-9"] |= {"time": datetime(2026, 1, 5, 11, 0, 0, 123456), "message": "ready"}
    assert found["wrapped"] == found["bare"]
    assert result(cluster, "SELECT stream, log FROM wrapped WHERE key = 'a-9'") == (
        [("stderr", "ready\n")],
        [],
    )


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


def test_json_lines_can_differ_in_their_field_names(cluster):
    write_after(cluster, "json")
    log_an_error(cluster)
    query = "SELECT message FROM mixed WHERE level = 'ERROR' AND message = 'declined'"
    assert result(cluster, query) == ([("declined",)], [])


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
@pytest.mark.parametrize("time", ["time", "CAST(time AS TIMESTAMP)"])
def test_json_times_with_an_offset_are_ordered(cluster, query, time):
    write_after(cluster, json_at("2026-01-05T11:00:00+01:00"), ACCESS_AT_10_30)
    [row], warnings = result(cluster, query.format(time))
    assert (row[0], warnings) == ("b-0", [])


def test_sink_orders_json_times_with_an_offset(cluster):
    write_after(cluster, json_at("2026-01-05T11:00:00+01:00"), ACCESS_AT_10_30)
    export(cluster, "mixed", exported("sqlite")[0])
    assert max(table_rows("mixed"), key=lambda row: row["time"])["key"] == "b-0"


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
def test_star_has_the_columns_of_a_late_line(cluster, first, second, omitted):
    write_after(cluster, first, LAYOUTS[second](0))
    [row] = cluster.sql("SELECT * FROM mixed WHERE key = 'b-0'")
    assert getattr(row, omitted) is not None


def test_nested_field_with_a_dot(cluster):
    write_after(cluster, "access", '{"user": {"id": 3}}')
    assert result(cluster, "SELECT user.id, user FROM mixed WHERE user.id = 3") == ([(3, '{"id":3}')], [])


def test_text_lines_among_the_records_of_a_pattern_get_no_warning(cluster):
    write_after(cluster, lambda n: '{"time": "2026-01-05T09:00:00", "status": 502}', LAYOUTS["python"](0))
    assert result(cluster, "SELECT COUNT(*) FROM mixed WHERE status >= 500") == ([(2_400,)], [])


def import_files(cluster, paths, **options):
    cluster.declare_topic("mixed", partitions=2, retention_ms=-1)
    with connectors.Worker(cluster) as worker:
        worker.source(paths.strip("*."), connectors.files(paths, complete=True, **options), "mixed")
        worker.run(stop_at_end=True)


@pytest.fixture
def one_hour_ahead(monkeypatch):
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "CET-1")
        clock.tzset()
        yield
    clock.tzset()


@pytest.mark.posix("time.tzset")
@pytest.mark.parametrize("reader", ["pull_query", "persistent_query", "sqlite"])
def test_local_times_are_in_utc_like_times_with_a_zone(cluster, tmp_path, one_hour_ahead, reader):
    (tmp_path / "app.log").write_text(LAYOUTS["python"](0) + "\n")
    (tmp_path / "web.log").write_text(LAYOUTS["access"](0) + "\n")
    (tmp_path / "pay.log").write_text(json_at("2026-01-05 09:00:00")(0) + "\n")
    (tmp_path / "pod.log").write_text(cri("2026-01-05 08:00:00 INFO up") + "\n")
    import_files(cluster, "*.log")
    query = "SELECT time FROM mixed"
    if reader == "persistent_query":
        cluster.sql(f"CREATE STREAM copy AS {query}")
        query = "SELECT time FROM copy"
    rows = [row._asdict() for row in cluster.sql(query)]
    if reader == "sqlite":
        export(cluster, "mixed", connectors.sql("sqlite:///copy.db"))
        rows = table_rows("mixed")
    assert [comparable(row, ["time"]) for row in rows] == [{"time": datetime(2026, 1, 5, 8)}] * 4


@pytest.mark.parametrize("line", ["05/01/2026 09:00:00 [INFO] up", json_at("05/01/2026 09:00:00")(0)])
def test_advice_for_an_unclear_date_order(cluster, tmp_path, line, warned):
    (tmp_path / "a.log").write_text(line + "\n")
    import_files(cluster, "a.log")
    assert result(cluster, "SELECT level FROM mixed") == ([("INFO",)], [])
    with pytest.raises(SqlError, match="--date-order"):
        cluster.sql("SELECT time FROM mixed")
    with pytest.raises(ConnectorError, match="--date-order"):
        export(cluster, "mixed", connectors.sql("sqlite:///copy.db"))
    warned.take()
    cluster.declare_topic("dated", partitions=2)
    with connectors.Worker(cluster) as worker:
        worker.source("dated", connectors.files("a.log", date_order="dmy"), "dated")
        worker.run(stop_at_end=True)
    assert result(cluster, "SELECT time FROM dated") == ([(datetime(2026, 1, 5, 9),)], [])


@pytest.mark.parametrize("count", [1, 3])
@pytest.mark.parametrize("layout", ["json", "gunicorn", "access"])
def test_advice_for_entries_that_first_line_joins(cluster, tmp_path, layout, count, warned):
    lines = [LAYOUTS[layout](0), LAYOUTS["python"](0), *map(LAYOUTS[layout], range(count))]
    for name in "a.log", "b.log":
        (tmp_path / name).write_text("\n".join(lines) + "\n")
    import_files(cluster, "a.log", first_line=r"^\d{4}-")
    [warning] = warned.take()
    assert "without that option" in warning
    import_files(cluster, "b.log")
    assert result(cluster, "SELECT COUNT(*) FROM mixed WHERE headers['file'] = 'b.log'") == (
        [(len(lines),)],
        [],
    )


@pytest.mark.parametrize("first", ["access", "json", lambda n: '{"order": 1}'])
@pytest.mark.parametrize("condition", ["value LIKE '%user%'", "user->id = 3"])
def test_persistent_query_that_may_store_rows_reads_json_lines(cluster, first, condition):
    write_after(cluster, first, '{"user": {"id": 3}}')
    cluster.sql(f"CREATE STREAM found AS SELECT line FROM (SELECT key AS line FROM mixed WHERE {condition})")
    assert result(cluster, "SELECT line FROM found") == ([("b-0",)], [])


def test_hidden_columns_are_not_in_the_text_that_identifies_stored_state(cluster):
    write_after(cluster, "json", '{"level": "WARN"}')
    cluster.sql(
        "CREATE TABLE counts AS SELECT level, COUNT(*) AS n FROM mixed WHERE value LIKE '%WARN%' GROUP BY level"
    )
    assert result(cluster, "SELECT * FROM counts") == ([("WARN", 1)], [])
    stored = b"".join(record.value or b"" for name in cluster.topics for record in cluster.topic(name).read())
    assert b"filter((value LIKE '%WARN%'))" in stored
