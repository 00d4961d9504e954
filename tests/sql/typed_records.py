"""Helpers for tests that write raw records and compare pull queries with persistent ones."""

import json
from datetime import datetime
from uuid import UUID

import streamlog


def memory_cluster():
    return streamlog.open(":memory:", sync="off", config={"log.retention.ms": -1})


def in_sql_types(rows):
    """Return a result's rows with declared UUIDs as strings and times as naive UTC, as the oracles have them."""

    def plain(value):
        if isinstance(value, list):
            return list(map(plain, value))
        if isinstance(value, datetime):
            return value.replace(tzinfo=None)
        return str(value) if isinstance(value, UUID) else value

    return [tuple(map(plain, row)) for row in rows]


def write(cluster, topic, *records, headers=None):
    """Write records, each given as a value or as a pair of a key and a value."""
    if topic not in cluster.topics:
        cluster.create_topic(topic)
    with cluster.producer() as producer:
        for record in records:
            pair = record if isinstance(record, tuple) else (None, record)
            key, value = (one.encode() if isinstance(one, str) else one for one in pair)
            producer.send(topic, value, key, headers=headers)


def rows(cluster, query, *parameters):
    return [tuple(row) for row in cluster.sql(query, *parameters)]


def stored(cluster, topic):
    """Run the persistent queries, and return the keys and values of a topic as strings."""
    cluster.sql.run(stop_at_end=True)
    with cluster.consumer(stop_at_end=True, isolation_level="read_committed") as consumer:
        consumer.assign([(topic, 0)])
        consumer.seek_to_beginning()
        return [tuple(one and one.decode() for one in (record.key, record.value)) for record in consumer]


def both_ways(cluster, query, kind="STREAM"):
    """Return the sorted rows of a pull query, after checking that a persistent query gives the same ones."""
    pulled = cluster.sql(query)
    name = f"kept{len(cluster.topics)}"
    cluster.sql(f"CREATE {kind} {name} AS {query}")
    kept = rows(cluster, f"SELECT {', '.join(pulled.columns)} FROM {name}")
    expected = sorted(map(tuple, pulled), key=repr)
    assert repr(sorted(kept, key=repr)) == repr(expected)
    return expected


def store_old_entry(cluster, name, create, query=None, **more):
    """Write a catalogue entry as the first version did, without a version number."""
    cluster.sql("CREATE STREAM IF NOT EXISTS unused (n INT)")
    cluster.create_topic(name)
    write(
        cluster, "_sql", (name.upper(), json.dumps({"create": create, "query": query, "name": name, **more}))
    )


def spread(cluster, topic, *records):
    """Write values, or pairs of a key and a value, to two partitions in turn."""
    cluster.create_topic(topic, partitions=2, exist_ok=True)
    with cluster.producer() as producer:
        for number, record in enumerate(records):
            key, value = record if isinstance(record, tuple) else (None, record)
            producer.send(topic, value, key, partition=number % 2)


def written(cluster, name):
    cluster.sql(f"SELECT * FROM {name}")
    with cluster.consumer(stop_at_end=True, isolation_level="read_committed") as consumer:
        consumer.assign([(name, 0), (name, 1)])
        consumer.seek_to_beginning()
        return {(record.key, record.value) for record in consumer}


def warnings(cluster, query):
    return "\n".join(map(str, cluster.sql(query).warnings))
