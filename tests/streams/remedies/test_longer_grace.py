"""A rebuild under a longer grace period recovers late records, and neither repeats nor overwrites other results."""

import time
from collections import Counter

import pytest

from streamlog import Producer, Streams, col, hopping, session, sliding, sum_, tumbling
from tests.streams.scenes import DAY, HOUR, START, expire, latest, send, warned, written

WINDOWS = {
    "tumbling": lambda **options: tumbling("1d", **options),
    "calendar": lambda **options: tumbling("1d", timezone="Europe/Berlin", **options),
    "hopping": lambda **options: hopping("1d", "12h", **options),
    "session": lambda **options: session("1h", **options),
    "sliding": lambda **options: sliding("1h", **options),
}
each_kind = pytest.mark.parametrize("windows", WINDOWS.values(), ids=WINDOWS)
each_route = pytest.mark.parametrize("is_moved", [False, pytest.param(True, marks=pytest.mark.long)])
each_order = pytest.mark.parametrize("runs_first", [False, True])


def sell(cluster, days, n=50, keys="ad", first_ms=START):
    send(cluster, "sales", [(key, {"n": n}, first_ms + day * DAY) for day in days for key in keys])


def shop(cluster, windows, is_moved=False, emit="updates"):
    app = Streams(cluster, "shop")
    sales = app.stream("sales", key="str", value="json", max_ahead="5m")
    groups = (
        sales.rekey(lambda key, _: key, with_key=True).group_by_key() if is_moved else sales.group_by_key()
    )
    groups.window(windows).aggregate("totals", sum_(col.n)).emit(emit).to("out")
    return app


@each_kind
@each_route
@each_order
def test_evicted_window_that_is_not_rebuilt_stays_closed(cluster, windows, is_moved, runs_first):
    sell(cluster, range(10)), shop(cluster, windows(keep="1d"), is_moved).run(stop_at_end=True)
    before = written(cluster, "out")
    expire(cluster, "sales", START + 5 * DAY)
    app = shop(cluster, windows(grace="8d", keep="1d"), is_moved)
    if runs_first:
        app.run(stop_at_end=True)
    app.accept("sales"), app.reset("totals", publish=True)
    sell(cluster, [4, 5], 1), app.run(stop_at_end=True)
    assert written(cluster, "out") == before and "late-records" in warned()
    sell(cluster, [9], 1), app.run(stop_at_end=True)
    assert set(latest(cluster, "out").values()) == {50, 51}


@each_route
@pytest.mark.parametrize("rebuilds", [False, True])
def test_longer_retention_does_not_reopen_it(cluster, is_moved, rebuilds):
    sell(cluster, range(10)), shop(cluster, tumbling("1d", keep="1d"), is_moved).run(stop_at_end=True)
    expire(cluster, "sales", START + 5 * DAY)
    app = shop(cluster, tumbling("1d", grace="8d", keep="60d"), is_moved)
    if rebuilds:
        app.accept("sales"), app.reset("totals", publish=True)
    sell(cluster, [4], 1), app.run(stop_at_end=True)
    assert set(latest(cluster, "out").values()) == {50} and "late-records" in warned()


@each_kind
@each_route
@each_order
def test_only_the_corrected_final_results_are_repeated(cluster, windows, is_moved, runs_first):
    first_ms = (
        int(time.time() * 1000) - 9 * DAY - HOUR
    )  # the longer grace moves stream time past the wall clock
    (
        sell(cluster, range(9), first_ms=first_ms),
        shop(cluster, windows(), is_moved, "final").run(stop_at_end=True),
    )
    sell(cluster, [6], 7, "a", first_ms), shop(cluster, windows(), is_moved, "final").run(stop_at_end=True)
    before = Counter(written(cluster, "out"))
    app = shop(cluster, windows(grace="10d"), is_moved, "final")
    if runs_first:
        app.run(stop_at_end=True)
    app.reset("totals", publish=True)
    assert list(warned()) == ["late-records"]
    sell(cluster, [1, 9], first_ms=first_ms), app.run(stop_at_end=True)
    assert "future" not in warned()["late-records"]
    assert {n for _, n in Counter(written(cluster, "out")) - before} == {57}


def test_upgrade_does_not_wait_for_its_own_transaction(cluster, monkeypatch):
    def run(grace):
        app = Streams(cluster, "shop")
        groups = app.stream("sales", key="str", value="json").group_by_key()
        for name in ("first", "second"):
            groups.window(tumbling("1d", grace=grace)).aggregate(name, sum_(col.n)).emit("final").to(name)
        app.run(stop_at_end=True)

    def send_immediately(producer, *arguments, **options):
        futures = send_columns(producer, *arguments, **options)
        producer.flush()
        return futures

    send_columns = Producer.send_columns
    sell(cluster, range(9)), run("1h")
    monkeypatch.setattr(Producer, "send_columns", send_immediately)
    sell(cluster, [30]), run("10d")
    for name in ("first", "second"):
        assert [n for _, n in written(cluster, name)] == [50] * 18


@each_kind
def test_final_results_continue_after_the_published_ones(cluster, windows):
    sell(cluster, range(6)), shop(cluster, windows(), emit="final").run(stop_at_end=True)
    app = shop(cluster, windows(grace="3d"), emit="final")
    app.reset("totals", publish=True), sell(cluster, [20]), app.run(stop_at_end=True)
    assert [n for _, n in written(cluster, "out")] == [50] * (24 if windows is WINDOWS["hopping"] else 12)


def test_query_recovers_the_windows_whose_input_remains(cluster):
    create = """CREATE OR REPLACE TABLE totals AS SELECT id, SUM(n) AS n FROM sales
        WINDOW TUMBLING (SIZE 1 DAY, GRACE PERIOD %d DAYS) GROUP BY id; SELECT * FROM totals"""
    sell(cluster, range(10)), cluster.sql(f"CREATE STREAM sales (id STRING KEY, n INT); {create % 0}")
    expire(cluster, "sales", START + 4 * DAY), sell(cluster, [6], 7), cluster.sql("SELECT * FROM totals")
    cluster.sql(f"{create % 8}; REBUILD totals WITH (allow_loss=true)")
    assert not cluster.sql("SELECT * FROM totals").warnings
    sell(cluster, [0, 6], 1), cluster.sql("SELECT * FROM totals")
    assert sorted(row["n"] for row in latest(cluster, "totals").values()) == [50] * 18 + [58] * 2
