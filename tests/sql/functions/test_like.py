"""LIKE agrees with a naive matcher, and does not backtrack."""

import random
import re

import pytest

from streamlog.sql.functions.like import like_pattern


@pytest.mark.parametrize("prefix", ["", "x" * 300], ids=["short", "long"])
def test_like_agrees_with_a_backtracking_matcher(prefix):
    rng = random.Random(1)
    for _ in range(300):
        pattern = "".join(rng.choices("aab%%_\n", k=rng.randrange(8)))
        naive = re.compile(pattern.replace("%", ".*").replace("_", "."), re.DOTALL)
        compiled = like_pattern(prefix + pattern, None)
        for _ in range(20):
            text = "".join(rng.choices("aab\n", k=rng.randrange(8)))
            assert bool(compiled.fullmatch(prefix + text)) == bool(naive.fullmatch(text)), (pattern, text)


@pytest.mark.parametrize("count", [10, 100, 1000])
def test_many_wildcards_on_a_long_string(sql, count):
    text, pattern = "0," * 50_000, "%," * count + "%failed%"
    query = "SELECT ? LIKE ?, ? ILIKE ?"
    assert sql(query, text, pattern, text + "FAILED.", pattern) == [(False, True)]


def test_escaped_wildcards_are_literal(sql):
    assert sql("SELECT '5%_' LIKE '%!%!_' ESCAPE '!', '5ab' LIKE '%!%!_' ESCAPE '!'") == [(True, False)]
