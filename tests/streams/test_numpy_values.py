"""Stateful steps accept NumPy arrays, which have no truth value and compare element by element."""

import operator

import numpy
import pytest

from streamlog import session, tumbling
from tests.streams.driving import drive, last_values


def vector(number):
    return numpy.array([number, 10 * number])


def stream(app, topic="left"):
    return app.stream(topic, key="str", value="json").map(vector)


def table(app, topic="left"):
    return app.table(topic, key="str", value="json").map(vector)


def summed(grouped):
    return grouped.reduce(operator.add, "sums")


PROGRAMS = {
    "table": (lambda app: table(app).map(operator.neg), {"a": -3, "b": -2}),
    "to_table": (lambda app: stream(app).to_table("latest"), {"a": 3, "b": 2}),
    "reduce": (lambda app: summed(stream(app).group_by_key()), {"a": 4, "b": 2}),
    "regroup": (lambda app: summed(stream(app).group_by(lambda _: "all")), {"all": 6}),
    "regroup a table": (
        lambda app: table(app).group_by(lambda _: "all").reduce(operator.add, "sums", operator.sub),
        {"all": 5},
    ),
    "join a stream and a table": (
        lambda app: stream(app).join(table(app, "right"), operator.add),
        {"a": 103, "b": 202},
    ),
    "join tables": (lambda app: table(app).join(table(app, "right"), operator.add), {"a": 103, "b": 202}),
    "join streams": (
        lambda app: stream(app).join(stream(app, "right"), operator.add, within="1m"),
        {"a": 103, "b": 202},
    ),
}
SCRIPT = [
    ("right", 100, "a", 1),
    ("right", 200, "b", 2),
    ("left", 1, "a", 3),
    ("left", 2, "b", 4),
    ("left", 3, "a", 5),
]


def run(program, topics=("left",)):
    def build(app):
        program(app).map(lambda array: array.tolist()).to("out", value="json")
        return ["out"]

    script = [record for record in SCRIPT if record[0] in topics]
    partitions = dict.fromkeys(topics, 2)
    in_memory, on_disk = (
        last_values(drive(build, script, partitions=partitions, store=store)["out"])
        for store in ("memory", "disk")
    )
    assert in_memory == on_disk
    return in_memory


@pytest.mark.parametrize("name", PROGRAMS)
def test_arrays_pass_through_state(name):
    program, expected = PROGRAMS[name]
    found = run(program, ("left", "right") if name.startswith("join") else ("left",))
    assert found == {key: vector(number).tolist() for key, number in expected.items()}


@pytest.mark.parametrize("window", [tumbling("1m"), session("1m")], ids=["tumbling", "session"])
def test_arrays_are_summed_in_windows(window):
    found = run(lambda app: summed(stream(app).group_by_key().window(window)))
    assert sorted(found.values()) == [[2, 20], [4, 40]]
