"""Only the dialect classes know which database they talk to."""

import ast
from pathlib import Path

import pytest

from streamlog.connectors import databases

DIALECT_MODULES = {"dialects.py", "mysql.py", "postgresql.py", "sqlite.py", "source_dialects.py"}
NAMES = {
    *("mysql", "mariadb", "postgresql", "postgres", "sqlite", "psycopg", "pymysql"),
    *("MySql", "PostgreSql", "Sqlite", "is_mariadb", "is_psycopg", "driver", "drivername"),
}
ALLOWED = {"postgres_source.py": {"PostgreSql", "is_psycopg"}}
"""Change data capture rejects the URLs of other databases."""


def dialect_names(source: str) -> set[str]:
    """Return the names of databases that the code has as strings, attributes or imported classes."""
    names: set[object] = set()
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.Constant):
            names.add(node.value)
        elif isinstance(node, ast.Attribute):
            names.add(node.attr)
        elif isinstance(node, ast.ImportFrom):
            names.update(alias.name for alias in node.names)
    return NAMES & names


def test_other_modules_do_not_name_a_dialect() -> None:
    files = [
        file for file in Path(databases.__file__).parent.glob("*.py") if file.name not in DIALECT_MODULES
    ]
    named = {file.name: dialect_names(file.read_text(encoding="utf-8")) for file in files}
    assert {file: names for file, names in named.items() if names} == ALLOWED


@pytest.mark.parametrize(
    "source",
    [
        "database.name == 'sqlite'",
        "QUERIES = {'mysql': ''}",
        "database.engine.dialect.is_mariadb",
        "database.engine.driver.startswith('psy')",
        "from streamlog.connectors.databases.sqlite import Sqlite",
    ],
)
def test_each_way_to_name_a_dialect_is_detected(source: str) -> None:
    assert dialect_names(source)
