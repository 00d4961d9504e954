"""Java date patterns and time zones."""

from datetime import date, datetime

import pytest

from streamlog.errors import SqlError

AT = datetime(2026, 2, 3, 8, 4, 5, 60_000)


@pytest.mark.parametrize(
    ("pattern", "zone", "expected"),
    [
        ("d.M.yy H:m:s.S", "UTC", "3.2.26 8:4:5.0"),
        ("EEEE, MMMM dd, yyyy 'at' hh:mm a", "Asia/Tokyo", "Tuesday, February 03, 2026 at 05:04 PM"),
        ("EEE MMM D Q SSSSSSSSS", "UTC", "Tue Feb 34 1 060000000"),
        ("HH:mm z VV", "Europe/Helsinki", "10:04 EET Europe/Helsinki"),
        ("X XX XXX Z O", "-08:00", "-08 -0800 -08:00 -0800 GMT-8"),
        ("X XXX ZZZZ", "Asia/Kolkata", "+0530 +05:30 GMT+05:30"),
        ("X xxx Z zzz", "UTC", "Z +00:00 +0000 UTC"),
        ("k K h", "PST", "24 0 12"),
        ("YYYY-ww", "UTC", "2026-06"),
    ],
)
def test_format(sql, pattern, zone, expected):
    assert sql("SELECT FORMAT_TIMESTAMP(?, ?, ?)", AT, pattern, zone) == [(expected,)]


@pytest.mark.parametrize(
    ("text", "pattern", "expected"),
    [
        ("20260203100405", "yyyyMMddHHmmss", datetime(2026, 2, 3, 8, 4, 5)),
        ("2026-02-03 10:00 +05:00", "yyyy-MM-dd HH:mm XXX", datetime(2026, 2, 3, 5)),
        ("2026-02-03t10:00z", "yyyy-MM-dd'T'HH:mmX", datetime(2026, 2, 3, 10)),
        ("2026-10-25 03:30 EEST", "yyyy-MM-dd HH:mm z", datetime(2026, 10, 25, 0, 30)),
        ("2026-10-25 03:30 EET", "yyyy-MM-dd HH:mm z", datetime(2026, 10, 25, 1, 30)),
        ("2026-02-03 10:00 Asia/Tokyo", "yyyy-MM-dd HH:mm VV", datetime(2026, 2, 3, 1)),
        ("FEB  3 12:00 am", "MMM d hh:mm a", datetime(1970, 2, 2, 22)),
        ("10:00:00,123456789", "HH:mm:ss,SSSSSSSSS", datetime(1970, 1, 1, 8, 0, 0, 123_456)),
        ("2026-02-03", "yyyy-MM-dd[ HH:mm]", datetime(2026, 2, 2, 22)),
        ("2026-02-03 10:00", "yyyy-MM-dd[ HH:mm]", datetime(2026, 2, 3, 8)),
        ("[03/Feb/2026:10:00:00 +0000]", "[dd/MMM/yyyy:HH:mm:ss Z]", datetime(2026, 2, 3, 10)),
        ("2026-02-30", "yyyy-MM-dd", None),
        ("2026-02-03 junk", "yyyy-MM-dd", None),
        ("2026-366", "yyyy-DDD", None),
    ],
)
def test_parse_applies_the_default_zone_only_without_a_written_one(sql, text, pattern, expected):
    query = "SELECT TRY_CAST(PARSE_TIMESTAMP(?, ?, 'Europe/Helsinki') AS TIMESTAMP)"
    assert sql(query, text, pattern) == [(expected,)]


def test_parse_date_keeps_the_written_day(sql):
    assert sql("SELECT PARSE_DATE('2026-02-03+02:00', 'yyyy-MM-ddXXX')") == [(date(2026, 2, 3),)]


@pytest.mark.parametrize(
    ("call", "message"),
    [
        ("FORMAT_TIMESTAMP(NOW(), 'yyyy-MM-ddTHH')", "unsupported letter 'T'"),
        ("FORMAT_TIMESTAMP(NOW(), 'yyyy', 'Europe/Helsingfors')", "unknown time zone"),
        ("CONVERT_TZ(NOW(), 'UTC', 'Europe')", "unknown time zone"),
        ("EXTRACTJSONFIELD('{}', '$.a[*]')", "invalid JSON path"),
        ("EXTRACTJSONFIELD('{}', '$..a')", "invalid JSON path"),
        ("TO_BYTES('a', 'hexa')", "unknown encoding"),
        ("DATEDIFF(dya, NOW(), NOW())", "did you mean day"),
        ("ksql.SQRTT(1)", "there is no function"),
        ("1 /* never closed", "this comment is never closed"),
    ],
)
def test_invalid_literal_is_an_error(sql, call, message):
    with pytest.raises(SqlError, match=message):
        sql(f"SELECT {call}")


def test_strftime_directives_are_rejected_unless_quoted(sql):
    with pytest.raises(SqlError, match="use STRFTIME or STRPTIME"):
        sql("SELECT FORMAT_DATE(DATE '2026-01-05', '%Y-%m-%d')")
    assert sql("SELECT FORMAT_DATE(DATE '2026-01-05', ?)", "yyyy%MM'%d'") == [("2026%01%d",)]
