"""Every import by a string has a reason, because neither the layer check nor the type checker can follow it."""

from __future__ import annotations

import ast
from pathlib import Path

import streamlog

PACKAGE = Path(streamlog.__file__).parent
OPTIONAL = "loads an optional dependency"
REASONS = {
    "__init__.py": "loads each public name on first use, so that `import streamlog` is fast",
    "_native/__init__.py": "the C extension may not have been built",
    "backends/kafka/direct_requests.py": "shares the codec and SCRAM with `wire`, which is in the same layer",
    "backends/local/admin.py": "`Cluster.listen` is implemented by `wire`",
    "backends/local/shared_opening.py": "a request from another process names the module that handles it",
    "backends/remote.py": "the Kafka backend needs an optional dependency",
    "cli/arguments.py": "loads only the command that is run",
    "client/arrow/export.py": "pyarrow is optional, and `schemas` decodes registered formats",
    "client/arrow/csv_columns.py": OPTIONAL,
    "client/arrow/declared_columns.py": OPTIONAL,
    "client/cluster/connectors.py": "`Cluster.connectors` is implemented by `connectors`",
    "client/cluster/event_stores.py": "`Cluster.event_store` returns an object that is built on `Cluster`",
    "client/cluster/inspecting.py": "`Cluster.ui` is implemented by `ui`",
    "client/cluster/listening.py": "dead letters are written by a share group, which is built on `Cluster`",
    "client/cluster/owner_view.py": "`backends` relays requests to a directory's owner",
    "client/cluster/queues.py": "`Cluster.share_group` returns an object that is built on `Cluster`",
    "client/cluster/sql.py": "`Cluster.sql` is implemented by `sql`",
    "client/cluster/transacting.py": "`Cluster.transact` uses queues, which are built on `Cluster`",
    "client/cluster_core.py": "`Cluster.schemas` is implemented by `schemas`",
    "client/declarations/declaration_checks.py": "scheduled and failed jobs are read by code that is built on `Cluster`",
    "client/declarations/option_edits.py": "expired rows are deleted by `update`, which is built on declarations",
    "client/services/sql_exports.py": "readers of topics run the queries of `sql` that feed them",
    "client/queues/failed_jobs.py": "failed jobs are resent by the code in `connectors` that resends dead letters",
    "client/rows.py": OPTIONAL,
    "client/serde.py": "the registry's serdes are implemented by `schemas`",
    "connectors/databases/databases.py": "the URL selects the SQLAlchemy dialect",
    "connectors/databases/sql_types.py": OPTIONAL,
    "connectors/files/output_formats.py": "the file's name selects the compression module",
    "connectors/running/extras.py": OPTIONAL,
    "files/__init__.py": "the file's name selects the compression module",
    "files/arrow_columns.py": OPTIONAL,
    "runtime/greenlets.py": "gevent is optional, and replaces `select`",
    "runtime/http_server.py": OPTIONAL,
    "schemas/formats/protobuf_files.py": "a schema names the well-known Protobuf files that it imports",
    "streams/rows/type_tags.py": "loads NumPy and time zones only for values that need them",
    "streams/steps/output_fields.py": "`sql` knows the types of the columns in its topics",
    "testing/__init__.py": "loads each public name on first use",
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
