"""The semantics of a persistent query, which are chosen when it is created and stored in its catalogue entry.

A query has standard semantics unless it is in ksqlDB's dialect and has a form that ksqlDB has. The simple planner
runs the queries of those forms under either semantics, and the nested planner runs all others.
"""

from typing import Final

import msgspec

from streamlog.sql import syntax
from streamlog.sql.lexer import error_at

OPTION: Final = "semantics"
KSQLDB: Final = "ksqldb"
STANDARD: Final = "standard"


class QueryOptions(msgspec.Struct, frozen=True):
    """The choices that a query keeps besides its semantics. The defaults are those of an entry without the field."""

    is_earlier: bool = True
    """Whether 0.4.0 or an earlier release stored it, and semantics='standard' has not replaced it since."""
    is_simple: bool | None = None
    """Whether it has the simple planner if its form allows that. If None, its semantics and sources decide."""
    follows_tables: bool = False
    """Whether a join of a stream with any table follows the table's changes, instead of looking rows up."""
    replaces_simple: bool = False
    """Whether it is nested only to follow tables, and so writes its records as the simple planner would."""
    reads_text: bool = True
    """Whether 0.5.0 or an earlier release stored it, so that it reads strings until it is rebuilt; see `held_types`."""
    reads_tombstones: bool = False
    """Whether the simple planner takes a tombstone in a stream for a row of NULLs, as the nested one always does."""


EARLIER_OPTIONS: Final = QueryOptions()


def split_rules(text: str, node: syntax.Node, options: syntax.Options) -> tuple[str | None, syntax.Options]:
    """Separate the rules, if any are named, from the other options of a WITH clause.

    Raises:
        SqlError: The option is repeated or has an invalid value.
    """
    given = [value for name, value in options if name == OPTION]
    if len(given) > 1:
        raise error_at(text, node.at, node.width, f"{OPTION} appears twice")
    rules = str(given[0]).lower() if given else None
    if given and rules not in (KSQLDB, STANDARD):
        message = f"invalid {OPTION}={given[0]!r}: expected {STANDARD!r} or {KSQLDB!r}"
        raise error_at(text, node.at, node.width, message)
    return rules, tuple(option for option in options if option[0] != OPTION)
