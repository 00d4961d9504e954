"""Name the cell that has made a CSV column text, in an error about the type of that column."""

import os
from collections import Counter
from collections.abc import Sequence
from typing import Final

from streamlog.errors import SqlError
from streamlog.files.column_types import is_missing
from streamlog.files.number_cells import is_identifier
from streamlog.sql import syntax
from streamlog.sql.columns.topic_source import TopicSource
from streamlog.sql.formats.column_decoders import ignore_losses
from streamlog.sql.formats.value_formats import JsonValues
from streamlog.sql.functions.types import STRING, UNKNOWN
from streamlog.sql.parsing.tree_transforms import parts_of
lazy from streamlog.files.csv_inference import family_of

_EXAMPLES: Final = 1_000
"""The number of cells that show which type a column would have."""


def with_text_cell(
    error: SqlError, text: str, query: syntax.Query, topics: Sequence[TopicSource]
) -> SqlError:
    """Return an error about a STRING with the cell that has made the nearest column one, or else as it is."""
    message, newline, excerpt = str(error).partition("\n")
    if "STRING" not in message or error.line is None or error.column is None:
        return error
    at = sum(map(len, text.splitlines(keepends=True)[: error.line - 1])) + error.column
    names = sorted(
        (part for part in parts_of(query) if isinstance(part, syntax.Name)),
        key=lambda name: abs(name.at - at),
    )
    columns = (
        (topic, field)
        for name in names
        for topic in topics
        for field, type in topic.inferred_fields.items()
        if field.upper() == name.name.upper() and type == STRING
    )
    if (nearest := next(columns, None)) is None or (cause := _cause(*nearest)) is None:
        return error
    return SqlError(f"{message}. {cause}{newline}{excerpt}", line=error.line, column=error.column)


def _cause(topic: TopicSource, field: str) -> str | None:
    """Describe the first cell of a column that differs from most others, unless those are text too."""
    families = Counter[str | None]()
    firsts: dict[str | None, tuple[str, bytes]] = {}
    for part in topic.records():
        (cells,) = JsonValues({field: UNKNOWN}).read(part, [field], ignore_losses)
        for cell, headers in zip(cells, part.headers or (), strict=False):
            if isinstance(cell, str) and not is_missing(cell) and (file := dict(headers).get("file")):
                family = family_of(cell)
                family = None if family == "number" and is_identifier(cell) else family
                families[family] += 1
                firsts.setdefault(family, (cell, file))
        if not families or (families.total() >= _EXAMPLES and (len(families) > 1 or None in families)):
            break
    usual = max(families, key=lambda family: (families[family], family is not None), default=None)
    odd = next((first for family, first in firsts.items() if family != usual), None)
    if usual is None or odd is None:
        return None
    return f"The column {field} is text because the cell {odd[0]!r:.60} in {os.fsdecode(odd[1])} is not a {usual}"
