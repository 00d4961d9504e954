"""Steps see the same values before and after repartitioning."""

import msgspec
import pytest

from streamlog.streams import col, sum_
from tests.streams.driving import last_values, same_in_every_way


class Click(msgspec.Struct):
    user: str
    ms: int


STEPS = {
    "map": (lambda clicks: clicks.map(col.user), {"k": "bob"}),
    "filter": (lambda clicks: clicks.filter(col.ms > 10).map(col.ms), {"k": 30}),
    "group_by": (lambda clicks: clicks.group_by(col.user).count("n"), {"ann": 2, "bob": 1}),
    "rekey": (lambda clicks: clicks.rekey(col.user).map(col.ms), {"ann": 30, "bob": 5}),
    "sum_": (lambda clicks: clicks.group_by_key().aggregate("ms", sum_(col.ms)), {"k": 55}),
    "as it was read": (lambda clicks: clicks, {"k": {"user": "bob", "ms": 5}}),
}


@pytest.mark.parametrize("moves", [1, 2])
@pytest.mark.parametrize("value", ["json", Click])
@pytest.mark.parametrize("step", STEPS)
def test_expressions_work_after_repartitioning(step, value, moves):
    then, expected = STEPS[step]

    def build(app):
        clicks = app.stream("clicks", key="str", value=value)
        for number in range(moves):
            clicks = clicks.repartition(1 + number, f"move-{number}")
        then(clicks).to("out")
        return ("out",)

    script = [
        ("clicks", msgspec.json.encode(Click(user, ms)), "k", place)
        for place, (user, ms) in enumerate([("ann", 20), ("ann", 30), ("bob", 5)])
    ]
    found = same_in_every_way(build, script, seeds=1, partitions={"clicks": 4})
    assert last_values(found["out"]) == expected


def test_expressions_work_on_values_returned_by_a_function():
    def build(app):
        doubled = app.stream("clicks", value="json").map(lambda click: {"ms": 2 * click["ms"]})
        doubled.repartition(1).map(col.ms + 1).to("out")
        return ("out",)

    found = same_in_every_way(build, [("clicks", {"ms": 4}, "k", 1)], seeds=1, partitions={"clicks": 4})
    assert found["out"] == [("k", 9)]
