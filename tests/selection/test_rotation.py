"""The choice of expensive cases."""

import pytest

from tests.selection.rotation import PARTS, omitted_cases


def cases_of(file, count):
    return [f"{file}::test_slow[{number}]" for number in range(count)]


@pytest.mark.parametrize(("count", "kept_count"), [(1, 1), (2, 1), (5, 1), (6, 2), (16, 4)])
def test_consecutive_rotations_run_every_case(count, kept_count):
    cases = cases_of("tests/sql/test_joins.py", count)
    for first in range(10):
        omitted = [omitted_cases(cases, rotation) for rotation in range(first, first + PARTS)]
        assert {count - len(part) for part in omitted} == {kept_count}
        assert set.intersection(*omitted) == set()


@pytest.mark.parametrize(
    "file", ["tests/test_tidy.py", "tests/static/test_declarations.py", "tests/laws/test_copies.py"]
)
def test_rules_and_laws_run_whatever_they_cost(file):
    assert omitted_cases(cases_of(file, 7), 1) == set()
