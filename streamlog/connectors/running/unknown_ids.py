"""Warn when a sink writes data undecoded because the registry does not know its schema id.

Such a record is not rejected, because other binary data can begin like a schema id.
"""

from __future__ import annotations

from operator import attrgetter
from typing import TYPE_CHECKING, Final

from streamlog.runtime import WARNING, Logger
from streamlog.schemas import frames
from streamlog.schemas.decoding import DecodedColumn, may_be_registered

if TYPE_CHECKING:
    from streamlog.record import Record
    from streamlog.schemas.registry import Registry

_IDS_MAX: Final = 10
"""The number of ids that are reported for the keys or the values of a topic."""


class UnknownIds:
    """The unknown ids that one sink has seen."""

    def __init__(self) -> None:
        self._seen: dict[str, set[int | str]] = {}

    def report(self, registry: Registry, records: list[Record], decoded: DecodedColumn, is_key: bool) -> None:
        """Log the first record with each id that `decoded` omits."""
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
            id, subject = frames.identifier(frame) if frame else 0, f"{record.topic}-{part}"
            may_be_integer = len(data) == 8 and data.startswith(frame)
            if not id or (may_be_integer and not registry.may_have_schemas):
                continue
            entry = "int64" if may_be_integer else id  # integers would name many ids
            if entry in (seen := self._seen.setdefault(subject, set())) or len(seen) >= _IDS_MAX:
                continue
            seen.add(entry)
            caveat = ", unless it is a 64-bit integer" if may_be_integer else ""
            Logger("streamlog.connectors").log(
                WARNING,
                "%s",
                f"the registry has no schema with the id {id}, which the {part} of {record.topic}-"
                f"{record.partition}@{record.offset} names{caveat}. Such {part}s are written undecoded; to "
                "decode them, reset the sink's offsets when the registry has the schema",
            )
