"""Commands with `--dir kafka://...`. They run against streamlog's listener and against Apache Kafka."""

from collections.abc import Callable
from pathlib import Path

from tests.cli.conftest import NASTY, Result
from tests.support import waiting

Run = Callable[..., Result]
"""Runs a command on the cluster under test."""


def topics(run: Run, name: str, tmp_path: Path) -> None:
    assert run("topics", "create", name, "-p", "2", "-c", "retention.ms=3600000").code == 0
    run("topics", "create", name).failed(1, "already exists")
    run("topics", "create", name, "--brokers", "3").failed(2, "--brokers applies only to a new directory")
    again = run("topics", "create", name, "--if-not-exists", "--sync", "off")
    assert again.text.startswith("found existing") and "--sync has no effect" in again.err
    assert run("produce", name, "--partition", "1", stdin=b"a\nb\n").code == 0
    [listed] = [one for one in run("topics", "list", "--json").json if one["topic"] == name]
    assert listed == {"topic": name, "partitions": 2, "records": 2, "bytes": None, "cleanup_policy": "delete"}
    assert "retention.ms=3600000" in run("topics", "describe", name).text
    assert "cleanup.policy" in run("topics", "describe", name, "--all-config").text
    changes = ("-p", "3", "--delete-config", "retention.ms", "-c", "retention.bytes=9000000")
    [altered] = run("topics", "alter", name, *changes, "--json").json
    own = {
        option: value
        for option, value in altered["config"].items()
        if option not in altered.get("inherited", ())
    }
    assert own == {"retention.bytes": "9000000"}
    assert [one["records"] for one in altered["partitions"]] == [0, 2, 0]
    assert run("topics", "delete", name, f"{name}-none", "--if-exists").text == f"deleted topic {name}\n"
    run("topics", "describe", name).failed(1, "does not exist")


def records(run: Run, name: str, tmp_path: Path) -> None:
    content = b"".join(NASTY)
    assert run("produce", name, "--create", "--compression", "zstd", stdin=content).code == 0
    assert run("consume", name).out == content
    assert run("consume", name, "--from", "-2").out == b"".join(NASTY[-2:])
    assert run("consume", name, "--from", "1", "--to", "3").out == b"".join(NASTY[1:3])
    assert run("consume", name, "--from", "@1", "--max", "1").out == NASTY[0]
    assert run("consume", name, "--from", "latest", "--follow", "--timeout", "0").out == b""
    dumped = run("consume", name, "--json", "--isolation-level", "read_committed").out
    assert run("produce", f"{name}-copy", "--create", "--format", "json", stdin=dumped).code == 0
    assert run("consume", f"{name}-copy").out == content

    small = (f"{name}-small", "--create", "-c", "max.message.bytes=2000")
    lines = b"first\n" + b"x" * 3000 + b"\nthird\n"
    run("produce", *small, stdin=lines).failed(
        1, "line 2 of", "max.message.bytes=2000", "Wrote 1 record before"
    )
    assert run("consume", small[0]).out == b"first\n"
    large = (f"{name}-large", "--create", "-c", "max.message.bytes=4000000")
    assert run("produce", *large, "--whole-file", stdin=b"x" * 3_000_000).code == 0
    assert len(run("consume", large[0], "--format", "raw").out) == 3_000_000


def groups(run: Run, name: str, tmp_path: Path) -> None:
    run("produce", name, "--create", stdin=b"1\n2\n3\n")
    assert run("consume", name, "--group", name, "--max", "2").out == b"1\n2\n"
    [listed] = [one for one in run("groups", "list", "--json").json if one["group"] == name]
    assert (listed["topics"], listed["lag"]) == ([name], 1)
    [described] = run("groups", "describe", name, "--json").json
    assert [(one["committed"], one["end"]) for one in described["partitions"]] == [(2, 3)]
    assert run("groups", "reset-offsets", name, "--to", "earliest", "--dry-run").code == 0
    assert run("consume", name, "--group", name).out == b"3\n"
    assert run("groups", "reset-offsets", name, "--shift-by", "-2").code == 0
    assert run("consume", name, "--group", name, "--to", "2").out == b"2\n"
    assert run("groups", "delete", name).text == f"deleted group {name}\n"
    waiting.until(lambda: run("groups", "describe", name).code == 1)


def sql(run: Run, name: str, tmp_path: Path) -> None:
    table = name.replace("-", "_")
    script = (
        f"CREATE STREAM {table} (page STRING); INSERT INTO {table} VALUES ('/'), ('/'), ('/cart');"
        f"CREATE TABLE {table}_n AS SELECT page, COUNT(*) AS n FROM {table} GROUP BY page"
    )
    assert run("sql", script).code == 0
    assert run("sql", f"INSERT INTO {table} VALUES ('/')").code == 0
    assert run("sql", f"SELECT n FROM {table}_n WHERE page = ?", "/", "--json").json == [{"n": 3}]
    assert run("sql", f"DROP TABLE {table}_n; DROP STREAM {table}").code == 0


SCENARIOS = [topics, records, groups, sql]
