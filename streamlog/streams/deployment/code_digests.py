"""Digests of the functions in a program, with which an edit inside a function is noticed.

A digest is computed from the syntax tree of the source. It does not depend on the Python version, the file, the
layout, comments, docstrings, annotations, or the names of the function and its variables. It includes the functions
of the same file that are called by a global name, but not the values of other globals or of closures, which can
differ in every run. A function whose source is not available has an empty digest, which is never compared.
"""

import ast
import os
from collections.abc import Iterator
from functools import lru_cache, partial
from operator import attrgetter, itemgetter
from types import CodeType, FunctionType, MethodType
from typing import Any, Final
from zlib import crc32

from streamlog.streams.rows.expressions import Expression
from streamlog.streams.rows.topology import reached
from streamlog.values.function_sources import definitions_of

_PACKAGE: Final = os.path.dirname(os.path.dirname(os.path.dirname(__file__))) + os.sep
_IGNORED_FIELDS: Final = ("ctx", "kind", "annotation", "returns", "type_comment", "decorator_list")
_WRAPPERS_MAX: Final = 8


def checksum(text: str) -> str:
    """Return a short digest of a string."""
    return f"{crc32(text.encode(errors='replace')):08x}"


def digest_of(given: object) -> str:
    """Return the digest of a function, or of the one that a wrapper holds. Other objects have an empty one."""
    function = _unwrapped(given)
    if isinstance(function, (itemgetter, attrgetter)):
        return checksum(repr(function))
    if not isinstance(function, FunctionType) or function.__code__.co_filename.startswith(_PACKAGE):
        return ""
    digests = sorted(_digest(each.__code__) for each in reached([function], _called))
    return checksum(" ".join(digests)) if all(digests) else ""


def is_user_function(given: object) -> bool:
    """Return whether an object is, or wraps, a callable that could have side effects, unlike an expression."""
    function = _unwrapped(given)
    if isinstance(function, FunctionType):
        return not function.__code__.co_filename.startswith(_PACKAGE)
    return callable(function) and not isinstance(function, (Expression, itemgetter, attrgetter))


def _unwrapped(function: Any) -> object:
    for _ in range(_WRAPPERS_MAX):
        if isinstance(function, Expression):
            break
        if isinstance(function, partial):
            function = function.func
        elif isinstance(function, MethodType):
            function = function.__func__
        elif isinstance(function, FunctionType):
            function = vars(function).get("given") or vars(function).get("__wrapped__", function)
        elif type(function).__module__.partition(".")[0] == "streamlog":
            function = getattr(function, "given", None)
        elif callable(function) and isinstance(type(function).__call__, FunctionType):
            function = type(function).__call__
    return function


def _called(function: FunctionType) -> Iterator[FunctionType]:
    """Yield the functions of the same file that a function refers to by a global name."""
    codes = reached([function.__code__], lambda code: [c for c in code.co_consts if isinstance(c, CodeType)])
    for name in {name for code in codes for name in code.co_names}:
        other = function.__globals__.get(name)
        if isinstance(other, FunctionType) and other.__code__.co_filename == function.__code__.co_filename:
            yield other


@lru_cache(1024)  # so that a running process is not misled by a file that has been replaced
def _digest(code: CodeType) -> str:
    texts = set()
    for node in definitions_of(code):
        bound = (
            part.arg if isinstance(part, ast.arg) else part.id
            for part in ast.walk(node)
            if isinstance(part, ast.arg) or (isinstance(part, ast.Name) and isinstance(part.ctx, ast.Store))
        )
        variables = {name: number for number, name in enumerate(dict.fromkeys(bound))}
        texts.add(_text([node.args, node.body], variables))
    return checksum(texts.pop()) if len(texts) == 1 else ""


def _text(node: object, variables: dict[str, int]) -> str:
    """Describe a syntax tree. Empty fields are left out, because new Python versions add some."""
    if isinstance(node, list):
        return f"[{','.join(filter(None, (_text(item, variables) for item in node)))}]"
    if isinstance(node, ast.Constant):
        return ascii(node.value)
    if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):  # a docstring
        return ""
    if isinstance(node, (ast.Name, ast.arg)):
        name = node.id if isinstance(node, ast.Name) else node.arg
        return f"${variables.get(name, name)}"
    if isinstance(node, ast.JoinedStr):  # some versions have empty strings among the parts
        return "f" + _text([part for part in node.values if getattr(part, "value", None) != ""], variables)
    if not isinstance(node, ast.AST):
        return ascii(node)
    fields = (
        f"{name}={_text(value, variables)}"
        for name, value in sorted(ast.iter_fields(node))
        if name not in _IGNORED_FIELDS and value not in (None, [])
    )
    return f"{type(node).__name__}({','.join(fields)})"
