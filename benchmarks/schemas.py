"""Measure the schema registry and its serdes next to Confluent's Python serializers and bare fastavro.

    python -m benchmarks.schemas [--records N] [--repeats N]

Both sets of serializers use the same embedded registry and the same records. Each repeat runs every contestant
once, and a ratio is the median over the repeats. Times are CPU time, except for the fixture.
The exit code is 1 if a target is missed. This needs `confluent-kafka[avro]` and the `schemas` extra.
"""

import argparse
import gc
import json
import os
import sys
import tempfile
import time
from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from io import BytesIO
from statistics import median
from typing import Any, Final

import fastavro
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.serialization import MessageField, SerializationContext

import streamlog
from streamlog import serde
from streamlog.schemas.state import guid_of
from streamlog.testing.fixtures import served_registry

TYPES = {"id": "long", "customer": "string", "city": "string", "total": "double", "note": ["null", "string"]}
SCHEMA = {
    "type": "record",
    "name": "Order",
    "fields": [{"name": name, "type": type} for name, type in TYPES.items()],
}
SYNC: Final = "off"
"""The mode of every cluster here. Both sets of serializers use the same cluster."""
VERSIONS = 10_000
QUERY = "SELECT city, COUNT(*), SUM(total), MAX(id) FROM orders GROUP BY city"


@dataclass
class Order:
    id: int
    customer: str
    city: str
    total: float
    note: str | None


def orders(count: int) -> list[dict[str, Any]]:
    """Return the records of the workload."""
    return [
        {
            "id": n,
            "customer": f"customer-{n % 997}",
            "city": f"city-{n % 31}",
            "total": n / 4,
            "note": "gift" if n % 3 else None,
        }
        for n in range(count)
    ]


def seconds(run: Callable[[], object], clock: Callable[[], float] = time.process_time) -> float:
    """Return the time that a call takes."""
    gc.collect()  # otherwise a contestant pays for the garbage of the previous one
    began = clock()
    run()
    return clock() - began


def contestants(cluster: streamlog.Cluster, count: int) -> dict[str, Callable[[], object]]:
    """Fill the topic `orders`, and return functions that each process all its records."""
    values = orders(count)
    instances = [Order(**value) for value in values]
    client = SchemaRegistryClient({"url": cluster.schemas.listen(port=0, insecure=True).url})
    context = SerializationContext("orders", MessageField.VALUE, [])
    write, read = AvroSerializer(client, json.dumps(SCHEMA)), AvroDeserializer(client)
    write_instance = AvroSerializer(client, json.dumps(SCHEMA), lambda order, _: vars(order))
    read_instance = AvroDeserializer(client, from_dict=lambda value, _: Order(**value))
    plain, typed = (serde.avro(schema).bind(cluster, "orders") for schema in (SCHEMA, Order))
    data = [write(value, context) for value in values]
    assert data == list(map(plain.serialize, values)) and values == list(map(plain.deserialize, data))
    assert list(map(typed.deserialize, map(typed.serialize, instances))) == instances
    cluster.create_topic("orders")
    with cluster.producer() as producer:
        producer.send_columns("orders", data)
    assert sum(row[1] for row in cluster.sql(QUERY)) == count
    bodies, parsed = [one[5:] for one in data], fastavro.parse_schema(SCHEMA)
    return {
        "Confluent reads": lambda: [read(one, context) for one in data],
        "streamlog reads dicts": lambda: [plain.deserialize(one) for one in data],
        "Confluent reads dataclasses": lambda: [read_instance(one, context) for one in data],
        "streamlog reads dataclasses": lambda: [typed.deserialize(one) for one in data],
        "Confluent writes": lambda: [write(value, context) for value in values],
        "streamlog validates and writes dicts": lambda: [plain.serialize(value) for value in values],
        "Confluent writes dataclasses": lambda: [write_instance(value, context) for value in instances],
        "streamlog validates and writes dataclasses": lambda: [typed.serialize(value) for value in instances],
        "fastavro reads": lambda: [fastavro.schemaless_reader(BytesIO(body), parsed) for body in bodies],
        "SQL aggregates": lambda: list(cluster.sql(QUERY)),
    }


RATIOS = (
    ("streamlog reads dicts", "Confluent reads", 3.0),
    ("streamlog reads dataclasses", "Confluent reads dataclasses", None),
    ("streamlog validates and writes dicts", "Confluent writes", 1.2),
    ("streamlog validates and writes dataclasses", "Confluent writes dataclasses", None),
    ("SQL aggregates", "fastavro reads", 0.6),
)
"""A contestant, its peer, and the lowest ratio of their speeds that is acceptable."""


def fixture_seconds() -> float:
    """Return the time that `schema_registry_url` adds to a test."""

    def start_and_stop(cluster: streamlog.Cluster) -> None:
        with served_registry(cluster, is_on_kafka=False):
            pass

    with streamlog.open(":memory:", sync=SYNC) as cluster:
        return seconds(partial(start_and_stop, cluster), time.perf_counter)


def loading_seconds(repeats: int) -> float:
    """Return the time from opening a directory with many versions to the first result.

    Each version is written in a transaction of its own, as a registration writes it.
    """
    with tempfile.TemporaryDirectory() as path:
        with streamlog.open(path, sync=SYNC) as cluster:
            cluster.create_topic("_schemas", cleanup_policy="compact")
            with cluster.producer(
                transactional_id="fill", key_serializer="json", value_serializer="json"
            ) as producer:
                for number in range(VERSIONS):
                    place = {"subject": f"topic{number // 10}-value", "version": number % 10 + 1}
                    text = json.dumps({**SCHEMA, "doc": str(number)})
                    value = {
                        **place,
                        "id": number + 1,
                        "guid": guid_of(text, ()),
                        "schema": text,
                        "deleted": False,
                    }
                    with producer.transaction():
                        producer.send("_schemas", value, {"keytype": "SCHEMA", **place, "magic": 1})

        def load() -> None:
            with streamlog.open(path, sync=SYNC) as cluster:
                assert cluster.schemas.by_id(VERSIONS).id == VERSIONS

        return median(seconds(load) for _ in range(repeats))


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__.partition("\n")[0])
    parser.add_argument("--records", type=int, default=20_000)
    parser.add_argument("--repeats", type=int, default=5)
    arguments = parser.parse_args()
    os.environ["NO_PROXY"] = os.environ["no_proxy"] = "127.0.0.1"
    with streamlog.open(":memory:", sync=SYNC) as cluster:
        runs = contestants(cluster, arguments.records)
        times = [{name: seconds(run) for name, run in runs.items()} for _ in range(arguments.repeats)]
    verdicts = []
    for name in runs:
        print(f"{name:44} {arguments.records / median(one[name] for one in times):>10,.0f} records/s")
    print()
    for name, peer, target in RATIOS:
        ratio = median(one[peer] / one[name] for one in times)
        verdicts.append(target is None or ratio >= target)
        print(f"{name:44} {ratio:5.2f} x {peer}" + (f" (target {target})" if target else ""))
    for name, taken, target in (
        ("the fixture starts and stops", median(fixture_seconds() for _ in range(21)), 0.02),
        (f"{VERSIONS:,} versions load", loading_seconds(arguments.repeats), 1.0),
    ):
        verdicts.append(taken < target)
        print(f"{name:44} {1000 * taken:5.1f} ms (target {1000 * target:.0f})")
    return 0 if all(verdicts) else 1


if __name__ == "__main__":
    sys.exit(main())
