"""Tests that user-defined value types are preserved across repartitioning and restarts."""

import msgspec
import pytest

from streamlog.streams import aggregate_with, col, collect, last
from tests.streams.driving import last_values, same_in_every_way


class Click(msgspec.Struct):
    page: str
    ms: int


CLICKS = [("/", 3), ("/cart", 1), ("/", 1), ("/", 2)]
SCRIPT = [("clicks", Click(page, ms), None, timestamp) for timestamp, (page, ms) in enumerate(CLICKS)]


@pytest.mark.parametrize("partitions", [None, {"clicks": 3}])
def test_aggregates_keep_types(partitions):
    def build(app):
        pages = app.stream("clicks", value=Click).group_by(col.page)
        slowest = pages.reduce(lambda one, other: other if other.ms > one.ms else one, "slowest")
        slowest.map(lambda click: click.ms).to("slowest")
        pages.aggregate("last", last()).map(lambda click: click.ms).to("last")
        pages.aggregate("sum", aggregate_with(int, lambda ms, click: ms + click.ms)).to("sum")
        pages.aggregate("all", n=collect(), z=last()).map(lambda row: [one.ms for one in row["n"]]).to("all")
        return "slowest", "last", "sum", "all"

    found = same_in_every_way(build, SCRIPT, partitions=partitions)
    assert last_values(found["slowest"]) == {"/": 3, "/cart": 1}
    assert last_values(found["last"]) == {"/": 2, "/cart": 1}
    assert last_values(found["sum"]) == {"/": 6, "/cart": 1}
    assert last_values(found["all"]) == {"/": [3, 1, 2], "/cart": [1]}


def test_cogrouped_streams_share_one_state():
    def build(app):
        clicks = app.stream("clicks", value=Click).map(msgspec.to_builtins).group_by(col.page)
        prices = app.stream("prices", key="str", value="json").group_by_key()
        clicks.cogroup(
            lambda state, click: state | {"ms": state["ms"] + click["ms"]},
            (prices, lambda state, price: state | {"price": price}),
            initial=lambda: {"ms": 0, "price": None},
            store="pages",
        ).to("out")
        return ("out",)

    script = [*SCRIPT, ("prices", 5, "/cart", 4)]
    assert last_values(same_in_every_way(build, script)["out"]) == {
        "/": {"ms": 6, "price": None},
        "/cart": {"ms": 1, "price": 5},
    }
