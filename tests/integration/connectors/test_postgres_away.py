"""A PostgreSQL server that is unavailable, restarts, or cannot provide its change log."""

from collections.abc import Iterator

import psycopg
import pytest

import streamlog
from streamlog import connectors
from streamlog.errors import ConnectorError
from tests.connectors.postgres import Server, servers
from tests.integration.connectors.postgres_database import copy
from tests.support import waiting


@pytest.fixture
def server(request: pytest.FixtureRequest) -> Iterator[Server]:
    yield from servers(**getattr(request, "param", {"wal_level": "logical"}))


def run(server: Server, *statements: str) -> None:
    with psycopg.connect(server.url, autocommit=True) as connection:
        for statement in statements:
            connection.execute(statement)


def test_sink_retries_until_the_server_is_available(server: Server, caplog: pytest.LogCaptureFixture) -> None:
    """The pauses between attempts grow, and no record is lost."""
    server.stop()
    with streamlog.open(":memory:") as cluster, connectors.Worker(cluster) as worker:
        cluster.create_topic("orders")
        with cluster.producer() as producer:
            producer.send("orders", b'{"n":1}', b"1")
        worker.sink("to", connectors.sql(server.url), "orders", errors_retry_delay_max_ms=1_000)
        waiting.until(lambda: caplog.text.count("will retry in") >= 3, seconds=20)
        pauses = [record.args[1] for record in caplog.records if "will retry in" in record.msg]
        assert pauses[:3] == [0.3, 0.6, 1.0]
        [status] = worker.status()
        assert status.state == "RETRYING" and "geheim" not in status.error
        server.start()
        waiting.until(lambda: worker.status()[0].records == 1, seconds=20)
        worker.source(
            "from", connectors.query(server.url, "orders", column="n", key="n", settle_ms=1), to="back"
        )
        worker.run(stop_at_end=True)
        assert [record.value for record in cluster.topic("back")[0].read()] == [b'{"key":"1","n":1}']


def test_source_resumes_after_a_server_crash(server: Server) -> None:
    run(server, "CREATE TABLE t (id INT PRIMARY KEY)", "INSERT INTO t VALUES (1)")
    with streamlog.open(":memory:") as cluster, connectors.Worker(cluster) as worker:
        worker.source("from", connectors.postgres(server.url, "t"), to="t", errors_retry_delay_max_ms=50)
        waiting.until(lambda: worker.status()[0].records == 1, seconds=20)
        run(server, "INSERT INTO t VALUES (2)")
        waiting.until(lambda: worker.status()[0].records == 2, seconds=20)
        server.stop()
        waiting.until(lambda: worker.status()[0].state == "RETRYING", seconds=20)
        server.start()
        run(server, "INSERT INTO t VALUES (3)")
        worker.run(stop_at_end=True)
        keys = [record.key for record in cluster.topic("t")[0].read()]
        assert keys == [b'{"id":1}', b'{"id":2}', b'{"id":3}']


@pytest.mark.parametrize("server", [{"wal_level": "replica"}], indirect=True)
def test_wal_level_must_be_logical(server: Server) -> None:
    run(server, "CREATE TABLE t (id INT PRIMARY KEY)")
    with (
        streamlog.open(":memory:") as cluster,
        pytest.raises(ConnectorError, match="wal_level is replica"),
    ):
        copy(cluster, server.url, "t")


def test_user_needs_the_replication_attribute(server: Server) -> None:
    run(
        server,
        "CREATE ROLE reader LOGIN PASSWORD 'geheim'",
        "GRANT ALL ON SCHEMA public TO reader",
        "GRANT CREATE ON DATABASE postgres TO reader",
        "CREATE TABLE t (id INT PRIMARY KEY)",
        "ALTER TABLE t OWNER TO reader",
    )
    url = server.url.replace("tester:", "reader:")
    with (
        streamlog.open(":memory:") as cluster,
        pytest.raises(ConnectorError, match=r"replication|WAL sender"),
    ):
        copy(cluster, url, "t")


@pytest.mark.parametrize(
    "server", [{"wal_level": "logical", "max_slot_wal_keep_size": 1}], indirect=True, ids=["1MB"]
)
def test_invalidated_slot_is_an_error(server: Server) -> None:
    run(server, "CREATE TABLE t (id INT PRIMARY KEY)")
    with streamlog.open(":memory:") as cluster:
        copy(cluster, server.url, "t")
        for number in range(4):
            run(server, f"INSERT INTO t VALUES ({number})", "SELECT pg_switch_wal()")
        run(server, "CHECKPOINT")
        with pytest.raises(
            ConnectorError, match=r"lost its log \(max_slot_wal_keep_size\). Changes are lost"
        ):
            copy(cluster, server.url, "t")


def test_slot_creation_waits_for_open_transactions(server: Server) -> None:
    """The snapshot includes the rows that were committed meanwhile."""
    run(server, "CREATE TABLE t (id INT PRIMARY KEY)")
    with psycopg.connect(server.url) as slow, streamlog.open(":memory:") as cluster:
        slow.execute("INSERT INTO t VALUES (1)")
        with connectors.Worker(cluster) as worker, psycopg.connect(server.url, autocommit=True) as other:
            worker.source("from", connectors.postgres(server.url, "t"), to="t")
            waits = (
                "SELECT FROM pg_stat_activity WHERE backend_type = 'walsender' AND wait_event_type = 'Lock'"
            )
            waiting.until(lambda: other.execute(waits).fetchone() is not None, seconds=20)
            other.execute("INSERT INTO t VALUES (2)")
            slow.commit()
            worker.run(stop_at_end=True)
        assert [record.key for record in cluster.topic("t")[0].read()] == [b'{"id":1}', b'{"id":2}']
