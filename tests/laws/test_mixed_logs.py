"""Law 10 for logs: a line has the same columns, whatever else is in its topic.

The matrix needs no expected values. It reads each log in a topic of its own, and then in a shared one.
"""

import csv
from datetime import datetime
from pathlib import Path

import pytest

from streamlog import connectors
from streamlog.errors import ConnectorError, SqlError
from tests.laws.cells import cells
from tests.laws.logs import (
    LAYOUTS,
    LINES,
    MIXES,
    READERS,
    comparable,
    export,
    records_of,
    table_rows,
    write,
)
from tests.promises.archives import execute

SELECTED_ON_KAFKA = ["test_line_has_the_columns_that_it_has_alone"]
TABLE_SINKS = {
    "evolving": lambda: connectors.sql("sqlite:///copy.db", key="key", auto_evolve=True),
    "fixed": lambda: connectors.sql("sqlite:///copy.db", key="key", auto_evolve=False),
    "csv": lambda: connectors.file("copy.csv", include_keys=True),
}


def alone(cluster, name, records):
    """Return the rows of one log in a topic of its own, by key."""
    write(cluster, f"only_{name}", [record for record in records if record[0].startswith(name.encode())])
    rows = [row._asdict() for row in cluster.sql(f"SELECT * FROM only_{name}")]
    return {row.pop("key"): row for row in rows}


def delete_records(cluster, topic):
    for partition in cluster.topic(topic):
        partition.delete_records(partition.high_watermark)


def copied():
    if Path("copy.csv").exists():
        with open("copy.csv", newline="") as file:
            return {row["key"]: row for row in csv.DictReader(file)}
    return {row["key"]: row for row in table_rows("mixed")}


def are_distinguishable(first, second, mix, **_):
    """Return false for the logs whose lines have the same form, so that only their files distinguish them."""
    names = {first, second}
    need_files = "traces" in names or names == {"position", "no_levels"}
    return first != second and not (need_files and mix == "without_files")


@cells(
    first=LAYOUTS,
    second=LAYOUTS,
    mix=MIXES,
    reader=READERS,
    sample=50,
    where=are_distinguishable,
)
def test_line_has_the_columns_that_it_has_alone(cluster, first, second, mix, reader):
    runs = mix(first, second)
    records = [record for run in runs for record in run]
    expected = alone(cluster, "a", records) | alone(cluster, "b", records)
    names = list({name: None for row in expected.values() for name in row})
    found = {row["key"]: comparable(row, names) for row in reader(cluster, "mixed", runs, names)}
    assert found.keys() == expected.keys()
    for key, row in expected.items():
        assert found[key] == comparable(row, names), key


@cells(first=LAYOUTS, second=LAYOUTS, where=lambda first, second, **_: first != second)
def test_star_begins_with_the_columns_of_the_first_records(cluster, first, second, warned):
    write(cluster, "mixed", records_of("a", first, 2_400))
    before = cluster.sql("SELECT * FROM mixed").columns
    write(cluster, "mixed", records_of("b", second, LINES))
    rows = cluster.sql("SELECT * FROM mixed")
    after = rows.columns
    assert list(after)[: len(before)] == list(before) and not warned.take()


@cells(
    first={name: LAYOUTS[name] for name in ("access", "python", "json", "syslog_levels")},
    second={name: LAYOUTS[name] for name in ("access", "log4j", "json_fields")},
    sink=TABLE_SINKS,
    sample=12,
    where=lambda first, second, **_: first != second,
)
def test_sink_fills_its_columns_after_the_first_records_expire(cluster, first, second, sink, warned):
    write(cluster, "mixed", records_of("a", first, LINES))
    export(cluster, "mixed", sink())
    before = copied()
    delete_records(cluster, "mixed")
    write(cluster, "mixed", records_of("b", second, 3 * LINES) + records_of("c", first, LINES))
    export(cluster, "mixed", sink())
    after = copied()
    columns = before["a-0"].keys()
    for number in range(LINES):
        for name in columns - {"key", "file"}:
            assert after[f"c-{number}"][name] == before[f"a-{number}"][name]
    assert after["b-0"]["file"] == "b.log"
    warnings = warned.take()
    if sink is TABLE_SINKS["evolving"]:
        assert not warnings
    else:
        assert after["b-0"].keys() == columns
        assert not warnings


def test_target_without_the_whole_line_needs_each_column(cluster, warned):
    execute("copy.db", "CREATE TABLE mixed (key TEXT PRIMARY KEY, message TEXT)")
    write(cluster, "mixed", records_of("b", LAYOUTS["python"], 2))
    with pytest.raises(ConnectorError, match=r"has no column.*auto_evolve=True"):
        export(cluster, "mixed", TABLE_SINKS["fixed"]())
    warned.take()
    export(cluster, "mixed", TABLE_SINKS["evolving"]())
    assert copied()["b-0"]["component"] == "booking"


@pytest.mark.parametrize("sink", TABLE_SINKS.values(), ids=TABLE_SINKS)
def test_json_lines_get_a_file_unless_the_target_cannot_have_one(cluster, sink):
    write(cluster, "mixed", records_of("a", LAYOUTS["json"], 2, has_files=False))
    export(cluster, "mixed", sink())
    write(cluster, "mixed", records_of("b", LAYOUTS["json"], 2))
    export(cluster, "mixed", sink())
    row = copied()["b-1"]
    assert (row["message"], row.get("file")) == (
        "job 1",
        "b.log" if sink is TABLE_SINKS["evolving"] else None,
    )


def test_json_line_keeps_its_bytes_and_its_own_file(cluster):
    lines = [b'{"price": 1.50} ', b"{}", b'{"File": "pay.py"}']
    write(cluster, "mixed", [(b"1", line, [("file", b"a.log")]) for line in lines])
    received = []
    export(cluster, "mixed", received.extend)
    expected = [b'{"price": 1.50,"file":"a.log"}', b'{"file":"a.log"}', lines[2]]
    assert [record.value for record in received] == expected


@pytest.mark.parametrize("reader", ["pull_query", "sqlite", "parquet"])
@pytest.mark.parametrize(
    ("first", "line", "name", "expected"),
    [
        (LAYOUTS["access"], '{"status": "502"}', "status", 502),
        (LAYOUTS["access"], '{"Status": 502.0}', "status", 502),
        (LAYOUTS["access"], '{"status": "failed"}', "status", "failed"),
        (LAYOUTS["access"], '{"status": 2.5}', "status", "2.5"),
        (LAYOUTS["python"], '{"level": 30}', "level", "30"),
        (LAYOUTS["python"], '{"message": {"a": [1]}}', "message", '{"a":[1]}'),
        (LAYOUTS["python"], '{"time": "2026-01-05T12:00:00+02:00"}', "time", datetime(2026, 1, 5, 10)),
        (LAYOUTS["python"], '{"time": 1767607200000}', "time", datetime(2026, 1, 5, 10)),
        (LAYOUTS["python"], '{"time": "noon"}', "time", None),
        (lambda n: '{"level": "INFO", "status": "done"}', LAYOUTS["access"](0), "status", "200"),
        (lambda n: '{"level": 30}', LAYOUTS["python"](0), "level", "ERROR"),
        (lambda n: '{"level": "INFO", "time": 12}', LAYOUTS["python"](0), "time", datetime(2026, 1, 5, 9)),
        (lambda n: '{"level": "INFO", "msg": "up", "ms": 12}', '{"ms": "slow"}', "ms", "slow"),
    ],
)
def test_column_has_one_type(cluster, reader, first, line, name, expected, warned):
    runs = [records_of("a", first, LINES), records_of("b", lambda n: line, 1)]
    rows = {row["key"]: row for row in READERS[reader](cluster, "mixed", runs, [name])}
    own, other = (comparable(rows[key], [name])[name] for key in ("a-0", "b-0"))
    assert str(other) == str(expected)
    if reader == "pull_query":  # A sink has its own rules for widening a column that it has already filled.
        assert other == expected and (None in (own, other) or type(own) is type(other))
    assert all("column-became-text" in warning for warning in warned.take())


def test_stored_query_keeps_rare_columns_and_its_date_order(cluster):
    write(cluster, "mixed", records_of("a", LAYOUTS["day_first"], 2_400))
    write(
        cluster, "mixed", records_of("b", LAYOUTS["json_fields"], 1) + records_of("c", LAYOUTS["access"], 1)
    )
    cluster.sql("CREATE STREAM copy AS SELECT key AS line, time, queue, path FROM mixed")
    cluster.sql("SELECT * FROM copy")
    cluster.sql("PAUSE copy")
    delete_records(cluster, "mixed")
    write(cluster, "mixed", records_of("d", LAYOUTS["day_first"], 1))
    cluster.sql("RESUME copy")
    cluster.sql("SELECT * FROM copy")
    write(
        cluster, "mixed", records_of("e", LAYOUTS["json_fields"], 1) + records_of("f", LAYOUTS["access"], 1)
    )
    rows = cluster.sql("SELECT time, queue, path FROM copy WHERE line > 'd' ORDER BY line")
    assert list(map(tuple, rows)) == [
        (datetime(2026, 1, 5, 9), None, None),
        (None, "q0", None),
        (datetime(2026, 1, 5, 8), None, "/0"),
    ]


def test_date_order_is_not_borrowed_from_another_layout(cluster):
    write(cluster, "mixed", records_of("a", LAYOUTS["day_first"], LINES))
    write(cluster, "mixed", records_of("b", LAYOUTS["month_first"], 1))
    with pytest.raises(SqlError, match="--date-order"):
        cluster.sql("SELECT time FROM mixed")


def test_files_of_one_layout_share_a_date_order_unless_they_have_their_own(cluster):
    write(cluster, "mixed", records_of("a", LAYOUTS["day_first"], LINES))
    write(cluster, "mixed", records_of("b", LAYOUTS["day_first"], 1))
    assert {row.time.month for row in cluster.sql("SELECT time FROM mixed")} == {1}
    month_first = records_of("c", lambda n: LAYOUTS["month_first"](n).replace("| INFO |", "[INFO]"), LINES)
    write(cluster, "mixed", month_first)
    rows = cluster.sql("SELECT time FROM mixed WHERE key NOT LIKE 'b%'")
    assert {row.time.month for row in rows if row.time} == {1}


def test_column_that_no_line_has_is_unknown(cluster):
    write(cluster, "mixed", records_of("a", LAYOUTS["python"], 4) + records_of("b", LAYOUTS["json"], 2))
    with pytest.raises(SqlError, match="status"):
        cluster.sql("SELECT status FROM mixed")


def test_corrupt_json_is_a_line_without_columns(cluster):
    lines = [*map(LAYOUTS["json"], range(4)), LAYOUTS["python"](0), '{"level": "ERR']
    write(cluster, "mixed", records_of("a", lines.__getitem__, len(lines)))
    rows = cluster.sql("SELECT level, value FROM mixed")
    assert ("ERROR", lines[4]) in map(tuple, rows)
    assert (None, lines[5]) in map(tuple, rows)


def test_line_after_a_sample_of_json_takes_its_year_from_its_record(cluster):
    cluster.create_topic("late", 1)
    with cluster.producer() as producer:
        producer.send_many("late", [(None, LAYOUTS["json"](number).encode()) for number in range(2_400)])
        producer.send("late", LAYOUTS["syslog"](0).encode())
    times = [row.time for row in cluster.sql("SELECT time FROM late")]
    assert str(times[-1])[4:10] == "-01-05" and int(str(times[-1])[:4]) > 2000
