"""Recognize a function of `update` that returns None by accident, which would delete the row.

A change in place proves nothing by itself, because a function may remove a row's last item and then return None on
purpose. So the source decides. A function whose source is not available is trusted.

These checks run after the function has returned None. If none of its results can be None, it must therefore have
reached a bare `return` or its end, and its control flow need not be analyzed.
"""

from __future__ import annotations

import ast
import builtins
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from inspect import getattr_static
from types import CodeType, FunctionType, MethodDescriptorType, MethodType, ModuleType, NoneType
from typing import Any, Final
from weakref import WeakKeyDictionary

from streamlog.values.function_sources import Definition, definitions_of

_MUTATORS: Final = {"append", "extend", "insert", "add", "update", "remove", "discard", "sort", "reverse"}
"""The methods of lists, sets and dicts that change them and return None."""
_COPYING_FUNCTIONS: Final = {
    ("attr", "evolve"),
    ("builtins", "sorted"),
    ("copy", "replace"),
    ("dataclasses", "replace"),
    ("msgspec", "replace"),
}
"""The package and name of each function that always returns a new object."""
_COPIES: Final = {("copy", "copy"), ("copy", "deepcopy")}
_COPYING_METHODS: Final = {"model_copy", "model_validate", "_replace"}
_DISPLAYS: Final = (ast.Dict, ast.List, ast.Set, ast.Tuple, ast.DictComp, ast.ListComp, ast.SetComp)
_OPERATIONS: Final = (ast.BinOp, ast.UnaryOp, ast.Compare, ast.JoinedStr)

_definitions: Final[WeakKeyDictionary[CodeType, tuple[str, list[Definition]]]] = WeakKeyDictionary()
"""The file name and definitions of each code object. Code objects of different files can be equal."""


def returns_nothing(function: Callable[..., Any], row: object) -> bool:
    """Return whether a function has no result, or is a lambda that only calls such a function."""
    sources = _sources_of(function, row)
    return bool(sources) and all(
        source.has_no_result() or source.only_calls_procedure() for source in sources
    )


def omits_a_result(function: Callable[..., Any], row: object) -> bool:
    """Return whether a function that has returned None for a row has a result on only some of its paths."""
    sources = _sources_of(function, row)
    return bool(sources) and all(source.omits_a_result() for source in sources)


class _Source:
    """The definition of a function, with the objects that its names refer to."""

    def __init__(self, function: FunctionType, definition: Definition, row_index: int, row: object) -> None:
        self._function = function
        self._definition = definition
        self._row = row
        positional = [*definition.args.posonlyargs, *definition.args.args]
        self._row_parameter = positional[row_index] if row_index < len(positional) else None

    def has_no_result(self) -> bool:
        return not isinstance(self._definition, ast.Lambda) and not any(_results(self._definition))

    def only_calls_procedure(self) -> bool:
        """Return whether this is a lambda that calls a function without a result."""
        match self._definition.body:
            case ast.Call(func=ast.Attribute(attr=name)):
                called = getattr(type(self._row), name, None)
                is_known = name in _MUTATORS
            case ast.Call(func=ast.Name() as target):
                called = self._object_of(target)
                is_known = called is setattr
            case _:
                return False
        sources = _sources_of(called, self._row)
        return all(source.has_no_result() for source in sources) if sources else is_known

    def omits_a_result(self) -> bool:
        if isinstance(self._definition, ast.Lambda):
            return False
        results = _results(self._definition)
        values = [result for result in results if result is not None]
        if not values:
            return False
        if all(self._is_never_none(value, frozenset()) for value in values):
            return True
        # A result such as `helper(row)` may have been None on purpose, so the omission must be obvious.
        parts = [part for value in values for part in ast.walk(value)]
        if any(isinstance(part, ast.Constant) and part.value is None for part in parts):
            return False
        return None in results or _may_fall_through(self._definition.body)

    def _is_never_none(self, value: ast.expr, assumed: frozenset[str]) -> bool:
        """Return whether an expression cannot be None, provided that the variables in `assumed` are not."""
        match value:
            case ast.Constant(value=constant):
                return constant is not None
            case ast.Name(id=name):
                return name in assumed or self._is_always_set(name, assumed | {name})
            case ast.IfExp(body=first, orelse=second):
                return self._is_never_none(first, assumed) and self._is_never_none(second, assumed)
            case ast.BoolOp(op=ast.Or(), values=[*_, last]):
                return self._is_never_none(last, assumed)
            case ast.Call(func=called, args=[original]) if self._name_of(called) in _COPIES:
                return self._is_never_none(original, assumed)
            case ast.Call(func=called):
                return self._creates_object(called)
        return isinstance(value, _DISPLAYS + _OPERATIONS)

    def _is_always_set(self, name: str, assumed: frozenset[str]) -> bool:
        """Return whether a variable is local, and only ever gets the row or another value that is not None."""
        unexplained = set(_bindings(self._definition, name))
        if not unexplained:
            return False
        for node in ast.walk(self._definition):
            match node:
                case ast.AugAssign(target=target):
                    unexplained.discard(target)
                case (
                    ast.Assign(targets=[target], value=value)
                    | ast.AnnAssign(target=target, value=ast.expr() as value)
                ):
                    if target in unexplained and self._is_never_none(value, assumed):
                        unexplained.discard(target)
        return unexplained <= {self._row_parameter}

    def _creates_object(self, called: ast.expr) -> bool:
        """Return whether an expression is a class, or a function or method that returns a changed copy."""
        match called:
            case ast.Attribute(attr=name) if name in _COPYING_METHODS or name == "__class__":
                return True
            case ast.Attribute(value=ast.Name(id=variable), attr="copy" | "replace" as name):
                if list(_bindings(self._definition, variable)) == [self._row_parameter]:
                    # The method of a dict or a string is known, but a user's class may give it another meaning.
                    return isinstance(getattr(type(self._row), name, None), MethodDescriptorType)
            case ast.Call(func=inner):
                return self._object_of(inner) is type
        target = self._object_of(called)
        if isinstance(target, type):
            return target is not NoneType
        return self._name_of(called) in _COPYING_FUNCTIONS

    def _name_of(self, called: ast.expr) -> tuple[str, str]:
        """Return the package and name of a function, however it was imported."""
        target = self._object_of(called)
        package = str(getattr(target, "__module__", "")).partition(".")[0]
        return package, str(getattr(target, "__name__", ""))

    def _object_of(self, expression: ast.expr) -> object:
        """Return the value of a name from outside the function, such as `dataclasses.replace`, or else None."""
        match expression:
            case ast.Name(id=name) if not any(_bindings(self._definition, name)):
                return _outer_value(self._function, name)
            case ast.Attribute(value=value, attr=name):
                owner = self._object_of(value)
                if isinstance(owner, (ModuleType, type)):
                    return getattr_static(owner, name, None)
        return None


def _outer_value(function: FunctionType, name: str) -> object:
    """Return the value of a variable of an enclosing function, a global or a builtin. Return None if it is not set."""
    cells = dict(zip(function.__code__.co_freevars, function.__closure__ or (), strict=True))
    if name not in cells:
        return function.__globals__.get(name, getattr(builtins, name, None))
    with suppress(ValueError):  # the cell is empty
        return cells[name].cell_contents
    return None


def _bindings(definition: Definition, name: str) -> Iterator[ast.AST]:
    """Yield each node that may give a variable a value, including those in nested functions."""
    for node in ast.walk(definition):
        match node:
            case ast.Name(id=bound, ctx=ast.Store()) | ast.arg(arg=bound) | ast.MatchAs(name=str() as bound):
                if bound == name:
                    yield node
            case ast.Global(names=names) | ast.Nonlocal(names=names) if name in names:
                yield node
            case ast.alias() if name == (node.asname or node.name):
                yield node
            case ast.FunctionDef() | ast.AsyncFunctionDef() if node.name == name and node is not definition:
                yield node


def _results(node: ast.AST) -> list[ast.expr | None]:
    """Return the value of each `return`, outside nested functions. A bare one gives None."""
    if isinstance(node, ast.Return):
        return [node.value]
    children = (child for child in ast.iter_child_nodes(node) if not isinstance(child, Definition))
    return [result for child in children for result in _results(child)]


def _may_fall_through(block: list[ast.stmt]) -> bool:
    """Return whether a block can end without `return` or `raise`. If that is not obvious, return False."""
    if not block:
        return True
    last = block[-1]
    if isinstance(last, ast.If):
        return _may_fall_through(last.body) or _may_fall_through(last.orelse)
    return isinstance(last, (ast.Expr, ast.Assign, ast.AugAssign, ast.Delete, ast.Pass))


def _sources_of(function: object, row: object, row_index: int = 0) -> list[_Source]:
    """Return the possible sources of a callable. `row_index` is the row's position among its arguments."""
    if isinstance(function, partial):
        return _sources_of(function.func, row, row_index + len(function.args))
    if isinstance(function, MethodType):
        return _sources_of(function.__func__, row, row_index + 1)
    if not isinstance(function, FunctionType):
        method = getattr_static(type(function), "__call__", None)
        return _sources_of(method, row, row_index + 1) if isinstance(method, FunctionType) else []
    code = function.__code__
    cached = _definitions.get(code)
    if cached is None or cached[0] != code.co_filename:
        cached = _definitions[code] = code.co_filename, definitions_of(code, function.__globals__)
    return [_Source(function, definition, row_index, row) for definition in cached[1]]
