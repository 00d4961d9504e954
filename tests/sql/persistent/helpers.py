"""Helpers for the tests of persistent queries."""

import json
from collections import Counter

KSQLDB = "WITH (semantics='ksqldb')"
STANDARD = "WITH (semantics='standard')"


def send(cluster, topic, *records):
    with cluster.producer() as producer:
        for key, row in records:
            producer.send(topic, None if row is None else json.dumps(row).encode(), key=key and key.encode())


def bag(cluster, query):
    return Counter(map(tuple, cluster.sql(query)))
