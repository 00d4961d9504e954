"""The comparisons of a record key that could never be true as they are written."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import TYPE_CHECKING, Final

from streamlog.errors import SqlError
from streamlog.sql import syntax
from streamlog.sql.formats.column_decoders import strings
from streamlog.sql.typedefs import Parameters, SqlValue

if TYPE_CHECKING:
    from streamlog.sql.columns.topic_source import TopicSource
    from streamlog.sql.declared.names import NamedColumn

_WINDOW: Final = re.compile(r"@[-\d]+$")


def has_windowed_keys(topic: TopicSource) -> bool:
    """Return whether the pseudo-column `key` of a topic ends with a window."""
    key = None if topic.reading is None else topic.reading.description.key
    return key is not None and key.window_ms is not None


def has_bytes(parts: Sequence[syntax.Node], parameters: Parameters) -> bool:
    """Return whether a statement has bytes among its literals and parameters."""
    values = [*parameters, *(part.value for part in parts if isinstance(part, syntax.Literal))]
    return bytes in map(type, values)


def as_read(operand: syntax.Expression, value: SqlValue) -> syntax.Expression:
    """Replace constant bytes by the value that SQL reads from a key with those bytes."""
    if type(value) is not bytes:
        return operand
    return syntax.Literal(strings([value])[0], at=operand.at, width=operand.width)


def check_windows(columns: Sequence[NamedColumn], values: Sequence[SqlValue]) -> None:
    """Raise SqlError if a windowed key is compared only with constants that have no window."""
    windowed = next(column for column in columns if column.has_window)
    others = [value for column, value in zip(columns, values, strict=True) if column is not windowed]
    texts = [value.decode(errors="replace") if isinstance(value, bytes) else str(value) for value in others]
    if others and None not in others and not any(map(_WINDOW.search, texts)):
        prefix = texts[0].replace("'", "''")
        raise SqlError(
            f"each key of {windowed.source} ends with @ and a window, so none equals {texts[0]!r:.80}; "
            f"write {windowed.name} LIKE '{prefix}@%'"
        )
