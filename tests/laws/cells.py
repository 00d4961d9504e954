"""Run a test for the cells of a matrix: all of them, or a seeded selection. This module is a pytest plugin.

    @cells(route=ROUTES, field=FIELDS, sample=50)
    def test_copy_is_equal(cluster, route, field): ...

An axis is a dict. Its names form the test's ID, as in `test_copy_is_equal[sql_join-decimal-owner]`, and the test
gets its values. The last part of the ID is the backend, if the test uses the fixture `cluster` or `backend`.
"""

import itertools
import random
from collections.abc import Callable, Mapping
from typing import Any

import pytest

BACKENDS = ("owner", "guest", "kafka")
Cell = tuple[str, ...]


def cells(
    *, sample: int = 0, where: Callable[..., object] | None = None, **axes: Mapping[str, Any]
) -> pytest.MarkDecorator:
    """Mark a test as a matrix.

    Args:
        sample: The size of the selection. It is larger if that is needed to use every value of every axis.
        where: Gets a cell's names and its `backend` as keywords, and returns whether that combination exists.
        axes: The axis for each of the test's parameters.
    """
    return pytest.mark.cells(axes=axes, sample=sample, where=where or (lambda **names: True))


def select(candidates: list[Cell], count: int, seed: str) -> list[Cell]:
    """Choose random cells that use every name on every axis, and add others until there are `count`."""
    shuffled = random.Random(seed).sample(candidates, len(candidates))
    unused = {name for cell in candidates for name in enumerate(cell)}
    chosen: dict[Cell, None] = {}
    # Cells with many unused names come first, which keeps the selection small.
    for unused_min in range(max(map(len, candidates), default=0), 0, -1):
        for cell in shuffled:
            if len(unused.intersection(enumerate(cell))) >= unused_min:
                unused.difference_update(enumerate(cell))
                chosen[cell] = None
    return list(chosen | dict.fromkeys(shuffled))[: max(count, len(chosen))]


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.addoption("--all-cells", action="store_true", help="run every cell of the matrices in tests/laws")
    parser.addoption("--cells-seed", default="0", metavar="SEED", help="run another selection of cells")
    parser.addoption(
        "--backend",
        action="append",
        choices=BACKENDS,
        help="run the cells on this backend; by default, on an owner, and a few on the others",
    )


def pytest_configure(config: pytest.Config) -> None:
    config.addinivalue_line("markers", "cells: runs for the cells of a matrix; see tests/laws/cells.py")
    config.addinivalue_line("markers", "registry: the cells on kafka:// need a schema registry")


def pytest_generate_tests(metafunc: pytest.Metafunc) -> None:
    marker, option = metafunc.definition.get_closest_marker("cells"), metafunc.config.option
    if marker is None:
        return
    axes, sample, where = (marker.kwargs[name] for name in ("axes", "sample", "where"))

    def cells_on(backend: str) -> list[Cell]:
        existing = [
            cell
            for cell in itertools.product(*axes.values())
            if where(**dict(zip(axes, cell, strict=True)), backend=backend)
        ]
        seed = f"{option.cells_seed} {metafunc.function.__name__} {backend}"
        if backend != "owner" and not option.backend:
            # A cell on `kafka://` costs as much as ten others, so a file can name the tests that get one.
            name = metafunc.function.__name__
            if backend == "kafka" and name not in getattr(metafunc.module, "SELECTED_ON_KAFKA", [name]):
                return []
            return random.Random(seed).sample(existing, min(1, len(existing)))
        return existing if option.all_cells else select(existing, sample, seed)

    if "backend" in metafunc.fixturenames:
        chosen = [(*cell, backend) for backend in option.backend or BACKENDS for cell in cells_on(backend)]
        parameters = {**axes, "backend": {backend: backend for backend in BACKENDS}}
    else:
        chosen, parameters = cells_on("owner"), axes
    values = [[axis[name] for axis, name in zip(parameters.values(), cell, strict=True)] for cell in chosen]
    metafunc.parametrize(list(parameters), values, ids=["-".join(cell) for cell in chosen])
