"""The selection of cells that runs for every commit."""

import itertools

import pytest

from tests.laws.cells import cells, select

AXES = ["abcdefg", "abc", "xy"]
CELLS = list(itertools.product(*AXES))


@pytest.mark.parametrize(("count", "size"), [(0, 7), (20, 20), (100, 42)])
def test_selection_uses_every_name(count, size):
    chosen = select(CELLS, count, "seed")
    assert len(set(chosen)) == len(chosen) == size
    assert list(map(set, zip(*chosen, strict=True))) == list(map(set, AXES))


def test_seed_determines_the_selection():
    assert select(CELLS, 10, "one") == select(CELLS, 10, "one") != select(CELLS, 10, "two")


@cells(number={"one": 1, "two": 2}, where=lambda number, **_: number != "two")
def test_cell_gets_the_values_of_its_names(backend, number, request):
    assert (number, request.node.callspec.id) == (1, f"one-{backend}")
