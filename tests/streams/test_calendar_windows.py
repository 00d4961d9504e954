"""Calendar windows agree with `zoneinfo`, in Python and in SQL."""

import random
from collections import Counter
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest

from streamlog import Streams, col, sum_, tumbling
from streamlog.errors import ConfigError, SqlError
from streamlog.streams.rows.event_time import LAST_MS
from streamlog.values.calendars import Calendar
from tests.streams.scenes import DAY, HOUR, KEYS, START, latest, send, written

SIZES = {"DAY": "1d", "WEEK": "1w", "MONTH": "1mo"}
BERLIN = "Europe/Berlin"
TIMES = [START + day * DAY + hour * HOUR for day in (57, 86, 297) for hour in range(96)]
"""The hours around the end of February and both changes of the clocks."""


def period(time_ms, unit, zone):
    day = datetime.fromtimestamp(time_ms // 1000, ZoneInfo(zone)).date()
    return {"DAY": day, "WEEK": day - timedelta(day.weekday()), "MONTH": day.replace(day=1)}[unit]


@pytest.mark.parametrize("unit", SIZES)
@pytest.mark.parametrize(
    "zone", [BERLIN, "America/Sao_Paulo", "America/Havana", "Australia/Lord_Howe", "Pacific/Apia"]
)
def test_periods_change_exactly_when_the_local_date_does(unit, zone):
    calendar, first_ms = (
        Calendar(unit, zone),
        int(datetime(2011, 1, 1, tzinfo=UTC).timestamp()) * 1000,
    )
    for time_ms in range(first_ms, first_ms + 440 * DAY, 19 * HOUR):
        start_ms, end_ms = calendar.span(time_ms)
        before, first, last, after = (
            period(ms, unit, zone) for ms in (start_ms - 1, start_ms, end_ms - 1, end_ms)
        )
        assert before < first == period(time_ms, unit, zone) == last < after
        assert end_ms - start_ms <= calendar.longest_ms
    assert calendar.span(0)[0] == 0 and calendar.span(LAST_MS)[1] > LAST_MS


@pytest.mark.parametrize("unit", SIZES)
@pytest.mark.parametrize(("is_moved", "late"), [(False, None), (True, None), (True, "late")])
def test_final_results_and_late_records_across_restarts(cluster, unit, is_moved, late):
    rng, span = random.Random(1), Calendar(unit, BERLIN).span
    times = [time - rng.randrange(5) * HOUR for time in TIMES]
    times.append(span(max(times))[1] + HOUR)
    for first in range(0, len(times), 145):
        send(cluster, "scans", [(key, key, time) for time in times[first : first + 145] for key in KEYS])
        app = Streams(cluster, "parcels")
        scans = app.stream("scans", key="str", value="json")
        groups = scans.group_by(col) if is_moved else scans.group_by_key()
        counts = groups.window(tumbling(SIZES[unit], "1h", timezone=ZoneInfo(BERLIN)), late=late).count("n")
        counts.emit("final").to_stream(windows=True).to("out")
        app.run(stop_at_end=True)
    expected = Counter(
        span(time) for at, time in enumerate(times[:-1]) if span(time)[1] + HOUR > max(times[: at + 1])
    )
    assert sorted(written(cluster, "out")) == sorted(
        (key, [*bounds, n]) for key in KEYS for bounds, n in expected.items()
    )


def test_final_months_can_be_grouped_again(cluster):
    send(cluster, "scans", [(key, 1, time) for time in [*TIMES, START + 400 * DAY] for key in KEYS])
    app = Streams(cluster, "parcels")
    months = app.stream("scans").group_by_key().window(tumbling("1mo")).count("n").emit("final")
    months.group_by(lambda n: "all").aggregate("all", sum_()).emit("final").to("out")
    app.run(stop_at_end=True)
    assert latest(cluster, "out") == Counter(f"all@{Calendar('MONTH').span(time)[0]}" for time in TIMES * 4)


@pytest.mark.parametrize("unit", SIZES)
def test_sql_queries_have_the_same_bounds(cluster, unit):
    send(
        cluster,
        "scans",
        [(key, {"depot": key}, time) for time in [*TIMES, START + 400 * DAY] for key in "ad"],
    )
    query = f"""SELECT depot, windowstart AS s, windowend AS e, COUNT(*) AS n FROM scans
        WINDOW TUMBLING (SIZE 1 {unit}, TIME ZONE '{BERLIN}', GRACE PERIOD 0 SECONDS) GROUP BY depot"""
    cluster.sql(f"""
        CREATE TABLE simple AS {query};
        CREATE TABLE nested WITH (semantics='standard') AS {query};
        CREATE STREAM closed AS SELECT s, e, MAX(depot) AS depot, MAX(n) AS n FROM ({query}) GROUP BY s, e EMIT FINAL
    """)
    expected = [(*bounds, n) for bounds, n in Counter(map(Calendar(unit, BERLIN).span, TIMES)).items()]
    reads = [f"s, e, n FROM {source}" for source in (f"({query})", "simple", "nested", "closed")]
    for read in [*reads, "windowstart, windowend, n FROM simple"]:
        rows = cluster.sql(f"SELECT {read} WHERE depot = 'd' AND s < {START + 350 * DAY}")
        assert sorted(map(tuple, rows)) == expected, read


@pytest.mark.parametrize(
    ("size", "zone"), [("7d", BERLIN), ("1h", BERLIN), ("2w", None), ("1d", "Berlin"), ("1d", 2)]
)
def test_other_sizes_and_unknown_zones_are_rejected(size, zone):
    with pytest.raises(ConfigError, match=r"'1d', '1w' or '1mo'|Europe/Berlin"):
        tumbling(size, timezone=zone)


@pytest.mark.parametrize(
    "window",
    [
        "TUMBLING (SIZE 2 MONTHS)",
        "SESSION (1 DAY, TIME ZONE 'UTC')",
        "TUMBLING (SIZE 1 DAY, TIME ZONE 'Berlin')",
    ],
)
def test_sql_rejects_them_too(cluster, window):
    with pytest.raises(SqlError, match=r"calendar window must be|unknown time zone"):
        cluster.sql(f"SELECT COUNT(*) FROM scans WINDOW {window} GROUP BY depot")
