"""Publishing after a change of windows counts each record once, or the refusal says beforehand that it cannot."""

import pytest

from streamlog import Streams, col, hopping, sum_, tumbling
from streamlog.errors import TopologyChangedError
from tests.streams.scenes import DAY, HOUR, expire, latest, send, warned

MONDAY = tumbling("1w").starts(1_735_689_600_000)[0]
DAYS = 21
each_name = pytest.mark.parametrize(
    "names", [("totals", "totals"), ("old", "new"), (None, None)], ids=["same", "renamed", "generated"]
)


@pytest.fixture(autouse=True)
def sales(cluster):
    times = range(MONDAY, MONDAY + DAYS * DAY, 6 * HOUR)
    send(cluster, "sales", [(key, {"n": 1}, time) for time in times for key in "ad"])


def shop(cluster, windows, name, lowest=0):
    app = Streams(cluster, "shop")
    groups = app.stream("sales", key="str", value="json").filter(col.n >= lowest).group_by_key()
    groups.window(windows).aggregate(*filter(None, [name]), sum_(col.n)).to("out")
    return app


def publish(app):
    app.reset(*app.program.aggregates, publish=True)


def counts(cluster):
    """Return the results of one key in time order."""
    return [n for key, n in sorted(latest(cluster, "out").items()) if key[0] == "a"]


@each_name
def test_old_windows_are_deleted(cluster, names):
    shop(cluster, tumbling("1d"), names[0]).run(stop_at_end=True)
    publish(shop(cluster, tumbling("1w"), names[1]))
    assert counts(cluster) == [28] * 3 and not warned()


@each_name
@pytest.mark.parametrize(
    ("old", "new", "expected"),
    [("1d", "1w", [4] * 7 + [28] * 2), ("1w", "1d", [28] + [4] * 14), ("1d", "12h", [4] * 3 + [2] * 36)],
)
def test_windows_change_over_at_a_common_boundary(cluster, names, old, new, expected):
    shop(cluster, tumbling(old), names[0]).run(stop_at_end=True)
    expire(cluster, "sales", MONDAY + 2 * DAY + HOUR)
    app = shop(cluster, tumbling(new), names[1])
    app.accept("sales"), publish(app)
    assert counts(cluster) == expected and sum(expected) == 4 * DAYS
    assert list(warned()) == ["windows-not-rebuilt"]


@each_name
@pytest.mark.parametrize("windows", [tumbling("1d", timezone="Europe/Berlin"), hopping("2d", "1d")], ids=repr)
def test_overlap_is_announced(cluster, names, windows):
    shop(cluster, tumbling("1d"), names[0]).run(stop_at_end=True)
    app = shop(cluster, windows, names[1])
    assert "twice" not in str(app.plan())
    expire(cluster, "sales", MONDAY + 2 * DAY + HOUR)
    with pytest.raises(TopologyChangedError, match="count records twice"):
        publish(app)
    app.accept("sales")
    assert "count records twice" in str(app.plan())


def test_overlap_with_windows_kept_by_an_earlier_change_is_reported(cluster):
    shop(cluster, tumbling("1w"), "totals").run(stop_at_end=True)
    expire(cluster, "sales", MONDAY + 2 * DAY + HOUR)
    app = shop(cluster, tumbling("1d"), "totals")
    app.accept("sales"), publish(app)
    assert sum(counts(cluster)) == 4 * DAYS
    app = shop(cluster, tumbling("12h"), "totals")
    assert "count records twice" in str(app.plan())
    publish(app)
    # Days and half days share a boundary, but it lies within the week that was kept.
    assert counts(cluster) == [28] + [2] * 36


def test_new_time_zone_leaves_no_gap(cluster):
    shop(cluster, tumbling("1d"), "totals").run(stop_at_end=True)
    expire(cluster, "sales", MONDAY + 2 * DAY + HOUR)
    app = shop(cluster, tumbling("1d", timezone="Europe/Berlin"), "totals")
    app.accept("sales"), publish(app)
    assert counts(cluster) == [4] * DAYS


@pytest.mark.parametrize("lowest", [0, 1], ids=["renamed", "renamed and edited"])
def test_renamed_store_keeps_its_incomplete_windows(cluster, lowest):
    shop(cluster, tumbling("1mo"), "old").run(stop_at_end=True)
    before = counts(cluster)
    expire(cluster, "sales", MONDAY + 5 * DAY)
    app = shop(cluster, tumbling("1mo"), "new", lowest)
    assert "apart" not in str(app.plan())
    app.accept("sales"), publish(app)
    send(cluster, "sales", [("a", {"n": 1}, MONDAY + DAYS * DAY)]), app.run(stop_at_end=True)
    assert counts(cluster) == [before[0], before[1] + 1]


def totals(cluster, name, lowest):
    app = Streams(cluster, "shop")
    sales = app.stream("sales", key="str", value="json")
    sales.filter(col.n >= lowest).group_by_key().aggregate(name, sum_(col.n)).to("out")
    return app


def test_keys_of_a_renamed_store_are_deleted(cluster):
    send(cluster, "sales", [("a", {"n": 5})]), totals(cluster, "old", 0).run(stop_at_end=True)
    publish(totals(cluster, "new", 2))
    assert latest(cluster, "out") == {"a": 5} and not warned()


@pytest.mark.parametrize("names", [["new"], ["new", "new"], ["between", "new"]], ids=" ".join)
def test_keys_are_deleted_after_the_renamed_store_has_run(cluster, names):
    totals(cluster, "old", 0).run(stop_at_end=True)
    send(cluster, "out", [("from another program", 1)])
    for name in names:
        app = totals(cluster, name, 3 if name == "new" else 2)
        if any(finding.kind == "store added" for finding in app.plan().findings):
            app.accept(name)
        send(cluster, "sales", [("a", {"n": 5}), ("b", {"n": 2})]), app.run(stop_at_end=True)
    publish(app)
    assert latest(cluster, "out") == {"a": 5 * len(names), "from another program": 1}
    # The old store's keys are no longer the application's to delete.
    send(cluster, "out", [("d", 1)]), app.run(stop_at_end=True), publish(app)
    assert latest(cluster, "out")["d"] == 1


@pytest.mark.parametrize(
    ("expired_days", "expected"), [(0, [4] * DAYS), (2, [28] + [4] * 14), (DAYS, [28] * 3)]
)
def test_windows_change_over_after_the_renamed_store_has_run(cluster, expired_days, expected):
    shop(cluster, tumbling("1w"), "old").run(stop_at_end=True)
    app = shop(cluster, tumbling("1d"), "new")
    app.accept("new"), app.run(stop_at_end=True)
    if expired_days:
        expire(cluster, "sales", MONDAY + expired_days * DAY + HOUR)
        with pytest.raises(TopologyChangedError, match="count records twice"):
            publish(app)
        app.accept("sales")
    publish(app)
    assert counts(cluster) == expected
