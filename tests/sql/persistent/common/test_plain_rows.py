"""Rows that are stored without a check have their declared types, whatever the input was."""

import json

import streamlog
from streamlog.streams.rows.formats import _ExactTyped

VALUES = [1, 2**70, 2.0, 2.5, "3", "é\n", True, None, [1], {"a": 1}]


def joined():
    """Join orders, whose fields have all kinds of value, with users. Return the sorted rows."""
    with streamlog.open(":memory:") as cluster:
        for topic in ("orders", "users"):
            cluster.create_topic(topic, 2, retention_ms=-1)
        with cluster.producer() as producer:
            for number in range(60):
                order = {"owner": number % 4, **dict.fromkeys("nsb", VALUES[number % len(VALUES)])}
                producer.send("users", b'{"version":%d}' % number, b"%d" % (number % 3), timestamp=2 * number)
                producer.send("orders", json.dumps(order).encode(), b"%d" % number, timestamp=2 * number + 1)
        cluster.sql(
            "CREATE TABLE orders (id BIGINT PRIMARY KEY, owner BIGINT, n BIGINT, s STRING, b BOOLEAN) "
            "WITH (kafka_topic='orders', value_format='JSON')"
        )
        cluster.sql("CREATE TABLE users (id BIGINT PRIMARY KEY, version INTEGER)")
        cluster.sql(
            "CREATE TABLE result AS SELECT o.id, version, n, s, b FROM orders o JOIN users u ON o.owner = u.id"
        )
        return sorted(map(tuple, cluster.sql("SELECT * FROM result")))


def test_rows_that_are_stored_unchecked_survive_a_round_trip(monkeypatch):
    given, restored, encode = [], [], _ExactTyped.encode

    def recording(format, column):
        encoded = encode(format, column)
        if format._plain_types:
            given.extend(column)
            restored.extend(format.decode(encoded))
        return encoded

    monkeypatch.setattr(_ExactTyped, "encode", recording)
    assert len(joined()) == 45
    assert len(given) > 120 and repr(restored) == repr(given)
