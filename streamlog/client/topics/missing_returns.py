"""Recognize a function of `update` that changes a row in place and does not return it, which would delete the row.

A change alone proves nothing, because a function may remove a row's last item and then return None on purpose.
"""

from __future__ import annotations

import ast
import inspect
from collections.abc import Callable
from functools import lru_cache, partial
from textwrap import dedent
from types import CodeType
from typing import Any, Final

_MUTATORS: Final = {"append", "extend", "insert", "add", "update", "remove", "discard", "sort", "reverse"}
"""The methods of lists, sets and dicts that change them and return None."""


def returns_nothing(function: Callable[..., Any]) -> bool:
    """Return whether a function's source shows that it has no result. Without the source, return False."""
    while isinstance(function, partial):
        function = function.func
    code = getattr(function, "__code__", None)
    return isinstance(code, CodeType) and _returns_nothing(code)


@lru_cache(maxsize=256)
def _returns_nothing(code: CodeType) -> bool:
    try:
        nodes = list(ast.walk(ast.parse(dedent(inspect.getsource(code)))))
    except (OSError, SyntaxError):  # the lines of a lambda may be only part of a statement
        return False
    if code.co_name != "<lambda>":
        return not any(isinstance(node, ast.Return) for node in nodes)
    bodies = [node.body for node in nodes if isinstance(node, ast.Lambda)]
    return len(bodies) == 1 and _is_mutation(bodies[0])


def _is_mutation(expression: ast.expr) -> bool:
    match expression:
        case ast.Call(func=ast.Attribute(attr=method)):
            return method in _MUTATORS
        case ast.Call(func=ast.Name(id="setattr")):
            return True
    return False
