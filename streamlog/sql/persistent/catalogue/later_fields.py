"""The fields that `*` passes on from an undeclared JSON topic in addition to its columns.

The columns of a persistent query are fixed when it is created, but the records of such a topic are not. If each
result comes from one record, the fields that the query does not know are copied from that record to the result.
"""

from collections import deque
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from typing import Final

import msgspec

from streamlog.files.typed_columns import struct_decoder
from streamlog.sql import syntax
from streamlog.sql.columns.topic_source import TopicSource
from streamlog.sql.formats.column_decoders import can_be_field
from streamlog.sql.parsing.tree_transforms import parts_of

_decode_object: Final = msgspec.json.Decoder(dict[str, msgspec.Raw]).decode
_UNDECODABLE: Final = (msgspec.MsgspecError, UnicodeDecodeError, RecursionError, TypeError)


class LaterFields(msgspec.Struct, frozen=True):
    """The topic whose other fields a query passes on, and the fields that it has as columns. It is stored as JSON."""

    topic: str
    known: tuple[str, ...]

    def merger(
        self, columns: Collection[str]
    ) -> Callable[[Sequence[bytes | None], list[bytes | None]], list[bytes | None]]:
        """Return a function that adds the other fields of records to their results, which have the given columns."""
        known = {*self.known, *columns}
        specs = tuple((name, msgspec.Raw, None) for name in sorted(known) if can_be_field(name))
        check = struct_decoder(specs, None, is_closed=True).decode

        def merged(record: bytes | None, result: bytes | None) -> bytes | None:
            with suppress(*_UNDECODABLE):  # The record may be a log line.
                fields = _decode_object(record or b"")
                if result and (others := {name: raw for name, raw in fields.items() if name not in known}):
                    return msgspec.json.encode(_decode_object(result) | others)
            return result

        def merge(records: Sequence[bytes | None], results: list[bytes | None]) -> list[bytes | None]:
            try:
                deque(map(check, filter(None, records)), 0)
            except _UNDECODABLE:
                return list(map(merged, records, results))
            return results

        return merge


def starred_source(query: syntax.Query) -> syntax.TableReference | None:
    """Return the only source of a query, if it selects `*` and each of its rows comes from one record."""
    has_star = any(isinstance(item.expression, syntax.Star) for item in query.select)
    combines_rows = (
        query.joins or query.group_by or query.is_distinct or query.order_by or query.source.united
    )
    if not has_star or combines_rows or any(isinstance(part, syntax.Over) for part in parts_of(query)):
        return None
    return query.source if query.source.query is None else starred_source(query.source.query)


def later_fields_of(source: TopicSource) -> LaterFields | None:
    """Return the fields of a source that `*` passes on, or None if a declaration fixes its columns."""
    reading = source.reading
    if not source.inferred_fields or (
        reading and reading.description.is_declared and not reading.has_plain_rows
    ):
        return None
    return LaterFields(source.name, (*source.inferred_fields, *source.rare_columns))
