"""Test data and latency statistics shared by all contestants."""

import random
import string
import struct
from collections.abc import Iterator, Sequence
from itertools import cycle, islice

KEY_BYTES = 16
BLOB_BYTES = 64 * 1024
KEYS_DISTINCT = 1_000
VALUES_DISTINCT = 4_096

Pair = tuple[bytes, bytes]

_LENGTHS = struct.Struct("<HI")


def pairs(count: int, value_bytes: int, seed: int = 1) -> list[Pair]:
    """Return `count` (key, value) pairs with 16-byte keys and ASCII values.

    They are drawn from small pools, so that they are in the CPU cache as an application's data would be.
    """
    rng = random.Random(seed)
    alphabet = string.ascii_letters + string.digits + " :/.-"
    text = "".join(rng.choices(alphabet, k=value_bytes + VALUES_DISTINCT * 7))
    values = [text[index * 7 : index * 7 + value_bytes].encode() for index in range(VALUES_DISTINCT)]
    keys = [f"key-{number:012d}".encode() for number in range(KEYS_DISTINCT)]
    return list(islice(zip(cycle(keys), cycle(values)), count))


def chunks(items: Sequence[Pair], size: int) -> Iterator[Sequence[Pair]]:
    for start in range(0, len(items), size):
        yield items[start : start + size]


def records_in_blob(value_bytes: int) -> int:
    """Return the number of records that fit in a 64 KiB blob."""
    return max(1, BLOB_BYTES // (_LENGTHS.size + KEY_BYTES + value_bytes))


def pack_blob(items: Sequence[Pair]) -> bytes:
    """Pack records in the simplest format: key length, value length, key and value."""
    pack = _LENGTHS.pack
    return b"".join([pack(len(key), len(value)) + key + value for key, value in items])


def unpack_blob(blob: bytes) -> list[Pair]:
    items = []
    unpack, header = _LENGTHS.unpack_from, _LENGTHS.size
    position, end = 0, len(blob)
    while position < end:
        key_bytes, value_bytes = unpack(blob, position)
        position += header
        key_end = position + key_bytes
        value_end = key_end + value_bytes
        items.append((blob[position:key_end], blob[key_end:value_end]))
        position = value_end
    return items


def percentile(values: Sequence[float], percent: float) -> float:
    """Return the nearest-rank percentile, or 0 if there are no values."""
    if not values:
        return 0.0
    ordered = sorted(values)
    return ordered[min(len(ordered) - 1, int(len(ordered) * percent / 100))]


def latency_metrics(seconds: Sequence[float], prefix: str = "") -> dict[str, float]:
    return {
        f"{prefix}p50_us": percentile(seconds, 50) * 1e6,
        f"{prefix}p99_us": percentile(seconds, 99) * 1e6,
        f"{prefix}max_us": max(seconds, default=0.0) * 1e6,
    }
