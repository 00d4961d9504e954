"""Write and read JSON topics, and collect the named warnings of a test."""

import json

from streamlog import pitfalls
from streamlog.testing import read_records

MINUTE, HOUR, DAY = 60_000, 3_600_000, 86_400_000
START = 1_735_689_600_000
"""2025-01-01 00:00 UTC."""
KEYS = "abde"
"""Each of four partitions gets one of these keys, and each of two partitions gets two."""


def send(cluster, topic, records, partitions=2, **options):
    """Send tuples of a key, a value and optionally a timestamp."""
    if topic not in cluster.topics:
        cluster.create_topic(topic, partitions=partitions, retention_ms=-1)
    with cluster.producer(key_serializer="str", value_serializer="json", **options) as producer:
        for key, value, *time in records:
            producer.send(topic, value, key=key, timestamp=next(iter(time), None))


def written(cluster, topic):
    """Return the keys and values of a topic."""
    records = read_records(cluster, topic)
    return [(each.key and each.key.decode(), each.value and json.loads(each.value)) for each in records]


def latest(cluster, topic):
    """Return a topic as a table."""
    return {key: value for key, value in dict(written(cluster, topic)).items() if value is not None}


def expire(cluster, topic, before_ms=2**62):
    """Delete the records before a timestamp, as retention does."""
    for partition in cluster.topic(topic):
        kept = (record.offset for record in partition.read(0, 10_000) if record.timestamp >= before_ms)
        partition.delete_records(next(kept, partition.high_watermark))


def warned():
    """Return the text of each warning since the last call, by name."""
    return {text.rpartition("[")[2][:-1]: text for text in pitfalls.take()}
