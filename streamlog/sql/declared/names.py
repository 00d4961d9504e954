"""Find the traits of the names and expressions in a query. An invalid name has none, and the planner reports it."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import Final

import msgspec

from streamlog.sql import syntax
from streamlog.sql.declared.traits import PLAIN, Traits, common_traits
from streamlog.sql.functions.aggregates import AGGREGATES
from streamlog.sql.functions.comparable_forms import WITH_ORDER, WITH_TIME_ORDER, WITHOUT_ORDER
from streamlog.sql.functions.registry import built_in_name, is_function
from streamlog.sql.parsing.tree_transforms import columns_in

CONSTANTS: Final = (syntax.Literal, syntax.Parameter)
_LIKE_FIRST: Final = (
    "MIN", "MAX", "MODE", "PERCENTILE_DISC", "ARG_MAX", "ARG_MIN", "EARLIEST_BY_OFFSET", "LATEST_BY_OFFSET", "LAG",
    "LEAD", "FIRST_VALUE", "LAST_VALUE", "NTH_VALUE", "NULLIF", "AS_VALUE", "ARRAY_SORT", "ARRAY_DISTINCT",
    "ARRAY_REMOVE", "ARRAY_EXCEPT", "ARRAY_INTERSECT", "SLICE", "FILTER", "MAP_VALUES", WITH_ORDER, WITHOUT_ORDER,
    WITH_TIME_ORDER,
)  # fmt: skip
_LIKE_ALL: Final = ("COALESCE", "IFNULL", "GREATEST", "LEAST", "ARRAY_CONCAT", "ARRAY_UNION", "MAP_UNION")
_ARRAY_OF_FIRST: Final = ("COLLECT_LIST", "COLLECT_SET", "TOPK", "TOPKDISTINCT")
_ELEMENT_OF_FIRST: Final = ("ARRAY_MAX", "ARRAY_MIN", "EXPLODE")


class NamedColumn(msgspec.Struct, frozen=True):
    """A column that an expression can refer to."""

    name: str
    traits: Traits = PLAIN
    source: str = ""
    is_key: bool = False
    """Whether its topic's records are found by the bytes of this column."""
    is_standard: bool = False
    """Whether it is a declared key, whose writers all spell it in the same way."""
    is_raw: bool = False
    """Whether it is a record key that SQL reads as a string if it is valid UTF-8, and otherwise as bytes."""
    has_window: bool = False
    """Whether it is a record key whose text ends with a window."""


_UNKNOWN: Final = NamedColumn("")


def function_name(call: syntax.Call | syntax.Over) -> str:
    """Return the registered name of a built-in function, or "" for a user-defined one."""
    if call.name in AGGREGATES:
        return AGGREGATES[call.name].name
    return built_in_name(call.name) or ("" if is_function(call.name) else call.name)


class Names:
    """The columns of one SELECT or lambda, which hide those of the enclosing ones."""

    def __init__(self, columns: Iterable[NamedColumn], outer: Names | None = None) -> None:
        self._outer = outer
        self._by_name: dict[str, list[NamedColumn]] = {}
        for column in columns:
            self._by_name.setdefault(column.name.upper(), []).append(column)
        self.subqueries: dict[int, NamedColumn] = {} if outer is None else outer.subqueries
        """The result column of each subquery in an expression, by its position in the text."""

    def column(self, node: syntax.Expression) -> NamedColumn:
        """Return the column that an expression is, or else one without any traits."""
        if not isinstance(node, syntax.Name):
            return _UNKNOWN
        matches = [
            column
            for column in self._by_name.get(node.name.upper(), ())
            if node.source is None or node.source.upper() == column.source.upper()
        ]
        if not matches:
            return _UNKNOWN if self._outer is None else self._outer.column(node)
        return next((column for column in matches if column.name == node.name), matches[0])

    def traits(self, node: syntax.Expression) -> Traits:
        """Return the traits of an expression. Only those that pass values on unchanged have any."""
        if isinstance(node, syntax.Name):
            column = self.column(node)
            if column is _UNKNOWN and node.source is not None:  # `trip.wait` for `trip->wait`
                return self.traits(syntax.Name(node.source)).field(node.name)
            return column.traits
        if isinstance(node, syntax.Field):
            return self.traits(node.operand).field(node.name)
        if isinstance(node, syntax.Item):
            return self.traits(node.operand).field(str(getattr(node.index, "value", "")))
        if isinstance(node, syntax.Subquery):
            return self.subqueries.get(node.at, _UNKNOWN).traits
        if isinstance(node, syntax.Case):
            return self._common(
                [*(result for _, result in node.branches), node.otherwise or syntax.Literal(None)]
            )
        if isinstance(node, syntax.MakeArray):
            return Traits(element=self._common(node.values)) or PLAIN
        if isinstance(node, syntax.MakeStruct):
            return Traits(fields={name: self.traits(value) for name, value in node.fields}) or PLAIN
        if isinstance(node, (syntax.Call, syntax.Over)) and node.arguments:
            return self._of_call(function_name(node), node.arguments)
        return PLAIN

    def _common(self, choices: Sequence[syntax.Expression]) -> Traits:
        return common_traits(self.traits(choice) for choice in choices if any(columns_in(choice)))

    def _of_call(self, name: str, arguments: Sequence[syntax.Expression]) -> Traits:
        if name in _LIKE_ALL:
            return self._common(arguments)
        if name == "IF":
            return self._common(arguments[1:])
        if name in _ELEMENT_OF_FIRST:
            return self.traits(arguments[0]).element or PLAIN
        has_limit = any(type(getattr(argument, "value", None)) is not bool for argument in arguments[1:])
        if name in _ARRAY_OF_FIRST or (name.endswith("_BY_OFFSET") and has_limit):
            return Traits(element=self.traits(arguments[0])) or PLAIN
        return self.traits(arguments[0]) if name in _LIKE_FIRST else PLAIN
