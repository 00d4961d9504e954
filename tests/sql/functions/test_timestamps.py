"""Parsing and arithmetic of timestamps and intervals."""

from datetime import date, datetime, timedelta

import pytest

import streamlog
from streamlog.sql.functions.timestamps import (
    Months,
    between,
    interval_of,
    moved,
    part_of,
    to_moment,
    to_ms,
    truncated,
)


@pytest.mark.parametrize(
    ("text", "moment"),
    [
        ("2026-01-05", date(2026, 1, 5)), ("2026/1/5", date(2026, 1, 5)), ("5 Jan 2026", datetime(2026, 1, 5)),
        ("2026-01-05 10:00", datetime(2026, 1, 5, 10)),
        ("2026-01-05T10:00:01.5", datetime(2026, 1, 5, 10, 0, 1, 500_000)),
        ("2026-01-05 10:00:01,747", datetime(2026, 1, 5, 10, 0, 1, 747_000)),
        ("2026-01-05T10:00:01.123456789Z", datetime(2026, 1, 5, 10, 0, 1, 123_456)),
        ("2026-01-05T10:00:01+02:00", datetime(2026, 1, 5, 8, 0, 1)),
        ("2026-01-05 10:00:01 -0530", datetime(2026, 1, 5, 15, 30, 1)),
        (1_767_607_201_500, datetime(2026, 1, 5, 10, 0, 1, 500_000)),
    ],
)  # fmt: skip
def test_timestamp_formats(text, moment):
    assert to_moment(text) == moment and type(to_moment(text)) is type(moment)


@pytest.mark.parametrize("text", ["", "today", "03/04/2026", "2026-13-01", "2026-01-05 25:00"])
def test_invalid_timestamp_strings(text):
    with pytest.raises(ValueError):
        to_moment(text)


@pytest.mark.parametrize(
    ("unit", "start"),
    [
        ("second", "2026-05-20 10:11:12"), ("minutes", "2026-05-20 10:11:00"), ("h", "2026-05-20 10:00:00"),
        ("day", "2026-05-20 00:00:00"), ("week", "2026-05-18 00:00:00"), ("month", "2026-05-01 00:00:00"),
        ("quarter", "2026-04-01 00:00:00"), ("YEAR", "2026-01-01 00:00:00"), ("decade", "2020-01-01 00:00:00"),
    ],
)  # fmt: skip
def test_truncation_to_units(unit, start):
    moment = "2026-05-20 10:11:12.5"
    assert str(truncated(unit, moment)) == str(truncated(unit, to_ms(moment))) == start
    assert str(truncated(unit, "2026-05-20")) == start[:10]


def test_timestamps_before_the_epoch():
    assert (
        str(truncated("hour", "1969-12-31 23:30:00"))
        == str(truncated("hour", -1_800_000))
        == "1969-12-31 23:00:00"
    )


@pytest.mark.parametrize(
    ("text", "span"),
    [
        ("2 hours", timedelta(hours=2)), ("1 day 02:30:00", timedelta(days=1, hours=2, minutes=30)),
        ("-5 min", timedelta(minutes=-5)),
        ("1.5 h", timedelta(minutes=90)), ("1 year 2 months", Months(14)),
        ("1.5 years", Months(18)), ("2 quarters", Months(6)),
    ],
)  # fmt: skip
def test_interval_formats(text, span):
    assert interval_of(text) == span


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("2 hors", "did you mean hour"),
        ("1.5 months", "months must be an integer"),
        ("soon", "such as '2 hours'"),
        ("1 month 1 day", "mixes months"),
    ],
)
def test_invalid_interval_is_rejected(text, message):
    with pytest.raises(ValueError, match=message):
        interval_of(text)


def test_months_follow_the_calendar():
    assert moved("2024-01-31", Months(1)) == date(2024, 2, 29)
    assert moved("2024-03-31", Months(13), -1) == date(2023, 2, 28)
    assert moved("2024-01-31", timedelta(days=1)) == date(2024, 2, 1)
    assert moved("2024-01-31", timedelta(hours=1)) == datetime(2024, 1, 31, 1)


def test_fields_and_differences():
    moment = "2026-01-04 23:59:58.25"  # a Sunday
    found = {
        part: part_of(part, moment) for part in ("dow", "isodow", "week", "doy", "isoyear", "millisecond")
    }
    assert found == {"dow": 0, "isodow": 7, "week": 1, "doy": 4, "isoyear": 2026, "millisecond": 58_250}
    assert part_of("epoch", timedelta(minutes=1)) == 60
    assert [between(unit, moment, "2026-01-05 00:00:01") for unit in ("day", "hour", "month", "week")] == [
        1,
        1,
        0,
        1,
    ]
    assert between("year", "2027-01-01", "2025-12-31") == -2


@pytest.mark.parametrize(
    ("unit", "start", "end", "expected"),
    [
        ("YEAR", "2008-12-31", "2026-01-01", 17),
        ("YEAR", "2024-02-29", "2025-02-28", 0),
        ("QUARTER", "2026-01-15", "2026-07-15", 2),
        ("MONTH", "2026-01-31", "2026-02-28", 0),
        ("MONTH", "2026-01-05 10:00:00", "2026-03-05 09:59:59", 1),
        ("WEEK", "2026-01-04", "2026-01-10", 0),
        ("DAY", "2026-01-05 23:59:00", "2026-01-06 00:01:00", 0),
        ("HOUR", "2026-01-05 10:30:00", "2026-01-05 12:30:00", 2),
        ("SECOND", "2026-01-05 10:00:00.900", "2026-01-05 10:00:02.100", 1),
    ],
)
def test_timestampdiff_counts_complete_units_in_both_directions(unit, start, end, expected):
    with streamlog.open(":memory:") as cluster:
        query = f"SELECT TIMESTAMPDIFF({unit}, ?, ?), TIMESTAMPDIFF({unit}, ?, ?)"
        assert list(cluster.sql(query, start, end, end, start)) == [(expected, -expected)]
