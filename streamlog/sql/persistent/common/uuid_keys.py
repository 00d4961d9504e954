"""Join a table by a text key that is compared with a UUID, or by a tuple with decimals or times.

A table is looked up by the bytes of its keys, so the query's own copy of it gets keys in the standard spelling.
Its rows have been decoded by then, and keep their text.
"""

from collections.abc import Callable, Collection
from typing import Any

from streamlog.sql import syntax
from streamlog.sql.functions.comparable_forms import AS_KEY, DECLARED_UUID, TEXT_AS_UUID
from streamlog.sql.functions.uuids import standard_uuid
from streamlog.sql.persistent.catalogue.keys import KeyLayout
from streamlog.streams.for_sql.rows import read_only


def without_respelling(operand: syntax.Expression) -> syntax.Expression:
    """Return the operand of a comparison as the statement has it."""
    if isinstance(operand, syntax.Call) and operand.name in (DECLARED_UUID, TEXT_AS_UUID, AS_KEY):
        return operand.arguments[0]
    return operand


def is_text_as_uuid(operand: syntax.Expression) -> bool:
    """Return whether an operand is other text, which must not be read back from the key of a join's result."""
    return isinstance(operand, syntax.Call) and operand.name in (TEXT_AS_UUID, AS_KEY)


def key_respeller(keys: KeyLayout, columns: Collection[str]) -> Callable[[Any], Any]:
    """Return a step that respells the UUIDs in some columns of PLAIN keys."""

    @read_only
    def with_standard_uuids(record: Any) -> Any:
        if record.key is None:
            return None, record.value
        if len(keys.columns) <= 1:
            return standard_uuid(record.key.decode("latin-1")).encode("latin-1"), record.value
        block = keys.read([record.key], keys.names)
        values = [standard_uuid(list(block[name])) if name in columns else block[name] for name in keys.names]
        return keys.write(values)[0], record.value

    return with_standard_uuids
