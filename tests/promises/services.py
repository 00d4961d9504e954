"""Exports, views and applications that 6771d1de starts under rules which have changed since.

It drops the group of None, writes 10.0 as a key, reads a log's times as written, expires rows without tombstones, and
keeps the records of a join only for its window.
"""

import json
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

from streamlog import Cluster, Streams, connectors
from streamlog.streams import col, count, session, sliding, sum_, tumbling
from tests.promises.archives import START_MS, open_after

NOON = datetime(2026, 1, 5, 12, tzinfo=UTC)
VIEWS = """
CREATE STREAM copied AS SELECT at FROM orders;
CREATE TABLE newest AS SELECT MAX(at) AS at FROM copied;
CREATE TABLE by_time AS SELECT at, COUNT(*) AS n FROM orders GROUP BY at;
CREATE TABLE online AS SELECT COUNT(*) AS n FROM sessions;
"""
LOG_OUTPUTS = ("json.csv", "json.jsonl", "text.csv", "text.db")
BY_WEIGHT = {
    "count": lambda orders: orders.group_by(col.weight).count("s"),
    "parts": lambda orders: orders.group_by(lambda order: [2, order.weight, "b"]).count("s"),
    "tumbling": lambda orders: orders.group_by(col.weight).window(tumbling("1d")).count("s"),
    "session": lambda orders: orders.group_by(col.weight).window(session("1h")).count("s"),
    "sliding": lambda orders: orders.group_by(col.weight).window(sliding("1h")).count("s"),
    "join": lambda orders: (
        orders.filter(col.coupon.is_null())
        .rekey(col.weight)
        .join(orders.filter(col.coupon == "new").rekey(col.weight), lambda *_: 2, within="1h")
    ),
}
BY_COUPON = {
    "aggregate": lambda rows: rows.group_by(col.coupon).aggregate("s", n=count(), kg=sum_(col.weight)),
    "top": lambda rows: rows.group_by(col.coupon).top(5, by=col.weight, store="s"),
    "filtered": lambda rows: rows.filter(col.weight > 0).group_by(col.coupon).count("s"),
    "function": lambda rows: rows.group_by(lambda order: order.coupon).count("s"),
    "ranked": lambda rows: rows.group_by(lambda order: order.coupon).top(5, by=col.weight, store="s"),
    "reduce": lambda rows: (
        rows.map(lambda order: [order.coupon, 1])
        .group_by(col[0])
        .reduce(lambda a, b: [a[0], a[1] + b[1]], "s", lambda a, b: [a[0], a[1] - b[1]])
    ),
    "complete": lambda rows: rows.group_by(col.coupon).count("s"),
}


@dataclass
class Order:
    coupon: str | None
    weight: float = 10.0
    at: datetime = NOON


def orders(cluster: Cluster) -> Any:
    return cluster.declare_topic("orders", key=str, value=Order, partitions=2)


def carts(cluster: Cluster, kind: str = "") -> Any:
    """Declare the table that an application of `BY_COUPON` reads. All rows of one of them have coupons."""
    name = "full-carts" if kind == "complete" else "carts"
    return cluster.declare_topic(name, key=int, value=Order, table=True, partitions=2)


def sessions(cluster: Cluster) -> Any:
    return cluster.declare_topic("sessions", key=str, value=int, table=True, partitions=2, retention_ms="1h")


def export(cluster: Cluster, name: str, parse_logs: bool = False, **options: Any) -> None:
    """Run the sink of an output, whose name begins with that of its topic."""
    topic, _, ending = name.partition(".")
    if ending == "db":
        sink = connectors.sql(f"sqlite:///{name}", "rows", **options)
    else:
        sink = (connectors.parquet if ending == "parquet" else connectors.file)(name, **options)
    with connectors.Worker(cluster) as worker:
        worker.sink(name, sink, topic, parse_logs=parse_logs)
        worker.run(stop_at_end=True)


def capture(cluster: Cluster, operation: str, id: int) -> None:
    """Write a change as a table import does."""
    key = b'{"id":%d}' % id
    headers = [("__op", operation.encode()), ("__schema", b"main"), ("__table", b"users")]
    cluster.topic("users").write(None if operation == "d" else key, key=key, headers=headers)


def copy_logs(cluster: Cluster, day: int, suffix: str = "") -> None:
    """Log a line at 10:00 in each format, and import it. With a suffix, do so as `connect` with other paths."""
    lines = {
        "text": f"2026-01-0{day} 10:00:00,000 INFO app: up",
        "json": json.dumps({"time": f"2026-01-0{day}T10:00:00+02:00", "Level": 30, "msg": "up"}),
    }
    for topic, line in lines.items():
        with Path(f"{topic}.log").open("a", encoding="utf-8", newline="") as log:
            log.write(line + "\n")
        source = connectors.files(f"{topic}.log")
        source.has_generated_name = bool(suffix)
        with connectors.Worker(cluster) as worker:
            worker.source(f"log{suffix}-to-{topic}", source, to=topic)
            worker.run(stop_at_end=True)


def coupons(cluster: Cluster, is_declared: bool, drops_none: bool = False) -> Streams:
    name = "declared" if is_declared else "plain"
    app = Streams(cluster, name)
    counts = app.stream(orders(cluster)).group_by(col.coupon).count("counts")
    if drops_none:
        counts = counts.filter(lambda key, _: key is not None, with_key=True)
    counts.to(
        cluster.declare_topic(name, key=str, value=int, table=True, partitions=2) if is_declared else name
    )
    return app


def weights(cluster: Cluster, kind: str) -> Streams:
    app = Streams(cluster, kind)
    BY_WEIGHT[kind](app.stream(orders(cluster))).to(kind)
    return app


def by_coupon(cluster: Cluster, kind: str) -> Streams:
    app = Streams(cluster, kind)
    BY_COUPON[kind](app.table(carts(cluster, kind))).to(kind)
    return app


def logins(cluster: Cluster) -> Streams:
    app = Streams(cluster, "logins")
    app.table(sessions(cluster)).group_by(lambda _: "all").count("counts").to("logins")
    return app


def pairs(cluster: Cluster) -> Streams:
    app = Streams(cluster, "pairs")
    left, right = (
        cluster.declare_topic(name, key=str, value=int, partitions=2) for name in ("left", "right")
    )
    app.stream(left).join(app.stream(right), within="1m", store="waiting").to("pairs")
    return app


def send(cluster: Cluster, topic: str, second: int) -> None:
    cluster.topic(topic).write(b"%d" % second, key=b"k", timestamp=START_MS + 1000 * second)


def start_services() -> None:
    with open_after(0, num_partitions=2) as cluster:
        cluster.create_topic("users")
        for operation, id in ("r", 1), ("r", 2), ("d", 1):
            capture(cluster, operation, id)
        copy_logs(cluster, 1)
        orders(cluster).write(Order(None), key="a")
        orders(cluster).write(Order("old"), key="a")
        sessions(cluster).write(1, key="expired")
        apps = [coupons(cluster, False), coupons(cluster, True), logins(cluster)]
        for app in (*apps, *(weights(cluster, kind) for kind in BY_WEIGHT)):
            app.run(stop_at_end=True)
        for key in range(4):
            carts(cluster).write(Order(None), key=key)
            carts(cluster, "complete").write(Order("old"), key=key)
        for kind in BY_COUPON:
            by_coupon(cluster, kind).run(stop_at_end=True)
        app = pairs(cluster)
        for second in 0, 100, 150:  # Each run writes a block of its own.
            send(cluster, "left", second)
            app.run(stop_at_end=True)
        send(cluster, "right", 215)
        app.run(stop_at_end=True)
        cluster.sql(VIEWS)
        for name in ("users.parquet", "users.jsonl", "sessions.db", *LOG_OUTPUTS):
            export(cluster, name, name in LOG_OUTPUTS)
        assert [len(cluster.sql(f"SELECT * FROM {name}")) for name in ("newest", "by_time", "online")] == [
            1,
            1,
            1,
        ]
    with open_after(2) as cluster:
        cluster.clean()
        assert not list(sessions(cluster).read())
