"""The versions of the SQL rules, and the results that each of them computed differently.

Every query runs under the current rules. A catalogue entry stores the version that its state was built with, so that
`persistent.upgrade` converts that state once, and so that EXPLAIN can tell whether its rows may need a REBUILD.
To change a rule, increase `VERSION` and add the old rule to `_EARLIER_RULES`.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import Final, NamedTuple

from streamlog.sql import syntax

VERSION: Final = 11
VERSIONS: Final = (1, 2, 8, 9, 10, VERSION)
"""The versions that releases have stored."""


class Usage(NamedTuple):
    """The features that a query may use."""

    parts: Collection[syntax.Node]
    """All nodes of its syntax tree."""
    kinds: Collection[str]
    """The names of the types and traits within the source columns that it refers to, and in its casts and literals."""

    def has(self, *kinds: str) -> bool:
        return any(kind in self.kinds for kind in kinds)

    def calls(self, *names: str) -> bool:
        return any(isinstance(part, (syntax.Call, syntax.Over)) and part.name in names for part in self.parts)

    def applies(self, *operators: str) -> bool:
        return any(isinstance(part, syntax.Binary) and part.operator in operators for part in self.parts)

    def contains(self, *classes: type[syntax.Node]) -> bool:
        return any(isinstance(part, classes) for part in self.parts)

    def has_node(self, test: Callable[[syntax.Node], object]) -> bool:
        return any(map(test, self.parts))


class _Rule(NamedTuple):
    last_version: int
    effect: str
    is_used: Callable[[Usage], bool]
    """Returns true for every query whose rows the rule can have affected, and for few others."""


TIME_STRING: Final = "time string"
"""The kind of a string constant that holds a date or a timestamp."""
SIMILAR_NAMES: Final = "similar names"
"""The kind of columns whose names differ only in case."""
COMPARED_VALUES: Final = "compared values"
"""The kind of a declared UUID, duration or decimal that the query may compare."""
LOST_ZONES: Final = "times were written without their zones"
"""The only effect that does not change the results for the rows that a query has stored."""
LAST_WITHOUT_ZONES: Final = 9

_EARLIER_RULES: Final = (
    _Rule(
        1,
        "decimals were computed with floats, or with other scales",
        lambda usage: (
            usage.has("DECIMAL")
            and (
                usage.applies("/")
                or usage.has("DOUBLE")
                or usage.calls("ROUND", "CEIL", "FLOOR", "REMAINDER")
            )
        ),
    ),
    _Rule(
        2,
        "a sum or average did not recover from a NaN, an infinity or a very large value",
        lambda usage: usage.has("DOUBLE", "ANY") and usage.calls("SUM", "AVG"),
    ),
    _Rule(2, "NaN was not equal to NaN", lambda usage: usage.has("DOUBLE") and usage.applies("=", "<>")),
    _Rule(
        2,
        "DISTINCT omitted NULL",
        lambda usage: usage.has_node(lambda part: getattr(part, "is_distinct", False)),
    ),
    _Rule(
        2, "TIMESTAMPDIFF counted the boundaries between units", lambda usage: usage.calls("TIMESTAMPDIFF")
    ),
    _Rule(2, "columns whose names differ only in case were confused", lambda usage: usage.has(SIMILAR_NAMES)),
    _Rule(
        2,
        "a Decimal parameter did not have the scale of its digits",
        lambda usage: usage.has("DECIMAL") and usage.contains(syntax.Parameter),
    ),
    _Rule(8, "a string was compared with a date or timestamp as text", lambda usage: usage.has(TIME_STRING)),
    _Rule(LAST_WITHOUT_ZONES, LOST_ZONES, lambda usage: usage.has("TIME", "TIMESTAMP")),
    _Rule(9, "ROUND took a DOUBLE just below a half as it was", lambda usage: usage.calls("ROUND")),
    _Rule(
        9,
        "an integer of type DECIMAL was divided as an integer",
        lambda usage: usage.has("DECIMAL") and usage.applies("/"),
    ),
    _Rule(
        9,
        "a DECIMAL grouping value was a string in later expressions",
        lambda usage: (
            usage.has("DECIMAL")
            and usage.has_node(lambda part: isinstance(part, syntax.TableReference) and part.query)
        ),
    ),
    _Rule(
        10,
        "FOR SYSTEM_TIME AS OF gave a late record a newer row",
        lambda usage: usage.has_node(lambda part: getattr(part, "as_of", None)),
    ),
    _Rule(
        10,
        "declared UUIDs, durations and decimals were compared as text",
        lambda usage: usage.has(COMPARED_VALUES),
    ),
)


def earlier_rules(version: int, usage: Usage) -> list[str]:
    """Describe the rules of a version that can have given a query other rows than the current ones would."""
    return [rule.effect for rule in _EARLIER_RULES if version <= rule.last_version and rule.is_used(usage)]
