"""Run `fuzz_batches` for a few seconds: the C and Python batch readers must agree on every input."""

import sys
from pathlib import Path

import pytest

from streamlog._native import speedups
from tests.support.fuzzing import run_fuzzer


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="the memory limit needs Linux")
@pytest.mark.skipif(speedups is None, reason="not built: no compiler, or STREAMLOG_PURE_PYTHON")
def test_c_and_python_readers_agree_on_fuzzed_batches(tmp_path: Path) -> None:
    run_fuzzer("tests.format.fuzz_batches", 1, 120_000, directory=tmp_path)
