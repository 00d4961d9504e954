"""The two sets of rules for persistent queries, which the property `semantics` selects.

    Rules       Planner    Used for
    ksqldb      simple     by default, a query of a form that ksqlDB has
    standard    nested     any other query, and every query with semantics='standard'

The rules are chosen when a query is created, and are stored in its catalogue entry.
"""

from __future__ import annotations

from typing import Final

from streamlog.sql import syntax
from streamlog.sql.lexer import error_at

OPTION: Final = "semantics"
KSQLDB: Final = "ksqldb"
STANDARD: Final = "standard"
PLANNERS: Final = {KSQLDB: "simple", STANDARD: "nested"}


def split_rules(text: str, node: syntax.Node, options: syntax.Options) -> tuple[str | None, syntax.Options]:
    """Separate the rules, if any are named, from the other options of a WITH clause.

    Raises:
        SqlError: The option is repeated or has an invalid value.
    """
    given = [value for name, value in options if name == OPTION]
    if len(given) > 1:
        raise error_at(text, node.at, node.width, f"{OPTION} appears twice")
    rules = str(given[0]).lower() if given else None
    if given and rules not in PLANNERS:
        message = f"invalid {OPTION}={given[0]!r}: expected {STANDARD!r} or {KSQLDB!r}"
        raise error_at(text, node.at, node.width, message)
    return rules, tuple(option for option in options if option[0] != OPTION)
