"""Give the keys of a table one spelling, so that 9.5 and 9.50, or one instant in two zones, are one row."""

from contextlib import suppress
from copy import copy
from typing import Final

from msgspec.structs import replace

from streamlog.client.declared_formats import encoding_of
from streamlog.errors import AuthorizationError
from streamlog.streams.rows.topology import ALL, Node
from streamlog.streams.tasks.store_signatures import stored_entries
from streamlog.values.equal_keys import Identities, key_identities
from streamlog.values.inexact_parts import inexact_parts
lazy from streamlog.streams.program import Program
lazy from streamlog.streams.rows.batch import RowBatch
lazy from streamlog.streams.rows.formats import Format
lazy from streamlog.streams.steps.typedefs import AnyStream

STEP: Final = "equal_keys"


def table_identities(program: Program, topic: str, store: str, key_format: Format) -> Identities | None:
    """Return the function that respells the keys of an input table, or None if their bytes identify its rows.

    An application that has already read the topic without it keeps those bytes, because its state has them.
    """
    if key_format.of_type is None or (encoding := encoding_of(key_format.codec)).format != "json":
        return None
    parts = inexact_parts([encoding.types])
    if not parts and encoding.shape.kind not in ("decimal", "timestamp"):
        return None
    with suppress(AuthorizationError):  # Such a user cannot run the application either.
        has_read = any(tp.topic == topic for tp in program.cluster.consumer_group(program.name).offsets())
        if has_read and STEP not in stored_entries(program.cluster, program.name).get(store, ""):
            return None
    return key_identities(replace(encoding, inexact_parts=parts))


def with_equal_keys(stream: AnyStream, identify: Identities) -> AnyStream:
    """Respell the keys of a stream. Equal ones may have been in different partitions."""

    def operate(rows: RowBatch) -> RowBatch:
        return rows.with_keys(list(identify(rows.keys)))

    key_format = copy(stream.key_format)
    key_format.identify, key_format.base = identify, key_format
    node = stream.program.add(Node(STEP, [stream.node], lambda _: operate, passes=ALL, is_by_row=True))
    return stream.program.stream(node, key_format, stream.value_format, is_moved=True)
