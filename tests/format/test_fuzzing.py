"""Run `fuzz_batches` for a few seconds: the C and Python batch readers must agree on every input."""

from __future__ import annotations

import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

from streamlog._native import speedups

RUNS = 30_000


@pytest.mark.long
@pytest.mark.skipif(
    find_spec("atheris") is None, reason="needs atheris, a coverage-guided fuzzer (.ci/full fuzzing)"
)
@pytest.mark.skipif(speedups is None, reason="not built: no compiler, or STREAMLOG_PURE_PYTHON")
def test_c_and_python_readers_agree_on_fuzzed_batches(tmp_path: Path) -> None:
    corpus = tmp_path / "corpus"
    corpus.mkdir()
    options = ["-seed=1", f"-runs={RUNS}", f"-artifact_prefix={tmp_path}/", str(corpus)]
    fuzzing = subprocess.run(
        [sys.executable, "-m", "tests.format.fuzz_batches", *options],
        cwd=Path(__file__).parents[2],
        capture_output=True,
        text=True,
        errors="replace",
        timeout=600,
    )
    assert fuzzing.returncode == 0, fuzzing.stderr[-3000:]
    assert int(fuzzing.stderr.rpartition("Done ")[2].split()[0]) >= RUNS
