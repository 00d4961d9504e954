"""The shortcuts for large batches and for stored rows do not change any result."""

from __future__ import annotations

import json

import pytest

import streamlog
from streamlog.sql.persistent.common import outputs
from streamlog.streams.rows.formats import _ExactTyped
from streamlog.streams.tasks import task

VALUES = [1, 2**70, 2.0, 2.5, "3", "é\n", True, None, [1], {"a": 1}]


def joined(partitions, kind):
    """Join orders, which are a stream or a table, with users who change in between. Return the sorted rows."""
    with streamlog.open(":memory:") as cluster:
        for topic in ("orders", "users"):
            cluster.create_topic(topic, partitions, retention_ms=-1)
        with cluster.producer() as producer:
            for number in range(60):
                order = {"owner": number % 4, **dict.fromkeys("nsb", VALUES[number % len(VALUES)])}
                producer.send("users", b'{"version":%d}' % number, b"%d" % (number % 3), timestamp=2 * number)
                producer.send("orders", json.dumps(order).encode(), b"%d" % number, timestamp=2 * number + 1)
        key = "PRIMARY KEY" if kind == "TABLE" else "KEY"
        cluster.sql(f"CREATE {kind} orders (id BIGINT {key}, owner BIGINT, n BIGINT, s STRING, b BOOLEAN)")
        cluster.sql("CREATE TABLE users (id BIGINT PRIMARY KEY, version INTEGER)")
        cluster.sql(
            f"CREATE {kind} result AS SELECT o.id, version, n, s, b FROM orders o JOIN users u ON o.owner = u.id"
        )
        return sorted(map(tuple, cluster.sql("SELECT * FROM result")))


@pytest.mark.parametrize("kind", ["STREAM", "TABLE"])
@pytest.mark.parametrize("partitions", [1, 2])  # one partition needs no repartition topic
def test_chunks_give_the_same_rows_as_whole_batches(partitions, kind, monkeypatch):
    whole = joined(partitions, kind)
    for module in (task, outputs):
        monkeypatch.setattr(module, "CHUNK_RECORDS", 3)
    assert joined(partitions, kind) == whole and len(whole) == 45


def test_rows_that_are_stored_unchecked_survive_a_round_trip(monkeypatch):
    given, restored, encode = [], [], _ExactTyped.encode

    def recording(format, column):
        encoded = encode(format, column)
        if format._plain_types:
            given.extend(column)
            restored.extend(format.decode(encoded))
        return encoded

    monkeypatch.setattr(_ExactTyped, "encode", recording)
    joined(2, "TABLE")
    assert len(given) > 120 and repr(restored) == repr(given)
