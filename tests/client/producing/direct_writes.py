"""Records and counters for the tests of direct writes."""

import random

from streamlog.errors import StreamlogError


def records(cluster):
    found = [record for part in cluster.topic("t").partitions for record in part.read(0, 100_000)]
    return [(r.partition, r.offset, r.timestamp, r.key, r.value, r.headers) for r in found]


def metadata_of(future):
    """Return the record's metadata, or the type of the error that prevented the write."""
    try:
        return future.result()
    except StreamlogError as error:
        return type(error)


def send_all(cluster, seed):
    """Send single records, lists, columns, headers and large records, in an order set by the seed."""
    rng = random.Random(seed)
    results = []
    with cluster.producer(linger_ms=rng.choice([0, 30_000]), batch_size=2_000) as producer:
        for number in range(150):
            key = rng.choice([None, b"", b"k%d" % rng.randrange(9)])
            value = rng.choice([None, b"", b"v" * rng.randrange(300), b"large" * 400])
            options = {"partition": 0 if key is None else None, "timestamp": 1_000 + rng.randrange(50)}
            kind = rng.randrange(5)
            if kind == 0:
                values, keys = [value] * rng.randrange(1, 40), [b"k%d" % rng.randrange(9)]
                sent = producer.send_columns("t", values, keys * len(values), timestamps=number)
                results += [metadata_of(future) for future in sent]
            elif kind == 1:
                results.append(
                    metadata_of(producer.send("t", value, key, [("h", b"%d" % number)], **options))
                )
            elif kind == 2:
                waiting = [producer.send("t", value, key, **options) for _ in range(rng.randrange(1, 5))]
                results += [metadata_of(future) for future in waiting]
            else:
                results.append(metadata_of(producer.send("t", value, key, **options)))
    return results


def counted(cluster):
    """Return the produce counters that do not depend on time."""
    snapshot = cluster.metrics()
    return {
        name: attributes.get("Count", attributes.get("record-send-total"))
        for name, attributes in snapshot.items()
        if "BrokerTopicMetrics" in name or "producer-topic-metrics" in name or "request=Produce" in name
    }


TOPICS = [
    *[{}] * 4,
    {"cleanup.policy": "compact"},
    {"retention.bytes": "20000"},
    {"flush.messages": "1"},
    {"message.timestamp.type": "LogAppendTime"},
    {"compression.type": "zstd"},
    {"max.message.bytes": "3000"},
]
