"""The geometry of charts and graphs, and the formatting of figures."""

from itertools import combinations
from random import Random

import pytest

from streamlog.ui import charts, formatting
from streamlog.ui.layout import NODE_HEIGHT, NODE_WIDTH, lay_out, neighborhood


@pytest.mark.parametrize("seed", range(20))
def test_nodes_of_any_graph_do_not_overlap(seed: int) -> None:
    random = Random(seed)
    nodes = tuple(map(str, range(random.randint(2, 40))))
    edges = tuple({tuple(random.sample(nodes, 2)): None for _ in range(random.randint(0, 60))})
    layout = lay_out(nodes, edges)
    assert set(layout.routes) == set(edges)
    for (x, y), (other_x, other_y) in combinations(layout.corners.values(), 2):
        assert abs(x - other_x) >= NODE_WIDTH or abs(y - other_y) >= NODE_HEIGHT
    for x, y in layout.corners.values():
        assert 0 < x < layout.width - NODE_WIDTH and 0 < y < layout.height - NODE_HEIGHT


def test_columns_follow_the_longest_path_and_sinks_come_last() -> None:
    edges = (("in", "a"), ("a", "app"), ("app", "b"), ("b", "app"), ("a", "sink"))
    layout = lay_out(("a", "alone", "app", "b", "in", "sink"), edges, frozenset({"in"}), frozenset({"sink"}))
    assert layout.columns == {"in": 0, "a": 1, "alone": 1, "app": 2, "b": 3, "sink": 4}
    assert layout.routes["a", "sink"].is_long


def test_nodes_are_ordered_so_that_edges_do_not_cross() -> None:
    edges = (("root", "a"), ("root", "b"), ("a", "z"), ("b", "y"))
    y = {node: corner[1] for node, corner in lay_out(("a", "b", "root", "y", "z"), edges).corners.items()}
    assert (y["a"] < y["b"]) == (y["z"] < y["y"])


def test_neighborhood_has_the_nearest_nodes() -> None:
    chain = [(str(number), str(number + 1)) for number in range(100)]
    assert sorted(neighborhood(chain, "50", 5)) == ["48", "49", "50", "51", "52"]
    star = [("hub", str(number)) for number in range(100)]
    assert neighborhood(star, "7", 5) == ["7", "hub"] and len(neighborhood(star, "hub", 5)) == 5


def test_unknown_values_leave_a_gap_in_a_line() -> None:
    line = charts.Line("a", "blue", [(0, 1), (1, 2), (2, None), (3, 1), (4, None)])
    (paths,) = charts.line_chart([line], (0, 4), (500, 200)).series
    assert paths.curve.count("M") == 2 and paths.end is None


@pytest.mark.parametrize(("low", "high"), [(0, 0), (0, 1), (0, 0.004), (-7, 29_000), (0, 1e290), (5, 5)])
def test_axis_covers_the_values_with_few_ticks(low: float, high: float) -> None:
    ticks = charts.value_ticks(low, high)
    assert ticks[0] <= low and high <= ticks[-1] and 2 <= len(ticks) <= 6


def test_figures_are_formatted_exactly_or_as_unknown() -> None:
    assert formatting.number(2**63 - 1) == "9,223,372,036,854,775,807"
    assert [formatting.compact(one) for one in (0, 1_240, 999_900, 150_000)] == ["0", "1.2k", "1M", "150k"]
    assert [formatting.duration(one) for one in (14, 300, 50_000, 180_000)] == [
        "14 ms",
        "0.3 s",
        "50 s",
        "3 min",
    ]
    assert formatting.timestamp(2**62) == formatting.time_of_day(2**62) == f"{2**62} ms"
    assert formatting.parse_time("1970-01-01 02:00:01+02:00") == formatting.parse_time("1000") == 1000
    assert formatting.visible("a\x00\u202eb\n") == "a\\x00\\u202eb\n"
    for name in ("number", "compact", "size", "duration", "timestamp", "time_of_day"):
        assert getattr(formatting, name)(None) == formatting.DASH
