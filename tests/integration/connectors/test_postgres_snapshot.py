"""The initial snapshot: its order, and resuming it after tables have been rewritten."""

from contextlib import closing

import pytest

from streamlog import connectors
from streamlog.connectors.databases import postgres_snapshot
from tests.integration.connectors.postgres_database import (
    Tables,
    catch_up,
    next_batch,
    replayed,
    server,
    summary,
    tables,
)

__all__ = ["server", "tables"]

NAMES = ["a", "b", "c"]
REWRITES = [
    "VACUUM FULL {0}",
    "ALTER TABLE {0} ALTER n TYPE BIGINT",
    "TRUNCATE {0}; INSERT INTO {0} SELECT i, 5 FROM generate_series(3, 40) i",
]


@pytest.fixture(autouse=True)
def small_batches(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(postgres_snapshot, "ROWS_MAX", 10)


@pytest.fixture
def source(tables: Tables):
    """A source of three tables with 25 rows each, of which `b` has two partitions."""
    tables.run(
        "CREATE TABLE a (id INT PRIMARY KEY, n INT)",
        "CREATE TABLE b (id INT PRIMARY KEY, n INT) PARTITION BY RANGE (id)",
        "CREATE TABLE b1 PARTITION OF b FOR VALUES FROM (0) TO (6)",
        "CREATE TABLE c (id INT PRIMARY KEY, n INT)",
        "CREATE TABLE b2 PARTITION OF b DEFAULT",
        *(f"INSERT INTO {name} SELECT i, 0 FROM generate_series(1, 25) i" for name in NAMES),
    )
    return connectors.postgres(tables.url, NAMES)


def change_all(tables: Tables, step: int) -> None:
    for name in NAMES:
        tables.run(
            f"DELETE FROM {name} WHERE id IN ({step}, {25 - step}); UPDATE {name} SET n = n + 1 WHERE id % 4 = 0; "
            f"INSERT INTO {name} VALUES ({100 + step}, 0)"
        )


def assert_copied_once(tables: Tables, records: list) -> None:
    for name in NAMES:
        assert replayed(records, name) == tables.run(f"SELECT * FROM {name} ORDER BY id")
    changes = [
        change
        for change in summary([one for one in records if "__txId" in dict(one.headers)])
        if change[0] in "cu"
    ]
    assert len(changes) == len(set(changes))


@pytest.mark.parametrize("rewrite", REWRITES)
@pytest.mark.parametrize("name", NAMES, ids=["finished", "begun", "unread"])
def test_only_a_rewritten_table_that_is_begun_is_read_again(tables: Tables, source, name, rewrite) -> None:
    records, position = [], None
    for _ in range(5):  # all of `a`, then `b1` and part of `b2`
        batch, position = next_batch(source, position)
        records += batch
    change_all(tables, 1)
    tables.run(rewrite.format(name))
    for step in range(2, 5):
        change_all(tables, step)
        batch, position = next_batch(source, position)
        records += batch
    rest, position = catch_up(source, position)
    assert_copied_once(tables, records + rest)
    truncated = [key for operation, key, _ in summary(records + rest) if operation == "t"]
    is_truncated = name == "b" or (name == "a" and "TRUNCATE" in rewrite)
    assert truncated == [b'{"__table":"%s"}' % name.encode()] * is_truncated
    assert position.keys() == {
        "database",
        "slot",
        "url",
        "tables",
        "oids",
        "layouts",
        "memberships",
        "checked",
        "lsn",
        "last",
    }


def test_source_without_a_topic_reads_all_partitions_after_its_truncation_record(
    tables: Tables, source
) -> None:
    records, position = catch_up(source, None)
    tables.run("DROP TABLE b1")
    assert_copied_once(tables, records + catch_up(source, position)[0])


@pytest.mark.parametrize("rewrite", REWRITES)
def test_table_rewritten_while_an_earlier_one_is_read(tables: Tables, source, rewrite: str) -> None:
    """After ALTER TABLE or TRUNCATE, a table looks empty to transactions that started earlier."""
    with closing(source(None)) as batches:
        records, _ = next(batches)
        change_all(tables, 1)
        tables.run(rewrite.format("c"))
        while batch := next(batches)[0]:
            records += batch
    assert_copied_once(tables, records)


@pytest.mark.parametrize("rewrite", ["SELECT 1", "VACUUM FULL b2"])
def test_position_of_an_earlier_release_resumes(tables: Tables, source, rewrite: str) -> None:
    """It has no `order` and no `oids`, and its parts are read in the order of their OIDs."""
    records, position = next_batch(source, None)
    position = {name: position[name] for name in ("database", "tables", "lsn", "snapshot", "files", "after")}
    tables.run("DROP PUBLICATION streamlog_new_rows")
    for _ in range(4):  # the rest of `a`, then `b1` and part of `c`
        batch, position = next_batch(source, position)
        records += batch
    change_all(tables, 1)
    tables.run(rewrite)
    assert_copied_once(tables, records + catch_up(source, position)[0])


def test_row_filter_is_not_read_in_index_order(tables: Tables) -> None:
    tables.require_version(15)
    tables.run(
        "CREATE TABLE t (id INT PRIMARY KEY); INSERT INTO t SELECT generate_series(20000, 1, -1); ANALYZE t",
        "CREATE PUBLICATION p FOR TABLE t WHERE (id <= 25)",
    )
    source = connectors.postgres(tables.url, "t", publication="p")
    records, position = next_batch(source, None)
    assert replayed(records + catch_up(source, position)[0], "t") == [(id,) for id in range(1, 26)]


def test_referenced_tables_are_read_first_and_truncated_last(tables: Tables) -> None:
    tables.run(
        *(f"CREATE TABLE {name} (id INT PRIMARY KEY); INSERT INTO {name} VALUES (1)" for name in NAMES),
        "ALTER TABLE a ADD FOREIGN KEY (id) REFERENCES b, ADD FOREIGN KEY (id) REFERENCES a",
        "ALTER TABLE b ADD FOREIGN KEY (id) REFERENCES c",
    )
    source = connectors.postgres(tables.url, NAMES)
    records, position = catch_up(source, None)
    tables.run("TRUNCATE c CASCADE")
    records += catch_up(source, position)[0]
    assert b"".join(dict(record.headers)["__table"] for record in records) == b"cbaabc"


def test_tables_related_to_a_rewritten_one_are_read_again(tables: Tables, source) -> None:
    """Otherwise the older delete in `a` would cascade to the newer row of `c` in a copy."""
    tables.run("ALTER TABLE c ADD FOREIGN KEY (id) REFERENCES a ON DELETE CASCADE")
    records, position = [], None
    for _ in range(7):  # all of `a` and `b`, and part of `c`
        batch, position = next_batch(source, position)
        records += batch
    tables.run("DELETE FROM a WHERE id = 1; INSERT INTO a VALUES (1, 1); INSERT INTO c VALUES (1, 1)")
    tables.run("VACUUM FULL c")
    rest, _ = catch_up(source, position)
    assert [(dict(one.headers)["__op"], dict(one.headers)["__table"]) for one in rest] == [
        *[(b"t", b"c"), (b"t", b"a")],
        *[(b"u", b"a")] * 25,
        *[(b"u", b"c")] * 25,
    ]
    assert_copied_once(tables, records + rest)
