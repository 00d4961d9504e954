"""Decode mutated batches with the C and Python readers, and compare the results.

    python -m tests.format.fuzz_batches SEED COUNT

Both must return the same records or raise the same expected error, in bounded time and memory. Otherwise the
process ends, and the input is in the file `failed-input` of the working directory. The first four bytes of an
input are the layout, the record count, the last offset and the offset to start reading from.

Requires the C extension.
"""

import sys
from typing import Any

from streamlog.errors import CorruptRecordError, InvalidRecordError
from streamlog.format import batch, batch_sealed, batch_v2
from streamlog.format.batch_header import MAGIC_COLUMNAR, MAGIC_V2
from streamlog.schemas.frames import unsigned_varint
from tests.support.fuzzing import fuzz, mutations

compiled = batch_sealed.speedups
PAYLOAD_HEADER = bytes(batch_sealed.BODY_START)
PIECES = [
    *(unsigned_varint(2**bits + sign) for bits in (1, 7, 31, 32, 63, 64) for sign in (-1, 0)),
    *(bytes([marker]) for marker in (0, 0x80, 0x90, 0x91, 0x92, 0x95, 0xA0, 0xA1, *range(0xC0, 0xE0))),
    *(marker + first + b"\xff" * 7 for marker in (b"\xcf", b"\xd3") for first in (b"\x7f", b"\x80", b"\xff")),
    *(marker + b"\x7f\xff\xff\xff" for marker in (b"\xc6", b"\xdb", b"\xdd")),
    b"\xff" * 10,
]
"""Extreme varints for Kafka's layout, and MessagePack's types, extreme integers and lengths for the columnar one."""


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


def read(data: bytes) -> bool:
    """Decode one input with both readers, compare the results, and return whether it is valid."""
    if len(data) < 4:
        return False
    quick = outcome(data)
    batch_sealed.speedups = batch_v2.speedups = None
    try:
        slow = outcome(data)
    finally:
        batch_sealed.speedups = batch_v2.speedups = compiled
    if quick != slow:
        raise AssertionError(f"compiled {quick!r}, Python {slow!r}")
    return isinstance(quick, list)


def samples() -> list[bytes]:
    """Return a few valid inputs in each layout."""
    inputs = []
    for layout, seal in enumerate((batch.seal_columnar, batch.seal_v2_columns)):
        for count in (1, 3, 100):
            keys, values = [b"key %d" % (number % 3) for number in range(count)], [None, b"value"] * count
            for headers in (None, [(("trace", b"1"),)] * count):
                for step in (1, 2):  # Compaction leaves gaps between the offsets.
                    offsets = None if step == 1 else list(range(0, step * count, step))
                    sealed = seal(
                        keys, values[:count], timestamps=list(range(count)), headers=headers, offsets=offsets
                    )
                    head = bytes([layout, count, step * (count - 1), count // 3])
                    inputs.append(head + sealed.payload[batch_sealed.BODY_START :])
    assert all(map(read, inputs))
    return inputs


if __name__ == "__main__":
    assert compiled is not None, "the C extension is not built: make speedups"
    fuzz(read, mutations(samples(), PIECES, int(sys.argv[1]), int(sys.argv[2])))
