"""An event time in seconds, or one without a zone in windows that have one, is a mistake in the program."""

import re
from datetime import UTC, date, datetime
from zoneinfo import ZoneInfo

import pytest

from streamlog import Streams, col, sum_, tumbling
from streamlog.errors import InvalidTimestampError, SqlError, StreamlogError, TopologyChangedError
from tests.sql.typed_records import memory_cluster

OSLO = ZoneInfo("Europe/Oslo")
LOCAL = ["2024-10-31T23:30:00", "2024-11-01T12:00:00"]
AWARE = [f"{time}+01:00" for time in LOCAL]
SECONDS = [int(datetime.fromisoformat(time).timestamp()) for time in AWARE]
MONTHS = (
    "SELECT key, SUM(kwh) AS kwh FROM {} WINDOW TUMBLING (SIZE 1 MONTH, TIME ZONE 'Europe/Oslo') GROUP BY key"
)


@pytest.fixture
def cluster():
    with memory_cluster() as cluster:
        yield cluster


def write(cluster, times):
    """Write 100 kWh in the last hour of October, and 7 in November."""
    charges = cluster.declare_topic("charges", key=str, value="json", partitions=2)
    for kwh, time in zip((100, 7, 0), times, strict=False):
        charges.write({"kwh": kwh, "at": time}, key="a")


def months(cluster, timestamp, zone=OSLO.key, **options):
    app = Streams(cluster, "billing", **options)
    charges = app.stream("charges", key="str", value="json", timestamp=timestamp)
    charges.group_by_key().window(tumbling("1mo", timezone=zone)).aggregate("kwh", sum_(col.kwh))
    try:
        app.run(stop_at_end=True)
    except TopologyChangedError:
        app.reset("kwh")
        app.run(stop_at_end=True)
    return [window.value for window in app.store("kwh").windows("a", date(1970, 1, 1), date(2025, 1, 1))]


def totals(cluster, stream, is_persistent):
    query = MONTHS.format(stream)
    if is_persistent:
        query = f"CREATE TABLE of_{stream} AS {query}; SELECT kwh FROM of_{stream}"
    return sorted(row.kwh for row in cluster.sql(query))


def in_oslo(charge):
    return datetime.fromisoformat(charge["at"]).replace(tzinfo=OSLO)


@pytest.mark.parametrize("options", [{}, {"on_error": "skip"}, {"dead_letters": "failed"}])
@pytest.mark.parametrize(
    ("times", "advice", "corrected"),
    [
        (SECONDS, "Multiply it by 1000", col.at * 1000),
        ([SECONDS[0] + 0.5, SECONDS[1]], "Multiply it by 1000", col.at * 1000),
        (LOCAL, "Give it a zone", in_oslo),
        ([AWARE[0], LOCAL[1], AWARE[1]], "Give it a zone", in_oslo),
    ],
)
def test_mistake_ends_the_run_and_loses_nothing(cluster, times, advice, corrected, options):
    write(cluster, times)
    with pytest.raises(InvalidTimestampError, match=advice):
        months(cluster, col.at, **options)
    assert months(cluster, corrected, **options) == [100, 7]


def test_unambiguous_times_are_accepted(cluster):
    write(cluster, ["1970-01-20T00:00:00", "1970-02-03T00:00:00"])
    assert months(cluster, col.at, "UTC") == [100, 7]


@pytest.mark.parametrize("is_persistent", [False, True])
def test_sql_rejects_seconds(cluster, is_persistent):
    write(cluster, SECONDS)
    cluster.sql("CREATE STREAM wrong WITH (kafka_topic='charges', timestamp='at')")
    with pytest.raises(StreamlogError, match="Multiply it by 1000"):
        totals(cluster, "wrong", is_persistent)
    cluster.sql("CREATE STREAM scaled WITH (timestamp='ms') AS SELECT kwh, at * 1000 AS ms FROM charges")
    assert totals(cluster, "scaled", is_persistent) == [7, 100]


@pytest.mark.parametrize("is_persistent", [False, True])
@pytest.mark.parametrize(
    ("times", "option"),
    [(LOCAL, ""), (["31.10.2024 23:30", "01.11.2024 12:00"], ", timestamp_format='dd.MM.yyyy HH:mm'")],
)
def test_sql_rejects_strings_without_a_zone(cluster, times, option, is_persistent):
    write(cluster, times)
    cluster.sql(f"CREATE STREAM charges WITH (timestamp='at'{option})")
    with pytest.raises(StreamlogError, match="has no zone") as raised:
        totals(cluster, "charges", is_persistent)
    columns = re.findall("select (.*? AS utc)", str(raised.value))
    for name, column, expected in zip(("same", "oslo"), columns, ([107], [7, 100]), strict=True):
        cluster.sql(f"CREATE STREAM {name} WITH (timestamp='utc') AS SELECT kwh, {column} FROM charges")
        assert totals(cluster, name, is_persistent) == expected


@pytest.mark.parametrize(
    "source", ["STREAM charges", "TABLE charges (k STRING PRIMARY KEY, kwh INT, at STRING)"]
)
@pytest.mark.parametrize("time", [None, "soon"])
def test_pull_query_needs_a_valid_time_only_if_it_uses_it(cluster, source, time):
    write(cluster, [AWARE[0], time])
    cluster.sql(f"CREATE {source} WITH (timestamp='at')")
    assert cluster.sql("SELECT MIN(kwh) FROM charges")[0][0] == 7
    with pytest.raises(SqlError, match=f"{time!r} at offset 1 of charges"):
        cluster.sql("SELECT MAX(rowtime) FROM charges")


def test_tombstone_of_a_stream_needs_no_time(cluster):
    write(cluster, AWARE)
    with cluster.producer() as producer:
        producer.send("charges", None, key=b"gone")
    cluster.sql("CREATE STREAM charges WITH (timestamp='at')")
    assert cluster.sql("SELECT SUM(kwh) FROM charges WHERE rowtime > 0")[0][0] == 107


def test_bounds_of_zoned_windows_are_not_read_as_utc_days(cluster):
    write(cluster, AWARE)
    cluster.sql(
        f"CREATE STREAM charges WITH (timestamp='at'); CREATE TABLE months AS {MONTHS.format('charges')}"
    )
    query = "SELECT kwh FROM months WHERE windowstart < {}"
    for bound, *parameters in [("'2024-11-01'",), ("DATE '2024-11-01'",), ("?", date(2024, 11, 1))]:
        with pytest.raises(SqlError, match="is read as UTC") as raised:
            cluster.sql(query.format(bound), *parameters)
        assert list(cluster.sql(query.format(re.findall("Write ('.*?')", str(raised.value))[0]))) == [(100,)]
    assert list(cluster.sql(query.format("?"), datetime(2024, 11, 1, tzinfo=OSLO))) == [(100,)]
    for in_utc in datetime(2024, 11, 1, tzinfo=UTC), "2024-11-01T00:00:00Z":
        assert len(cluster.sql(query.format("?"), in_utc)) == 2
    query = "SELECT {} FROM months ORDER BY windowstart LIMIT 1"
    for label, expected in ("DATE({})", date(2024, 10, 1)), ("FORMAT_TIMESTAMP({}, 'yyyy-MM')", "2024-10"):
        with pytest.raises(SqlError, match="the day before") as raised:
            cluster.sql(query.format(label.format("FROM_UNIXTIME(windowstart)")))
        converted = re.findall(r"CONVERT_TZ\(.*'\)", str(raised.value))[0]
        assert cluster.sql(query.format(label.format(converted)))[0][0] == expected
    assert cluster.sql(query.format("FROM_UNIXTIME(windowstart)"))[0][0] == datetime(2024, 9, 30, 22)
