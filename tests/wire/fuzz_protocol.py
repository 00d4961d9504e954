"""Decode mutated requests or batches, in bounded time and memory.

    python -m tests.wire.fuzz_protocol requests|batches SEED COUNT

An unexpected exception, or an input that takes 10 seconds or 1 GiB, ends the process. The input is then in the
file `failed-input` of the working directory.
"""

import random
import sys
from contextlib import suppress

from streamlog.errors import CorruptRecordError, InvalidRecordError, UnsupportedCompressionTypeError
from streamlog.format.batch import parse_batch, seal_columnar, seal_v2_columns
from streamlog.format.compression import Codec
from streamlog.schemas.frames import unsigned_varint
from streamlog.wire.protocol import codec
from tests.support.fuzzing import fuzz, mutations
from tests.wire.messages import ALL, random_message

PIECES = [
    *(unsigned_varint(2**bits) for bits in (0, 1, 7, 20, 31, 32, 62, 64)),
    *(
        first + rest * (size - 1)
        for size in (1, 2, 4, 8)
        for first, rest in [(b"\x7f", b"\xff"), (b"\x80", b"\0")]
    ),
    *(byte * size for size in (1, 2, 4, 10) for byte in (b"\0", b"\xff")),
]
"""Extreme lengths and counts, as varints and as fixed-width integers."""


def read_request(data: bytes) -> bool:
    """Decode a request without its size prefix, and return whether it is valid."""
    try:
        header = codec.read_request_header(data)
        codec.decode_request(header.api_key, header.version, data, header.body_at)
    except codec.MalformedRequestError:
        return False
    return True


def read_batch(data: bytes) -> bool:
    """Decode a batch without checking its checksum, and return whether it is valid."""
    try:
        parse_batch(data, check_crc=False).records("t", 0)
    except CorruptRecordError, InvalidRecordError, UnsupportedCompressionTypeError:
        return False
    return True


def requests(seed: int) -> list[bytes]:
    """Return three random requests for each API and version."""
    generator = random.Random(seed)
    return [
        codec.encode_request(key, version, 1, "me", random_message(generator, key, version, direction))[4:]
        for key, version, direction in ALL * 3
        if direction == "request"
    ]


def batches() -> list[bytes]:
    """Return a few batches in each layout, with each codec that is installed."""
    samples = []
    for seal in (seal_v2_columns, seal_columnar):
        for count in (1, 3, 100):
            columns, headers = ([b"key"] * count, [b"value"] * count), [(("trace", b"1"),)] * count
            for compression in [Codec.NONE] * 3 + list(Codec):  # Half of the samples are not compressed.
                with suppress(UnsupportedCompressionTypeError):
                    samples.append(seal(*columns, timestamps=1, headers=headers, codec=compression).encode())
    return samples


def with_true_length(batch: bytes) -> bytes:
    """Correct the length field of a batch, so that the parser does not reject it before reading the body."""
    return batch if len(batch) < 12 else batch[:8] + (len(batch) - 12).to_bytes(4) + batch[12:]


def run(kind: str, seed: int, count: int) -> None:
    match kind:
        case "requests":
            fuzz(read_request, mutations(requests(seed), PIECES, seed, count))
        case "batches":
            inputs = enumerate(mutations(batches(), PIECES, seed, count))
            fuzz(read_batch, (with_true_length(data) if number % 10 else data for number, data in inputs))
        case _:
            sys.exit(__doc__)


if __name__ == "__main__":
    run(sys.argv[1], int(sys.argv[2]), int(sys.argv[3]))
