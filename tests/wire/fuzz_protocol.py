"""Fuzz the request decoder and the batch parser with a coverage-guided fuzzer.

    python -m tests.wire.fuzz_protocol [libFuzzer options] [CORPUS ...]

The first byte of an input selects the parser for the rest. An unexpected exception ends the process and saves
the input in the working directory, as does an input that takes 10 seconds or 1 GB. Requires `atheris`
(`.ci/full fuzzing` installs it).
"""

from __future__ import annotations

import random
import resource
import sys
from pathlib import Path

import atheris

with atheris.instrument_imports(include=["streamlog"]):
    from streamlog.errors import CorruptRecordError, InvalidRecordError, UnsupportedCompressionTypeError
    from streamlog.format.batch import parse_batch, seal_v2_columns
    from streamlog.wire.protocol import codec

from tests.wire.messages import ALL, random_message

REQUEST, BATCH = b"\0", b"\1"


def read(data: bytes) -> None:
    """Parse one input: a request without its size prefix, or a batch, whose checksum is not checked."""
    kind, rest = data[:1], data[1:]
    if kind == REQUEST:
        try:
            header = codec.read_request_header(rest)
            codec.decode_request(header.api_key, header.version, rest, header.body_at)
        except codec.MalformedRequestError:
            pass
    elif kind == BATCH:
        try:
            parse_batch(rest, check_crc=False).records("t", 0)
        except CorruptRecordError, InvalidRecordError, UnsupportedCompressionTypeError:
            pass


def write_corpus(folder: Path) -> None:
    """Write the seed corpus: one request for each API and version, and a few batches."""
    rng = random.Random(1)
    for key, version, direction in ALL:
        if direction == "request":
            message = random_message(rng, key, version, direction)
            request = codec.encode_request(key, version, 1, "me", message)[4:]
            (folder / f"request-{key}-{version}").write_bytes(REQUEST + request)
    for count in (1, 3, 100):
        columns = [b"key"] * count, [b"value"] * count
        batch = seal_v2_columns(*columns, timestamps=1, headers=[(("trace", b"1"),)] * count)
        (folder / f"batch-{count}").write_bytes(BATCH + batch.encode())


def main() -> None:
    """Run the fuzzer until it reaches a limit set by the libFuzzer options."""
    written = codec.compile_decoder
    # The decoders are generated rather than imported, so they must be instrumented explicitly.
    codec.compile_decoder = lambda *given: atheris.instrument_func(written(*given))
    folders = [Path(argument) for argument in sys.argv[1:] if not argument.startswith("-")]
    if folders and not any(folders[0].iterdir()):
        write_corpus(folders[0])
    # libFuzzer checks peak memory use, and a process inherits that figure from its parent.
    peak_mb = resource.getrusage(resource.RUSAGE_SELF).ru_maxrss // 1024
    atheris.Setup([sys.argv[0], "-timeout=10", f"-rss_limit_mb={peak_mb + 1024}", *sys.argv[1:]], read)
    atheris.Fuzz()


if __name__ == "__main__":
    main()
