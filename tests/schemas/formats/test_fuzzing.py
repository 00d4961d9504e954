"""Run `fuzz_records` for each format, in a process of its own."""

import subprocess
import sys
from pathlib import Path

import pytest


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="the memory limit needs Linux")
@pytest.mark.parametrize("kind", ["AVRO", "PROTOBUF", "JSON"])
def test_damaged_records_are_decoding_errors(kind):
    fuzzing = subprocess.run(
        [sys.executable, "-m", "tests.schemas.formats.fuzz_records", kind, "1", "150"],
        cwd=Path(__file__).parents[3],
        capture_output=True,
        text=True,
        errors="replace",
        timeout=600,
    )
    assert fuzzing.returncode == 0, fuzzing.stderr[-3000:]
