"""Warn when a sink writes data undecoded because the registry does not know its schema id.

Such a record is not rejected, because other binary data can begin like a schema id.
"""

from __future__ import annotations

from operator import attrgetter
from typing import TYPE_CHECKING

from streamlog import pitfalls
from streamlog.schemas import frames
from streamlog.schemas.decoding import DecodedColumn, may_be_registered

if TYPE_CHECKING:
    from streamlog.record import Record
    from streamlog.schemas.registry import Registry


def warn_of_unknown_ids(
    registry: Registry, records: list[Record], decoded: DecodedColumn, is_key: bool
) -> None:
    """Warn about the records that name a schema id, but that `decoded` omits."""
    part, header = "key" if is_key else "value", frames.header_name(is_key)
    if sum(len(group.rows) for group in decoded.groups) == len(records) or not may_be_registered(
        map(attrgetter(part), records), map(attrgetter("headers"), records), is_key
    ):
        return
    known = set(decoded.failures).union(*(group.rows for group in decoded.groups))
    for row, record in enumerate(records):
        if row in known or (data := getattr(record, part)) is None:
            continue
        frame = frames.frame_of(frames.with_header_frame(data, record.headers, header))
        id = frames.identifier(frame) if frame else 0
        may_be_integer = len(data) == 8 and data.startswith(frame)
        if not id or (may_be_integer and not registry.may_have_schemas):
            continue
        size, caveat = ("8-byte ", ", unless it is a 64-bit integer") if may_be_integer else ("", "")
        pitfalls.warn(
            "unknown-schema-id",
            f"the {size}{part}s of topic {record.topic!r}",
            f"the registry has no schema with the id {id}, which the {part} of {record.topic}-"
            f"{record.partition}@{record.offset} names{caveat}. Such {part}s are written undecoded",
        )
