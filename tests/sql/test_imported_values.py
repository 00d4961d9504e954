"""A value has one type from its file to a query's result, in a SELECT as in a view."""

import json
import sqlite3
from contextlib import closing
from datetime import UTC, datetime, timedelta
from functools import partial
from uuid import UUID

import pytest

from streamlog import connectors
from streamlog.errors import ConnectorError, SqlError
from streamlog.files.column_types import NATIVE_HEADER
from tests.sql.imported import export, import_csv, import_file, import_from
from tests.sql.typed_records import both_ways, memory_cluster, rows, spread, write


@pytest.fixture
def cluster():
    with memory_cluster() as cluster:
        yield cluster


@pytest.fixture
def csv(cluster, tmp_path):
    return partial(import_csv, cluster, tmp_path)


def as_text(cluster, query, *parameters):
    return sorted(tuple(map(str, row)) for row in cluster.sql(query, *parameters))


def test_quotient_of_csv_integers_keeps_its_fraction(cluster, csv):
    csv("sales", "item,revenue,units\ntea,10,4\njam,7,2\n")
    assert both_ways(cluster, "SELECT item, revenue / units AS p FROM sales") == [("jam", 3.5), ("tea", 2.5)]
    query = "SELECT item, SUM(revenue) / SUM(units) AS p FROM sales GROUP BY item"
    assert both_ways(cluster, query, "TABLE") == [("jam", 3.5), ("tea", 2.5)]
    cluster.sql("CREATE STREAM declared (revenue INT, units INT) WITH (kafka_topic='sales')")
    assert both_ways(cluster, "SELECT revenue / units AS p FROM declared") == [(2,), (3,)]


CODES = {
    "group": "SELECT code, SUM(n) AS n FROM parcels GROUP BY code",
    "pair": "SELECT code, shop, SUM(n) AS n FROM parcels GROUP BY code, shop",
    "nested": "SELECT code, SUM(n) AS n FROM (SELECT code, n FROM parcels) GROUP BY code",
    "distinct": "SELECT shop, COUNT(DISTINCT code) AS n FROM parcels GROUP BY shop",
    "latest": "SELECT n, LATEST_BY_OFFSET(code) AS code FROM parcels GROUP BY n",
    "filter": "SELECT shop, SUM(n) AS n FROM parcels WHERE code = '01067' GROUP BY shop",
    "join": "SELECT a.n, b.n AS m FROM parcels a JOIN parcels b ON a.code = b.code",
}


@pytest.mark.parametrize("query", CODES.values(), ids=CODES)
def test_view_keeps_the_codes_of_a_later_file_apart(cluster, csv, query):
    csv("parcels", "code,shop,n\n10115,a,1\n1067,a,2\n")
    columns = ", ".join(cluster.sql(query).columns)
    cluster.sql(f"CREATE TABLE result AS {query}; SELECT * FROM result")
    csv("parcels", "code,shop,n\n01067,a,4\n1067,a,8\n00001067,a,16\n,a,32\n")
    assert as_text(cluster, f"SELECT {columns} FROM result") == as_text(cluster, query)
    cluster.sql("REBUILD result")
    assert as_text(cluster, f"SELECT {columns} FROM result") == as_text(cluster, query)


def test_codes_in_the_keys_of_a_view_can_be_queried(cluster, csv):
    csv("parcels", "code,shop,n\n1067,a,2\n")
    cluster.sql(f"CREATE TABLE totals AS {CODES['group']}")
    cluster.sql("CREATE TABLE doubled AS SELECT code, SUM(2 * n) AS n FROM totals GROUP BY code")
    csv("parcels", "code,shop,n\n01067,a,4\nAB12,a,8\n")
    for code, n in ("01067", 4), ("1067", 2), (1067, 2), ("AB12", 8):
        assert rows(cluster, "SELECT n FROM totals WHERE code = ?", code) == [(n,)]
        assert rows(cluster, "SELECT n FROM doubled WHERE code IN (?)", code) == [(2 * n,)]
    cluster.sql(f"CREATE OR REPLACE TABLE totals AS {CODES['group']}")
    assert rows(cluster, "SELECT code FROM totals WHERE code LIKE '0%'") == [("01067",)]


def test_refund_cancels_its_sale_outside_ksqldbs_dialect(cluster, csv):
    csv("ledger", "amount,cents\n12.50,25\n-12.50,-25\n")
    query = "SELECT ROUND(amount * 0.19, 2) AS a, ROUND(amount) AS b, ROUND(cents, -1) AS c FROM "
    assert both_ways(cluster, query + "ledger") == [(-2.38, -13, -30), (2.38, 13, 30)]
    cluster.sql("CREATE STREAM k (amount DOUBLE, cents INT) WITH (kafka_topic='ledger', value_format='JSON')")
    assert both_ways(cluster, query + "k") == [(-2.37, -12, -20), (2.38, 13, 30)]


def test_import_stops_if_a_header_may_misname_a_column_of_a_stream(cluster, csv, tmp_path):
    cluster.sql("CREATE STREAM payments (id INT, amount DOUBLE) WITH (partitions=2)")
    csv("payments", "ID,Amount,note\n1,0.5,extra\n")
    with pytest.raises(ConnectorError, match=r"field 'amount' of stream payments.*column 'total'"):
        csv("payments", "id,total\n2,2.5\n")
    assert rows(cluster, "SELECT SUM(amount) FROM payments") == [(0.5,)]


@pytest.mark.parametrize("create", ["SHOW TOPICS", "CREATE STREAM payments (method STRING, amount DOUBLE)"])
def test_select_fails_on_an_unreadable_record_and_names_a_way_around(cluster, create):
    good = b'{"method":"card","amount":2.5}'
    spread(cluster, "payments", good, good, b'{"method":"card","amount":4.')
    cluster.sql(create)
    query = "SELECT method, SUM(amount) FROM {} GROUP BY method"
    with pytest.raises(SqlError, match="offset 1 of payments, partition 0 cannot be decoded") as raised:
        cluster.sql(query.format("payments"))
    advice = str(raised.value).partition("the result of ")[2].partition(", which")[0]
    cluster.sql(advice)
    assert rows(cluster, query.format("readable")) == [("card", 5.0)]


def test_blank_values_and_copied_lines_are_rows_of_nulls(cluster, tmp_path):
    spread(cluster, "mixed", b'{"n":1}', b'{"n":2}', b'{"n":3}', b" ")
    (path := tmp_path / "mixed-1.txt").write_text("a banner\n")
    import_file(cluster, path, "mixed")
    assert rows(cluster, "SELECT n FROM mixed ORDER BY n") == [(1,), (2,), (3,), (None,), (None,)]


# -- Time zones --------------------------------------------------------------------------------------------

TEN = datetime(2026, 1, 5, 10, tzinfo=UTC)
CALLS = "id,at,local\n1,2026-01-05T12:00:00+02:00,2026-01-05 12:00:00\n"


@pytest.mark.parametrize(
    "time",
    ["at", "at + INTERVAL 0 DAYS", "TIME_BUCKET(INTERVAL 5 MINUTES, at)", "CAST(at || '' AS TIMESTAMP)"],
)
def test_time_with_a_zone_stays_aware(cluster, csv, time):
    csv("calls", CALLS)
    assert both_ways(cluster, f"SELECT {time} AS t, local FROM calls") == [(TEN, datetime(2026, 1, 5, 12))]
    query = f"SELECT {time} AS t, COUNT(*) AS n FROM calls GROUP BY {time}"
    assert both_ways(cluster, query, "TABLE") == [(TEN, 1)]
    with closing(cluster.sql(f"SELECT {time} FROM calls EMIT CHANGES")) as changes:
        assert next(iter(changes))[0] == TEN


def test_time_is_aware_in_arrow_and_naive_in_ksqldbs_dialect(cluster, csv):
    arrow = pytest.importorskip("pyarrow")
    csv("calls", CALLS)
    assert [column.type.tz for column in arrow.table(cluster.sql("SELECT at, local FROM calls"))] == [
        "UTC",
        None,
    ]
    cluster.sql("CREATE STREAM k (at TIMESTAMP) WITH (kafka_topic='calls', value_format='JSON')")
    assert repr(rows(cluster, "SELECT at FROM k")) == repr([(datetime(2026, 1, 5, 10),)])


@pytest.mark.parametrize("first", ["2026-01-05 10:00:00", "2026-01-05 10:00:00Z"])
def test_parquet_column_has_a_zone_if_its_first_value_does(cluster, tmp_path, first):
    parquet = pytest.importorskip("pyarrow.parquet")
    cluster.sql(
        "CREATE STREAM calls (at TIMESTAMP) WITH (partitions=2); CREATE STREAM copies AS SELECT at, 1 AS n FROM calls"
    )
    for times in [first], ["2026-01-05T12:00:00+02:00", "2026-01-05T10:00:00"]:
        spread(cluster, "calls", *(json.dumps({"at": time}).encode() for time in times))
        export(cluster, "copies", connectors.parquet(f"{tmp_path}/lake/"))
    expected = TEN if first.endswith("Z") else TEN.replace(tzinfo=None)
    assert parquet.read_table(tmp_path / "lake")["at"].to_pylist() == [expected] * 3


def test_sqlite_times_with_offsets_are_ordered_and_exported_as_times(cluster, tmp_path):
    with closing(sqlite3.connect(tmp_path / "plant.db")) as database:
        database.executescript("""
            CREATE TABLE readings (id INTEGER PRIMARY KEY, taken DATETIME);
            INSERT INTO readings VALUES (1, '2026-01-05 12:00:00+02:00'), (2, '2026-01-05 11:30:00+01:00');
        """)
        url = f"sqlite:///{tmp_path}/plant.db"
        import_from(cluster, connectors.tables(url, "readings"), "readings")
        assert rows(cluster, "SELECT id, taken FROM readings ORDER BY taken LIMIT 1") == [(1, TEN)]
        cluster.sql("CREATE TABLE earliest AS SELECT MIN(taken) AS taken FROM readings")
        export(cluster, "earliest", connectors.sql(url))
        assert database.execute("SELECT datetime(taken) FROM earliest").fetchall() == [
            ("2026-01-05 10:00:00",)
        ]


# -- Durations and UUIDs -----------------------------------------------------------------------------------


def test_parquet_durations_and_uuids_keep_their_types_through_a_view(cluster, tmp_path):
    arrow, parquet = pytest.importorskip("pyarrow"), pytest.importorskip("pyarrow.parquet")
    took, job = [timedelta(seconds=9), timedelta(days=1), timedelta(seconds=100)], UUID(int=7)
    table = arrow.table({"job": arrow.array([job.bytes] * 3, arrow.uuid()), "took": took})
    parquet.write_table(table, path := tmp_path / "runs-1.parquet")
    import_file(cluster, path, "runs")
    assert rows(cluster, "SELECT took FROM runs ORDER BY took") == [(one,) for one in sorted(took)]
    cluster.sql("CREATE TABLE longest AS SELECT job, MAX(took) AS took FROM runs GROUP BY job")
    assert rows(cluster, "SELECT * FROM longest WHERE job = ?", job.hex) == [(job, took[1])]
    for topic, expected in ("longest", [took[1]]), ("runs", sorted(took)):
        export(cluster, topic, connectors.parquet(f"{tmp_path}/{topic}/"), topic)
        assert sorted(parquet.read_table(tmp_path / topic)["took"].to_pylist()) == expected


def test_earlier_rows_take_the_type_of_the_newest(cluster):
    for count, types in (1_200, b'{"n":"integer"}'), (1, b'{"n":"integer","took":"duration"}'):
        write(cluster, "runs", *['{"n":1,"took":"PT2S"}'] * count, headers=[(NATIVE_HEADER, types)])
    assert rows(cluster, "SELECT SUM(took) FROM runs") == [(timedelta(seconds=2_402),)]


def test_map_of_other_values_is_no_interval(cluster):
    assert rows(cluster, "SELECT TRY_CAST(MAP('count' := 'x') AS INTERVAL)") == [(None,)]


# -- Messages ----------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "statement",
    [
        "SELECT shop, SUM(n) FROM parcels GROUP BY shop",
        "SELECT shop FROM parcels WHERE n * 2 > 3",
        "CREATE TABLE totals AS SELECT shop, AVG(n) FROM parcels GROUP BY shop",
        "SELECT n - 1 FROM parcels EMIT CHANGES",
    ],
)
def test_error_names_the_cell_that_has_made_a_column_text(cluster, csv, statement):
    csv("parcels", "shop,n\na,1\na,2\na,007\na,4\n")
    with pytest.raises(
        SqlError, match=r"n is text because the cell '007' in \S*parcels-1.csv is not a number"
    ):
        cluster.sql(statement)
    with pytest.raises(SqlError, match=r"takes numbers, not STRING[^.]*\.\.\. AS DOUBLE\)\n"):
        cluster.sql("SELECT SUM(shop), MAX(n) FROM parcels")


@pytest.mark.parametrize(
    ("statement", "advice"),
    [
        ("SELECT at AT TIME ZONE 'Europe/Berlin' FROM t", "CONVERT_TZ"),
        ("SELECT a FROM t WHERE DATE(at AT TIME ZONE 'UTC') > day", "CONVERT_TZ"),
        ("SELECT start, end FROM t", 'quote it as a name: "end"'),
        ("SELECT a FROM t WHERE Group = 1", 'quote it as a name: "Group"'),
        ("SELECT a FROM t ORDER BY order", 'quote it as a name: "order"'),
        ("CREATE STREAM t (id INT, limit DOUBLE)", 'quote it as a name: "limit"'),
    ],
)
def test_syntax_error_says_what_to_write(cluster, statement, advice):
    with pytest.raises(SqlError, match=advice):
        cluster.sql(statement)


@pytest.mark.parametrize(
    "call", ["YEAR(day)", "DATE(day)", "DATE_TRUNC('month', day)", "FORMAT_DATE(day, 'yyyy')"]
)
def test_serial_date_is_not_a_time_in_1970(cluster, csv, call):
    csv("sales", "day,n\n46027,1\n")
    spread(cluster, "events", b'{"day":46027.5}')
    for topic in "sales", "events":
        with pytest.raises(SqlError, match=r"46027.* would be read as milliseconds.*FROM_DAYS\(x - 25569\)"):
            cluster.sql(f"SELECT {call} FROM {topic}")
        assert rows(cluster, f"SELECT {call} IS NULL, FROM_DAYS(day - 25569) FROM {topic}") == [
            (True, TEN.date())
        ]


def test_declared_milliseconds_can_be_in_1970(cluster):
    cluster.create_topic("events", 2).write(b'{"ms":5}', timestamp=5)
    cluster.sql("CREATE STREAM declared (ms BIGINT) WITH (kafka_topic='events')")
    cluster.sql("CREATE STREAM k WITH (kafka_topic='events', value_format='JSON')")
    assert rows(cluster, "SELECT YEAR(rowtime), YEAR(FROM_UNIXTIME(ms)) FROM events") == [(1970, 1970)]
    assert (
        rows(cluster, "SELECT YEAR(ms) FROM declared") == rows(cluster, "SELECT YEAR(ms) FROM k") == [(1970,)]
    )


def test_invalid_json_fails_like_a_cast(cluster):
    spread(cluster, "events", b'{"body":"{\\"a\\":1}"}', b'{"body":"{oops"}')
    cluster.sql("CREATE STREAM k (body STRING) WITH (kafka_topic='events', value_format='JSON')")
    field = "EXTRACTJSONFIELD(body, '$.a')"
    with pytest.raises(
        SqlError, match=r"oops.*offset 0 of events, partition 1 cannot be converted.*TRY_CAST"
    ):
        cluster.sql(f"SELECT {field} FROM events")
    assert rows(cluster, f"SELECT TRY_CAST({field} AS STRING) AS a FROM events ORDER BY a") == [
        ("1",),
        (None,),
    ]
    assert rows(cluster, f"SELECT {field} AS a FROM k ORDER BY a") == [("1",), (None,)]


SPELLINGS = {
    "zone": ("2026-03-28T10:00:00Z", "2026-03-28T11:00:00+01:00", "2026-03-29T11:00:00+01:00"),
    "naive": ("2026-03-28 10:00:00", "2026-03-28T10:00:00", "2026-03-29T10:00:00"),
    "midnight": ("2026-03-28", "2026-03-28 00:00:00", "2026-03-28 00:00:01"),
    "date": ("2026-03-28T00:00:00.000", "2026-03-28", "2026-03-29"),
    "whole double": ("7", "7.0", "7.5"),
}


@pytest.mark.parametrize(("string", "equal", "other"), SPELLINGS.values(), ids=SPELLINGS)
def test_view_joins_a_string_with_an_imported_value(cluster, csv, string, equal, other):
    csv("sales", f"at,amount\n{equal},9\n{other},1\n")
    spread(cluster, "visits", json.dumps({"at": string, "n": 5}).encode(), b'{"at": "", "n": 6}')
    for condition in "v.at = s.at", "s.at = v.at":
        query = f"SELECT v.n, s.amount FROM visits v JOIN sales s ON {condition}"
        assert both_ways(cluster, query, "TABLE") == [(5, 9)]
    cluster.sql("CREATE TABLE totals AS SELECT at, SUM(amount) AS amount FROM sales GROUP BY at")
    lookup = "SELECT v.n, t.amount FROM visits v JOIN totals t ON v.at = t.at"
    assert both_ways(cluster, lookup) == [(5, 9)]


def test_only_a_date_can_be_looked_up_in_a_string_key(cluster, csv):
    cluster.sql("CREATE TABLE names (id STRING PRIMARY KEY, name STRING) WITH (partitions=2)")
    cluster.sql("INSERT INTO names VALUES ('2026-03-28', 'Saturday')")
    csv("sales", "id,day,at\n7.0,2026-03-28,2026-03-28 10:00:00\n7.5,2026-03-29,2026-03-28 11:00:00\n")
    query = "SELECT n.name FROM sales s JOIN names n ON s.{} = n.id"
    assert both_ways(cluster, query.format("day")) == [("Saturday",)]
    for column, type in ("at", "TIMESTAMP"), ("id", "DOUBLE"):
        with pytest.raises(SqlError, match=f"cannot join {type} with STRING"):
            cluster.sql(f"CREATE STREAM named AS {query.format(column)}")


def test_join_rejects_a_date_in_another_format(cluster, csv):
    spread(cluster, "visits", b'{"day": "3/28/2026"}')
    csv("sales", "day,amount\n2026-03-28,9\n")
    query = "SELECT s.amount FROM visits v JOIN sales s ON v.day = s.day"
    with pytest.raises(SqlError, match="PARSE_DATE"):
        cluster.sql(query)
    cluster.sql(f"CREATE TABLE matches AS {query}")
    assert "PARSE_DATE" in cluster.sql("SELECT * FROM matches").warnings[0].message


def test_export_of_a_view_fails_until_its_skipped_records_are_accepted(cluster, csv, tmp_path):
    csv("sales", "shop,amount\na,10\n")
    cluster.sql("CREATE TABLE totals AS SELECT shop, SUM(amount) AS total FROM sales GROUP BY shop")
    csv("sales", "shop,amount\na,3\na,100 approx\n")
    run = partial(export, cluster, "totals", connectors.file(tmp_path / "totals.csv"))
    for _ in range(2):
        with pytest.raises(ConnectorError, match=r"incomplete.*skipped 1 record.*100 approx") as raised:
            run()
    cluster.sql(str(raised.value).rpartition("run ")[2])
    run()
    assert (tmp_path / "totals.csv").read_text().split() == ["shop,total", "a,13"]
