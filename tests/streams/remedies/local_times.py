"""Scenarios that follow the warnings about times without a zone in windows that have one."""

from __future__ import annotations

import re
from dataclasses import dataclass
from datetime import date, datetime, timezone
from zoneinfo import ZoneInfo

from streamlog import Streams, col, tumbling
from tests.streams.remedies.shop import follows, quoted
from tests.streams.scenes import warned

OSLO = ZoneInfo("Europe/Oslo")


@dataclass
class Charge:
    kwh: int
    time: datetime


def charges_of(shop, zone=None):
    """Write 100 kWh in the last hour of October, and 7 in November."""
    charges = shop.cluster.declare_topic("charges", key=str, value=Charge, partitions=2)
    charges.write(Charge(100, datetime(2024, 10, 31, 23, 30, tzinfo=zone)), key="a")
    charges.write(Charge(7, datetime(2024, 11, 1, 12, tzinfo=zone)), key="a")
    return charges


@follows("[naive-event-time]")
def naive_event_time(shop):
    def in_october(name, time, zone=OSLO.key):
        app = Streams(shop.cluster, name)
        events = app.stream(charges, timestamp=time)
        events.group_by(col.kwh).window(tumbling("1mo", timezone=zone, keep="90d")).count("n")
        app.run(stop_at_end=True)
        return [each.value for each in app.store("n").windows(100, date(2024, 10, 1), date(2024, 11, 1))]

    charges = charges_of(shop)
    assert in_october("naive", col.time) == []
    assert "2024-10-31T23:30:00+01:00" in shop.warning("naive-event-time")
    assert in_october("aware", lambda event: event.time.replace(tzinfo=OSLO)) == [1]
    assert in_october("utc", col.time, "UTC") == [1] and not warned()


MONTHS = (
    "SELECT key, SUM(kwh) AS kwh FROM {} WINDOW TUMBLING (SIZE 1 MONTH, TIME ZONE 'Europe/Oslo') GROUP BY key"
)


@follows("[naive-event-time]", ways="pull persistent pattern")
def naive_event_time_in_sql(shop, way):
    def totals(stream):
        query = MONTHS.format(stream)
        if way == "persistent":
            query = f"CREATE TABLE of_{stream} AS {query}; SELECT kwh FROM of_{stream}"
        return sorted(row.kwh for row in shop.sql(query))

    if way == "pattern":
        charges = shop.cluster.declare_topic("charges", key=str, value="json", partitions=2)
        for kwh, time in [(100, "31.10.2024 23:30"), (7, "01.11.2024 12:00")]:
            charges.write({"kwh": kwh, "time": time}, key="a")
        shop.sql("CREATE STREAM charges WITH (timestamp='time', timestamp_format='dd.MM.yyyy HH:mm')")
    else:
        charges_of(shop)
        shop.sql("CREATE STREAM charges WITH (timestamp='time')")
    assert totals("charges") == [107]
    warning = shop.warning("naive-event-time")
    for name, pattern, expected in [("oslo", "selects", [7, 100]), ("same", ", select", [107])]:
        column = quoted(warning, f"{pattern} (.*? AS utc)")
        shop.sql(f"CREATE STREAM {name} WITH (timestamp='utc') AS SELECT kwh, {column} FROM charges")
        assert totals(name) == expected and not warned()


@follows("[naive-event-time]", ways="literal parameter persistent")
def naive_event_time_in_insert(shop, way):
    def months(stream, value, *parameters):
        shop.sql(
            f"CREATE STREAM {stream} (key STRING KEY, kwh INT, time TIMESTAMP, sent TIMESTAMP) WITH (timestamp='time')"
        )
        query = MONTHS.format(stream).replace("SELECT", "SELECT FROM_UNIXTIME(windowstart) AS month,")
        if way == "persistent":
            shop.sql(f"CREATE TABLE of_{stream} AS {query}")
            query = f"SELECT month FROM of_{stream}"
        shop.sql(f"INSERT INTO {stream} VALUES ('a', 7, {value}, '2024-12-01T00:00:00Z')", *parameters)
        return [row.month for row in shop.sql(query)]

    assert months("naive", "'2024-10-31 23:30:00'") == [datetime(2024, 10, 31, 23)]
    explicit = quoted(shop.warning("naive-event-time"), r"it is (\S+)\. Write")
    value = ("?", datetime.fromisoformat(explicit)) if way == "parameter" else (f"'{explicit}'",)
    assert months("aware", *value) == [datetime(2024, 9, 30, 22)] and not warned()
    assert [b'"2024-10-31T22:30:00"' in record.value for record in shop.cluster.topic("aware").read()] == [
        True
    ]


@follows("[window-bound-in-utc]")
def month_selected_by_dates(shop):
    charges_of(shop, OSLO)
    shop.sql(
        f"CREATE STREAM charges WITH (timestamp='time'); CREATE TABLE months AS {MONTHS.format('charges')}"
    )
    query = "SELECT kwh FROM months WHERE windowstart >= {} AND windowstart < {}"
    for bounds, parameters in [
        (("'2024-10-01'", "'2024-11-01'"), ()),
        (("DATE '2024-10-01'", "TIMESTAMP '2024-11-01 00:00:00'"), ()),
        (("?", "?"), (date(2024, 10, 1), "2024-11-01")),
    ]:
        rows = shop.sql(query.format(*bounds), *parameters)
        assert [row.kwh for row in rows] == [7]
        explicit = re.findall("it is ('.*?')", " ".join(map(str, rows.warnings)))
        shop.warning("window-bound-in-utc")
        assert [row.kwh for row in shop.sql(query.format(*explicit))] == [100] and not warned()
    for parameters, total in [
        ([datetime(2024, month, 1, tzinfo=OSLO) for month in (10, 11)], 100),
        ([datetime(2024, month, 1, tzinfo=timezone.utc) for month in (10, 11)], 7),
        (["2024-10-01T00:00:00Z", "2024-11-01T00:00:00Z"], 7),
    ]:
        assert [row.kwh for row in shop.sql(query.format("?", "?"), *parameters)] == [total] and not warned()
    (row,) = shop.sql(
        "SELECT ? AS at FROM months WHERE windowstart > ?", *[datetime(2024, 10, 1, tzinfo=OSLO)] * 2
    )
    assert repr(row.at) == repr(datetime(2024, 9, 30, 22))


@follows("[window-bound-in-utc]")
def windows_labelled_with_their_dates(shop):
    charges_of(shop, OSLO)
    shop.sql(
        f"CREATE STREAM charges WITH (timestamp='time'); CREATE TABLE months AS {MONTHS.format('charges')};"
        f"CREATE TABLE west AS {MONTHS.format('charges').replace(OSLO.key, 'America/Lima')}"
    )

    def first(label, bound, table="months"):
        rows = shop.sql(f"SELECT {label.format(bound)} AS label FROM {table} ORDER BY windowstart LIMIT 1")
        _ = rows.warnings
        return next(iter(rows)).label

    for label, expected in {
        "DATE({})": date(2024, 10, 1),
        "CAST({} AS DATE)": date(2024, 10, 1),
        "EXTRACT(MONTH FROM {})": 10,
        "MONTHNAME({})": "October",
        "FORMAT_TIMESTAMP({}, 'yyyy-MM')": "2024-10",
    }.items():
        assert first(label, "FROM_UNIXTIME(windowstart)") != expected
        converted = quoted(shop.warning("window-bound-in-utc"), r"(CONVERT_TZ\(.*'\))")
        assert first(label, converted) == first(label, "FROM_UNIXTIME(windowstart)", "west") == expected
        assert not warned()
    assert first("TIMESTAMPTOSTRING({}, 'yyyy-MM', 'Europe/Oslo')", "windowstart") == "2024-10"
    assert first("TIMESTAMPTOSTRING({}, 'dd HH:mmXXX')", "windowstart") == "30 22:00Z"
    assert first("FROM_UNIXTIME({})", "windowstart") == datetime(2024, 9, 30, 22) and not warned()
