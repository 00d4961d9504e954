"""The copies that `state` makes of its values neither alter them nor lose changes."""

from collections import deque
from dataclasses import dataclass, field

import msgspec

from streamlog import Streams
from streamlog.testing import TopologyDriver


class Price(msgspec.Struct):
    cents: int

    def __post_init__(self):
        self.cents *= 100


@dataclass
class Visitor:
    prices: deque
    visits: int = field(default=0, compare=False)


def test_constructors_do_not_run_again_and_equal_values_can_change():
    def step(record, state):
        if "visitor" not in state:
            state["visitor"], state["recent"] = Visitor(deque([Price(1)])), {"a": 1, "b": 1}
        state["visitor"].visits += 1
        recent = state["recent"]
        recent[record.value] = recent.pop(record.value)

    app = Streams(":memory:", "app")
    app.stream("in", value="str").process(step, store="s")
    with TopologyDriver(app) as driver:
        for value in "baba":
            driver.send("in", value, key="k")
        driver.restart()
        visitor = driver.store("s")["visitor"]
        assert (visitor.prices[0].cents, visitor.visits, list(driver.store("s")["recent"])) == (
            100,
            4,
            ["b", "a"],
        )
