"""Find the syntax tree of a function.

The whole file is parsed, because the lines of a lambda or a nested function need not be valid Python by themselves.
"""

import ast
import linecache
import warnings
from collections.abc import Iterable
from functools import lru_cache
from types import CodeType
from typing import Any

Definition = ast.Lambda | ast.FunctionDef | ast.AsyncFunctionDef


def definitions_of(code: CodeType) -> list[Definition]:
    """Return the definitions from which a code object may have been compiled.

    There are none if the source is not available, and several if the lambdas of one line cannot be distinguished.
    """
    linecache.checkcache(code.co_filename)
    definitions = _definitions("".join(linecache.getlines(code.co_filename)))
    return [node for node in definitions.get(code.co_firstlineno, ()) if _could_be(node, code)]


@lru_cache(8)
def _definitions(source: str) -> dict[int, list[Definition]]:
    """Return the functions of a source file by their first line."""
    try:
        with warnings.catch_warnings():
            warnings.simplefilter("ignore")
            tree = ast.parse(source)
    except SyntaxError, ValueError, RecursionError:
        return {}
    definitions: dict[int, list[Definition]] = {}
    for node in ast.walk(tree):
        if isinstance(node, Definition):
            first = min(part.lineno for part in (node, *getattr(node, "decorator_list", ())))
            definitions.setdefault(first, []).append(node)
    return definitions


def _could_be(node: Definition, code: CodeType) -> bool:
    """Tell the functions of one line apart."""
    parameters = tuple(parameter.arg for parameter in (*node.args.posonlyargs, *node.args.args))
    if (getattr(node, "name", "<lambda>"), parameters) != (
        code.co_name,
        code.co_varnames[: code.co_argcount],
    ):
        return False
    if not isinstance(node, ast.Lambda):
        return True
    first, last = (node.lineno, node.col_offset), (node.end_lineno or 0, node.end_col_offset or 0)
    spans: Iterable[Any] = code.co_positions()
    return all(first <= (line, start) <= last for line, _, start, end in spans if end)
