"""An application for recovery tests: a windowed count, a stream-stream join and a repartitioned word count.

This module also generates the input and the expected results, which must not depend on interruptions.

To run it as a script on a directory or URL, use `python three_programs.py DIRECTORY [to-end] [live]`. The
script prints `step` before each batch.
"""

import sys
from collections import Counter

import streamlog
from streamlog.streams import Streams, tumbling
from streamlog.streams.running.engine import Engine

INPUT = ("clicks", "orders", "payments", "lines")
PARTITIONS = 3
EVERY_MS = 100
WINDOW_MS, WITHIN_MS = 2_000, 1_000


def make_topics(cluster, replicas=1):
    for topic in INPUT:
        cluster.create_topic(
            topic, partitions=PARTITIONS, replication_factor=replicas, retention_ms=-1, exist_ok=True
        )


def fill(cluster, numbers):
    """Write one record per number to each input topic, in timestamp order."""
    with cluster.producer() as producer:
        for number in numbers:
            time_ms, key = number * EVERY_MS, b"%d" % (number % 7)
            producer.send("clicks", b"x", key=key, timestamp=time_ms)
            producer.send("orders", b"%d" % number, key=key, timestamp=time_ms)
            producer.send("payments", b"%d" % number, key=key, timestamp=time_ms + 7)
            producer.send("lines", b"w%d w%d all" % (number % 5, number % 11), key=key, timestamp=time_ms)


def expected(numbers):
    """Return the results of an uninterrupted run: windowed counts, joined pairs and word counts."""
    windows = Counter(f"{number % 7}@{number * EVERY_MS // WINDOW_MS * WINDOW_MS}" for number in numbers)
    pairs = {
        (order, payment)
        for order in numbers
        for payment in range(order - 7, order + 8, 7)
        if payment in numbers and abs(payment * EVERY_MS + 7 - order * EVERY_MS) <= WITHIN_MS
    }
    words = Counter(word for number in numbers for word in (f"w{number % 5}", f"w{number % 11}", "all"))
    return windows, sorted(pairs), words


def program(cluster, *, is_live=False, **options):
    """Build the application.

    Pass `is_live` if the input is written while it runs, because payments may then arrive long after orders.
    """
    app = Streams(cluster, "three", commit_records=40, **options)
    app.stream("clicks", key="str").group_by_key().window(tumbling(size_ms=WINDOW_MS)).count("windows").to(
        "windows"
    )
    orders, payments = app.stream("orders", value="str"), app.stream("payments", value="str")
    orders.join(payments, within=f"{WITHIN_MS}ms", grace="1h" if is_live else None, store="pairs").to("pairs")
    app.stream("lines", value="str").flat_map(str.split).group_by(str).count("words").to("words")
    return app


def found(cluster):
    """Return the actual results: the latest count for each key, and all pairs including duplicates."""

    def read(topic):
        if topic not in cluster.topics:
            return []
        with cluster.consumer(isolation_level="read_committed", stop_at_end=True) as reader:
            reader.assign([(topic, number) for number in range(len(cluster.topic(topic)))])
            reader.seek_to_beginning()
            return list(reader)

    from json import loads

    counts = [
        {record.key.decode(): int(record.value) for record in read(topic)} for topic in ("windows", "words")
    ]
    pairs = sorted(tuple(map(int, loads(record.value))) for record in read("pairs"))
    return counts[0], pairs, counts[1]


def main(path, to_end, is_live):
    with streamlog.connect(path, sync="off") as cluster:
        step = Engine.step

        def announce_step(engine, timeout):
            print("step", flush=True)
            return step(engine, timeout)

        Engine.step = announce_step
        program(cluster, is_live=is_live).run(stop_at_end=to_end)


if __name__ == "__main__":
    main(sys.argv[1], "to-end" in sys.argv[2:], "live" in sys.argv[2:])
