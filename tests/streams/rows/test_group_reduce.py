"""The C and Python versions of the loops that reduce columns by group agree with a direct computation."""

import random
import sys
from decimal import Decimal

import pytest

from streamlog.streams.rows import group_reduce
from streamlog.streams.rows.group_reduce import COUNT, LISTS, MAX, MIN, SUM, number_keys, reduce_groups


@pytest.fixture(autouse=True, params=["default", "python"])
def implementation(request, monkeypatch):
    if request.param == "python":
        monkeypatch.setattr(group_reduce, "_number_keys", None)
        monkeypatch.setattr(group_reduce, "_reduce_groups", None)


def test_keys_are_numbered_in_order_of_appearance_across_calls():
    numbers = {}
    assert number_keys(numbers, ["b", (1, 2), "b"]) == [0, 1, 0]
    assert number_keys(numbers, [None, (1, 2)]) == [2, 1]
    assert list(numbers) == ["b", (1, 2), None]
    with pytest.raises(TypeError, match="unhashable"):
        number_keys(numbers, [[]])


@pytest.mark.parametrize(
    ("operation", "reduce"), [(COUNT, len), (SUM, sum), (MIN, min), (MAX, max), (LISTS, list)]
)
@pytest.mark.parametrize("choices", [[0, 1, 1.0, True, -2.5, 2**70], [Decimal("1.0"), Decimal(1), 3]])
def test_each_group_is_reduced_in_order_without_none(operation, reduce, choices):
    rng = random.Random(operation)
    groups = [rng.randrange(40) for _ in range(100)]
    column = [
        rng.choice([None, *choices]) if operation != SUM else rng.choice([None, *choices[:5]]) for _ in groups
    ]
    lists = [
        [value for own, value in zip(groups, column, strict=True) if own == group and value is not None]
        for group in range(41)
    ]
    expected = [reduce(values) if values else None for values in lists]
    assert repr(reduce_groups(operation, groups, 41, column)) == repr(expected)


@pytest.mark.parametrize("operation", [SUM, MIN, MAX])
def test_an_error_propagates_and_leaks_no_reference(operation):
    value = 2**80
    before = sys.getrefcount(value)
    with pytest.raises(TypeError):
        reduce_groups(operation, [1, 0, 0], 2, [value, value, "text"])
    assert sys.getrefcount(value) == before


def test_a_group_number_out_of_range_is_an_error():
    with pytest.raises(IndexError):
        reduce_groups(COUNT, [2], 2, [1])
