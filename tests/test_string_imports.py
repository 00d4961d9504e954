"""Every import by a string has a reason, because neither the layer check nor the type checker can follow it."""

import ast
from pathlib import Path

import streamlog

PACKAGE = Path(streamlog.__file__).parent
OPTIONAL = "loads an optional dependency"
REASONS = {
    "_native/__init__.py": "the C extension may not have been built",
    "backends/local/shared_opening.py": "a request from another process names the module that handles it",
    "cli/arguments.py": "loads only the command that is run",
    "client/arrow/export.py": OPTIONAL,
    "client/arrow/csv_columns.py": OPTIONAL,
    "client/arrow/declared_columns.py": OPTIONAL,
    "client/rows.py": OPTIONAL,
    "connectors/databases/databases.py": "the URL selects the SQLAlchemy dialect",
    "connectors/databases/sql_types.py": OPTIONAL,
    "connectors/files/output_formats.py": "the file's name selects the compression module",
    "connectors/running/extras.py": OPTIONAL,
    "files/__init__.py": "the file's name selects the compression module",
    "files/arrow_columns.py": OPTIONAL,
    "runtime/greenlets.py": "gevent is optional, and replaces `select`",
    "runtime/http_server.py": OPTIONAL,
    "schemas/formats/protobuf_files.py": "a schema names the well-known Protobuf files that it imports",
    "values/text_classes.py": "a description names the class of a path, an IP address or a time zone",
    "wire/handlers/requests.py": "loads an API's handler at its first request",
    "wire/protocol/schema.py": "loads an API's message table at its first request",
}


def imports_by_string(source):
    names = ("import_module", "__import__")
    return any(name in source for name in names) and any(
        getattr(node, field, None) in names
        for node in ast.walk(ast.parse(source))
        for field in ("id", "attr", "name")
    )


def test_only_the_listed_modules_import_by_string():
    found = {
        path.relative_to(PACKAGE).as_posix()
        for path in PACKAGE.rglob("*.py")
        if imports_by_string(path.read_text(encoding="utf-8"))
    }
    assert found == REASONS.keys()
