"""A topic of orders, some of which fail in a group and are resent."""

import json

from streamlog import connectors

IDS = list(range(40))
FAILING = [3, 4, 17, 38]


def send_orders(cluster, headers=(), **options):
    """Write the first half of the orders in batches, and the others one by one."""
    cluster.create_topic("orders", partitions=2, **options)
    with cluster.producer(linger_ms=1000) as producer:
        for number in IDS:
            value = json.dumps({"id": number}).encode()
            producer.send("orders", value, key=b"%d" % number, partition=number % 2, headers=headers)
            if number >= 20:
                producer.flush()


def fail_and_resend(cluster, group_id="billing"):
    def handle(order):
        if json.loads(order.value)["id"] in FAILING:
            raise ValueError("no currency")

    group = cluster.consumer_group(group_id, ["orders"])
    group.run(handle, dead_letters=f"{group_id}.dead", stop_at_end=True)
    assert connectors.resend(cluster, f"{group_id}.dead").topics == {"orders": len(FAILING)}
