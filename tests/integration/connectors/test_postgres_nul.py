"""NUL characters on their way to PostgreSQL, whose text types cannot store them."""

import json

import pytest

from streamlog import connectors
from tests.connectors import importing
from tests.connectors.conftest import cluster
from tests.connectors.databases.helpers import export, run, send
from tests.integration.connectors.sql_servers import only_postgresql
from tests.integration.connectors.sql_servers import postgresql as postgresql
from tests.integration.connectors.sql_servers import url as url

__all__ = ["cluster"]
pytestmark = only_postgresql

TEXT = "2026-01-05 09:00:00,000 ERROR shop: {}".format
ROUTES = {
    "plain": (str, {}, {}, "value"),
    "parsed": (TEXT, {}, {"parse_logs": True}, "message"),
    "pattern": (TEXT, {"pattern": "shop: (?P<text>.*)"}, {}, "text"),
    "json": (lambda text: json.dumps({"text": text}), {}, {}, "text"),
}
"""The line for a message, the options of the source and the sink, and the column of the message."""


@pytest.mark.parametrize("count", [2, 300], ids=["insert", "copy"])
@pytest.mark.parametrize("route", ROUTES.values(), ids=ROUTES)
def test_a_nul_in_a_line_is_escaped(cluster, url, tmp_path, route, count):
    line, source_options, sink_options, column = route
    messages = [*(f"line {number}" for number in range(count)), r"escaped \u0000", "a\0b"]
    (tmp_path / "app.log").write_text("".join(line(message) + "\n" for message in messages))
    cluster.create_topic("t", partitions=2)
    importing.copy(cluster, connectors.files(tmp_path / "app.log", **source_options))
    export(cluster, url, "t", **sink_options)
    stored = [message for (message,) in run(url, f"SELECT {column} FROM t")]
    assert sorted(stored) == sorted([*messages[:-1], "a\\x00b"])


def test_only_columns_that_reject_a_nul_escape_it(cluster, url):
    run(url, "CREATE TABLE t (document json, raw bytea, words text[], short varchar(6), parsed jsonb)")
    row = {"document": {"a": "\0"}, "raw": "AA==", "words": ["\0"], "short": "a\0b", "parsed": {"\0": ["\0"]}}
    send(cluster, "t", (None, row))
    export(cluster, url, "t")
    assert run(url, "SELECT * FROM t") == [({"a": "\0"}, b"\0", ["\\x00"], "a\\x00b", {"\\x00": ["\\x00"]})]


def test_a_key_with_a_nul_is_escaped_whatever_the_error_policy(cluster, url):
    run(url, "CREATE TABLE t (id text PRIMARY KEY, n int)")
    send(cluster, "t", (None, {"id": "\0", "n": 1}), (None, {"id": "\0", "n": 2}))
    export(cluster, url, "t", errors_tolerance="all")
    assert run(url, "SELECT * FROM t") == [("\\x00", 2)]
