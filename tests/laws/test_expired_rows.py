"""Whatever keeps the rows of a declared table deletes those that expire, however long it has paused."""

import sqlite3
from contextlib import closing
from dataclasses import dataclass

import streamlog
from streamlog import Streams, connectors
from streamlog.testing import MovingClock
from tests.laws.cells import cells


@dataclass
class Session:
    plan: str


def view(cluster, sessions):
    cluster.sql("CREATE TABLE IF NOT EXISTS copy AS SELECT key, plan FROM sessions")
    return {row.key for row in cluster.sql("SELECT key FROM copy")}


def aggregate(cluster, sessions):
    cluster.sql("CREATE TABLE IF NOT EXISTS copy AS SELECT plan, COUNT(*) AS n FROM sessions GROUP BY plan")
    return {row.plan for row in cluster.sql("SELECT plan FROM copy WHERE n = 1")}


def store(cluster, sessions):
    copy = cluster.declare_topic("copy", key=str, value=Session, table=True, partitions=2)
    app = Streams(cluster, "reader")
    app.table(sessions).to(copy)
    app.run(stop_at_end=True)
    return set(dict(copy.items()))


def join(table):
    def read(cluster, sessions):
        visits, seen = (
            cluster.declare_topic(name, key=str, value=str, partitions=2) for name in ("visits", "seen")
        )
        before = len(list(seen.read()))
        for key in "read", "unread", "renewed":
            visits.write(f"{before:03}", key=key)
        app = Streams(cluster, "reader")
        app.stream(visits).join(table(app, sessions), lambda visit, session: visit).to(seen)
        app.run(stop_at_end=True)
        return {record.key for record in seen.read() if record.value == f"{before:03}"}

    return read


def sink(cluster, sessions):
    with connectors.Worker(cluster) as worker:
        worker.sink("reader", connectors.sql("sqlite:///copy.db"), [sessions])
        worker.run(stop_at_end=True)
    with closing(sqlite3.connect("copy.db")) as database:
        return {plan for (plan,) in database.execute("SELECT plan FROM sessions")}


READERS = {
    "view": view,
    "aggregate": aggregate,
    "store": store,
    "join": join(Streams.table),
    "global_join": join(Streams.global_table),
    "sink": sink,
}
PAUSES = {"one_retention": 2, "ten_retentions": 20}


@cells(reader=READERS, pause=PAUSES, sample=12)
def test_expired_rows_are_deleted(tmp_path, monkeypatch, reader, pause):
    monkeypatch.chdir(tmp_path)
    clock = MovingClock()

    def opened():
        cluster = streamlog.open("data", sync="off", runtime=clock.runtime())
        options = {"partitions": 2, "retention_ms": "1h"}
        return cluster, cluster.declare_topic("sessions", key=str, value=Session, table=True, **options)

    cluster, sessions = opened()
    with cluster:
        for key in "read", "renewed":
            sessions.write(Session(key), key=key)
        assert reader(cluster, sessions) == {"read", "renewed"}
    cluster, sessions = opened()
    with cluster:
        sessions.write(Session("unread"), key="unread")
        for _ in range(pause):
            clock.advance("31m")
            sessions.write(Session("renewed"), key="renewed")
            cluster.clean()
        assert {key for key, _ in sessions.items()} == {"renewed"}
        assert reader(cluster, sessions) == {"renewed"}
