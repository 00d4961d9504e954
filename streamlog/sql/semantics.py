"""The versions of the SQL rules, and the results that each of them computed differently.

Every query runs under the current rules, except for the `KEPT_RULES`. A catalogue entry stores the version that its
state was built with, so that `persistent.upgrade` converts that state once, and so that EXPLAIN can tell whether its
rows may need a REBUILD.
To change a rule, increase `VERSION` and add the old rule to `_EARLIER_RULES`.
"""

from collections.abc import Callable, Collection
from typing import Final, NamedTuple

from streamlog.sql import syntax

VERSION: Final = 12
VERSIONS: Final = (1, 2, 8, 9, 10, 11, VERSION)
"""The versions that releases have stored."""


class Usage(NamedTuple):
    """The features that a query may use."""

    parts: Collection[syntax.Node]
    """All nodes of its syntax tree."""
    kinds: Collection[str]
    """The names of the types within the source columns that it refers to, and in its casts and literals."""
    is_strict: bool = False
    """Whether it rejects the values that it cannot convert; see `conversions`."""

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
HELD_VALUES: Final = "held values"
"""The kind of a duration, decimal or time that the query reads as a string."""
INFERRED_TIME: Final = "inferred time"
"""The kind of an inferred number, in a query that calls a function such as YEAR."""
CSV_INTEGER: Final = "CSV integer"
"""The kind of a column that was inferred from CSV cells with integers."""
WIDENED: Final = "widened"
"""The kind of such a column if a later file has made it text."""
ZONED_KEY: Final = "zoned key"
"""The kind of a time with a zone from which a key column is computed that the values do not repeat."""
LOST_ZONES: Final = "times were written without their zones"
LAST_WITHOUT_ZONES: Final = 9
NAIVE_KEYS: Final = "the times in its key columns have no zones"
GROUPED_BY_TEXT: Final = (
    "durations, and the decimals and times of attrs and generic classes, are grouped by text"
)
TRUNCATED_QUOTIENTS: Final = "the integers of a CSV file are divided as integers"
ROUNDED_UP: Final = "ROUND takes a negative half of a DOUBLE or an integer towards zero"
SMALL_TIMES: Final = "a small number in an inferred column is a time in 1970"
INVALID_JSON: Final = "EXTRACTJSONFIELD gives NULL for invalid JSON"
KEPT_RULES: Final = (SMALL_TIMES, INVALID_JSON, NAIVE_KEYS, GROUPED_BY_TEXT, TRUNCATED_QUOTIENTS, ROUNDED_UP)
"""The rules that a stored query keeps until it is rebuilt, because it must retract exactly what it has added."""
_JSON_EXTRACTION: Final = ("EXTRACTJSONFIELD", "KSQL.EXTRACTJSONFIELD", "JSON_EXTRACT", "JSON_EXTRACT_STRING")


def _has_keys(node: syntax.Node) -> bool:
    return isinstance(node, syntax.Query) and bool(node.group_by or node.joins or node.is_distinct)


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
    _Rule(11, "codes such as 01067 were taken for numbers", lambda usage: usage.has(WIDENED)),
    _Rule(11, NAIVE_KEYS, lambda usage: usage.is_strict and usage.has(ZONED_KEY)),
    _Rule(11, GROUPED_BY_TEXT, lambda usage: usage.has(HELD_VALUES) and usage.has_node(_has_keys)),
    _Rule(11, SMALL_TIMES, lambda usage: usage.is_strict and usage.has(INFERRED_TIME)),
    _Rule(11, INVALID_JSON, lambda usage: usage.is_strict and usage.calls(*_JSON_EXTRACTION)),
    _Rule(11, TRUNCATED_QUOTIENTS, lambda usage: usage.has(CSV_INTEGER) and usage.applies("/")),
    _Rule(11, ROUNDED_UP, lambda usage: usage.is_strict and usage.calls("ROUND")),
)


def earlier_rules(version: int, usage: Usage) -> list[str]:
    """Describe the rules of a version that can have given a query other rows than the current ones would."""
    return [rule.effect for rule in _EARLIER_RULES if version <= rule.last_version and rule.is_used(usage)]


def changes_results(rule: str) -> bool:
    """Return whether an upgraded query can compute other results than a rule did, from the rows that it has stored."""
    return rule not in (LOST_ZONES, *KEPT_RULES)
