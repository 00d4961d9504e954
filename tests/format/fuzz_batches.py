"""Fuzz the C and Python batch readers against each other with a coverage-guided fuzzer.

    python -m tests.format.fuzz_batches [libFuzzer options] [CORPUS ...]

Both must return the same records or raise the same expected error. Otherwise the process ends and saves the
input in the working directory. The first four bytes of an input are the layout, the record count, the last
offset and the offset to start reading from.

Requires `atheris` (`.ci/full fuzzing` installs it) and the C extension.
"""

from __future__ import annotations

import sys
from pathlib import Path
from typing import Any

import atheris

with atheris.instrument_imports(include=["streamlog.format"]):
    from streamlog.errors import CorruptRecordError, InvalidRecordError
    from streamlog.format import batch, batch_sealed, batch_v2
    from streamlog.format.batch_header import MAGIC_COLUMNAR, MAGIC_V2

compiled = batch_sealed.speedups
PAYLOAD_HEADER = bytes(batch_sealed.BODY_START)


def outcome(data: bytes) -> Any:
    """Return the decoded records, or the type and message of the expected error."""
    layout, count, last_offset, start = data[:4]
    magic = MAGIC_V2 if layout & 1 else MAGIC_COLUMNAR
    payload = PAYLOAD_HEADER + data[4:]
    try:
        return batch_sealed.decode_records(
            payload, magic, 0, 100, last_offset, 1_000, 2_000, count, "t", 0, 100 + start
        )
    except (CorruptRecordError, InvalidRecordError) as error:
        return type(error), str(error)


def read(data: bytes) -> None:
    """Decode one input with both readers and compare the results."""
    if len(data) < 4:
        return
    quick = outcome(data)
    batch_sealed.speedups = batch_v2.speedups = None
    try:
        slow = outcome(data)
    finally:
        batch_sealed.speedups = batch_v2.speedups = compiled
    if quick != slow:
        raise AssertionError(f"compiled {quick!r}, Python {slow!r}")


def write_corpus(folder: Path) -> None:
    """Write the seed corpus: a few batches in each layout."""
    for name, seal in ((b"\0", batch.seal_columnar), (b"\1", batch.seal_v2_columns)):
        for count in (1, 3, 100):
            for headers in (None, [(("trace", b"1"),)] * count):
                keys, values = [b"key %d" % (number % 3) for number in range(count)], [None, b"value"] * count
                sealed = seal(keys, values[:count], timestamps=list(range(count)), headers=headers)
                head = name + bytes([count, count - 1, count // 3])
                file = folder / f"{name[0]}-{count}-{headers is None}"
                file.write_bytes(head + sealed.payload[batch_sealed.BODY_START :])


def main() -> None:
    """Run the fuzzer until it reaches a limit set by the libFuzzer options."""
    assert compiled is not None, "the compiled part is not built: make speedups"
    folders = [Path(argument) for argument in sys.argv[1:] if not argument.startswith("-")]
    if folders and not any(folders[0].iterdir()):
        write_corpus(folders[0])
    atheris.Setup([sys.argv[0], "-timeout=10", *sys.argv[1:]], read)
    atheris.Fuzz()


if __name__ == "__main__":
    main()
