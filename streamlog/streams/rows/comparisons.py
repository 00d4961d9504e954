"""Comparisons with constants in expressions, where an enum member equals its value and a UUID equals its text.

JSON has dates and times as strings, so a string that meets such a constant is parsed first.
"""

import ast
from collections.abc import Container
from enum import Enum
from functools import partial
from numbers import Number
from uuid import UUID

from streamlog.dates import date, datetime
from streamlog.streams.rows.typedefs import Value


def with_plain_forms(source: str, names: dict[str, object]) -> str:
    """Rewrite `==`, `!=` and `in` with the constants in `names`, and add the names that the result needs.

    A field can mix types, so each value's type selects the right operand:

        r.plug == c0   -->   (v := r.plug) == (c0 if type(v) is c0_type else c0_by_type[type(v)])
    """
    tree = ast.parse(source)
    for node in ast.walk(tree):
        match node:
            case ast.Compare(left, _, [ast.Name(name)]) if kind := _date_type(names.get(name)):
                names[f"{name}_parsed"] = partial(_parsed, kind)
                node.left = ast.Call(ast.Name(f"{name}_parsed"), [left], [])
            case ast.Compare(left, [ast.Eq() | ast.NotEq() | ast.In() as operator], [ast.Name(name)]):
                is_set = isinstance(operator, ast.In)
                if is_set or isinstance(names.get(name), (str, int, Enum, UUID)):
                    names[f"{name}_by_type"] = operands = _OperandByType(names[name], is_set)
                    names[f"{name}_type"] = operands.own_type
                    right = f"{name} if type(v) is {name}_type else {name}_by_type[type(v)]"
                    node.left = ast.NamedExpr(ast.Name("v"), left)
                    node.comparators = [ast.parse(right, mode="eval").body]
    return f"({ast.unparse(tree)})"


def _date_type(constant: object) -> type[date] | None:
    """Return `date` or `datetime` if that is the type of a constant, or of all its items."""
    kinds = set(map(type, constant)) if isinstance(constant, frozenset) else {type(constant)}
    return date if kinds == {date} else datetime if kinds == {datetime} else None


def _parsed(kind: type[date], value: Value) -> Value:
    """Convert an ISO 8601 string. Any other value is compared as it is."""
    try:
        return kind.fromisoformat(value) if type(value) is str else value
    except ValueError:
        return value


class _OperandByType(dict[type, object]):
    """The operand for each type of value: the constant itself if possible, or its slower `_PlainForms`."""

    def __init__(self, constant: Value, is_set: bool) -> None:
        items = [item for item in constant if item is not None] if is_set else [constant]
        self._constant = constant
        self._plain_forms = _PlainForms((frozenset if is_set else tuple)(map(_plain, items)))
        self._are_plain = {_plain(item) is item for item in items}
        types = set(map(type, items))
        self.own_type = types.pop() if len(types) == 1 else None
        """The type of the constant or of all its items. Most values have it, and they skip the lookup."""

    def __missing__(self, kind: type) -> object:
        is_plain = issubclass(kind, (str, Number))
        converts = (is_plain or issubclass(kind, (Enum, UUID))) and self._are_plain != {is_plain}
        self[kind] = self._plain_forms if converts else self._constant
        return self[kind]


class _PlainForms:
    """An operand that equals, and contains, each value whose plain form is among its items."""

    def __init__(self, items: Container[Value]) -> None:
        self._items = items

    def __contains__(self, value: Value) -> bool:
        return _plain(value) in self._items

    __eq__ = __contains__


def _plain(value: Value) -> Value:
    """Return the text of a UUID, or the value of an enum member that does not equal it already."""
    if isinstance(value, Enum) and not isinstance(value, (str, int)) and isinstance(value.value, (str, int)):
        return value.value
    return str(value) if isinstance(value, UUID) else value
