"""A rebuild corrects what it can, leaves the rest alone, and says so."""

import pytest

from streamlog import Streams, col, hopping, session, sum_, tumbling
from tests.streams.scenes import HOUR, MINUTE, START, expire, latest, send, warned, written


@pytest.fixture(autouse=True)
def calls(cluster):
    rows = [
        ({"tokens": n}, START + hour * HOUR + at * MINUTE)
        for hour in range(4)
        for at, n in enumerate((500, 10, 200))
    ]
    send(cluster, "calls", [(key, *row) for row in rows for key in "ad"])


def meter(cluster, lowest, windows=None):
    app = Streams(cluster, "meter")
    calls = app.stream("calls", key="str", value="json").filter(col.tokens >= lowest)
    sums = calls.group_by_key().window(windows or tumbling("1h")).aggregate("sums", sum_(col.tokens))
    sums.to("keyed")
    sums.to_stream(windows=True).map(lambda window: [window.start_ms, window.value]).to("named")
    return app, sums


def totals(cluster, app):
    """Return the totals of one key in time order, after checking that the store and both outputs agree."""
    app.run(stop_at_end=True)
    stored = [window.value for window in app.store("sums").windows("a")]
    assert [n for key, n in sorted(latest(cluster, "keyed").items()) if key[0] == "a"] == stored
    assert [
        n for _, n in sorted(dict(row for key, row in written(cluster, "named") if key == "a").items())
    ] == stored
    return stored


@pytest.mark.parametrize("windows", [tumbling("1h"), hopping("1h", "30m"), session("5m")], ids=repr)
def test_named_windows_are_corrected_once(cluster, windows):
    assert set(totals(cluster, meter(cluster, 100, windows)[0])) == {700}
    app, _ = meter(cluster, 1, windows)
    app.reset("sums", publish=True)
    assert set(totals(cluster, app)) == {710} and not warned()
    before = written(cluster, "named")
    app.reset("sums", publish=True)
    assert written(cluster, "named") == before


@pytest.mark.parametrize("windows", [tumbling("1h"), session("5m")], ids=repr)
@pytest.mark.parametrize(("minutes", "expected"), [(61, [700, 700, 710, 710]), (999, [700] * 4)])
def test_windows_without_all_their_input_are_left_alone(cluster, windows, minutes, expected):
    meter(cluster, 100, windows)[0].run(stop_at_end=True)
    expire(cluster, "calls", START + minutes * MINUTE)
    app, _ = meter(cluster, 1, windows)
    app.accept("calls")
    app.reset("sums", publish=True)
    assert (totals(cluster, app), list(warned())) == (expected, ["windows-not-rebuilt"])


@pytest.mark.parametrize("semantics", ["ksqldb", "standard"])
def test_query_leaves_them_alone_too(cluster, semantics):
    query = f"""CREATE OR REPLACE TABLE sums WITH (semantics='{semantics}', on_change='rebuild', allow_loss=true) AS
        SELECT id, windowstart AS s, SUM(tokens) AS n FROM calls WINDOW TUMBLING (SIZE 1 HOUR)
        WHERE tokens >= %d GROUP BY id"""
    cluster.sql(f"CREATE STREAM calls (id STRING KEY, tokens INT); {query % 100}; SELECT * FROM sums")
    expire(cluster, "calls", START + 61 * MINUTE)
    cluster.sql(query % 1)
    assert [row.n for row in cluster.sql("SELECT n FROM sums WHERE id = 'a' ORDER BY s")] == [
        700,
        700,
        710,
        710,
    ]


def test_named_windows_that_cannot_be_deleted_are_reported(cluster, caplog):
    meter(cluster, 100)[0].run(stop_at_end=True)
    meter(cluster, 1000)[0].reset("sums", publish=True)
    assert latest(cluster, "keyed") == {} and "The output 'named' keeps records" in caplog.text


def test_query_without_state_is_not_reported_as_rebuilt(cluster):
    query = "CREATE OR REPLACE STREAM large WITH (on_change='rebuild') AS SELECT tokens FROM calls WHERE tokens > %d"
    cluster.sql(query % 100)
    assert cluster.sql(query % 1).message.startswith("replaced stream large")
    assert cluster.sql("REBUILD ALL").message == "large has no state or no input to compute again"


def test_rebuild_replaces_the_warnings_of_the_old_rows(cluster):
    query = "CREATE OR REPLACE TABLE sums WITH (on_change='rebuild') AS SELECT id, SUM(%s) AS n FROM calls GROUP BY id"
    cluster.sql(
        f"CREATE STREAM calls (id STRING KEY, tokens INT); {query % 'CAST(id AS INT)'}; SELECT * FROM sums"
    )
    assert [warning.count for warning in cluster.sql("REBUILD sums; SELECT * FROM sums").warnings] == [24]
    assert not cluster.sql(f"{query % 'tokens'}; SELECT * FROM sums").warnings
