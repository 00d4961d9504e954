"""Groups, aggregates and windows give the results of Kafka Streams, for every batch size."""

import pytest
from hypothesis import given
from hypothesis import strategies as st

import streamlog
from streamlog.errors import ConfigError
from streamlog.streams import (
    Streams,
    aggregate_with,
    average,
    col,
    collect,
    count,
    first,
    hopping,
    last,
    max_,
    min_,
    session,
    sliding,
    sum_,
    tumbling,
)
from streamlog.testing.topology import TopologyDriver
from tests.streams.driving import WAYS, drive, last_values, same_in_every_way


def at(*seconds, topic="in", value=1, key="k"):
    return [(topic, value, key, second * 1000) for second in seconds]


def test_grouping_key_can_be_a_list_or_dict():
    def build(app):
        orders = app.stream("orders", value="json")
        orders.group_by(lambda order: [order["country"], order["city"]]).count("cities").to("out")
        orders.group_by(col.at).count("places").to("places")
        return "out", "places"

    places = [("FI", "Oulu"), ("FI", "Turku"), ("FI", "Oulu")]
    script = [
        ("orders", {"country": country, "city": city, "at": {"city": city}}, "k", 0)
        for country, city in places
    ]
    found = same_in_every_way(build, script)
    assert last_values(found["out"]) == {"['FI', 'Oulu']": 2, "['FI', 'Turku']": 1}
    assert last_values(found["places"]) == {"{'city': 'Oulu'}": 2, "{'city': 'Turku'}": 1}


def test_words_are_counted():
    def build(app):
        lines = app.stream("lines", value="str")
        lines.flat_map(str.split).group_by(lambda word: word).count("words").to("counts")
        return ("counts",)

    script = [("lines", "a b a", None, 1), ("lines", "b c", None, 2)]
    for partitions in (None, {"lines": 3}):
        found = same_in_every_way(build, script, partitions=partitions)
        assert last_values(found["counts"]) == {"a": 2, "b": 2, "c": 1}


def test_window_accepts_records_until_its_grace_period_ends():
    def build(app):
        group = app.stream("in", value="json").group_by_key()
        group.window(tumbling("60s", grace="10s"), late="late").count("n").to("out")
        return "out", "late"

    found = same_in_every_way(build, [*at(5), *at(69, key="b"), *at(10), *at(70, key="c"), *at(11)])
    assert [row for row in found["out"] if row[0] == "k@0"] == [("k@0", 1), ("k@0", 2)]
    assert found["late"] == [("k", 1)]


def test_final_result_is_emitted_once_after_a_later_record():
    def build(app):
        group = app.stream("in", value="json").group_by(col)
        group.window(tumbling("60s", grace="10s")).count("n").emit("final").to("out")
        return ("out",)

    script = [("in", "a", None, 5_000), ("in", "b", None, 69_000)]
    assert same_in_every_way(build, script)["out"] == []
    assert same_in_every_way(build, [*script, ("in", "c", None, 70_000)])["out"] == [("a@0", 1)]


@pytest.mark.parametrize("way", WAYS)
@pytest.mark.parametrize(
    ("windows", "expected"),
    [
        (session("10s"), [("k@100000-105000", 2)]),
        (sliding("10s"), [
            ("k@90000-100000", 1), ("k@95000-105000", 2), ("k@100001-110001", 1)
        ]),
        (tumbling("10s"), [("k@100000", 2)]),
        (hopping("10s", advance="5s"), [("k@95000", 1), ("k@100000", 2), ("k@105000", 1)]),
    ],
)  # fmt: skip
def test_final_results_are_emitted_after_a_gap_longer_than_the_retention(way, windows, expected):
    def build(app):
        app.stream("in", value="json").group_by_key().window(windows).count("n").emit("final").to("out")
        return ("out",)

    days = 3 * 86_400  # longer than windows are kept
    script = [*at(100, 105), *at(days, 2 * days, key="later")]
    written = drive(build, script, way)["out"]
    assert [one for one in written if one[0].startswith("k")] == expected
    assert any(key.startswith("later") for key, _ in written)


@pytest.mark.parametrize("way", WAYS)
def test_sliding_window_accepts_records_only_until_it_closes(way):
    def build(app):
        app.stream("in", value="json").group_by_key().window(sliding("10s", grace="0s")).count("n").emit(
            "final"
        ).to("out")
        return ("out",)

    script = at(100, 105, 105, 107, 99, 200)  # the one at 99 is late for the window up to 105
    assert drive(build, script, way)["out"] == [
        ("k@90000-100000", 1), ("k@95000-105000", 3), ("k@97000-107000", 5), ("k@99001-109001", 4),
        ("k@100001-110001", 3), ("k@105001-115001", 1),
    ]  # fmt: skip


def test_emitted_session_is_evicted_after_its_retention():
    with streamlog.open(":memory:") as cluster:
        app = Streams(cluster, "app")
        app.stream("in").group_by_key().window(session("10s", keep="1m")).count("n").emit("final").to("out")
        with TopologyDriver(app) as driver:
            for minute in range(5):
                driver.send("in", b"", key=f"k{minute}", timestamp=minute * 60_000)
            assert [key for key, _ in driver.store("n").items()] == [b"k3", b"k4"]


def test_merged_sessions_get_tombstones():
    def build(app):
        app.stream("in", value="json").group_by_key().window(session("10s", grace="30s")).count("n").to("out")
        return ("out",)

    assert same_in_every_way(build, at(0, 20, 10))["out"] == [
        ("k@0-0", 1), ("k@20000-20000", 1), ("k@0-0", None), ("k@20000-20000", None), ("k@0-20000", 3)
    ]  # fmt: skip


def test_sliding_windows_hold_each_set_of_records_that_are_close():
    def build(app):
        app.stream("in", value="json").group_by_key().window(sliding("10s", grace="1m")).count("n").to("out")
        return ("out",)

    found = last_values(same_in_every_way(build, at(20, 25, 34))["out"])
    assert found == {
        "k@10000-20000": 1, "k@15000-25000": 2, "k@20001-30001": 1, "k@24000-34000": 2, "k@25001-35001": 1
    }  # fmt: skip


@pytest.mark.parametrize(
    ("windows", "expected"),
    [
        (tumbling("10s"), [("a@b", [0, 10_000, 2]), ("a@b", [20_000, 30_000, 1])]),
        (session("10s"), [("a@b", [1_000, 2_000, 2]), ("a@b", [20_000, 20_000, 1])]),
    ],
)  # fmt: skip
def test_to_stream_exposes_window_bounds(windows, expected):
    def build(app):
        table = app.stream("in", value="json").group_by_key().window(windows).count("n").emit("final")
        seen = table.to_stream(windows=True)
        seen.to("out")
        seen.filter(col.value > 1).map(col.end_ms - col.start_ms).to("long")
        return "out", "long"

    for way in WAYS:
        found = drive(build, at(1, 2, 20, 50, key="a@b"), way)
        assert found["out"] == expected
        assert found["long"] == [("a@b", expected[0][1][1] - expected[0][1][0])]


def test_to_stream_shows_merged_sessions_as_deleted():
    def build(app):
        counts = app.stream("in", value="json").group_by_key().window(session("10s", grace="30s")).count("n")
        counts.to_stream(windows=True).to("out")
        return ("out",)

    assert drive(build, at(0, 5))["out"] == [("k", [0, 0, 1]), ("k", [0, 0, None]), ("k", [0, 5_000, 2])]


def test_hopping_windows_overlap():
    def build(app):
        app.stream("in", value="json").group_by_key().window(hopping("10s", advance="5s")).count("n").to(
            "out"
        )
        return ("out",)

    assert last_values(same_in_every_way(build, at(1, 6, 11))["out"]) == {
        "k@0": 2, "k@5000": 2, "k@10000": 1
    }  # fmt: skip


def test_every_aggregate():
    def build(app):
        app.stream("in", value="json").group_by_key().aggregate(
            "all", n=count(), total=sum_(col), low=min_(col), high=max_(col), mean=average(col), begin=first(),
            end=last(), every=collect(), text=aggregate_with(str, lambda text, value: f"{text}{value}"),
        ).to("out")  # fmt: skip
        return ("out",)

    script = [("in", value, "k", place) for place, value in enumerate([3, 1, 2])]
    for partitions in (None, {"in": 2}):
        assert same_in_every_way(build, script, partitions=partitions)["out"][-1] == (
            "k",
            {
                "n": 3, "total": 6, "low": 1, "high": 3, "mean": 2.0, "begin": 3, "end": 2, "every": [3, 1, 2],
                "text": "312",
            },
        )  # fmt: skip


def test_a_reducer_need_not_be_associative():
    def build(app):
        app.stream("in", value="json").group_by(lambda value: "all").reduce(lambda a, b: a - b, "left").to(
            "out"
        )
        return ("out",)

    script = [("in", value, None, place) for place, value in enumerate([10, 3, 2])]
    assert same_in_every_way(build, script)["out"][-1] == ("all", 5)


def test_function_may_change_its_state_in_place():
    """The previous state must stay intact, because a grouping of the table retracts it."""

    def visited(visit, page):
        visit["pages"].append(page)
        return visit

    def build(app):
        clicks = app.stream("clicks", key="str", value="str").group_by_key()
        visits = clicks.aggregate("visits", aggregate_with(lambda: {"pages": []}, visited))
        visits.group_by(lambda visit: len(visit["pages"])).count("by-length").to("out")
        return ("out",)

    script = [("clicks", page, key, 0) for key, page in [("ann", "/"), ("bob", "/"), ("ann", "/cart")]]
    assert last_values(same_in_every_way(build, script)["out"]) == {"1": 1, "2": 1}


def test_table_aggregation_retracts_the_old_row():
    def build(app):
        app.table("users", value="json").group_by(col.country).count("by-country").to("out")
        return ("out",)

    users = [({"country": "FI"}, 1), ({"country": "SE"}, 2), (None, 3)]
    script = [("users", value, "ann", time) for value, time in users]
    assert drive(build, script)["out"] == [("FI", 1), ("FI", 0), ("SE", 1), ("SE", 0)]
    same_in_every_way(build, script, partitions={"users": 2})


def test_invalid_declarations_are_rejected_with_a_hint():
    with streamlog.open(":memory:") as cluster:
        app = Streams(cluster, "app")
        users = app.table("users", value="json")
        with pytest.raises(ConfigError, match=r"cannot retract updated rows.*reduce"):
            users.group_by(col.country).aggregate("latest", last(col.age))
        with pytest.raises(ConfigError, match="has no windows"):
            users.to_stream(windows=True)
        app.stream("in").group_by_key().count("n")
        with pytest.raises(ConfigError, match="two stores are called 'n'"):
            app.stream("other").group_by_key().count("n")
        with pytest.raises(ConfigError, match="it has n, users"):
            app.store("m")


def naive(rows, size, advance, grace):
    """Compute counts and sums by window, one record at a time."""
    now, found = -1, {}
    for key, value, time in rows:
        now = max(now, time)
        start = time - time % advance
        while start + size > time:
            if start >= 0 and start + size + grace > now:
                n, total = found.get((key, start), (0, 0))
                found[key, start] = n + 1, total + value
            start -= advance
    return {f"{key}@{start}": {"n": n, "sum": total} for (key, start), (n, total) in found.items()}


@given(
    rows=st.lists(
        st.tuples(
            st.sampled_from("abc"), st.integers(-9, 9), st.integers(0, 12), st.sampled_from([0, 0, 40])
        ),
        max_size=40,
    ),
    advance=st.integers(1, 20),
    wider=st.integers(1, 3),
    grace=st.integers(0, 30),
    partitions=st.sampled_from([1, 2]),
    cuts=st.sets(st.integers(0, 40)),
)
def test_random_windows_match_a_naive_model(rows, advance, wider, grace, partitions, cuts):
    time, script = 0, []
    for key, value, forward, back in rows:
        time += forward
        script.append((key, value, max(0, time - back)))
    with streamlog.open(":memory:", sync="off") as cluster:
        app = Streams(cluster, "app")
        windows = hopping(size_ms=advance * wider, advance_ms=advance, grace_ms=grace)
        rekeyed = app.stream("in", value="json").group_by(col.key).window(windows)
        rekeyed.aggregate("n", n=count(), sum=sum_(col.value)).to("out", partitions=partitions)
        with TopologyDriver(app) as driver:
            for place, (key, value, at_ms) in enumerate(script):
                driver.send("in", {"key": key, "value": value}, timestamp=at_ms, run=place in cuts)
            driver.run()
            assert last_values(driver.read("out")) == naive(script, advance * wider, advance, grace)
