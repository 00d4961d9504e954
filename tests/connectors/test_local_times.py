"""Times without a zone, on a machine that is not in UTC."""

import os
import time
from datetime import UTC, datetime
from unittest import mock

import pytest

from streamlog import Streams, connectors
from streamlog.errors import SerializationError, SqlError, StreamlogError
from tests.connectors.importing import copy

pytestmark = pytest.mark.posix("time.tzset")


@pytest.fixture(autouse=True)
def five_hours_behind():
    with mock.patch.dict(os.environ, TZ="EST5"):
        time.tzset()
        yield
    time.tzset()


@pytest.mark.parametrize("pattern", [None, r"(?P<time>\S+) (?P<message>.*)"])
@pytest.mark.parametrize(("zone", "suffix"), [(None, ""), (None, "-05:00"), (UTC, "Z")])
def test_last_hour_of_a_log(cluster, tmp_path, pattern, zone, suffix):
    (tmp_path / "a.log").write_text(f"{datetime.now(zone):%Y-%m-%dT%H:%M:%S}{suffix} ERROR no reply\n")
    cluster.create_topic("t", partitions=2)
    copy(cluster, connectors.files(tmp_path / "a.log", pattern=pattern))
    rows = cluster.sql("SELECT * FROM t WHERE time > NOW() - INTERVAL 1 HOUR")
    assert len(rows) == 1 and not rows.warnings
    for query in (
        "SELECT CONVERT_TZ(time, '-05:00', 'UTC') FROM t",
        "SELECT CONVERT_TZ(logged, 'EST', 'UTC') FROM (SELECT time AS logged FROM t)",
    ):
        with pytest.raises(SqlError, match="twice"):
            cluster.sql(query)
    [(local,)] = cluster.sql("SELECT CONVERT_TZ(time, 'UTC', '-05:00') FROM t")
    assert abs(local - datetime.now()).total_seconds() < 600


def test_result_of_a_query_is_not_shifted_again(cluster, tmp_path):
    lines = "2026-01-05 10:00:00 ERROR no reply", '{"time": "2026-01-05 10:00:00", "level": "ERROR"}'
    (tmp_path / "a.log").write_text("".join(f"{line}\n" for line in lines))
    cluster.create_topic("t", partitions=2)
    copy(cluster, connectors.files(tmp_path / "a.log"))
    cluster.sql("CREATE STREAM errors AS SELECT time, level FROM t")
    for source in "errors", "TOPIC 'errors'":
        assert [row.time.hour for row in cluster.sql(f"SELECT time FROM {source}")] == [15, 15]


def test_line_that_was_stored_without_a_zone_stays_as_written(cluster):
    cluster.declare_topic("t", partitions=2).write(b"2026-01-05 10:00:00 ERROR no reply")
    [row] = cluster.sql("SELECT time, CONVERT_TZ(time, '-05:00', 'UTC') FROM t")
    assert [time.hour for time in row] == [10, 15]


def test_rule_without_a_name_and_the_repeated_hour(cluster, tmp_path):
    os.environ["TZ"] = "AAA5BBB,M3.2.0,M11.1.0"  # `five_hours_behind` restores it
    time.tzset()
    times = "01-05 10:00", "11-01 01:50", "11-01 01:10"
    (tmp_path / "a.log").write_text("".join(f"2026-{at}:00 INFO up\n" for at in times))
    cluster.create_topic("t", partitions=2, retention_ms=-1)
    copy(cluster, connectors.files(tmp_path / "a.log", line_time=True))
    rows = cluster.sql("SELECT time, FROM_UNIXTIME(rowtime) FROM t ORDER BY rowtime")
    assert [(logged.hour, logged == recorded) for logged, recorded in rows] == [
        (15, True),
        (5, True),
        (6, True),
    ]


@pytest.mark.parametrize("format", ["AVRO", "PROTOBUF"])
def test_naive_datetime_is_no_instant(cluster, format):
    pytest.importorskip("fastavro")
    pytest.importorskip("google.protobuf")
    cluster.sql(f"CREATE STREAM t (\"at\" TIMESTAMP) WITH (value_format='{format}', partitions=2)")
    cluster.sql("INSERT INTO t VALUES (NULL)")
    payments = cluster.declare_topic("t", value="schema", partitions=2)
    local = datetime(2026, 1, 15, 9, 30)
    with pytest.raises(SerializationError, match=r"no time zone.*astimezone"):
        payments.write({"at": local})
    times = cluster.declare_topic("times", value=str, partitions=2)
    times.write(local.isoformat())

    def convert(parse):
        app = Streams(cluster, "app")
        app.stream(times).map(lambda text: {"at": parse(text)}).to(payments)
        app.run(stop_at_end=True)

    with pytest.raises(StreamlogError, match="no time zone"):
        convert(datetime.fromisoformat)
    convert(lambda text: datetime.fromisoformat(text).astimezone())
    assert [at.timestamp() for record in payments.read() if (at := record.value["at"])] == [local.timestamp()]


@pytest.mark.parametrize("format", ["AVRO", "PROTOBUF"])
def test_timestamps_of_sql_are_in_utc(cluster, format):
    pytest.importorskip("fastavro")
    pytest.importorskip("google.protobuf")
    cluster.sql(
        f"CREATE STREAM t (at TIMESTAMP, more ARRAY<TIMESTAMP>) WITH (value_format='{format}', partitions=2)"
    )
    cluster.sql(
        "INSERT INTO t VALUES (TIMESTAMP '2026-01-15 09:30:00', ARRAY[TIMESTAMP '2026-01-15 09:30:00'])"
    )
    at = datetime(2026, 1, 15, 9, 30, tzinfo=UTC)
    [record] = cluster.topic("t").read()
    assert list(cluster.schemas.decode(record).value.values()) == [at, [at]]
