"""Versions of the SQL rules. A stored definition keeps the rules that it was created with.

Version   Changes
1         The first version.
2         Columns and fields take precedence over the pseudo-columns `key`, `value` and `headers`.
          A literal such as 7.95 is exact in arithmetic with a DECIMAL.
          The key formats JSON and DELIMITED differ from the default format.
          Windows use a column named `rowtime`, and CSV column types are applied.
"""

from __future__ import annotations

from typing import Final

from msgspec.structs import replace

from streamlog.sql import syntax
from streamlog.sql.parsing.rewriting import changed

FIRST_SEMANTICS: Final = 1
SEMANTICS: Final = 2
"""The version for new definitions, and for queries that are not stored."""


def with_semantics(query: syntax.Query, semantics: int) -> syntax.Query:
    """Rewrite a stored query so that it computes the types that its state was built with."""
    if semantics > FIRST_SEMANTICS:
        return query
    rewritten: syntax.Query = changed(
        query, lambda node: replace(node, digits="") if isinstance(node, syntax.Literal) else None
    )
    return rewritten
