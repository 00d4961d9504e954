"""Existing publications, row-level security, and tables that the log reports only in part."""

import json

import pytest

from streamlog import connectors, pitfalls
from streamlog.errors import ConnectorError
from tests.connectors.conftest import cluster
from tests.integration.connectors.postgres_database import (
    Tables,
    catch_up,
    copy,
    replayed,
    server,
    summary,
    tables,
)

__all__ = ["cluster", "server", "tables"]

PARTITIONED = (
    "CREATE TABLE t (id INT PRIMARY KEY, n INT, big TEXT) PARTITION BY RANGE (id)",
    "CREATE TABLE part (big TEXT, n INT, id INT PRIMARY KEY)",
    "ALTER TABLE part ALTER big SET STORAGE EXTERNAL",
    "ALTER TABLE t ATTACH PARTITION part DEFAULT",
)


def test_other_tables_of_the_publication_are_ignored(cluster, tables: Tables, caplog) -> None:
    tables.run(
        "CREATE SCHEMA other; CREATE TABLE t (id INT PRIMARY KEY); CREATE TABLE other.t (id INT PRIMARY KEY)",
        "CREATE PUBLICATION p FOR ALL TABLES",
    )
    copy(cluster, tables.url, "t", publication="p")
    tables.run(
        "INSERT INTO other.t VALUES (1); INSERT INTO t VALUES (2); UPDATE other.t SET id = 3; DELETE FROM other.t",
        "TRUNCATE other.t",
        "TRUNCATE other.t, t",
    )
    records = copy(cluster, tables.url, "t", publication="p")
    assert summary(records) == [("c", b'{"id":2}', b'{"id":2}'), ("d", b'{"id":2}', None)]
    assert not caplog.records


def test_recreated_table_is_noticed_in_a_publication_of_all_tables(cluster, tables: Tables) -> None:
    tables.run("CREATE TABLE t (id INT PRIMARY KEY)", "CREATE PUBLICATION p FOR ALL TABLES")
    copy(cluster, tables.url, "t", publication="p")
    tables.run("CREATE TABLE new (id INT PRIMARY KEY)", "DROP TABLE t", "ALTER TABLE new RENAME TO t")
    with pytest.raises(ConnectorError, match=r"table t was recreated.* Changes are lost"):
        copy(cluster, tables.url, "t", publication="p")


@pytest.mark.parametrize("has_column_grants", [False, True])
def test_column_list_and_row_filter_apply_to_the_snapshot(cluster, tables: Tables, has_column_grants) -> None:
    tables.require_version(15)
    role, url = tables.url_of_new_role()
    tables.run(
        "CREATE TABLE t (id TEXT PRIMARY KEY, team TEXT, salary INT)",
        "INSERT INTO t VALUES ('a1', 'north', 10), ('b1', 'south', 20)",
        "CREATE PUBLICATION p FOR TABLE t (id, team) WHERE (id LIKE 'a%')",
        f"GRANT SELECT {'(ctid, xmin, id, team)' if has_column_grants else ''} ON t TO {role}",
    )
    records = copy(cluster, url, "t", publication="p")
    tables.run("INSERT INTO t VALUES ('a2', 'east', 30), ('b2', 'west', 40)")
    records += copy(cluster, url, "t", publication="p")
    assert [one.value for one in records] == [b'{"id":"a1","team":"north"}', b'{"id":"a2","team":"east"}']


def test_large_values_are_read_only_from_published_rows(cluster, tables: Tables) -> None:
    tables.require_version(15)
    tables.run(
        *PARTITIONED,
        "CREATE PUBLICATION p FOR TABLE t WHERE (id % 100 < 10) WITH (publish_via_partition_root)",
        "INSERT INTO t VALUES (11, 0, repeat('a', 9000)), (12, 0, repeat('b', 9000))",
    )
    assert copy(cluster, tables.url, "t", publication="p") == []
    tables.run("UPDATE t SET id = 1 WHERE id = 11")
    assert replayed(copy(cluster, tables.url, "t", publication="p"), "t") == [(1, 0, "a" * 9000)]
    tables.run(
        "UPDATE t SET n = 1",
        "ALTER PUBLICATION p SET TABLE t WHERE (id > 100)",
        "UPDATE t SET big = repeat('secret', 9000)",
    )
    assert summary(copy(cluster, tables.url, "t", publication="p")) == [
        ("u", b'{"id":1}', b'{"id":1,"n":1}'),
        ("d", b'{"id":1}', None),
    ]


def test_large_value_is_kept_if_only_the_partitioned_table_has_full_identity(cluster, tables: Tables) -> None:
    tables.run(
        *PARTITIONED, "ALTER TABLE t REPLICA IDENTITY FULL", "INSERT INTO t VALUES (1, 0, repeat('a', 9000))"
    )
    copy(cluster, tables.url, "t")
    tables.run("UPDATE t SET id = 2")
    assert replayed(copy(cluster, tables.url, "t"), "t") == [(2, 0, "a" * 9000)]


def test_column_list_without_the_key_gives_records_without_keys(cluster, tables: Tables) -> None:
    tables.require_version(15)
    tables.run(
        "CREATE TABLE t (a INT, b INT, PRIMARY KEY (a, b)); INSERT INTO t VALUES (1, 1)",
        "CREATE PUBLICATION p FOR TABLE t (a) WITH (publish = 'insert')",
    )
    records = copy(cluster, tables.url, "t", publication="p")
    tables.run("INSERT INTO t VALUES (1, 2)")
    records += copy(cluster, tables.url, "t", publication="p")
    assert summary(records) == [("r", None, b'{"a":1}'), ("c", None, b'{"a":1}')]


def test_publication_without_all_operations_is_reported(cluster, tables: Tables, caplog) -> None:
    tables.run(
        "CREATE TABLE t (id INT PRIMARY KEY)",
        "CREATE PUBLICATION p FOR TABLE t WITH (publish = 'insert, update')",
    )
    copy(cluster, tables.url, "t", publication="p")
    assert "'p' does not publish DELETE, TRUNCATE" in caplog.text


def test_limitation_is_reported_once_and_shown_in_the_details(tables: Tables, caplog) -> None:
    tables.run("CREATE TABLE t (id INT)", "CREATE PUBLICATION p FOR TABLE t WITH (publish = 'insert')")
    source = connectors.postgres(tables.url, "t", publication="p")
    catch_up(source, catch_up(source, None)[1])
    [text] = source.details()["warnings"]
    assert "does not publish UPDATE" in text
    assert caplog.messages == [f"connector 'streamlog', {text}"]


def test_publication_must_report_partitions_under_their_root(cluster, tables: Tables) -> None:
    tables.run(*PARTITIONED, "CREATE PUBLICATION p FOR TABLE t")
    with pytest.raises(ConnectorError, match="requires publish_via_partition_root = true"):
        copy(cluster, tables.url, "t", publication="p")


@pytest.mark.parametrize(
    ("statement", "is_complete"),
    [
        ("SELECT 1", False),
        ("CREATE POLICY own ON t USING (id = 1)", False),
        ("ALTER TABLE t OWNER TO {}; ALTER TABLE t FORCE ROW LEVEL SECURITY", False),
        ("ALTER TABLE t OWNER TO {}", True),
        ("ALTER ROLE {} BYPASSRLS", True),
        ("CREATE POLICY every ON t FOR SELECT TO {} USING (true)", False),
    ],
)
def test_row_level_security_never_hides_rows(cluster, tables: Tables, statement, is_complete) -> None:
    role, url = tables.url_of_new_role()
    tables.run(
        "CREATE TABLE t (id INT PRIMARY KEY); INSERT INTO t VALUES (1), (2); CREATE PUBLICATION p FOR TABLE t",
        f"ALTER TABLE t ENABLE ROW LEVEL SECURITY; GRANT SELECT ON t TO {role}",
        statement.format(role),
    )
    if is_complete:
        assert len(copy(cluster, url, "t", publication="p")) == 2
        return
    with pytest.raises(ConnectorError, match=r"row-level security policy for table .t.*BYPASSRLS"):
        copy(cluster, url, "t", publication="p")
    assert tables.replication_objects() == [("p",)]


def test_inheriting_tables_must_be_listed_or_unpublished(cluster, tables: Tables) -> None:
    tables.run(
        "CREATE TABLE t (id INT PRIMARY KEY, n INT, big TEXT); ALTER TABLE t ALTER big SET STORAGE EXTERNAL",
        "CREATE TABLE child (PRIMARY KEY (id)) INHERITS (t); CREATE TABLE grandchild () INHERITS (child)",
        "INSERT INTO t VALUES (1, 0, repeat('a', 9000)); INSERT INTO child VALUES (1, 0, 'b')",
    )
    tables.run("CREATE PUBLICATION family FOR TABLE t; CREATE PUBLICATION parent FOR TABLE ONLY t")
    for publication in (None, "family"):
        with pytest.raises(ConnectorError, match="'t' includes the rows of grandchild, "):
            copy(cluster, tables.url, ["t", "child"], publication=publication)
    assert len(copy(cluster, tables.url, "t", to="parent", publication="parent")) == 1
    tables.run("DROP TABLE grandchild")
    records = copy(cluster, tables.url, ["t", "child"])
    tables.run("UPDATE t SET n = 1")
    records += copy(cluster, tables.url, ["t", "child"])
    assert replayed(records, "t") == [(1, 1, "a" * 9000)]
    assert replayed(records, "child") == [(1, 1, "b")]


def test_generated_column_is_copied_or_named(cluster, tables: Tables, caplog) -> None:
    tables.run(
        "CREATE TABLE t (id INT PRIMARY KEY, twice INT GENERATED ALWAYS AS (id * 2) STORED)",
        "INSERT INTO t VALUES (1)",
    )
    records = copy(cluster, tables.url, "t")
    notices = pitfalls.take()
    tables.run("INSERT INTO t VALUES (2)")
    rows = [json.loads(one.value) for one in records + copy(cluster, tables.url, "t")]
    if tables.connection.info.server_version >= 180_000:
        assert rows == [{"id": 1, "twice": 2}, {"id": 2, "twice": 4}] and not caplog.records
    else:
        assert rows == [{"id": 1}, {"id": 2}] and "omit the generated columns twice" in notices[0]
        assert pitfalls.take() == []
