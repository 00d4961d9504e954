"""A run checks at its start for tables whose options will later make its results wrong."""

from dataclasses import dataclass

import pytest

from streamlog import Streams, col, connectors
from streamlog.errors import StreamlogError
from tests.streams.remedies.shop import quoted
from tests.support.backend_kinds import cluster_of_kind


@dataclass
class Session:
    plan: str


def application(build):
    def run(cluster, sessions, folder):
        app = Streams(cluster, "reader")
        build(app, sessions, cluster.declare_topic("visits", key=str, value=int, partitions=2))
        app.run(stop_at_end=True)

    return run


def query(text):
    return lambda cluster, sessions, folder: cluster.sql(f"{text}; SELECT * FROM reader")


def sink(target):
    def run(cluster, sessions, folder):
        with connectors.Worker(cluster) as worker:
            worker.sink("reader", target(folder), [sessions])
            worker.run(stop_at_end=True)

    return run


KEEPING = {
    "store": application(lambda app, sessions, _: app.table(sessions).group_by(col.plan).count()),
    "global": application(lambda app, sessions, visits: app.stream(visits).join(app.global_table(sessions))),
    "sum": query(
        "CREATE TABLE IF NOT EXISTS reader AS SELECT plan, COUNT(*) AS n FROM sessions GROUP BY plan"
    ),
    "sink": sink(lambda folder: connectors.sql(f"sqlite:///{folder}/copy.db")),
}
NOT_KEEPING = {
    "changes": application(lambda app, sessions, _: app.stream(sessions).group_by_key().count()),
    "function": sink(lambda folder: lambda records: None),
}


@pytest.mark.parametrize("name", [*KEEPING, *NOT_KEEPING])
def test_reader_that_would_keep_expired_rows_on_kafka_is_rejected(tmp_path, monkeypatch, name):
    with cluster_of_kind("kafka", tmp_path / "data") as cluster:
        sessions = cluster.declare_topic(
            "sessions", key=str, value=Session, table=True, partitions=2, retention_ms="1h"
        )
        sessions.write(Session("pro"), key="ann")
        run = (KEEPING | NOT_KEEPING)[name]
        if name in KEEPING:
            with pytest.raises(StreamlogError, match="would keep the rows of table 'sessions'") as raised:
                run(cluster, sessions, tmp_path)
            monkeypatch.setenv(*quoted(str(raised.value), r"STREAMLOG_\w+=\w+").split("="))
        run(cluster, sessions, tmp_path)


def test_view_of_an_expiring_sql_table_on_kafka_is_rejected(tmp_path):
    with cluster_of_kind("kafka", tmp_path / "data") as cluster:
        cluster.sql("""
            CREATE TABLE sessions (id STRING PRIMARY KEY, plan STRING)
            WITH (partitions=2, retention_ms=3600000, cleanup_policy='compact,delete')
        """)
        with pytest.raises(StreamlogError, match="would keep the rows of table 'sessions'"):
            KEEPING["sum"](cluster, None, tmp_path)
