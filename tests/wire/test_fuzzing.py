"""Run `fuzz_protocol` for a minute: garbage raises only expected errors, in bounded time and memory."""

from __future__ import annotations

import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest

SECONDS = 60
RUNS_MIN = 1000  # a busy machine manages a few hundred runs per second


@pytest.mark.long
@pytest.mark.skipif(
    find_spec("atheris") is None, reason="needs atheris, a coverage-guided fuzzer (.ci/full fuzzing)"
)
def test_garbage_raises_only_expected_errors(tmp_path: Path) -> None:
    corpus = tmp_path / "corpus"
    corpus.mkdir()
    options = [f"-max_total_time={SECONDS}", f"-artifact_prefix={tmp_path}/", str(corpus)]
    fuzzing = subprocess.run(
        [sys.executable, "-m", "tests.wire.fuzz_protocol", *options],
        cwd=Path(__file__).parents[2],
        capture_output=True,
        text=True,
        errors="replace",
        timeout=10 * SECONDS,
    )
    assert fuzzing.returncode == 0, fuzzing.stderr[-3000:]
    runs = int(fuzzing.stderr.rpartition("Done ")[2].split()[0])
    assert runs >= RUNS_MIN
