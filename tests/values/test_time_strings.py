"""Strings of dates and times that have a zone or contradictory fields."""

from datetime import date

import pytest

from streamlog.connectors.databases import column_values
from streamlog.values.times import date_of
from tests.schemas.samples import rows
from tests.values.topics import cluster as cluster
from tests.values.topics import send


@pytest.mark.parametrize("zone", ["+02:00", "-05:00", "Z"])
def test_date_with_a_zone_keeps_its_day(cluster, zone):
    text, day = f"2024-03-01{zone}", date(2024, 3, 1)
    assert date_of(text) == column_values.to_date(text) == day
    send(cluster, "json", {"d": text})
    cluster.sql("CREATE STREAM s (d DATE) WITH (kafka_topic='t')")
    assert rows(cluster, f"SELECT d FROM s WHERE d = '{text}'") == [(day,)]
    query = "SELECT CAST(d AS DATE), DATE(d), DAY(d), EXTRACT(MONTH FROM d), FORMAT_DATE(d, 'd') FROM t"
    assert rows(cluster, query) == [(day, day, 1, 3, "1")]


@pytest.mark.parametrize(
    ("call", "hour"),
    [
        ("PARSE_TIMESTAMP('01:00 PM', 'HH:mm a')", None),
        ("PARSE_TIMESTAMP('13:00 AM', 'kk:mm a')", None),
        ("PARSE_TIMESTAMP('13:00 PM', 'HH:mm a')", 13),
        ("PARSE_TIMESTAMP('12:00 AM', 'hh:mm a')", 0),
        ("PARSE_TIMESTAMP('5 6', 'd D')", None),
        ("STRPTIME('01:00 PM', '%H:%M %p')", None),
        ("STRPTIME('01:00 pm', '%I:%M %p')", 13),
    ],
)
def test_contradictory_fields_are_invalid(cluster, call, hour):
    assert list(cluster.sql(f"SELECT TRY_CAST(HOUR({call}) AS INT)")) == [(hour,)]
