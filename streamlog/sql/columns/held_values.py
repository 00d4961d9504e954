"""Order and join the strings of `functions.held_types` by the values that they hold.

    ORDER BY at         ORDER BY TIME ORDER(at)
    MAX(at)             WITHOUT ORDER(MAX(WITH TIME ORDER(at)))
    r.machine = m.id    r.machine = AS UUID(m.id)

`coercion` does the same for comparisons.
"""

from collections.abc import Callable
from typing import Final

from msgspec.structs import replace

from streamlog.sql import syntax
from streamlog.sql.functions import comparable_forms as forms
from streamlog.sql.functions.aggregates import AGGREGATES
from streamlog.sql.functions.held_types import RAW_UUID, STANDARD_UUID, UUID_KEY, UUIDS, element_of
from streamlog.sql.functions.registry import built_in_name
from streamlog.sql.functions.types import SqlType
from streamlog.sql.parsing.tree_transforms import columns_in

type TypeOf = Callable[[syntax.Expression], SqlType]

_SELECT_AMONG_ROWS: Final = ("MIN", "MAX", "TOPK", "TOPKDISTINCT", "PERCENTILE_DISC")
_SELECT_AMONG_ELEMENTS: Final = ("ARRAY_MIN", "ARRAY_MAX", "ARRAY_SORT")


def sort_key(node: syntax.Expression, type_of: TypeOf) -> syntax.Expression:
    """Return the expression by which the values of another are ordered, which may be the same object."""
    order = forms.order_of(type_of(node))
    return node if order is None else _applied(order.key, node)


def with_order(node: syntax.Call | syntax.Over, type_of: TypeOf) -> syntax.Call | syntax.Over:
    """Make a function that selects values by their order use that of the held values."""
    name = AGGREGATES[node.name].name if node.name in AGGREGATES else built_in_name(node.name)
    if not node.arguments or isinstance(first := node.arguments[0], syntax.Star):
        return node
    arguments = node.arguments
    if name in ("ARG_MAX", "ARG_MIN") and len(arguments) == 2:
        key = sort_key(arguments[1], type_of)
        return node if key is arguments[1] else replace(node, arguments=(first, key))
    if name in ("GREATEST", "LEAST"):
        if order := next(filter(None, map(forms.order_of, map(type_of, arguments))), None):
            are_strings = all(type_of(argument).name in ("STRING", "ANY") for argument in arguments)
            if are_strings or order.prefix == forms.WITH_ORDER:
                arguments = tuple(_applied(order.prefix, argument) for argument in arguments)
    elif name == "TOPK" and isinstance(first, syntax.MakeStruct):
        fields = dict(first.fields)
        if forms.SORT_FIELD in fields and (order := forms.order_of(type_of(fields[forms.SORT_FIELD]))):
            fields[forms.SORT_FIELD] = _applied(order.prefix, fields[forms.SORT_FIELD])
            arguments = replace(first, fields=tuple(fields.items())), *arguments[1:]
    elif name in _SELECT_AMONG_ROWS or name in _SELECT_AMONG_ELEMENTS:
        compared = type_of(first) if name in _SELECT_AMONG_ROWS else element_of(type_of(first))
        if order := forms.order_of(compared):
            arguments = _applied(order.prefix, first), *arguments[1:]
    if arguments is node.arguments:
        return node
    return _applied(forms.WITHOUT_ORDER, replace(node, arguments=arguments))


def with_uuid_keys[T: syntax.Expression](condition: T, type_of: TypeOf) -> T:
    """Give the operands of an equality that may be a join's one spelling, if one is a UUID or a tuple key."""
    if not isinstance(condition, syntax.Binary) or condition.operator != "=":
        return condition
    operands = condition.left, condition.right
    if not all(any(columns_in(operand)) for operand in operands):
        return condition
    types = list(map(type_of, operands))
    if parts := forms.parts_of_key(types):
        keys = [_applied(forms.AS_KEY, operand, syntax.Literal(parts)) for operand in operands]
        return replace(condition, left=keys[0], right=keys[1])
    held = [type.holds for type in types]
    are_uuids = [type in UUIDS for type in held]
    if not any(are_uuids) or RAW_UUID in held or (all(are_uuids) and UUID_KEY in held):
        return condition
    left, right = (
        operand
        if type == STANDARD_UUID
        else _applied(forms.DECLARED_UUID if type in UUIDS else forms.TEXT_AS_UUID, operand)
        for operand, type in zip(operands, held, strict=True)
    )
    return replace(condition, left=left, right=right)


def _applied(function: str, node: syntax.Expression, *constants: syntax.Literal) -> syntax.Call:
    return syntax.Call(function, (node, *constants), at=node.at, width=node.width)
