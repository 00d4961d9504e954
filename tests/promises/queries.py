"""Persistent queries with joins, subqueries and DECIMAL that one release starts and later releases resume.

The input comes in rounds. A release processes round 0 and leaves round 1 waiting. Each round refers to rows of the
round before it, so the results are right only if the stored state is found and understood.
"""

import json
from datetime import date, timedelta
from decimal import Decimal
from typing import Any, NamedTuple

from streamlog import Cluster
from tests.promises.archives import START_MS, open_after

SOURCES = """
CREATE STREAM orders (id STRING KEY, product STRING, price DECIMAL(8, 2), quantity INT, due DATE);
CREATE STREAM payments (id STRING KEY, order_id STRING, amount DECIMAL(8, 2));
CREATE TABLE products (id STRING PRIMARY KEY, title STRING);
CREATE TABLE accounts (id STRING PRIMARY KEY, city STRING, balance DECIMAL(10, 2), score DOUBLE);
CREATE TABLE limits (id STRING PRIMARY KEY, credit DECIMAL(10, 2));
CREATE TABLE cities (name STRING PRIMARY KEY, country STRING);
CREATE TABLE sensors (id STRING PRIMARY KEY, room STRING, reading DOUBLE);
"""
SIMPLE = {
    "STREAM titled": "SELECT o.id, p.title FROM orders o JOIN products p ON o.product = p.id",
    "STREAM paid": """SELECT o.id, o.price, p.amount
        FROM orders o JOIN payments p WITHIN 1 HOUR ON o.id = p.order_id""",
    "TABLE available": """SELECT a.id, a.balance + l.credit AS total
        FROM accounts a JOIN limits l ON a.id = l.id""",
    "TABLE located": "SELECT a.id, c.country FROM accounts a JOIN cities c ON a.city = c.name",
    "TABLE revenue": """SELECT product, SUM(price * quantity) AS total, MAX(price) AS highest
        FROM orders GROUP BY product""",
    "TABLE by_price": "SELECT price, COUNT(*) AS n FROM orders GROUP BY price",
    "TABLE by_date": "SELECT due, COUNT(*) AS n FROM orders GROUP BY due",
    "TABLE deposits": "SELECT city, SUM(balance) AS total, SUM(score) AS score FROM accounts GROUP BY city",
}
NESTED = {
    "TABLE sizes": """SELECT n, COUNT(*) AS prices
        FROM (SELECT price, COUNT(*) AS n FROM orders GROUP BY price) GROUP BY n""",
    "TABLE leaders": """WITH totals AS (SELECT product, SUM(price * quantity) AS total FROM orders GROUP BY product)
        SELECT * FROM (SELECT *, ROW_NUMBER() OVER (ORDER BY total DESC) AS place FROM totals) WHERE place <= 2""",
    "TABLE matched": "SELECT o.id, p.id AS payment FROM orders o JOIN payments p ON o.price = p.amount",
    "TABLE unpaid": """SELECT o.id FROM orders o LEFT JOIN payments p ON o.id = p.order_id
        WHERE p.order_id IS NULL""",
    "TABLE settled": "SELECT id, price FROM orders WHERE id IN (SELECT order_id FROM payments)",
    "TABLE richest": "SELECT id, balance FROM accounts WHERE balance = (SELECT MAX(balance) FROM accounts)",
    "TABLE offers": "SELECT DISTINCT product, price FROM orders",
    "TABLE running": """SELECT id, SUM(score) OVER (PARTITION BY city ORDER BY id ROWS 1 PRECEDING) AS score
        FROM accounts""",
    "TABLE alarms": "SELECT room, COUNT(*) AS n FROM sensors WHERE reading > 1 GROUP BY room",
}
"""Queries that the first release cannot run."""
ORDERS_PER_ROUND = 7
CITIES = ("Oulu", "Graz", "Lyon")


class Order(NamedTuple):
    id: str
    product: str
    price: Decimal
    quantity: int
    due: date


class Payment(NamedTuple):
    id: str
    order_id: str
    amount: Decimal


class Account(NamedTuple):
    id: str
    city: str
    balance: Decimal
    score: float


def order(number: int) -> Order:
    price = Decimal("0.10") + Decimal("2.45") * (number * number % 5)
    due = date(2026, 2, 1) + timedelta(number % 4)
    return Order(f"o{number}", f"p{number % 3}", price, 1 + number % 4, due)


def orders(round_number: int) -> list[Order]:
    first = round_number * ORDERS_PER_ROUND
    return [order(number) for number in range(first, first + ORDERS_PER_ROUND)]


def payments(round_number: int) -> list[Payment]:
    """Return payments for one order each of the previous, this and the next round."""
    first = round_number * ORDERS_PER_ROUND
    paid = [order(number) for number in (first - 2, first + 1, first + ORDERS_PER_ROUND + 3) if number >= 0]
    return [Payment(f"for-{one.id}", one.id, one.price) for one in paid]


def accounts(round_number: int) -> dict[str, Account | None]:
    """Return changes that add accounts, move others to another city and, after round 0, delete one."""
    changes: dict[str, Account | None] = {}
    for number in range(6) if round_number == 0 else (round_number, 5 + round_number):
        balance = Decimal("10.01") * (1 + (number + 3 * round_number) % 7) + number
        city = CITIES[(number + round_number) % 3]
        changes[f"a{number}"] = Account(f"a{number}", city, balance, 0.25 * (number + round_number))
    if round_number:
        changes[f"a{2 + round_number}"] = None
    return changes


def limits(round_number: int) -> dict[str, Decimal]:
    numbers = (0, 1, 3, 6) if round_number == 0 else (4 + round_number % 2,)
    return {f"a{number}": Decimal("100.50") + number for number in numbers}


def countries(round_number: int) -> dict[str, str]:
    changed = CITIES if round_number == 0 else CITIES[round_number : round_number + 1]
    return {city: f"country {round_number} of {city}" for city in changed}


def send_round(cluster: Cluster, round_number: int) -> None:
    """Write the input of one round, a minute after that of the round before."""
    with cluster.producer() as producer:

        def send(topic: str, key: str, row: dict[str, Any] | None) -> None:
            fields = None if row is None else {name: row[name] for name in row if name != "id"}
            value = None if fields is None else json.dumps(fields, default=_as_json).encode()
            producer.send(topic, value, key=key.encode(), timestamp=START_MS + 60_000 * (round_number + 1))

        for one in orders(round_number):
            send("orders", one.id, one._asdict())
        for payment in payments(round_number):
            send("payments", payment.id, payment._asdict())
        for key, account in accounts(round_number).items():
            send("accounts", key, account and account._asdict())
        for key, credit in limits(round_number).items():
            send("limits", key, {"credit": credit})
        for city, country in countries(round_number).items():
            send("cities", city, {"country": country})
        # JSON has no infinity, so this row is stored with the name of its class.
        send("sensors", f"s{round_number}", {"room": "hall", "reading": "Infinity"})
        send("sensors", f"s{round_number - 1}", {"room": "hall", "reading": 0.5})


def _as_json(value: Decimal | date) -> float | str:
    return float(value) if isinstance(value, Decimal) else value.isoformat()


def start_queries(has_nested_queries: bool) -> None:
    """Create the queries and process round 0, then write round 1 while they do not run."""
    with open_after(0) as cluster:
        for topic in ("orders", "payments"):
            cluster.create_topic(topic, partitions=2)
        for topic in ("products", "accounts", "limits", "cities", "sensors"):
            cluster.create_topic(topic, partitions=2, cleanup_policy="compact")
        cluster.sql(SOURCES)
        with cluster.producer() as producer:
            for number in range(3):
                value = b'{"title": "product %d"}' % number
                producer.send("products", value, key=b"p%d" % number, timestamp=START_MS)
        send_round(cluster, 0)
        for result, query in {**SIMPLE, **(NESTED if has_nested_queries else {})}.items():
            cluster.sql(f"CREATE {result} AS {query}")
        cluster.sql.run(stop_at_end=True)
        for topic in ("orders", "payments"):  # A query that starts from scratch must not find its input.
            for partition in cluster.topic(topic):
                partition.delete_records(partition.high_watermark)
    with open_after(0) as cluster:
        send_round(cluster, 1)
