"""Sample batches for the batch module tests, in either layout or with forged fields."""

import struct
from collections.abc import Callable, Sequence
from typing import Any

import pytest
from google_crc32c import value as crc32c

from streamlog.errors import CorruptRecordError, InvalidRecordError
from streamlog.format.batch import (
    HEADER_LAYOUT,
    NO_TIMESTAMP,
    Batch,
    seal_columnar,
    seal_v2_columns,
)
from streamlog.record import Record

T = 1_700_000_000_000
SEALERS: dict[str, Callable[..., Batch]] = {"columnar": seal_columnar, "v2": seal_v2_columns}
BAD = (CorruptRecordError, InvalidRecordError)

both_layouts = pytest.mark.parametrize("layout", SEALERS)
counts = pytest.mark.parametrize("count", [1, 2, 100])


def seal(layout: str, *args: Any, **options: Any) -> Batch:
    return SEALERS[layout](*args, **options)


def sample(layout: str, count: int, **options: Any) -> Batch:
    """Return a batch of `count` distinct records, including a tombstone and some with headers."""
    keys: list[bytes | None] = [b"k%d" % number for number in range(count)]
    values: list[bytes | None] = [None if number == 1 else b"v%d" % number for number in range(count)]
    headers = [(("h", b"%d" % number), ("h", None)) if number % 3 == 2 else () for number in range(count)]
    times = [T + number * 7 % 5 for number in range(count)]
    return seal(layout, keys, values, headers=headers, timestamps=times, **options)


def forge(batch: Batch, **fields: Any) -> bytes:
    """Encode the batch with replaced fields or body. The length and CRC are valid unless overridden."""
    body = fields.pop("body", batch.payload[40:])
    names = [field.name for field in HEADER_LAYOUT]
    values = dict(zip(names, struct.unpack_from(">qiiBIHiqqqhii", batch.encode()), strict=True))
    values |= {"length": 49 + len(body)} | fields
    payload = struct.pack(">Hiqqqhii", *[values[name] for name in names[5:]]) + body
    values["crc"] = fields.get("crc", crc32c(payload))
    return struct.pack(">qiiBI", *[values[name] for name in names[:5]]) + bytes(payload)


def same_header(left: Batch, right: Batch) -> bool:
    names = set(Batch.__struct_fields__) - {"magic", "crc", "size_bytes", "payload"}
    return all(getattr(left, name) == getattr(right, name) for name in names)


def seal_v2(records: Sequence[Record], **options: Any) -> Batch:
    """Encode records as a batch in Kafka's layout, with the options of `seal_v2_columns`."""
    return seal_v2_columns(
        [record.key for record in records],
        [record.value for record in records],
        headers=[record.headers for record in records],
        timestamps=[record.timestamp for record in records] or NO_TIMESTAMP,
        **options,
    )
