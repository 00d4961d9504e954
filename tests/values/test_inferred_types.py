"""Each output gives a field the type and values that release 816661c3 gave it, as `inferred_types.txt` lists them."""

from __future__ import annotations

from pathlib import Path

import pytest

pytest.importorskip("pyarrow")
pytest.importorskip("sqlalchemy")
from tests.values import outputs

RELEASED = outputs.parsed(Path(__file__).with_name("inferred_types.txt").read_text())
QUICK = {"1", outputs.LONG, "0.5", '"x"', '{"a":1}', '{"a":"x"}'}
CASES = [
    pytest.param(case, id=" ".join(case), marks=() if {*case} <= QUICK else pytest.mark.long)
    for case in outputs.CASES
]


@pytest.mark.parametrize("case", CASES)
def test_results_are_those_of_the_release(case):
    assert outputs.results(case) == RELEASED[case]
