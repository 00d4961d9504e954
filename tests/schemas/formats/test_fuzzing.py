"""Run `fuzz_records` for each format, in a process of its own."""

import sys

import pytest

from tests.support.fuzzing import run_fuzzer


@pytest.mark.long
@pytest.mark.skipif(sys.platform != "linux", reason="the memory limit needs Linux")
@pytest.mark.parametrize("kind", ["AVRO", "PROTOBUF", "JSON"])
def test_damaged_records_are_decoding_errors(kind, tmp_path):
    run_fuzzer("tests.schemas.formats.fuzz_records", kind, 1, 30, directory=tmp_path)
