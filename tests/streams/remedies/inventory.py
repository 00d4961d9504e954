"""List the messages of streams and SQL that name a remedy: `python -m tests.streams.remedies.inventory`."""

import ast
import re
from pathlib import Path

import streamlog
from streamlog.pitfalls.catalogue import PITFALLS

REMEDY = re.compile(
    r"app\.(reset|accept)\(|\b(REBUILD|ACCEPT|RESUME|TERMINATE|PAUSE|DROP)[ ,]|OR REPLACE|once with stop_at_end"
    r"|(^|\. )To [a-z][^.;]*, |; to [a-z][^.;]*, (run|add|call|pass|set)\b"
)
"""Advice that changes state, results or the handling of records. Hints about syntax and arguments are left out."""


def strings_in(node):
    """Yield the strings of a syntax tree, except docstrings, with `{}` for each formatted value."""
    if isinstance(node, ast.JoinedStr):
        yield "".join(part.value if isinstance(part, ast.Constant) else "{}" for part in node.values)
    elif isinstance(node, ast.Constant) and isinstance(node.value, str):
        yield node.value
    elif not (isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant)):
        for child in ast.iter_child_nodes(node):
            yield from strings_in(child)


def remedies():
    """Return the name of each warning in brackets, and the text of each other message with a remedy."""
    found = ["internal-topic-under-replicated"]  # the client logs it for them
    for package in ("streams", "sql"):
        for path in sorted((Path(streamlog.__file__).parent / package).rglob("*.py")):
            found += strings_in(ast.parse(path.read_text(encoding="utf-8")))
    return [f"[{name}]" for name in PITFALLS if name in found] + list(filter(REMEDY.search, found))


if __name__ == "__main__":
    print(*remedies(), sep="\n")
