"""Each kind of join over the topics `orders` and `customers`, for tests with different partitioners."""

import json

from streamlog import Streams, TopicPartition, col

PARTITIONS = 3
NUMBERS = range(40)


def by_last_digit(topic, key, value, partitions):
    """A custom partitioner."""
    return key[-1] % partitions


def pair(order, customer):
    return [order["n"], customer["n"]]


def count_pair(count, customer):
    return [customer["n"], customer["n"]]


def _stream(app, topic):
    return app.stream(topic, key="str", value="json")


def _table(app, topic):
    return app.table(topic, key="str", value="json")


DIRECT = {
    "stream-table": lambda app, orders, customers: _stream(app, orders).join(_table(app, customers), pair),
    "stream-stream": lambda app, orders, customers: _stream(app, orders).join(
        _stream(app, customers), pair, within="1h", grace="1h"
    ),
    "table-table": lambda app, orders, customers: _table(app, orders).join(_table(app, customers), pair),
}
REPARTITIONED = {
    "rekeyed stream-table": lambda app, orders, customers: (
        _stream(app, orders).rekey(col.customer).join(_table(app, customers), pair)
    ),
    "rekeyed stream-stream": lambda app, orders, customers: (
        _stream(app, orders).rekey(col.customer).join(_stream(app, customers), pair, within="1h", grace="1h")
    ),
    "aggregate-table": lambda app, orders, customers: (
        _stream(app, orders).group_by(col.customer).count("n").join(_table(app, customers), count_pair)
    ),
    "foreign key": lambda app, orders, customers: _table(app, orders).join(
        _table(app, customers), pair, on=col.customer
    ),
}
JOINS = DIRECT | REPARTITIONED


class Shop:
    """The topics of one join. Order n belongs to customer n, so the join has to find each pair [n, n]."""

    def __init__(self, cluster, join, prefix=""):
        self.cluster, self.join, self.prefix = cluster, join, prefix
        for topic in ("orders", "customers"):
            cluster.create_topic(prefix + topic, PARTITIONS, cleanup_policy="compact")

    def app(self, cluster=None, **options):
        app = Streams(cluster or self.cluster, f"{self.prefix}app", **options)
        JOINS[self.join](app, f"{self.prefix}orders", f"{self.prefix}customers").to(f"{self.prefix}pairs")
        return app

    def write_customers(self, partitioner, numbers=NUMBERS):
        self._write("customers", partitioner, numbers, "c", 1_000_000)

    def write_orders(self, partitioner, numbers=NUMBERS):
        self._write("orders", partitioner, numbers, "c" if self.join in DIRECT else "o", 1_001_000)

    def write(self, orders, customers, numbers=NUMBERS):
        self.write_customers(customers, numbers)
        self.write_orders(orders, numbers)

    def _write(self, topic, partitioner, numbers, letter, begin_ms):
        with self.cluster.producer(
            partitioner=partitioner, key_serializer="str", value_serializer="json"
        ) as producer:
            for n in numbers:
                value = {"n": n, "customer": f"c{n}"}
                producer.send(self.prefix + topic, value, key=f"{letter}{n}", timestamp=begin_ms + n)

    def matched(self):
        """Return the numbers of the orders that were joined with their customer."""
        with self.cluster.consumer(isolation_level="read_committed", stop_at_end=True) as reader:
            reader.assign([TopicPartition(f"{self.prefix}pairs", number) for number in range(PARTITIONS)])
            reader.seek_to_beginning()
            pairs = [json.loads(record.value) for record in reader if record.value is not None]
        return sorted({order for order, customer in pairs if order == customer})

    def repartitioned_inputs(self):
        return [topic for topic in self.cluster.topics if topic.endswith("-input-repartition")]
