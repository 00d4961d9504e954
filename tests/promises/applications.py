"""A Streams application and persistent SQL queries that one release starts and later releases resume."""

from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

import streamlog
from streamlog import Cluster, Streams, streams
from tests.promises.directories import Held, held, pack

STATEMENTS = """
CREATE STREAM visits (id STRING KEY, page STRING, ms INT);
CREATE TABLE pages AS SELECT page, COUNT(*) AS n, AVG(ms) AS ms FROM visits GROUP BY page;
CREATE TABLE spans AS SELECT ms, COUNT(*) AS n FROM visits GROUP BY ms;
CREATE TABLE days AS SELECT page, SUM(ms) AS ms FROM visits WINDOW TUMBLING (SIZE 1000 DAYS) GROUP BY page;
CREATE TABLE sessions AS SELECT id, COUNT(*) AS n, MAX(ms) AS ms FROM visits WINDOW SESSION (1000 DAYS) GROUP BY id;
CREATE TABLE best AS SELECT page, TOPK(ms, 2) AS best, COLLECT_SET(id) AS who FROM visits
    WHERE ms > 4 GROUP BY page HAVING COUNT(*) > 1;
CREATE STREAM slow AS SELECT id, page FROM visits WHERE ms > 7;
"""
TABLES = ("pages", "spans", "days", "sessions", "best", "slow")


def program(cluster: Cluster) -> Streams:
    app = Streams(cluster, "shop")
    visits = app.stream("visits", value="json")
    names = app.table("names", value="str")
    visits.group_by_key().count("by-user").to("by-user")
    visits.group_by(streams.col.page).aggregate(
        "by-page", n=streams.count(), ms=streams.sum_(streams.col.ms)
    ).to("by-page")
    visits.group_by_key().window(streams.tumbling("1h")).count("hours").to("hours")
    visits.join(names, lambda visit, name: {**visit, "name": name}).to("named")
    return app


def go_on(cluster: Cluster, first: bool = False) -> dict[str, Any]:
    """Add more visits and return the aggregates over all visits so far."""
    if first:
        cluster.create_topic("names", partitions=2, cleanup_policy="compact")
        cluster.create_topic("visits", partitions=2)
        with cluster.producer() as producer:
            producer.send("names", b"Ann", key=b"ann")
        cluster.sql(STATEMENTS)
    cluster.sql("INSERT INTO visits VALUES ('ann', '/cart', 12), ('bob', '/', 5), ('ann', '/cart', 8)")
    app = program(cluster)
    app.run(stop_at_end=True)
    found: dict[str, Any] = {
        "by-user": dict(app.store("by-user").items()),
        "by-page": dict(app.store("by-page").items()),
    }
    for table in TABLES:
        rows = cluster.sql(f"SELECT * FROM {table}")
        found[table] = sorted(
            [value for name, value in zip(rows.columns, row, strict=True) if not name.startswith("window")]
            for row in rows
        )
    return found


def write_applications(folder: Path) -> Held:
    """Start the applications, save their directory as `folder/applications.zip` and return its contents."""
    with TemporaryDirectory() as scratch:
        with streamlog.open(scratch) as cluster:
            go_on(cluster, first=True)
        # Persistent queries trim their repartition topics until the cluster is closed.
        with streamlog.open(scratch) as cluster:
            holds = held(cluster)
        pack(Path(scratch), folder / "applications.zip")
    return holds
