"""A Streams application and queries whose keys are UUIDs, which one release starts and later releases resume.

A UUID can be encoded as plain text or as a JSON string. A release that chose the other encoding would start a
second total for each customer.
"""

from dataclasses import dataclass
from uuid import UUID

from streamlog import Cluster, Streams, col, serde, sum_
from tests.promises.archives import open_after

CUSTOMERS = [UUID(f"{digit * 8}-0000-4000-8000-00000000abcd") for digit in "12ab"]
STATEMENTS = """
CREATE TABLE by_key AS SELECT key, SUM(cents) AS total FROM purchases GROUP BY key;
CREATE TABLE by_field AS SELECT customer, SUM(cents) AS total FROM purchases GROUP BY customer;
"""


@dataclass
class Purchase:
    customer: UUID
    cents: int


def send_round(cluster: Cluster) -> None:
    """Send a purchase of 1 cent for the first customer, 2 cents for the second, and so on."""
    with cluster.producer(key_serializer=serde.json(UUID), value_serializer=serde.json(Purchase)) as producer:
        for cents, customer in enumerate(CUSTOMERS, 1):
            producer.send("purchases", Purchase(customer, cents), key=customer)


def run_application(cluster: Cluster) -> Streams:
    app = Streams(cluster, "loyalty")
    purchases = app.stream("purchases", key=UUID, value=Purchase)
    for name, grouped in {
        "per-key": purchases.group_by_key(),
        "per-column": purchases.group_by(col.customer),
        "per-function": purchases.group_by(lambda purchase: purchase.customer),
    }.items():
        grouped.aggregate(name, total=sum_(col.cents)).to(name)
    app.run(stop_at_end=True)
    return app


def start_uuid_keys() -> None:
    """Process one round, and leave a second one waiting."""
    with open_after(0) as cluster:
        cluster.create_topic("purchases", partitions=3)
        send_round(cluster)
        run_application(cluster)
        cluster.sql(STATEMENTS)
        for name in ("by_key", "by_field"):
            assert len(list(cluster.sql(f"SELECT * FROM {name}"))) == len(CUSTOMERS)
    with open_after(1) as cluster:
        send_round(cluster)
