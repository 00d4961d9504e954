"""Helpers for mirror tests: filling a source, reading a topic and repeatedly killing a mirror."""

import os
import random
import subprocess
import sys
import time
from pathlib import Path

import streamlog
from streamlog import Cluster, Record, TopicPartition
from streamlog.errors import StreamlogError
from tests.support.waiting import until

ROOT = Path(__file__).resolve().parents[2]
READING = {"isolation_level": "read_committed", "stop_at_end": True}
PROGRAM = """if True:
    import sys
    import streamlog
    from streamlog.connectors.mirror import mirror_run as mirror
    mirror.RECORDS_MAX = 100
    streamlog.mirror(sys.argv[1], sys.argv[2], [sys.argv[3]])
"""
SEED = 20_382


def fill(cluster: Cluster, name: str, count: int = 300, partitions: int = 3) -> None:
    """Write varied records in committed, aborted and no transactions, so that the offsets have gaps."""
    chance = random.Random(count)
    if name not in cluster.topics:
        cluster.create_topic(name, partitions=partitions, config={"retention.ms": -1})  # old timestamps
    with cluster.producer() as plain, cluster.producer(transactional_id=f"fill-{name}") as transactional:
        sent = 0
        while sent < count:
            few = [record(name, number, partitions) for number in range(sent, sent + chance.randint(1, 20))]
            if chance.random() < 0.3:
                plain.send_many(name, few)
                plain.flush()
            else:
                transaction = transactional.transaction()
                with transaction:
                    transactional.send_many(name, few)
                    if chance.random() < 0.3:
                        transactional.flush()  # An abort discards the records that are still unsent.
                        transaction.abort()
                        continue
            sent += len(few)
    await_markers(cluster, name)


def record(topic: str, number: int, partitions: int) -> Record:
    key = None if number % 7 == 0 else b"%d" % (number % 11)
    value = None if number % 13 == 0 else b"%d" % number
    headers = (("number", b"%d" % number), ("none", None), ("number", b"")) if number % 3 == 0 else ()
    return Record(topic, number % partitions, -1, 1_700_000_000_000 + number * 10, key, value, headers)


def await_markers(cluster: Cluster, name: str) -> None:
    """Wait for the transaction markers, which Kafka writes only after responding to the commit."""
    places = [TopicPartition(name, number) for number in range(len(cluster.topic(name)))]
    with cluster.consumer(**READING) as consumer:
        topic = cluster.topic(name)
        until(
            lambda: (
                consumer.end_offsets(places)
                == {place: topic[place.partition].high_watermark for place in places}
            ),
            "a transaction is open",
        )


def contents(cluster: Cluster, name: str) -> list[list[tuple[object, ...]]]:
    """Return the committed records of each partition, without their offsets."""
    await_markers(cluster, name)
    parts: list[list[tuple[object, ...]]] = [[] for _ in cluster.topic(name)]
    with cluster.consumer(**READING) as consumer:
        consumer.assign([TopicPartition(name, number) for number in range(len(parts))])
        for one in consumer:
            parts[one.partition].append((one.timestamp, one.key, one.value, one.headers))
    return parts


def killed_again_and_again(
    source: str, target: str, watched: Cluster, name: str, count: int, kills: int
) -> int:
    """Mirror a topic with SIGKILL at random times, and then to the end.

    Return the number of kills that hit a running mirror.
    """
    chance = random.Random(SEED)
    struck = 0
    for number in range(kills):
        before = written(watched, name)
        worker = subprocess.Popen(
            [sys.executable, "-c", PROGRAM, source, target, name],
            cwd=ROOT,
            env=dict(os.environ, PYTHONPATH=str(ROOT)),
        )
        enough = before + chance.randint(0, count // kills)
        while worker.poll() is None and written(watched, name) <= enough:
            time.sleep(0.001)
        time.sleep(chance.random() * 0.02)  # anywhere in a transaction
        worker.kill()
        struck += worker.wait() < 0
        assert worker.returncode in (0, -9), f"round {number}: the mirror failed"
    streamlog.mirror(source, target, [name])
    return struck


def written(cluster: Cluster, name: str) -> int:
    if name not in cluster.topics:
        return 0
    try:
        return sum(partition.log_end_offset for partition in cluster.topic(name))
    except StreamlogError as error:
        assert error.retriable, error  # the mirror is still creating the topic
        return 0
