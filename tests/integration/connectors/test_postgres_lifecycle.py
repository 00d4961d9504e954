"""A capture's column types, added tables and removal."""

import pytest

from streamlog import connectors
from streamlog.connectors.databases import postgres_snapshot
from streamlog.connectors.databases.postgres_source import drop_slot
from streamlog.errors import ConnectorError
from streamlog.files.column_types import types_of
from tests.connectors.postgres import PASSWORD, servers
from tests.integration.connectors.postgres_database import (
    Tables,
    catch_up,
    next_batch,
    replayed,
    summary,
    tables,
)

__all__ = ["tables"]


@pytest.fixture(scope="module")
def server():
    """A server without max_slot_wal_keep_size."""
    yield from servers(wal_level="logical")


def test_types_follow_the_definition_within_a_transaction(tables: Tables) -> None:
    tables.run(
        "CREATE DOMAIN euros AS NUMERIC(8, 2)",
        "CREATE TABLE t (id TEXT PRIMARY KEY, price euros, n NUMERIC); INSERT INTO t VALUES ('a')",
    )
    source = connectors.postgres(tables.url, "t")
    records, position = catch_up(source, None)
    tables.run("INSERT INTO t VALUES ('b'); ALTER TABLE t ADD at TIMESTAMPTZ; INSERT INTO t VALUES ('c')")
    records += catch_up(source, position)[0]
    specs = {"price": "decimal:8,2", "n": "decimal"}
    assert [types_of(one.headers).specs for one in records] == [specs, specs, {**specs, "at": "timestamptz"}]


@pytest.mark.parametrize("publication", [None, "p"])
def test_added_table_is_copied_once_despite_interruptions(tables: Tables, monkeypatch, publication) -> None:
    monkeypatch.setattr(postgres_snapshot, "ROWS_MAX", 2)
    tables.run(
        "CREATE TABLE a (id INT PRIMARY KEY); INSERT INTO a VALUES (1)",
        "CREATE TABLE b (id INT PRIMARY KEY, a INT REFERENCES a); CREATE PUBLICATION p FOR TABLE a, b",
    )
    records, position = catch_up(connectors.postgres(tables.url, "a", publication=publication), None)
    tables.run("INSERT INTO a VALUES (2)", "INSERT INTO b SELECT generate_series(1, 9), 2")
    source = connectors.postgres(tables.url, ["b", "a"], publication=publication)
    for step in range(4):
        next_batch(source, position)  # killed before the batch is stored
        batch, position = next_batch(source, position)
        records += batch
        tables.run(f"DELETE FROM b WHERE id = {9 - step}; INSERT INTO b VALUES ({20 + step}, 1)")
    tables.run("DELETE FROM b WHERE id = 1; INSERT INTO a VALUES (3)")
    records += catch_up(source, position)[0]
    assert replayed(records, "b") == tables.run("SELECT * FROM b ORDER BY id")
    written = [key for operation, key, _ in summary(records) if operation != "d"]
    assert len(written) == len(set(written))
    assert [*written[:3], written[-1]] == [b'{"id":1}', b'{"id":2}', b'{"__table":"b","id":1}', b'{"id":3}']


def test_slot_is_reported_and_can_be_dropped(tables: Tables, caplog) -> None:
    tables.run("CREATE TABLE t (id INT PRIMARY KEY)")
    _, position = catch_up(connectors.postgres(f"{tables.url}?password={PASSWORD}", "t"), None)
    assert "cdc-slot-unlimited" in caplog.text and PASSWORD not in str(position)
    with pytest.raises(ConnectorError, match="pg_drop_replication_slot"):
        drop_slot(position["url"], position["slot"])
    for _ in range(2):
        drop_slot(tables.url, position["slot"])
        assert tables.replication_objects() == []
