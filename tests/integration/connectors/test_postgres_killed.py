"""Each row is copied between databases exactly once by a process that is killed repeatedly."""

import json
from collections import Counter
from pathlib import Path

import pytest

import streamlog
from tests.connectors.conftest import run_and_kill
from tests.integration.connectors.postgres_database import Tables, server, tables

__all__ = ["server", "tables"]

KILLS = 6
ROWS = 12_000


@pytest.mark.storm
@pytest.mark.parametrize("kind", ["changes", "query"])
def test_exactly_once_despite_kills(server, tables: Tables, tmp_path: Path, kind: str) -> None:
    """The kills occur after slot creation, in the snapshot and while streaming, with concurrent writes."""
    target = Tables(server)
    tables.run(
        "CREATE TABLE t (id SERIAL PRIMARY KEY, amount INT, changes INT DEFAULT 0)",
        f"INSERT INTO t (amount) SELECT i FROM generate_series(1, {ROWS}) i",
    )
    target.run("CREATE TABLE t (id INT PRIMARY KEY, amount INT, changes INT)")
    before: list[int] = []

    def progress() -> int:
        if not before and kind == "changes":
            return tables.run(
                "SELECT count(*) FROM pg_replication_slots WHERE database = current_database()"
            )[0][0]
        return target.run("SELECT count(*) + sum(changes) FROM t")[0][0] or 0

    def may_kill(kill: int) -> bool:
        if len(before) == kill:
            if kill:
                tables.run("INSERT INTO t (amount) SELECT -i FROM generate_series(1, 1000) i")
            if kill and kind == "changes":
                tables.run(f"UPDATE t SET changes = changes + 1 WHERE id % {KILLS} < {kill}")
            before.append(progress())
        return progress() > before[kill]

    run_and_kill("relay", tmp_path / "data", kind, tables.url, target.url, kills=KILLS, may_kill=may_kill)
    everything = "SELECT id, amount, changes FROM t ORDER BY id"
    assert target.run(everything) == tables.run(everything)
    with (
        streamlog.open(tmp_path / "data") as cluster,
        cluster.consumer(stop_at_end=True, isolation_level="read_committed") as consumer,
    ):
        consumer.assign([("t", 0)])
        rows = [json.loads(record.value) for record in consumer]
    seen = Counter((row["id"], row["changes"]) for row in rows)
    assert set(seen.values()) == {1}
    assert len({row["id"] for row in rows}) == tables.run("SELECT count(*) FROM t")[0][0]
    target.connection.close()
