"""Recognize a function of `update` that returns None by accident, which would delete the row.

A change in place proves nothing by itself, because a function may remove a row's last item and then return None on
purpose. So the source decides. A function whose source is not available is trusted.
"""

from __future__ import annotations

import ast
import inspect
from collections.abc import Callable
from functools import lru_cache, partial
from textwrap import dedent
from tokenize import TokenError
from types import CodeType
from typing import Any, Final

_Definition = ast.FunctionDef | ast.AsyncFunctionDef | ast.Lambda
_MUTATORS: Final = {"append", "extend", "insert", "add", "update", "remove", "discard", "sort", "reverse"}
"""The methods of lists, sets and dicts that change them and return None."""


def returns_nothing(function: Callable[..., Any], row: object) -> bool:
    """Return whether a function has no result, or is a lambda that only calls such a function."""
    definition = _definition_of(function)
    if not isinstance(definition, ast.Lambda):
        return _has_no_result(definition)
    match definition.body:
        case ast.Call(func=ast.Attribute(attr=name)):
            method = _definition_of(getattr(type(row), name, None))
            return _has_no_result(method) if method else name in _MUTATORS
        case ast.Call(func=ast.Name(id=name)):
            called = getattr(function, "__globals__", {}).get(name)
            return name == "setattr" or _has_no_result(_definition_of(called))
    return False


def omits_a_result(function: Callable[..., Any]) -> bool:
    """Return whether a function has a result on only some of its paths, and none of its results mentions None."""
    definition = _definition_of(function)
    if definition is None or isinstance(definition, ast.Lambda):
        return False
    results = _results(definition)
    parts = [part for result in results if result for part in ast.walk(result)]
    if not parts or any(isinstance(part, ast.Constant) and part.value is None for part in parts):
        return False
    return None in results or _may_fall_through(definition.body)


def _has_no_result(definition: _Definition | None) -> bool:
    return definition is not None and not isinstance(definition, ast.Lambda) and not any(_results(definition))


def _results(node: ast.AST) -> list[ast.expr | None]:
    """Return the value of each `return`, outside nested functions. A bare one gives None."""
    if isinstance(node, ast.Return):
        return [node.value]
    children = (child for child in ast.iter_child_nodes(node) if not isinstance(child, _Definition))
    return [result for child in children for result in _results(child)]


def _may_fall_through(block: list[ast.stmt]) -> bool:
    """Return whether a block can end without `return` or `raise`. If that is not obvious, return False."""
    if not block:
        return True
    last = block[-1]
    if isinstance(last, ast.If):
        return _may_fall_through(last.body) or _may_fall_through(last.orelse)
    return isinstance(last, (ast.Expr, ast.Assign, ast.AugAssign, ast.Delete, ast.Pass))


def _definition_of(function: object) -> _Definition | None:
    while isinstance(function, partial):
        function = function.func
    code = getattr(function, "__code__", None)
    return _parsed(code) if isinstance(code, CodeType) else None


@lru_cache(maxsize=256)
def _parsed(code: CodeType) -> _Definition | None:
    try:
        tree = ast.parse(dedent(inspect.getsource(code)))
    except (OSError, SyntaxError, TokenError):  # the lines of a lambda may be only part of a statement
        return None
    definitions = [node for node in ast.walk(tree) if isinstance(node, _Definition)]
    candidates = [node for node in definitions if getattr(node, "name", "<lambda>") == code.co_name]
    return candidates[0] if len(candidates) == 1 else None
