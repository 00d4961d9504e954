"""Rewrite one comparison, sort key or call so that it uses the values of declared UUIDs, durations and decimals.

    r.machine = m.id    DECLARED UUID(r.machine) = AS UUID(m.id)
    ORDER BY wait       ORDER BY DURATION ORDER(wait)
    MAX(wait)           WITHOUT ORDER(MAX(WITH ORDER(wait)))

Groups are formed by text. So are the equalities of two durations or decimals, which may be the keys of a join.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from msgspec.structs import replace

from streamlog.sql import syntax
from streamlog.sql.columns.scope import ParameterValues
from streamlog.sql.declared.names import CONSTANTS, Names, function_name
from streamlog.sql.declared.record_keys import as_read, check_windows
from streamlog.sql.declared.traits import DECIMAL, DURATION, NUMBER, ORDERED, PLAIN, TIMES, UUID, Traits
from streamlog.sql.functions import comparable_forms as forms
from streamlog.sql.parsing.tree_transforms import columns_in
from streamlog.sql.typedefs import Parameters, SqlValue

Operands = Sequence[syntax.Expression]

EQUALITIES: Final = ("=", "<>")
COMPARISONS: Final = (*EQUALITIES, "<", "<=", ">", ">=")
_ORDER_FUNCTIONS: Final = {DURATION: forms.DURATION_ORDER, DECIMAL: forms.DECIMAL_ORDER}
_PARSERS: Final = {DURATION: forms.seconds_of, DECIMAL: forms.decimal_of}
_SELECT_AMONG_ROWS: Final = ("MIN", "MAX", "TOPK", "TOPKDISTINCT", "PERCENTILE_DISC")
_SELECT_AMONG_ELEMENTS: Final = ("ARRAY_MIN", "ARRAY_MAX", "ARRAY_SORT")


class Comparisons:
    """The rewriting of the nodes that see the same names. The operands of a node have been rewritten before it."""

    def __init__(self, names: Names, parameters: Parameters, is_pull: bool, joins_text: bool) -> None:
        """`joins_text` is true if two columns of UUIDs are compared as they are spelled."""
        self._names = names
        self._parameters = parameters
        self._joins_text = joins_text
        self._is_pull = is_pull

    def rewritten(self, node: syntax.Node) -> syntax.Node:
        """Return a node as it must be evaluated."""
        if isinstance(node, (syntax.Binary, syntax.IsDistinct)):
            return self._pair(node)
        if isinstance(node, syntax.Between):
            operand, low, high = self._compared((node.operand, node.low, node.high), is_equality=False)
            return replace(node, operand=operand, low=low, high=high)
        if isinstance(node, syntax.In):
            if self._is_key_lookup(node.operand, node.values):
                return replace(node, values=self._spellings(node.values))
            operand, *values = self._compared((node.operand, *node.values))
            return replace(node, operand=operand, values=tuple(values))
        if isinstance(node, syntax.Case) and node.subject is not None:
            subject, *tests = self._compared((node.subject, *(test for test, _ in node.branches)))
            results = [result for _, result in node.branches]
            return replace(node, subject=subject, branches=tuple(zip(tests, results, strict=True)))
        if isinstance(node, (syntax.Call, syntax.Over)):
            return self._call(node)
        return node

    def sort_key(self, node: syntax.Expression) -> syntax.Expression:
        """Return the expression by which the values of another are ordered, which may be the same object."""
        traits = self._names.traits(node)
        if traits.is_text_time:
            return self._applied(forms.TIME_ORDER, node)
        kind = traits.kind
        return self._applied(_ORDER_FUNCTIONS[kind], node) if kind in ORDERED else self._as_number(node)

    def _as_number(self, node: syntax.Expression) -> syntax.Expression:
        return self._applied(forms.AS_NUMBER, node) if self._names.traits(node).kind == NUMBER else node

    def constant(self, node: syntax.Node) -> SqlValue:
        """Return the value of a literal or parameter, or else None."""
        if isinstance(node, syntax.Parameter) and node.number < len(self._parameters):
            return self._parameters[node.number]
        return node.value if isinstance(node, syntax.Literal) else None

    def _fix_parameters(self, nodes: Operands) -> None:
        """Keep the plan from being reused with other values for the parameters among some nodes."""
        has_parameter = any(isinstance(node, syntax.Parameter) for node in nodes)
        if has_parameter and isinstance(self._parameters, ParameterValues):
            self._parameters.are_fixed = True

    def _applied(self, function: str, node: syntax.Expression) -> syntax.Expression:
        """Apply a function to an operand. The planners find a subquery only if it is the operand itself."""
        if isinstance(node, syntax.Subquery) and node.at in self._names.subqueries:
            query = node.query
            item = query.select[0]
            selected = item.expression
            name = self._names.subqueries[node.at].name
            if query.is_distinct and query.order_by:  # its sort keys must stay among its columns
                source = syntax.TableReference("", query=query, at=query.at)
                query = syntax.Query((), source, at=query.at)
                selected = syntax.Name(name, at=item.at)
            elif isinstance(selected, syntax.Star):
                selected = syntax.Name(name, selected.source, at=item.at)
            item = replace(item, expression=self._applied(function, selected), alias=item.alias or name)
            return replace(node, query=replace(query, select=(item,)))
        return syntax.Call(function, (node,), at=node.at, width=node.width)

    # -- comparisons -------------------------------------------------------------------------------------

    def _pair(self, node: syntax.Binary | syntax.IsDistinct) -> syntax.Node:
        if isinstance(node, syntax.Binary) and node.operator == "=":
            for key, value in (node.left, node.right), (node.right, node.left):
                if self._is_key_lookup(key, [value]):
                    spellings = self._spellings([value])
                    listed = syntax.In(key, spellings, False, at=node.at, width=node.width)
                    return node if len(spellings) == 1 else listed
        is_equality = isinstance(node, syntax.IsDistinct) or node.operator in EQUALITIES
        left, right = self._compared((node.left, node.right), is_equality)
        return replace(node, left=left, right=right)

    def _with_keys_as_read(self, operands: Operands) -> Operands:
        """Make bytes equal the record key that has them, and reject an equality that a window prevents."""
        columns, values = list(map(self._names.column, operands)), list(map(self.constant, operands))
        if any(column.has_window for column in columns):
            self._fix_parameters(operands)
            check_windows(columns, values)
        if bytes not in map(type, values) or not any(column.is_raw for column in columns):
            return operands
        self._fix_parameters(operands)
        return list(map(as_read, operands, values))

    def _compared(self, operands: Operands, is_equality: bool = True) -> Operands:
        operands = self._with_keys_as_read(operands) if is_equality else operands
        if not is_equality and all(self._names.traits(operand).is_text_time for operand in operands):
            return list(map(self.sort_key, operands))  # a comparison with a constant already parses the times
        may_be_join = is_equality and sum(any(columns_in(operand)) for operand in operands) > 1
        if not may_be_join:
            operands = list(map(self._as_number, operands))
        kinds = {self._names.traits(operand).kind for operand in operands} - {"", NUMBER, *TIMES}
        if len(kinds) != 1:
            return operands
        (kind,) = kinds
        if kind == UUID:
            return operands if may_be_join and self._joins_text else self._as_uuids(operands)
        if may_be_join:
            return operands
        self._fix_parameters(operands)
        constants = [value for value in map(self.constant, operands) if value is not None]
        if any(_PARSERS[kind](value) is None for value in constants):
            return operands
        return [self._order_key(kind, operand) for operand in operands]

    def _order_key(self, kind: str, operand: syntax.Expression) -> syntax.Expression:
        if (value := self.constant(operand)) is None:
            return self._applied(_ORDER_FUNCTIONS[kind], operand)
        exact = getattr(operand, "digits", "") or value
        return syntax.Literal(forms.order_key(exact), at=operand.at, width=operand.width)

    # -- UUIDs -------------------------------------------------------------------------------------------

    def _is_key_lookup(self, key: syntax.Expression, values: Operands) -> bool:
        column = self._names.column(key)
        is_uuid_key = column.is_key and column.traits.kind == UUID
        return is_uuid_key and not column.has_window and all(isinstance(value, CONSTANTS) for value in values)

    def _spellings(self, values: Operands) -> tuple[syntax.Expression, ...]:
        """Add the standard spellings to some constants. The key stays as it is, so that its index can be used."""
        others = [value for value in values if forms.is_other_spelling(self.constant(value))]
        return *values, *map(self._as_uuid, others)

    def _as_uuids(self, operands: Operands) -> Operands:
        columns = list(map(self._names.column, operands))
        are_declared = all(column.traits.kind == UUID for column in columns)
        if (
            are_declared
            and not self._is_pull
            and any(column.is_key and not column.is_standard for column in columns)
        ):
            return operands  # another query has taken these keys from declared UUIDs, so they need no repartitioning
        return list(map(self._as_uuid, operands))

    def _as_uuid(self, operand: syntax.Expression) -> syntax.Expression:
        value = self.constant(operand)
        if forms.is_other_spelling(value):
            self._fix_parameters([operand])
            return syntax.Literal(forms.standard_uuid(value), at=operand.at, width=operand.width)
        if isinstance(operand, CONSTANTS) or self._names.column(operand).is_standard:
            return operand
        is_declared = self._names.traits(operand).kind == UUID
        return self._applied(forms.DECLARED_UUID if is_declared else forms.TEXT_AS_UUID, operand)

    # -- functions ---------------------------------------------------------------------------------------

    def _call(self, node: syntax.Call | syntax.Over) -> syntax.Node:
        if getattr(node, "span", None) is None:  # the offsets of RANGE need numbers or times
            order = [replace(item, expression=self.sort_key(item.expression)) for item in node.order_by]
            node = replace(node, order_by=tuple(order))
        name = function_name(node)
        if name in (*_SELECT_AMONG_ROWS, "GREATEST", "LEAST"):
            node = replace(node, arguments=tuple(map(self._as_number, node.arguments)))
        arguments = node.arguments
        if len(arguments) == 2 and name in ("ARG_MAX", "ARG_MIN"):
            return replace(node, arguments=(arguments[0], self.sort_key(arguments[1])))
        if len(arguments) == 2 and name == "NULLIF":
            return self._null_if(node)
        if len(arguments) == 2 and name == "ARRAY_CONTAINS":
            element = self._names.traits(arguments[0]).element or PLAIN
            if UUID in (element.kind, self._names.traits(arguments[1]).kind):
                return replace(
                    node, arguments=tuple(self._applied(forms.TEXT_AS_UUID, part) for part in arguments)
                )
        ordered = self._with_order(name, arguments) if arguments else None
        return (
            node if ordered is None else self._applied(forms.WITHOUT_ORDER, replace(node, arguments=ordered))
        )

    def _null_if(self, node: syntax.Call | syntax.Over) -> syntax.Node:
        left, right = self._compared(node.arguments)
        if (left, right) == node.arguments:
            return node
        value = node.arguments[0]
        value_if_equal = syntax.Case(left, ((right, value),), None, at=node.at, width=node.width)
        return replace(node, arguments=(value, value_if_equal))

    def _with_order(self, name: str, arguments: Operands) -> tuple[syntax.Expression, ...] | None:
        """Return the arguments for a function that selects values by their order, or None if it needs no others."""
        first, *rest = arguments
        traits = self._names.traits(first)
        if name in ("GREATEST", "LEAST"):
            if function := _ordering(*map(self._names.traits, arguments)):
                return tuple(self._applied(function, argument) for argument in arguments)
        elif name == "TOPK" and isinstance(first, syntax.MakeStruct):
            if function := _ordering(traits.fields.get(forms.SORT_FIELD, PLAIN)):
                fields = dict(first.fields)
                fields[forms.SORT_FIELD] = self._applied(function, fields[forms.SORT_FIELD])
                return replace(first, fields=tuple(fields.items())), *rest
        elif name in _SELECT_AMONG_ROWS or name in _SELECT_AMONG_ELEMENTS:
            compared = traits if name in _SELECT_AMONG_ROWS else traits.element or PLAIN
            if function := _ordering(compared):
                return self._applied(function, first), *rest
        return None


def _ordering(*compared: Traits) -> str | None:
    """Return the function that puts a sort key before some values, or None if they need none."""
    if all(traits.is_text_time for traits in compared):
        return forms.WITH_TIME_ORDER
    return forms.WITH_ORDER if any(traits.kind in ORDERED for traits in compared) else None
