"""Queries on declared topics that a release leaves with filled join buffers and unread repartition records.

The archive matters only for f7d9e60a, whose rules differ. To write it, pass `start_declared_queries` to `write_archive`.
"""

from contextlib import suppress
from dataclasses import dataclass
from datetime import datetime, timedelta, timezone
from decimal import Decimal

from streamlog import Cluster, StreamlogError
from tests.promises.archives import START_MS, open_after


@dataclass
class Charge:
    n: int
    station: str
    cost: Decimal
    at: datetime


QUERIES = {
    "STREAM looked_up": """SELECT admitted(c.n) AS n, c.cost + s.cost AS cost
        FROM charges c JOIN stations s ON c.station = s.key""",
    "STREAM paired": """SELECT c.n, c.cost - r.cost AS cost, c.at
        FROM charges c JOIN refunds r WITHIN 1 HOUR ON c.n = r.n""",
    "TABLE totals": """SELECT station, COUNT(*) AS n, SUM(cost) AS cost, MAX(at) AS at
        FROM charges GROUP BY station""",
    "TABLE by_time": "SELECT at, COUNT(*) AS n FROM charges GROUP BY at",
    "TABLE doubled": "SELECT cost * 2 AS cost FROM (SELECT cost FROM charges GROUP BY cost)",
}


def charge(n: int) -> Charge:
    at = datetime(2026, 1, 5, 12 + n % 2, tzinfo=timezone(timedelta(hours=2)))
    return Charge(n, "s", Decimal("9.50") * (n + 1), at)


def declare(cluster: Cluster, name: str):
    return cluster.declare_topic(
        name, key=str, value=Charge, partitions=2, table=name in ("stations", "totals")
    )


def send(cluster: Cluster, name: str, *numbers: int) -> None:
    for n in numbers:
        declare(cluster, name).write(charge(n), f"driver-{n}", timestamp=START_MS + 1000)


def start_declared_queries() -> None:
    """Process two charges. One query fails after its repartition topic, and so leaves them there."""
    with open_after(0) as cluster:

        @cluster.sql.function(returns="BIGINT")
        def admitted(n):
            raise ValueError("not yet")

        for name in ("refunds", "totals"):
            declare(cluster, name)
        declare(cluster, "stations").write(charge(0), "s", timestamp=START_MS)
        send(cluster, "charges", 0, 1)
        for result, query in QUERIES.items():
            cluster.sql(f"CREATE {result} AS {query}")
            with suppress(StreamlogError):
                cluster.sql(f"SELECT * FROM {result.split()[1]}")
        for partition in cluster.topic(
            "charges"
        ):  # A query that starts from scratch must not find its input.
            partition.delete_records(partition.high_watermark)
