"""The modules through which SQL uses streams export no more than it needs."""

import ast
from pathlib import Path

import streamlog

PACKAGE = Path(streamlog.__file__).parent


def imports_of(file):
    for node in ast.walk(ast.parse(file.read_text(encoding="utf-8"))):
        if isinstance(node, ast.ImportFrom):
            yield from ((node.module, alias.name) for alias in node.names)


def test_sql_uses_every_exported_name():
    exported = {
        (f"streamlog.streams.for_sql.{file.stem}", name)
        for file in (PACKAGE / "streams" / "for_sql").glob("*.py")
        for _, name in imports_of(file)
    }
    used = {pair for file in (PACKAGE / "sql").rglob("*.py") for pair in imports_of(file)}
    assert exported
    assert not exported - used, "remove these names from streams/for_sql"
