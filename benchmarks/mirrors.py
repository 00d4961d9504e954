"""Throughput of `streamlog mirror` from a directory into another directory, and into Apache Kafka.

Estimate: each record is decoded into a full `Record` and encoded again, which takes a few microseconds in
Python. A transaction holds thousands of records, so the cost of its commit is negligible.
"""

import time
from functools import partial

from benchmarks import common, stores
from benchmarks.harness import Bench, Cell, Contestant, Metrics
from benchmarks.kafka_brokers import kafka_brokers
from benchmarks.payload import KEY_BYTES, pairs

PARTITIONS = 4
WARM_UP_TOPIC = "warm"
"""The topic that is mirrored first as a warm-up, because Kafka's first transaction takes seconds."""
ONE_BROKER = {"transaction.state.log.replication.factor": 1, "transaction.state.log.min.isr": 1}


def mirrored(cell: Cell, value_bytes: int, *, into_kafka: bool) -> Metrics:
    """Mirror a topic with four partitions, timed from the call until the last transaction has committed."""
    items = pairs(cell.scaled(500_000 if value_bytes < 1_000 else 200_000), value_bytes)
    with common.open_cluster(cell) as source:
        for topic, records in ((WARM_UP_TOPIC, items[:20_000]), (common.TOPIC, items)):
            source.create_topic(topic, partitions=PARTITIONS)
            common.fill(source, records, topic)
        if not into_kafka:
            with common.library().open(cell.directory / "copy", sync=cell.sync) as target:
                return _measure_mirror(source, target, len(items), value_bytes)
        with (
            kafka_brokers(cell.directory, 1, {**ONE_BROKER, **stores.KAFKA_OPTIONS[cell.sync]}) as bootstrap,
            common.library().connect(f"kafka://{bootstrap}") as target,
        ):
            return _measure_mirror(source, target, len(items), value_bytes)


def _measure_mirror(source: object, target: object, count: int, value_bytes: int) -> Metrics:
    common.library().mirror(source, target, WARM_UP_TOPIC)
    started, cpu_started = time.perf_counter(), time.process_time()
    report = common.library().mirror(source, target, common.TOPIC)
    seconds = time.perf_counter() - started
    assert report.records == count
    return {
        "records_per_s": count / seconds,
        "megabytes_per_s": count * (KEY_BYTES + value_bytes) / seconds / 1e6,
        "processor_us": (time.process_time() - cpu_started) / count * 1e6,
    }


BENCHES = [
    Bench(
        f"mirror, values of {value_bytes} bytes",
        "mirror",
        [
            Contestant("into a directory", partial(mirrored, value_bytes=value_bytes, into_kafka=False)),
            Contestant(
                "into Apache Kafka", partial(mirrored, value_bytes=value_bytes, into_kafka=True), stores.KAFKA
            ),
        ],
        sync="normal",
    )
    for value_bytes in (100, 1_000)
]
