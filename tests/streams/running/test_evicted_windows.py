"""Windows are kept after their end, and reading a range of evicted ones raises."""

import pytest

from streamlog import Streams, hopping, session, sliding, tumbling
from streamlog.errors import ConfigError
from tests.streams.scenes import DAY, HOUR, KEYS, START, expire, send, warned

WINDOWS = [tumbling("1d", keep="1d"), hopping("1d", "12h", keep="1d"), sliding("1d"), session("1h")]


def counts(cluster, windows, *hours):
    send(cluster, "scans", [(key, 1, START + hour * HOUR) for hour in hours for key in KEYS])
    app = Streams(cluster, "parcels")
    app.stream("scans", key="str").group_by_key().window(windows).count("n")
    app.run(stop_at_end=True)
    return app.store("n")


def check_is_incomplete(store, key, **limits):
    with pytest.raises(ConfigError, match=r"since=store.kept_since_ms, or increase keep="):
        store.windows(key, **limits)


def test_yesterday_can_be_read_all_day(cluster):
    windows = tumbling("1d", keep="1d")
    assert [window.value for window in counts(cluster, windows, 9, 23, 47).windows("a", since=START)] == [
        2,
        1,
    ]
    check_is_incomplete(counts(cluster, windows, 48), "a", since=START)


@pytest.mark.parametrize("windows", WINDOWS, ids=repr)
def test_range_raises_only_once_windows_are_evicted(cluster, windows):
    counts(cluster, windows, 1, 2).windows("a", since=START - 30 * DAY)
    assert not warned()
    for store in (counts(cluster, windows, 200), counts(cluster, windows)):
        assert store.windows("a", since=store.kept_since_ms) == store.windows("a") and not warned()
        for limits in ({"since": START}, {"until": START + DAY}):
            check_is_incomplete(store, "a", **limits)


def test_longer_retention_does_not_revive_an_incomplete_window(cluster):
    counts(cluster, tumbling("1d", keep="0ms"), 9)
    counts(cluster, tumbling("1d", keep="0ms"), 23, 24)
    reader = Streams(cluster, "parcels")
    reader.stream("scans", key="str").group_by_key().window(tumbling("1d")).count("n")
    assert [window.start_ms for window in reader.store("n").windows("a")] == [START + DAY]
    store = counts(cluster, tumbling("1d"), 25)
    assert store.windows("a") == [(START + DAY, START + 2 * DAY, 2)]
    check_is_incomplete(store, "a", since=START)


def test_longer_retention_shows_no_partial_sliding_window(cluster):
    def program(keep):
        app = Streams(cluster, "parcels", commit_records=2)
        app.stream("scans", key="str").group_by_key().window(sliding("5h", keep=keep)).count("n")
        return app

    # The partition of "d" is far behind, and has evicted nothing.
    send(cluster, "scans", [("d", 1, START), *(("a", 1, START + hour * HOUR) for hour in range(40))])
    app = program("10h")
    app.run(stop_at_end=True)
    before = list(app.store("n").items())
    for keep in ("15h", "7d"):
        app = program(keep)
        assert list(app.store("n").items()) == before
        app.run(stop_at_end=True)
        for store in (program(keep).store("n"), app.store("n")):
            assert list(store.items()) == before
            assert store.windows("d", since=START - 5 * HOUR) and not warned()
            check_is_incomplete(store, "a", since=START)
    app.reset("n")
    assert store.windows("a", since=START - DAY)[0] == (START - 5 * HOUR, START, 1) and not warned()


def test_rebuild_from_the_remaining_input_restores_evicted_windows(cluster):
    counts(cluster, tumbling("1h", keep="0ms"), *range(6))
    app = Streams(cluster, "parcels")
    app.stream("scans", key="str").group_by_key().window(tumbling("1h")).count("n")
    app.run(stop_at_end=True), expire(cluster, "scans", START + HOUR)
    app.accept("scans"), app.reset("n")
    assert [window.value for window in app.store("n").windows("a", since=START + 2 * HOUR)] == [1] * 4
    assert list(warned()) == ["windows-not-rebuilt"]
