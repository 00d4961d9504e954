"""Run `fuzz_protocol`: garbage raises only expected errors, in bounded time and memory."""

import sys
from pathlib import Path

import pytest

from tests.support.fuzzing import run_fuzzer


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="the memory limit needs Linux")
@pytest.mark.parametrize("kind", ["requests", "batches"])
def test_garbage_raises_only_expected_errors(kind: str, tmp_path: Path) -> None:
    run_fuzzer("tests.wire.fuzz_protocol", kind, 1, 200_000, directory=tmp_path)
