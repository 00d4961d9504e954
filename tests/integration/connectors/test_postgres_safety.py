"""The change data capture source does not break the application or delay the server's shutdown."""

from collections.abc import Iterator
from contextlib import closing, nullcontext

import psycopg
import pytest

import streamlog
from streamlog import connectors
from streamlog.errors import ConnectorError
from tests.connectors.conftest import cluster
from tests.connectors.postgres import Server, served, servers
from tests.integration.connectors.postgres_database import (
    Tables,
    catch_up,
    copy,
    next_batch,
    replayed,
    server,
    summary,
    tables,
)
from tests.support import waiting

__all__ = ["cluster", "server", "tables"]

PARTITIONED = "CREATE TABLE t ({}) PARTITION BY RANGE (id); CREATE TABLE part PARTITION OF t DEFAULT"
OTHER_SESSIONS = """
SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND pid <> pg_backend_pid()
AND backend_type IN ('client backend', 'walsender')
"""


@pytest.fixture
def own_server() -> Iterator[Server]:
    yield from servers(wal_level="logical", max_slot_wal_keep_size="10GB")


@pytest.mark.parametrize(
    ("definition", "reason"),
    [
        ("CREATE TABLE t (id INT, n INT)", "no primary key"),
        (PARTITIONED.format("id INT, n INT") + "; ALTER TABLE part REPLICA IDENTITY FULL", "no primary key"),
        ("CREATE TABLE t (id INT PRIMARY KEY DEFERRABLE, n INT)", "DEFERRABLE"),
        ("CREATE TABLE t (id INT PRIMARY KEY, n INT); ALTER TABLE t REPLICA IDENTITY NOTHING", "NOTHING"),
        (PARTITIONED.format("id INT PRIMARY KEY DEFERRABLE, n INT"), "DEFERRABLE"),
        (
            PARTITIONED.format("id INT PRIMARY KEY, n INT") + "; ALTER TABLE part REPLICA IDENTITY NOTHING",
            "its partition part has REPLICA IDENTITY NOTHING",
        ),
        (
            PARTITIONED.format("id INT NOT NULL, n INT")
            + "; CREATE UNIQUE INDEX i ON t (id); ALTER TABLE t REPLICA IDENTITY USING INDEX i",
            "its partition part has no replica identity",
        ),
        (
            PARTITIONED.format("id INT PRIMARY KEY, n INT NOT NULL")
            + "; CREATE UNIQUE INDEX i ON part (n); ALTER TABLE part REPLICA IDENTITY USING INDEX i",
            "does not include the key",
        ),
    ],
)
def test_table_without_usable_identity_needs_a_publication_of_inserts(
    cluster, tables: Tables, definition, reason
):
    tables.run(definition, "INSERT INTO t VALUES (1, 0)")
    with pytest.raises(ConnectorError, match=f"cannot be captured.*{reason}") as error:
        copy(cluster, tables.url, "t")
    assert tables.replication_objects() == []
    tables.run(str(error.value).partition("publication= after ")[2])
    assert len(copy(cluster, tables.url, "t", publication="name")) == 1
    tables.run("UPDATE t SET n = n + 1", "INSERT INTO t VALUES (2, 5)")
    assert [value for _, _, value in summary(copy(cluster, tables.url, "t", publication="name"))] == [
        b'{"id":2,"n":5}'
    ]


def test_generated_column_in_the_identity_does_not_block_updates(cluster, tables: Tables) -> None:
    is_virtual = tables.connection.info.server_version >= 180_000
    generated = "id INT, n INT, g INT GENERATED ALWAYS AS (n + 1)"
    tables.run(
        f"CREATE TABLE a ({generated} STORED, PRIMARY KEY (id, g))",
        f"CREATE TABLE b ({generated} {'VIRTUAL' if is_virtual else 'STORED'}, PRIMARY KEY (id))",
        "ALTER TABLE b REPLICA IDENTITY FULL",
        "INSERT INTO a VALUES (1, 1), (1, 2); INSERT INTO b VALUES (1, 1)",
    )
    with nullcontext() if is_virtual else pytest.raises(ConnectorError, match="its key includes g"):
        assert [record.key for record in copy(cluster, tables.url, "a", to="a")] == [
            b'{"id":1,"g":2}',
            b'{"id":1,"g":3}',
        ]
    with pytest.raises(ConnectorError, match="generated column") if is_virtual else nullcontext():
        copy(cluster, tables.url, "b", to="b")
    tables.run("UPDATE a SET n = n + 5", "UPDATE b SET n = 5")


def test_deferrable_key_with_full_identity_survives_key_swaps(cluster, tables: Tables, caplog) -> None:
    tables.run(
        "CREATE TABLE t (id INT PRIMARY KEY DEFERRABLE INITIALLY DEFERRED, name TEXT)",
        "ALTER TABLE t REPLICA IDENTITY FULL",
        "INSERT INTO t VALUES (1, 'a'), (2, 'b'), (3, 'c')",
    )
    records = copy(cluster, tables.url, "t")
    for statement in (
        "UPDATE t SET id = id + 1",
        "UPDATE t SET id = 6 - id",
        "BEGIN; UPDATE t SET id = 3 WHERE name = 'a'; UPDATE t SET id = 9 WHERE name = 'a'; COMMIT",
        "BEGIN; INSERT INTO t VALUES (9, 'd'); DELETE FROM t WHERE name = 'a'; COMMIT",
        "DELETE FROM t WHERE name = 'b'",
    ):
        tables.run(statement)
        records += copy(cluster, tables.url, "t")
        assert replayed(records, "t") == tables.run("SELECT * FROM t ORDER BY id")
    assert not caplog.records


@pytest.mark.parametrize("has_second_publication", [True, False])
def test_dropped_primary_key_is_unpublished_at_start(tables: Tables, has_second_publication) -> None:
    tables.run("CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1)")
    source = connectors.postgres(tables.url, "t")
    _, position = catch_up(source, None)
    if not has_second_publication:  # as earlier releases left it
        tables.run("DROP PUBLICATION streamlog_new_rows")
    tables.run("DELETE FROM t", "ALTER TABLE t DROP CONSTRAINT t_pkey", "INSERT INTO t VALUES (2)")
    with pytest.raises(ConnectorError, match="lost its primary key"):
        catch_up(source, position)
    tables.run("UPDATE t SET id = 3")
    tables.run("ALTER TABLE t ADD PRIMARY KEY (id)")
    if has_second_publication:
        assert summary(catch_up(source, position)[0])[-1] == ("u", b'{"id":3}', b'{"id":3}')
    else:
        with pytest.raises(ConnectorError, match=r"only its inserts were published. Changes are lost"):
            catch_up(source, position)


@pytest.mark.parametrize(
    ("names", "options", "message"),
    [
        (["good", "absent"], {}, "there is no table 'absent'"),
        (["good", "scratch"], {}, "'scratch' is unlogged"),
        (["mixed"], {}, "unlogged or foreign partitions draft"),
        (["t", "part"], {}, "'part' is a partition of 't'"),
        (["good", "a b"], {}, "'a b' has no primary key"),
        (["a b", "a_b"], {"topic_per_table": True}, "would both be written to the topic 't.a_b'"),
        (["good"], {"publication": "absent"}, "publication 'absent' does not exist"),
    ],
)
def test_rejected_tables_leave_nothing_behind(cluster, tables: Tables, names, options, message) -> None:
    tables.run(
        "CREATE TABLE good (id INT PRIMARY KEY)",
        "CREATE UNLOGGED TABLE scratch (id INT PRIMARY KEY)",
        "CREATE TABLE mixed (id INT) PARTITION BY RANGE (id); CREATE UNLOGGED TABLE draft PARTITION OF mixed DEFAULT",
        'CREATE TABLE "a b" (id INT); CREATE TABLE a_b (id INT)',
        PARTITIONED.format("id INT PRIMARY KEY"),
    )
    with pytest.raises(ConnectorError, match=message):
        copy(cluster, tables.url, names, **options)
    assert tables.replication_objects() == []


@pytest.mark.parametrize(
    ("attributes", "grant", "message"),
    [
        ("", "ALTER TABLE b OWNER TO {}", "replication|WAL sender"),
        ("REPLICATION", "GRANT SELECT ON b TO {}", "cannot create a publication: must be owner of table b"),
        ("REPLICATION", "GRANT INSERT ON b TO {}", "cannot read b for the snapshot"),
    ],
)
def test_missing_privilege_leaves_nothing_behind(cluster, tables: Tables, attributes, grant, message) -> None:
    role, url = tables.url_of_new_role(attributes)
    tables.run(
        "CREATE TABLE a (id INT PRIMARY KEY); CREATE TABLE b (id INT PRIMARY KEY)",
        f"GRANT CREATE ON DATABASE {tables.connection.info.dbname} TO {role}",
        f"ALTER TABLE a OWNER TO {role}",
        grant.format(role),
    )
    with pytest.raises(ConnectorError, match=message):
        copy(cluster, url, ["a", "b"], topic_per_table=True)
    assert tables.replication_objects() == []


def test_publications_are_dropped_if_no_slot_is_free(own_server: Server) -> None:
    tables = Tables(own_server)
    with tables.connection:
        tables.run(
            "CREATE TABLE t (id INT PRIMARY KEY)",
            "SELECT pg_create_physical_replication_slot('s' || i) "
            "FROM generate_series(1, current_setting('max_replication_slots')::int) i",
        )
        with pytest.raises(ConnectionError, match="all replication slots are in use"):
            next_batch(connectors.postgres(tables.url, "t"), None)
        assert tables.replication_objects() == []


def test_connector_does_not_become_a_synchronous_standby() -> None:
    for url in served(wal_level="logical", synchronous_standby_names="*", synchronous_commit="local"):
        with psycopg.connect(url, autocommit=True) as connection:
            connection.execute("CREATE TABLE t (id INT PRIMARY KEY)")
        with pytest.raises(ConnectorError, match="list the standbys by name"):
            next_batch(connectors.postgres(url, "t"), None)


@pytest.mark.parametrize("rows", [1, 12_000], ids=["streaming", "snapshot"])
def test_paused_connector_has_no_connection(cluster, tables: Tables, rows: int) -> None:
    tables.run("CREATE TABLE t (id INT PRIMARY KEY)", f"INSERT INTO t SELECT generate_series(1, {rows})")

    def pause_once(record: streamlog.Record) -> bool:
        if record.key == b'{"id":2}':
            worker.pause("from")
        return True

    with connectors.Worker(cluster) as worker:
        worker.source("from", connectors.postgres(tables.url, "t"), to="t", predicate=pause_once)
        waiting.until(lambda: worker.offsets("from"), seconds=waiting.SECONDS_MAX)
        tables.run("INSERT INTO t VALUES (2) ON CONFLICT DO NOTHING")
        waiting.until(lambda: worker.status()[0].state == "PAUSED", seconds=waiting.SECONDS_MAX)
        waiting.until(lambda: not tables.run(OTHER_SESSIONS))
        tables.run("INSERT INTO t VALUES (0)")
        worker.resume("from")
        worker.run(stop_at_end=True)
    keys = [record.key for record in cluster.topic("t")[0].read(max_records=20_000)]
    assert len(keys) == len(set(keys)) == max(rows, 2) + 1


def test_server_shuts_down_while_a_batch_is_being_processed(own_server: Server) -> None:
    source = connectors.postgres(own_server.url, "t")
    with closing(source(None)) as batches:
        with psycopg.connect(own_server.url, autocommit=True) as connection:
            connection.execute("CREATE TABLE t (id INT PRIMARY KEY)")
            _, position = next(batches)
            connection.execute("INSERT INTO t VALUES (1)")
        own_server.shut_down()
        with pytest.raises(ConnectionError):
            next(batches)
    own_server.start()
    assert summary(catch_up(source, position)[0]) == [("c", b'{"id":1}', b'{"id":1}')]


@pytest.mark.parametrize("later_rows", [1, 5_000])
def test_restored_database_stops_the_capture(cluster, own_server: Server, later_rows: int) -> None:
    def restarted_after(action, *arguments) -> None:
        own_server.shut_down()
        action(*arguments)
        own_server.start()

    def run(statement: str) -> int:
        with psycopg.connect(own_server.url, autocommit=True) as connection:
            connection.execute(statement)
        return len(copy(cluster, own_server.url, "t"))

    assert run("CREATE TABLE t (id INT PRIMARY KEY)") == 0
    restarted_after(own_server.back_up)
    assert run("INSERT INTO t SELECT generate_series(-100, -1)") == 100
    own_server.stop()
    own_server.start()
    assert run("INSERT INTO t VALUES (0)") == 1
    restarted_after(own_server.restore)
    with pytest.raises(ConnectorError, match=r"was restored.* reset the connector"):
        run(f"INSERT INTO t SELECT generate_series(1, {later_rows})")
    cluster.connectors.reset("from-t", url=own_server.url)
    assert run("SELECT") == 101 + later_rows


def test_statement_timeout_of_the_database_does_not_apply(tables: Tables) -> None:
    tables.run(
        "CREATE TABLE t (id INT PRIMARY KEY); INSERT INTO t SELECT generate_series(1, 20000)",
        f"ALTER DATABASE {tables.connection.info.dbname} SET statement_timeout = 1",
    )
    assert len(catch_up(connectors.postgres(tables.url, "t"), None)[0]) == 20_000


def test_snapshot_locks_only_the_table_being_read(tables: Tables) -> None:
    tables.run(
        "CREATE TABLE a (id INT PRIMARY KEY); CREATE TABLE b (id INT PRIMARY KEY)",
        PARTITIONED.format("id INT PRIMARY KEY"),
        "INSERT INTO a VALUES (1); INSERT INTO b VALUES (1)",
    )
    with closing(connectors.postgres(tables.url, ["a", "b", "t"])(None)) as batches:
        next(batches)
        next(batches)
        locked = (
            "SELECT relname FROM pg_locks JOIN pg_class c ON c.oid = relation "
            "WHERE mode = 'AccessShareLock' AND relname IN ('a', 'b', 't', 'part')"
        )
        assert tables.run(locked) == [("b",)]
