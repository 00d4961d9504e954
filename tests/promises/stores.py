"""An application and a query with every kind of store whose stored form has changed.

a4b9e957 wrote a key's sessions as one list, a changelog record for each record of a join, decimals and dates as
strings, distinct counts as lists, subscriptions without a timestamp, and no manifest. 6771d1de wrote the expiry of a
late record's `distinct` entry in whitespace.
"""

from dataclasses import dataclass
from datetime import date
from decimal import Decimal

from streamlog import Cluster, Streams
from streamlog.streams import average, col, count, max_, session, sliding, sum_, tumbling
from tests.promises.archives import START_MS, open_after

WITHOUT_DISTINCT = ("a4b9e957",)
STATEMENTS = """
CREATE STREAM sales (id STRING KEY, shop STRING, item STRING) WITH (KAFKA_TOPIC='sales', VALUE_FORMAT='JSON');
CREATE TABLE items AS SELECT shop, COUNT_DISTINCT(item) AS n, COUNT_DISTINCT(id) AS buyers FROM sales GROUP BY shop;
CREATE TABLE days AS SELECT shop, COUNT_DISTINCT(item) AS n FROM sales WINDOW TUMBLING (SIZE 1 DAY) GROUP BY shop;
"""
SALES = [
    [("ann", 0, "tea"), ("ann", 50, "jam"), ("bob", 40, "tea"), ("eve", 45, "ham"), ("ann", 5, "late")],
    [("ann", 25, "tea"), ("bob", 70, "egg"), ("ann", 6, "late")],
    [("ann", 9_000, "ham"), ("bob", 9_000, "tea"), ("eve", 9_000, "egg")],
]
"""For each round, the buyer, second and item of each sale."""
PAYMENTS = [[("ann", 1)], [("bob", 42)], [("ann", 9_001), ("bob", 9_001), ("eve", 9_001)]]
SHOPS = [{"ann": "Ann's", "bob": "Bob's"}, {"ann": "Ann & Co"}, {"bob": "Bob & Co"}]
STORES = ("total", "mean", "mixed", "hours", "sessions", "recent")
OUTPUTS = ("closed", "paid", "owners", "firsts")


@dataclass
class Sale:
    shop: str
    item: str
    price: Decimal
    day: date


def program(cluster: Cluster, has_distinct: bool) -> Streams:
    app = Streams(cluster, "till")
    sales = app.stream("sales", key="str", value=Sale)
    by_buyer = sales.group_by_key()
    sales.group_by(col.shop).aggregate("total", sum_(col.price))
    by_buyer.aggregate("mean", average(col.price))
    by_buyer.aggregate("mixed", n=count(), total=sum_(col.price), item=max_(col.item), day=max_(col.day))
    by_buyer.window(tumbling("1d")).aggregate("hours", sum_(col.price))
    sessions = by_buyer.window(session("30s", grace="10m")).aggregate("sessions", sum_(col.price))
    sessions.emit("final").to("closed")
    by_buyer.window(sliding("30s", grace="10m")).count("recent")
    items = sales.map(col.item, value="str")
    payments = app.stream("payments", key="str", value="str")
    items.left_join(payments, within="10s", grace="10m", store="waiting").to("paid")
    shops = app.table("shops", key="str", value="str")
    app.table("buyers", key="str", value="json").join(shops, on=col.shop).to("owners")
    if has_distinct:
        items.distinct(within="20s", store="seen").to("firsts")
    return app


def send_round(cluster: Cluster, number: int) -> None:
    if number == 0:
        for topic in ("sales", "payments", "shops", "buyers"):
            policy = "compact" if topic in ("shops", "buyers") else "delete"
            cluster.create_topic(topic, partitions=2, cleanup_policy=policy)
    with cluster.producer(key_serializer="str") as producer:
        for buyer, second, item in SALES[number]:
            sale = (
                f'{{"shop": "{buyer[0]}", "item": "{item}", "price": "1.10", "day": "2026-01-0{number + 1}"}}'
            )
            producer.send("sales", sale.encode(), key=buyer, timestamp=START_MS + 1000 * second)
        for buyer, second in PAYMENTS[number]:
            producer.send("payments", b"cash", key=buyer, timestamp=START_MS + 1000 * second)
        for owner, name in SHOPS[number].items():
            producer.send("shops", name.encode(), key=owner, timestamp=START_MS + 2 * number)
        for buyer, shop in [("eve", "ann"), ("joe", "bob")] if number == 0 else ():
            producer.send("buyers", b'{"shop": "%b"}' % shop.encode(), key=buyer, timestamp=START_MS + 1)


def run_round(cluster: Cluster, number: int, has_distinct: bool) -> Streams:
    send_round(cluster, number)
    if number == 0:
        cluster.sql(STATEMENTS)
    app = program(cluster, has_distinct)
    app.run(stop_at_end=True)
    return app


def counts(cluster: Cluster) -> list[list[tuple]]:
    """Return the rows of the queries, once they have processed their input."""
    selects = ("SELECT shop, n, buyers FROM items", "SELECT shop, n FROM days")
    return [sorted(map(tuple, cluster.sql(select))) for select in selects]


def start_stores(has_distinct: bool) -> None:
    with open_after(3) as cluster:
        run_round(cluster, 0, has_distinct)
        counts(cluster)
