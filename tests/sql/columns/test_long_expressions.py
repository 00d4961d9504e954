"""Expressions reach their stated limits, and evaluate each operand once."""

from decimal import Decimal
from functools import reduce

import pytest

import streamlog


@pytest.fixture(scope="module")
def values():
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("t", partitions=2)
        with cluster.producer(value_serializer="json") as producer:
            for row in range(300):
                producer.send("t", {"a": row % 3 or None, "s": "x"}, partition=row % 2)
        yield lambda expression: {row[0] for row in cluster.sql(f"SELECT {expression} FROM t")}


def case(subject, branches):
    return f"CASE {subject} {' '.join(f'WHEN {n} THEN {n}' for n in range(branches))} END"


def nested(template, levels):
    return reduce(lambda inner, _: template.format(inner), range(levels), "a")


@pytest.mark.parametrize(
    ("expression", "expected"),
    [
        (case("FLOOR(RANDOM() * 2)", 2), {0, 1}),
        ("FLOOR(RANDOM() * 2) IN (0, 1)", {True}),
        ("RANDOM() BETWEEN 0.6 AND 0.4", {False}),
        ("NULLIF(FLOOR(RANDOM() * 2), 0)", {None, 1}),
        (case("a", 1_000), {None, 1, 2}),
        (nested(case("{}", 20), 10), {None, 1, 2}),
        (nested("CAST({} IN (1, 5) AS INT)", 25) + " IS NULL OR TRUE", {True}),
        ("CASE 0.1 + 0.2 WHEN CAST(0.3 AS DECIMAL(2, 1)) THEN 1 END", {1}),
        ("TRANSFORM(ARRAY[a], x => CASE x + 1 WHEN 2 THEN 7 END)[1]", {None, 7}),
        (" + ".join("a" * 201), {None, 201, 402}),
        (" || ".join("s" * 201), {"x" * 201}),
        (" / ".join("a" + "1" * 200), {None, 1, 2}),
        ("0.1 + " * 30 + "CAST(a AS DECIMAL(2, 1))", {None, Decimal(4), Decimal(5)}),
    ],
    ids=lambda value: value[:30] if isinstance(value, str) else "",
)
def test_result(values, expression, expected):
    assert values(expression) == expected
