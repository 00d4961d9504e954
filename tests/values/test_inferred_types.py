"""Each output gives a field the type and values that release 816661c3 gave it, as `inferred_types.txt` lists them.

`changed_types.txt` has the results that differ. Each replaces an error, a changed number or a sink's layout.
"""

import json
import re
from decimal import Decimal
from pathlib import Path

import pytest

pytest.importorskip("pyarrow")
pytest.importorskip("sqlalchemy")
from tests.values import outputs

RELEASED = outputs.parsed(Path(__file__).with_name("inferred_types.txt").read_text())
CHANGED = outputs.parsed(Path(__file__).with_name("changed_types.txt").read_text())
QUICK = {"1", outputs.LONG, "0.5", '"x"', '{"a":1}', '{"a":"x"}'}
CASES = [
    pytest.param(case, id=" ".join(case), marks=() if {*case} <= QUICK else pytest.mark.long)
    for case in outputs.CASES
]


@pytest.mark.parametrize("case", CASES)
def test_results_are_those_of_the_release(case):
    assert outputs.results(case) == RELEASED[case] | CHANGED.get(case, {})


def is_lossless(case, result):
    """Return whether a result has the numbers of a case. JSON fractions may be read as doubles."""
    stored = json.loads(result[result.index(" [") :].replace('"Decimal ', '"'))
    return all(
        Decimal(value) == Decimal(given) if given.lstrip("-").isdigit() else float(value) == float(given)
        for given, value in zip((cell.rpartition(":")[2] for cell in case), stored, strict=True)
        if given != "null"
    )


def test_only_errors_and_wrong_results_have_changed():
    for case, results in CHANGED.items():
        for output, result in results.items():
            released = RELEASED[case][output]
            if released == outputs.ERROR:
                assert result.endswith(outputs.WARNS) or is_lossless(case, result), (case, output)
            elif output.startswith(
                ("sqlite", "parquet")
            ):  # a sink keeps rows of nulls, and widens its columns
                assert len(json.loads(result[result.index(" [") :].removesuffix(outputs.WARNS))) == len(case)
            elif "double" in released and "string" in result and re.search(r"\d{16}", "".join(case)):
                assert "arrow" in output or "table" in output  # a double cannot hold every such integer
                assert result.endswith(outputs.WARNS)
            else:  # Arrow took a number for a time or rounded it, without a warning
                assert "arrow" in output or "table" in output
                assert case[1].startswith(("double:", "decimal:")) or case[1] == f"integer:{outputs.LONG}"
                assert result.endswith(outputs.WARNS) and not released.endswith(outputs.WARNS)
