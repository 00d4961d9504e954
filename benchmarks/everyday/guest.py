"""The operations of a guest. They use only the public API, so that earlier versions can run them."""

import time
from collections.abc import Iterator
from contextlib import contextmanager
from multiprocessing.connection import Connection

import streamlog
from benchmarks.everyday import timing
from benchmarks.everyday.timing import VALUE

DIRECTORY = "data"
TRANSACTIONS = 300
SCRIPT = """import streamlog, sys
with streamlog.open(sys.argv[1], shared=True) as cluster:
    cluster.create_topic("t", partitions=4, exist_ok=True)
    with cluster.producer() as producer:
        producer.send("t", b"x")"""


def measure() -> dict[str, float]:
    with timing.process(_own), streamlog.open(DIRECTORY, shared=True) as cluster, _writer() as write:
        return {
            "write": timing.rate(write),
            "four": timing.rate_of_four(_writer),
            "event": _event(cluster),
            "job": _job(cluster),
            "transaction": _transaction(cluster),
            "script": timing.script_rate(SCRIPT, "alone"),
        }


def _own(pipe: Connection) -> None:
    with streamlog.open(DIRECTORY, shared=True) as cluster, cluster.producer() as producer:
        for topic in ("filler", "inputs", "results", "jobs"):
            cluster.create_topic(topic)
        for _ in range(200):  # syncing is slower while the journal grows
            producer.send("filler", bytes(40_000)).result()
        pipe.send(True)
        pipe.recv()


@contextmanager
def _writer() -> Iterator[timing.Operation]:
    with streamlog.open(DIRECTORY, shared=True) as cluster, cluster.producer() as producer:
        topic = cluster.topic("results")
        if hasattr(topic, "write"):
            yield lambda: topic.write(VALUE, key=b"key")
        else:
            yield lambda: producer.send("results", VALUE, key=b"key").result()


def _event(cluster: streamlog.Cluster) -> float:
    store = cluster.event_store("events", key="str", partitions=4)
    keys = [str(number) for number in range(timing.KEYS)]
    with cluster.producer(key_serializer="str") as producer:
        producer.send_many("events", [(key, VALUE) for key in keys for _ in range(timing.EVENTS_PER_KEY)])

    def change() -> None:
        key = keys.pop()
        store.append(key, [VALUE], expected=store.read(key).version)

    return timing.rate(change, len(keys))


def _work(pipe: Connection) -> None:
    with (
        streamlog.open(DIRECTORY, shared=True) as cluster,
        cluster.share_group("workers", ["jobs"]).consumer() as consumer,
    ):
        pipe.send(True)
        while (jobs := consumer.poll(0.1)) or not pipe.poll():
            if jobs:
                consumer.commit()
                pipe.send(True)


def _job(cluster: streamlog.Cluster) -> float:
    with timing.process(_work) as worker, cluster.producer() as producer:

        def run_job() -> None:
            producer.send("jobs", VALUE).result()
            worker.recv()

        return timing.rate(run_job)


def _transaction(cluster: streamlog.Cluster) -> float:
    with cluster.producer() as producer:
        producer.send_many("inputs", [(None, VALUE)] * (timing.WARM_UP_CALLS + TRANSACTIONS + 1))
    times = []

    def copy(record: streamlog.Record) -> bytes:
        times.append(time.perf_counter())
        return record.value

    group = cluster.consumer_group("copier", ["inputs"], max_poll_records=1)
    cluster.process(group, copy, to="results", stop_at_end=True)
    return TRANSACTIONS / (times[-1] - times[timing.WARM_UP_CALLS])
