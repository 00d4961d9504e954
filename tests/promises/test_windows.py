"""Windows that an earlier release has evicted stay closed until a rebuild, and the others are kept from now on."""

import pytest

from streamlog.errors import ConfigError
from tests.promises.archives import archives, extract, open_after
from tests.promises.windows import DAY_MS, FIRST_MS, SHOPS, program, sell
from tests.streams.scenes import latest, warned, written


@pytest.fixture(autouse=True, params=archives("windows"), ids=lambda path: path.parent.name)
def directory(request, tmp_path, monkeypatch):
    extract(request.param, tmp_path)
    monkeypatch.chdir(tmp_path)


def counts(app, store="daily"):
    return {(window.start_ms - FIRST_MS) // DAY_MS: window.value for window in app.store(store).windows("a")}


def test_reader_sees_the_windows_that_were_kept():
    with open_after(3, mode="r") as cluster:
        assert counts(program(cluster)) == {4: 2, 5: 2}


def test_evicted_windows_stay_closed_until_a_rebuild():
    with open_after(5 * 24, sync="off") as cluster:
        sell(cluster, 9, 4, 1), sell(cluster, 1, topic="returns")
        for _ in range(2):
            (app := program(cluster)).run(stop_at_end=True)
            assert counts(app) == {4: 3, 5: 2, 9: 1} and counts(app, "young") == {1: 1, 5: 1}
        assert latest(cluster, "counts")[f"a@{FIRST_MS + DAY_MS}"] == 2
        assert len(written(cluster, "till-late")) == len(SHOPS) and list(warned()) == ["late-records"]
        assert app.store("young").windows("a", since=FIRST_MS)
        with pytest.raises(ConfigError, match=r"keep=.*app.reset\('daily'\)"):
            app.store("daily").windows("a", since=FIRST_MS)
        app.reset("daily")
        sell(cluster, 0), app.run(stop_at_end=True)
        assert [window.value for window in app.store("daily").windows("a", since=FIRST_MS)] == [
            3,
            3,
            2,
            2,
            3,
            2,
            1,
        ]


def test_query_does_not_replace_an_evicted_window_by_a_partial_one():
    with open_after(5 * 24, sync="off") as cluster:
        sell(cluster, 9, 5, 1)
        rows = cluster.sql("SELECT n FROM days WHERE shop = 'a' ORDER BY WINDOWSTART")
        assert [row.n for row in rows] == [2, 2, 2, 2, 2, 3, 1] and "days-late" in rows.warnings[0].message
    assert list(warned()) == ["late-records"]
