"""Queries whose keys or state depend on the version of the SQL rules that they were created with.

A release processes round 0, and leaves round 1 waiting. The processed input is deleted, also that of tables, so a
query can continue only from its state. The archive matters only for releases that have earlier rules, and each of
them creates the queries that it supports.
"""

import json
from contextlib import suppress
from dataclasses import dataclass
from datetime import timedelta
from decimal import Decimal
from uuid import UUID

from streamlog import Cluster, StreamlogError
from tests.promises.archives import START_MS, open_after

SOURCES = """
CREATE STREAM sales (id STRING KEY, shop STRING, price DECIMAL(8, 2), weight DOUBLE, due DATE, at TIMESTAMP);
CREATE STREAM refunds (id STRING KEY, shop STRING, amount DECIMAL(8, 3));
CREATE TABLE stock (id STRING PRIMARY KEY, shop STRING, weight DOUBLE, seen STRING, at TIMESTAMP);
CREATE TABLE shops (shop STRING PRIMARY KEY, city STRING);
CREATE STREAM tagged (tag STRING KEY, n INT) WITH (key_format='JSON');
CREATE STREAM timed (shop STRING, rowtime BIGINT);
"""
QUERIES = {
    "TABLE by_price": "SELECT COALESCE(price, 0) AS price, COUNT(*) AS n FROM sales GROUP BY COALESCE(price, 0)",
    "TABLE by_gross": "SELECT price * 1.1 AS gross, COUNT(*) AS n FROM sales GROUP BY price * 1.1",
    "TABLE by_third": "SELECT price / 3 AS third, COUNT(*) AS n FROM sales GROUP BY price / 3",
    "TABLE by_floor": "SELECT FLOOR(price) AS whole, COUNT(*) AS n FROM sales GROUP BY FLOOR(price)",
    "TABLE by_weight": "SELECT weight, COUNT(*) AS n FROM sales GROUP BY weight",
    "TABLE by_array": "SELECT ARRAY[weight] AS weights, COUNT(*) AS n FROM sales GROUP BY ARRAY[weight]",
    "TABLE by_day": """SELECT due + INTERVAL 1 DAY AS day, COUNT(*) AS n FROM sales
        GROUP BY due + INTERVAL 1 DAY""",
    "TABLE by_time": "SELECT at, COUNT(*) AS n FROM sales GROUP BY at",
    "TABLE hourly": """SELECT shop, at, COUNT(*) AS n, COUNT(DISTINCT price) AS prices FROM sales
        WINDOW TUMBLING (SIZE 1 HOUR) GROUP BY shop, at""",
    "TABLE visits": "SELECT at, COUNT(*) AS n FROM sales WINDOW SESSION (1 HOUR) GROUP BY at",
    "TABLE gross": """SELECT shop, SUM(price * 1.5) AS gross, MAX(price * 1.5) AS highest, MAX(at) AS latest,
        AVG(price * 1.5) AS mean, COLLECT_SET(at) AS times FROM sales GROUP BY shop""",
    "TABLE busy": "SELECT shop, COUNT(*) AS n FROM sales GROUP BY shop HAVING COUNT(*) > 2",
    "TABLE cased": "SELECT shop, COUNT(*) AS `n`, MAX(price) AS `N` FROM sales GROUP BY shop",
    "TABLE ids": "SELECT DISTINCT id FROM sales",
    "STREAM located": "SELECT * FROM sales JOIN shops USING (shop)",
    "STREAM refunded": """SELECT s.id, r.id AS refund FROM sales s JOIN refunds r WITHIN 1 HOUR
        ON s.price = r.amount""",
    "STREAM weighed": "SELECT s.id, l.shop FROM sales s JOIN loose l WITHIN 1 HOUR ON s.weight = l.anything",
    "STREAM versioned": """SELECT s.id, p.city FROM sales s
        JOIN shops FOR SYSTEM_TIME AS OF s.rowtime AS p ON s.shop = p.shop""",
    "TABLE ranged": """SELECT id, COUNT(*) OVER (ORDER BY due RANGE BETWEEN 6 PRECEDING AND CURRENT ROW) AS n
        FROM sales""",
    "TABLE by_tag": "SELECT tag, SUM(n) AS n FROM tagged GROUP BY tag",
    "TABLE by_hour": "SELECT shop, COUNT(*) AS n FROM timed WINDOW TUMBLING (SIZE 1 HOUR) GROUP BY shop",
    "TABLE by_key": "SELECT key, COUNT(*) AS n FROM loose GROUP BY key",
    "TABLE by_date": "SELECT CAST(day AS DATE) AS day, COUNT(*) AS n FROM loose GROUP BY CAST(day AS DATE)",
    "TABLE spread": """SELECT n, SUM(total) AS total
        FROM (SELECT shop, COUNT(*) AS n, SUM(amount) AS total FROM loose GROUP BY shop) GROUP BY n""",
    "TABLE weights": """SELECT shop, COUNT(*) AS n, SUM(weight) AS total, AVG(weight) AS mean
        FROM stock GROUP BY shop""",
    "TABLE rounded": "SELECT ROUND(weight, 2) AS weight, COUNT(*) AS n FROM stock GROUP BY ROUND(weight, 2)",
    "TABLE recent": "SELECT shop, COUNT(*) AS n FROM stock WHERE seen < '2026-01-05 12:00:00' GROUP BY shop",
    "TABLE stocked": "SELECT DISTINCT shop FROM stock",
    "TABLE counted": "SELECT at, COUNT(*) AS n FROM stock GROUP BY at",
    "TABLE cities": """SELECT p.city, SUM(ROUND(s.weight, 2)) AS total
        FROM stock s JOIN shops p ON s.shop = p.shop GROUP BY p.city""",
    "TABLE longest": """SELECT shop, MAX(wait) AS wait, ARG_MAX(n, wait) AS n, TOPK(wait, 2) AS waits
        FROM repairs GROUP BY shop""",
    "TABLE slowest": """SELECT shop, n FROM (SELECT shop, n,
        ROW_NUMBER() OVER (PARTITION BY shop ORDER BY wait DESC) AS place FROM repairs) WHERE place = 1""",
    "TABLE slow_shops": """SELECT n, MAX(wait) AS wait
        FROM (SELECT shop, COUNT(*) AS n, MAX(wait) AS wait FROM repairs GROUP BY shop) GROUP BY n""",
    "TABLE slow": "SELECT shop, COUNT(*) AS n FROM repairs WHERE wait > 'PT2S' GROUP BY shop",
    "TABLE overdue": "SELECT shop, MAX(wait) AS wait FROM machines GROUP BY shop",
    "TABLE hourly_waits": """SELECT shop, MAX(wait) AS wait
        FROM (SELECT shop, MAX(wait) AS wait FROM repairs WINDOW TUMBLING (SIZE 1 HOUR) GROUP BY shop) GROUP BY shop""",
    "STREAM repaired": "SELECT r.n, m.shop FROM repairs r JOIN machines m ON r.machine = m.key",
    "STREAM repeated": """SELECT a.n, b.n AS other FROM repairs a JOIN repairs b WITHIN 1 HOUR
        ON a.machine = b.machine""",
    "TABLE tenths": "SELECT shop, SUM(ROUND(weight, 2)) AS total FROM kept GROUP BY shop",
}
INTERRUPTED = {
    "TABLE held_times": "SELECT at, admitted(COUNT(*)) AS n FROM sales GROUP BY at",
    "TABLE held_waits": "SELECT shop, admitted(COUNT(*)) AS n, MAX(wait) AS wait FROM repairs GROUP BY shop",
    "TABLE held_members": """SELECT shop, admitted(COUNT(*)) AS n, MIN(wait) AS wait, ARG_MAX(n, wait) AS last
        FROM machines GROUP BY shop RETENTION 1 DAY""",
    "TABLE held_weights": "SELECT shop, admitted(COUNT(*)) AS n, SUM(weight) AS total FROM stock GROUP BY shop",
}
"""Queries that fail after their repartition topic in round 1, and so leave its partial aggregates there."""
TOPICS = ("sales", "refunds", "stock", "shops", "tagged", "timed", "loose", "kept")
MACHINES = [UUID(f"{digit * 8}-0000-4000-8000-00000000abcd") for digit in "1a"]
TIMES = ("2026-01-05T10:00:00", "2026-01-05T11:00:00", "2026-01-05T12:00:00")
STOCK = [
    {
        "a": ("Oulu", 0.1 + 0.015, TIMES[0]),
        "b": ("Oulu", 1e17, TIMES[1]),
        "c": ("Oulu", 1.0, TIMES[1]),
        "d": ("Lyon", 2.0, TIMES[2]),
        "e": (None, 3.0, TIMES[2]),
        "f": ("Graz", 0.11499999999999999, TIMES[0]),
        "g": ("Graz", 0.11499999999999999, TIMES[0]),
    },
    {"b": None, "e": None, "f": ("Oulu", 4.0, TIMES[2])},
    {"a": None, "h": ("Graz", 0.5, TIMES[1])},
]
"""The changes of each round. Round 0 also deletes `d`, which leaves an empty group."""


@dataclass
class Repair:
    n: int
    shop: str
    machine: UUID
    wait: timedelta
    cost: Decimal


def create_sources(cluster: Cluster) -> None:
    for topic in TOPICS:
        policy = "compact,delete" if topic in ("stock", "shops") else "delete"
        cluster.create_topic(topic, partitions=2, cleanup_policy=policy)
    for statement in SOURCES.split(";")[:-1]:
        cluster.sql(statement)


def send_round(cluster: Cluster, number: int) -> None:
    """Write the input of one round. Each group of a stream gets rows in round 0, and all but one also later."""
    time_ms = START_MS + 60_000 * (number + 1)
    with cluster.producer() as producer:

        def send(topic: str, key: str, row: dict[str, object] | None, time_ms: int = time_ms) -> None:
            value = None if row is None else json.dumps(row).encode()
            producer.send(topic, value, key=key.encode(), timestamp=time_ms)

        for shop, city in () if number else (("Oulu", "north"), ("Graz", "south")):
            send("shops", shop, {"city": city}, START_MS)
        sales = [("Oulu", 7.5, -0.0), ("Graz", None, 1.5), ("Oulu", 10, 2.5)][: 2 if number else 3]
        for at, (shop, price, weight) in enumerate(sales):
            row = {"shop": shop, "price": price, "weight": weight, "due": f"2026-02-0{at + 1}"}
            send("sales", f"s{at}", row | {"at": TIMES[at] + "+02:00"})
            send("tagged", f'"t{at}"', {"n": 1})
            send("timed", shop, {"shop": shop, "rowtime": 1000})
            row = {"key": "field", "shop": shop, "day": row["due"], "amount": at + 0.5}
            send("loose", f"k{at}", row | {"anything": (1.5, "text", 2.5)[at]})
        send("refunds", f"r{number}", {"shop": "Oulu", "amount": 7.5})
        send("kept", "k", {"shop": "Oulu", "weight": 0.11499999999999999})
        for key, item in [*STOCK[number].items(), ("d", None)]:
            names = ("shop", "weight", "seen", "at")
            send("stock", key, item and dict(zip(names, (*item, item[2]), strict=True)))
    if hasattr(cluster, "declare_topic"):
        repairs = cluster.declare_topic("repairs", key=str, value=Repair, partitions=2)
        machines = cluster.declare_topic("machines", key=UUID, value=Repair, partitions=2, table=True)
        for at, seconds in enumerate([(3, 9), (500, 40), (20, 5)][number]):
            repair = Repair(2 * number + at, "Oulu", MACHINES[at], timedelta(seconds=seconds), Decimal(9))
            machines.write(repair, repair.machine, timestamp=time_ms - 1)
            repairs.write(repair, f"r{at}", timestamp=time_ms)


def register_function(cluster: Cluster, failing: list[bool]) -> None:
    @cluster.sql.function(returns="BIGINT")
    def admitted(n):
        if failing:
            raise ValueError("not yet")
        return n


def start_query_rules() -> None:
    """Create the queries that the release supports, process round 0, and write round 1."""
    failing: list[bool] = []
    with open_after(0) as cluster:
        register_function(cluster, failing)
        create_sources(cluster)
        send_round(cluster, 0)
        for result, query in (QUERIES | INTERRUPTED).items():
            with suppress(StreamlogError):
                cluster.sql(f"CREATE {result} AS {query}")
        cluster.sql.run(stop_at_end=True)
        for topic in {*TOPICS, "repairs"}.intersection(cluster.topics) - {"kept"}:
            for partition in cluster.topic(topic):
                partition.delete_records(partition.high_watermark)
    failing.append(True)
    with open_after(0) as cluster:
        register_function(cluster, failing)
        send_round(cluster, 1)
        for result in INTERRUPTED:
            with suppress(StreamlogError):
                list(cluster.sql(f"SELECT * FROM {result.split()[1]}"))
