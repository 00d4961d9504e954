"""The file source's options `line_time` and `record_headers`."""

import json
import os
import time
from datetime import UTC, datetime
from pathlib import Path

import pytest

from streamlog import connectors
from streamlog.connectors.files import file_reader
from streamlog.errors import ConfigError, ConnectorError
from tests.connectors import importing

pytestmark = pytest.mark.skipif(not hasattr(time, "tzset"), reason="the time zone cannot be changed")


def utc(text):
    return round(datetime.fromisoformat(text).replace(tzinfo=UTC).timestamp() * 1000)


MODIFIED = utc("2026-02-01 00:00") / 1000
NOON = utc("2026-01-13 12:00")
LAYOUTS = {
    "python": "2026-01-13 13:00:{:02},000 INFO shop: up",
    "utc": "2026-01-13T12:00:{:02}Z INFO up",
    "offset": "2026-01-13T07:00:{:02}.000-05:00 INFO up",
    "access": '10.0.0.1 - - [13/Jan/2026:14:00:{:02} +0200] "GET / HTTP/1.1" 200 -',
    "gunicorn": "[2026-01-13 12:00:{:02} +0000] [7] [INFO] up",
    "syslog": "Jan 13 13:00:{:02} web cron[7]: up",
    "glog": "I0113 13:00:{:02}.000000 7 main.go:1] up",
    "hdfs": "260113 1300{:02} 7 INFO dfs.Node: up",
    "spark": "26/01/13 13:00:{:02} INFO executor.Backend: up",
    "day_first": "13/01/2026 13:00:{:02} [INFO] up",
    "month_first": "01/13/2026 01:00:{:02} PM [INFO] up",
    "logfmt": "time=2026-01-13T12:00:{:02}Z level=info msg=up",
    "container": "2026-01-13T12:00:{:02}.000000000Z stdout F 2020-01-01 00:00:00 INFO up",
    "colors": "\x1b[32m2026-01-13 13:00:{:02}\x1b[0m INFO up\r",
    "json": '{{"@timestamp": "2026-01-13T12:00:{:02}.000Z", "message": "at 2020-01-01 00:00:00"}}',
    "json_local": '{{"time": 0.25, "asctime": "2026-01-13 13:00:{:02},000"}}',
    "json_seconds": '{{"ts": 17683056{:02}.0}}',
    "json_milliseconds": '{{"time": 17683056{:02}000}}',
    "mongodb": '{{"t": {{"$date": "2026-01-13T13:00:{:02}.000+01:00"}}}}',
}
"""Lines that are some seconds after `NOON`, if the local time is one hour ahead of UTC."""


@pytest.fixture(autouse=True)
def central_europe(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    Path("logs").mkdir()
    with monkeypatch.context() as patch:
        patch.setenv("TZ", "CET-1CEST,M3.5.0,M10.5.0/3")
        time.tzset()
        yield
    time.tzset()


def append(*lines, name="app.log", modified=MODIFIED):
    with open(f"logs/{name}", "ab") as file:
        file.write("".join(line + "\n" for line in lines).encode())
    os.utime(f"logs/{name}", (modified, modified))


def copy(cluster, **options):
    """Run a source, and return the timestamps in its topic, with None for the time of the import."""
    began_ms = time.time() * 1000 - 1
    importing.copy(cluster, connectors.files("logs", line_time=True, **options))
    records = cluster.topic("t").read()
    return [
        None if began_ms <= record.timestamp <= time.time() * 1000 + 1 else record.timestamp
        for record in records
    ]


@pytest.mark.parametrize("options", [{}, {"first_line": r"^\S"}, {"strip_cr": True}], ids=str)
def test_each_file_is_dated_by_its_own_layout(cluster, caplog, options):
    cluster.create_topic("t", partitions=2, retention_ms=-1)
    for name, layout in LAYOUTS.items():
        append(*map(layout.format, range(3)), name=name)
    copy(cluster, **options)
    times = {name: set() for name in LAYOUTS}
    for record in cluster.topic("t").read():
        times[Path(dict(record.headers)["file"].decode()).name].add(record.timestamp - NOON)
    assert times == {name: {0, 1000, 2000} for name in LAYOUTS}
    assert not caplog.messages


@pytest.mark.parametrize("division", ["one_batch", "small_batches", "one_run_per_line"])
def test_a_line_without_a_time_takes_its_predecessors(cluster, monkeypatch, caplog, division):
    if division == "small_batches":
        monkeypatch.setattr(file_reader, "CHUNK_BYTES", 7)
    lines = [
        "2026-01-13 13:00:00,000 ERROR shop: failed",
        "Traceback (most recent call last):",
        "",
        "ValueError: 2020-01-01 00:00:00 is too early",
        "the order expired at 2020-01-01 00:00:00",
        "2026-01-13 13:00:01,000 INFO shop: up",
        '{"message": "no time"}',
    ]
    for line in lines:
        append(line)
        if division == "one_run_per_line":
            copy(cluster)
    assert copy(cluster) == [NOON] * 5 + [NOON + 1000] * 2
    assert not caplog.messages


def test_a_banner_takes_the_first_time_of_its_own_file(cluster, caplog):
    append("2020-01-01 00:00:00Z INFO other", name="a.log")
    append("Shop 1.0", "", LAYOUTS["utc"].format(0), name="b.log")
    assert copy(cluster) == [utc("2020-01-01 00:00"), NOON, NOON, NOON]
    assert not caplog.messages


@pytest.mark.parametrize(("age", "count", "warns"), [(0, 2, False), (0, 20, True), (3600, 2, True)])
def test_a_file_without_times_gets_the_time_of_its_import(cluster, caplog, age, count, warns):
    append(*["starting"] * count, modified=time.time() + 600 - 2 * age)
    assert copy(cluster) == [None] * count
    assert ("has no times in a known layout" in caplog.text) == warns


def test_the_hour_that_occurs_twice_is_identified_by_its_predecessors(cluster):
    clocks = ["02:10:00", "02:50:00", "02:49:59", "02:10:00", "02:50:00", "03:10:00"]
    append(*(f"2025-10-26 {clock} INFO up" for clock in clocks))
    expected = ["00:10:00", "00:50:00", "00:49:59", "01:10:00", "01:50:00", "02:10:00"]
    assert copy(cluster) == [utc(f"2025-10-26 {clock}") for clock in expected]


def test_a_year_is_the_last_before_the_file_was_written(cluster):
    append(
        "Dec 31 23:00:00 web cron: a", "Jan  1 01:00:00 web cron: b", modified=utc("2021-01-02 00:00") / 1000
    )
    assert copy(cluster) == [utc("2020-12-31 22:00"), utc("2021-01-01 00:00")]


def test_the_order_of_a_date_is_remembered(cluster, caplog):
    append("31/01/2026 13:00:00 [INFO] up")
    copy(cluster)
    append("01/02/2026 13:00:00 [INFO] up")
    assert copy(cluster) == [utc("2026-01-31 12:00"), utc("2026-02-01 12:00")]
    assert not caplog.messages


def test_an_ambiguous_date_stops_its_file_until_an_option_settles_it(cluster):
    append("01/02/2026 13:00:00 [INFO] up")
    with pytest.raises(ConnectorError, match="--date-order"):
        copy(cluster)
    assert copy(cluster, date_order="mdy") == [utc("2026-01-02 12:00")]


@pytest.mark.parametrize(
    ("lines", "options"),
    [
        (["ann|2026-01-13T14:00:00+02:00"], {"pattern": r"(?P<user>\w+)\|(?P<time>.*)"}),
        (["ann|2026-01-13 13:00:00"], {"pattern": r"(?P<user>\w+)\|(?P<time>.*)", "exclude": "time"}),
        (["2026-01-13 13:00:00 INFO took 7"], {"pattern": r"took (?P<ms>\d+)", "key": "ms"}),
        (['{"time": "2026-01-13T12:00:00Z"}'], {"format": "json"}),
        ([json.dumps({"timestamp": NOON, "key": "k", "value": {"time": 1600000000}})], {"format": "json"}),
        (["Time,level", "2026-01-13 13:00:00,INFO"], {"format": "csv"}),
    ],
)
def test_parsed_lines_are_dated(cluster, lines, options):
    append(*lines)
    assert copy(cluster, **options) == [NOON]


def test_only_a_new_topic_has_no_retention(cluster, caplog):
    append(LAYOUTS["utc"].format(0).replace("2026", "2020"))
    copy(cluster)
    assert cluster.topic("t").config["retention.ms"] == "-1" and not caplog.messages
    cluster.topic("t").delete()
    cluster.create_topic("t", retention_ms="7d")
    copy(cluster)
    assert cluster.topic("t").config["retention.ms"] != "-1" and "[expired-on-arrival]" in caplog.text


@pytest.mark.parametrize(
    ("day", "config"),
    [
        ("2999-01-01", {}),
        ("1969-01-01", {}),
        ("2001-01-01", {"message.timestamp.before.max.ms": 600 * 10**9}),
    ],
)
def test_a_time_that_the_topic_rejects_becomes_that_of_the_import(cluster, caplog, day, config):
    cluster.create_topic("t", config={"retention.ms": -1, **config})
    append(f"{day} 00:00:00Z ERROR failed", "  at main", LAYOUTS["utc"].format(0))
    assert copy(cluster) == [None, None, NOON]
    [message] = caplog.messages
    assert "lines got the time of the import" in message


def test_a_topic_that_ignores_timestamps_is_reported(cluster, caplog):
    cluster.create_topic("t", config={"message.timestamp.type": "LogAppendTime"})
    append(LAYOUTS["utc"].format(0))
    assert copy(cluster) == [None]
    assert "LogAppendTime, so --line-time" in caplog.text


@pytest.mark.parametrize(
    "options",
    [{}, {"pattern": "(?P<a>.*)"}, {"format": "json"}, {"format": "csv"}, {"format": "csv", "replace": True}],
    ids=str,
)
def test_every_record_has_the_headers(cluster, options):
    append(*(["n", "1"] if options.get("format") == "csv" else ['{"n": 1}']))
    source = connectors.files("logs", record_headers={"service": "shop", "zone": b"a"}, **options)
    importing.copy(cluster, source)
    [record] = cluster.topic("t").read()
    assert {("file", b"logs/app.log"), ("service", b"shop"), ("zone", b"a")} <= set(record.headers)


def test_parquet_rows_have_the_headers(cluster):
    parquet = pytest.importorskip("pyarrow.parquet")
    parquet.write_table(pytest.importorskip("pyarrow").table({"n": [1]}), "logs/a.parquet")
    importing.copy(cluster, connectors.files("logs", record_headers={"service": "shop"}))
    [record] = cluster.topic("t").read()
    assert ("service", b"shop") in record.headers


@pytest.mark.parametrize(
    ("options", "message"),
    [
        ({"record_headers": {"file": "x"}}, "'file' is reserved"),
        ({"record_headers": {"port": 80}}, "record_headers: a header must be"),
        ({"record_headers": "a=b"}, "record_headers: headers must be a dict"),
        ({"line_time": True, "format": "csv", "replace": True}, "cannot be combined"),
        ({"date_order": "day"}, "date_order"),
    ],
)
def test_invalid_options_are_rejected(options, message):
    with pytest.raises(ConfigError, match=message):
        connectors.files("logs", **options)
