"""Tables with `index=True`, which one release writes and later releases search.

A release that gave a key another slot in the index would not find its row.
"""

from uuid import UUID

from streamlog import Cluster, Topic
from tests.promises.archives import open_after

KEYS = {
    str: [f"customer-{number}" for number in range(20)],
    bytes: [bytes([number, 255]) for number in range(20)],
    int: [7**number - 50 for number in range(20)],
    UUID: [UUID(int=11**number) for number in range(20)],
}


def declare(cluster: Cluster, key_type: type) -> Topic:
    name = f"by-{key_type.__name__}"
    return cluster.declare_topic(name, key=key_type, value=int, table=True, partitions=3, index=True)


def start_indexed_topics() -> None:
    """Give each key the values 1 and 2, and then delete the first key."""
    with open_after(0) as cluster:
        for key_type, keys in KEYS.items():
            table = declare(cluster, key_type)
            with cluster.producer() as producer:
                producer.send_many(table, [(key, 1) for key in keys])
            for key in keys:
                table.write(2, key=key)
            table.write(None, key=keys[0])
