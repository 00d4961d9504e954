"""Joins of two tables that one input record changes together."""

import random
from collections import Counter

import pytest

from streamlog.streams import col, count, last, sum_
from tests.streams.driving import WAYS, drive, last_values

KEYS = "abcde"
PARTITIONS = {"t": 2}


def table(app, store=None):
    return app.table("t", value="json", store=store)


def rows_where(rows, condition):
    return {key: row for key, row in rows.items() if condition(row)}


def same_table(app):
    return [table(app)] * 2


def same_derived_table(app):
    return [table(app).filter(col.n > 2)] * 2


def two_filters(app):
    rows = table(app)
    return rows.filter(col.n > 2), rows.filter(col.n < 7)


def table_and_filter(app):
    rows = table(app)
    return rows, rows.filter(col.n > 2)


def two_stores(app):
    return table(app, "one"), table(app, "other")


def several_changes_per_record(app):
    stream = app.stream("t", value="json").flat_map(lambda row: [{"n": 99, "to": "a"}, row])
    return stream.to_table("one"), stream.to_table("other")


def table_and_its_join(app):
    rows = table(app)
    return rows, rows.join(rows, lambda left, right: right)


SIDES = {
    same_table: lambda rows: (rows, rows),
    same_derived_table: lambda rows: [rows_where(rows, lambda row: row["n"] > 2)] * 2,
    two_filters: lambda rows: (
        rows_where(rows, lambda row: row["n"] > 2),
        rows_where(rows, lambda row: row["n"] < 7),
    ),
    table_and_filter: lambda rows: (rows, rows_where(rows, lambda row: row["n"] > 2)),
    two_stores: lambda rows: (rows, rows),
    several_changes_per_record: lambda rows: (rows, rows),
    table_and_its_join: lambda rows: (rows, rows),
}
"""The functions that declare two tables, each with one that computes their rows from those of the topic."""


def numbers(left, right):
    return {"left": left["n"] if left else 0, "right": right["n"] if right else 0}


def random_script(seed):
    rng = random.Random(seed)
    rows = [{"n": rng.randint(1, 9), "to": rng.choice(KEYS)} for _ in range(30)]
    return [("t", None if rng.random() < 0.2 else row, rng.choice(KEYS), at) for at, row in enumerate(rows)]


def expected_join(left, right, word, is_foreign):
    pairs = {key: (row, right.get(row["to"] if is_foreign else key)) for key, row in left.items()}
    if word == "outer_join":
        pairs |= {key: (None, row) for key, row in right.items() if key not in left}
    return {key: numbers(*pair) for key, pair in pairs.items() if word != "join" or pair[1] is not None}


@pytest.mark.parametrize("sides", SIDES)
@pytest.mark.parametrize(
    ("word", "is_foreign", "way", "partitions"),
    [
        ("join", False, "restarts", 2),
        ("left_join", False, "random steps", 2),
        ("outer_join", False, "all at once", 2),
        ("join", True, "restarts", 2),
        ("left_join", True, "all at once", 2),
        ("left_join", True, "random steps", 1),  # both responses are in the same batch
    ],
)
def test_each_joined_row_is_counted_once(sides, word, is_foreign, way, partitions):
    def build(app):
        left, right = sides(app)
        joined = getattr(left, word)(right, numbers, **({"on": col.to} if is_foreign else {}))
        joined.to("joined")
        joined.group_by(col.left * 10 + col.right).count("n").to("counts")
        return ["joined", "counts"]

    script = random_script(f"{sides.__name__} {word} {way}")
    rows = last_values((key, row) for _, row, key, _ in script)
    expected = expected_join(*SIDES[sides](rows), word, is_foreign)
    found = drive(build, script, way, {"t": partitions})
    assert last_values(found["joined"]) == expected
    counts = Counter(str(row["left"] * 10 + row["right"]) for row in expected.values())
    assert {key: n for key, n in last_values(found["counts"]).items() if n} == counts


@pytest.mark.parametrize("word", ["join", "left_join", "outer_join"])
@pytest.mark.parametrize("way", ["one by one", "all at once"])
def test_change_on_both_sides_is_one_update(word, way):
    def build(app):
        rows = table(app)
        getattr(rows, word)(rows).to("out")
        return ["out"]

    script = [("t", 1, "a", 1), ("t", 2, "a", 2), ("t", None, "a", 3)]
    assert drive(build, script, way, PARTITIONS)["out"] == [("a", [1, 1]), ("a", [2, 2]), ("a", None)]


@pytest.mark.parametrize("way", WAYS)
def test_two_aggregations_of_one_stream_are_joined(way):
    def build(app):
        groups = app.stream("t", value="json").group_by_key()
        joined = groups.count("n").join(groups.aggregate("latest", last()), lambda n, latest: n * latest)
        joined.group_by(lambda _: "all").aggregate("total", keys=count(), total=sum_()).to("out")
        return ["out"]

    script = [("t", value, key, at) for at, (key, value) in enumerate(zip("adaed", range(1, 6), strict=True))]
    assert last_values(drive(build, script, way, PARTITIONS)["out"]) == {"all": {"keys": 3, "total": 20}}
