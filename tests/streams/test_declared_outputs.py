"""The limits of declared outputs, and the types of computed keys and of tags."""

from dataclasses import make_dataclass
from enum import Enum
from random import Random
from uuid import UUID

import pytest

import streamlog
from streamlog import Streams, col, serde
from streamlog.errors import StreamProcessingError

FUTURE_MS = 4_000_000_000_000
Color = Enum("Color", {"RED": "red"})
Opened, Closed = (make_dataclass(name, [("id", int)]) for name in ("Opened", "Closed"))


@pytest.fixture
def cluster():
    with streamlog.open(":memory:", num_partitions=2) as cluster:
        yield cluster


def filled(cluster, of_type, pairs, name="in", key=str):
    topic = cluster.declare_topic(name, key=key, value=of_type)
    for own_key, value in pairs:
        topic.write(value, own_key)
    return topic


def rows(topic):
    return {record.key: record.value for record in topic.read()}


@pytest.mark.parametrize("route", ["stream", "table", "chosen"])
@pytest.mark.parametrize("options", [{}, {"message_timestamp_after_max_ms": 3_600_000}])
def test_future_time_is_written_unless_the_user_has_set_a_limit(cluster, options, route):
    output = cluster.declare_topic("out", key=str, value=int, **options)
    app = Streams(cluster, "app", dead_letters="dead")
    stream = app.stream(filled(cluster, int, [("a", 1), ("b", FUTURE_MS), ("c", 2)]), timestamp=col)
    results = stream.group_by_key().count("n") if route == "table" else stream
    results.to((lambda _: output) if route == "chosen" else output)
    app.run(stop_at_end=True)
    assert (sorted(rows(output)), list(rows(cluster.topic("dead")))) == (
        (["a", "c"], [b"b"]) if options else (["a", "b", "c"], [])
    )


def test_future_time_in_a_partial_aggregate_loses_no_result(cluster, caplog):
    output = cluster.declare_topic("out", key=int, value=int, message_timestamp_after_max_ms=1000)
    app, times = Streams(cluster, "app", dead_letters="dead"), [1, FUTURE_MS, 2]
    stream = app.stream(filled(cluster, int, zip("abc", times, strict=True)), timestamp=col)
    stream.group_by(col).count("n").to(output)
    app.run(stop_at_end=True)
    assert rows(output) == dict.fromkeys(times, 1) and "results get the current time" in caplog.text


@pytest.mark.parametrize("key, size", [(None, 1), ("b", 5000)])
def test_output_without_a_key_or_too_large_follows_the_policy(cluster, key, size):
    output = cluster.declare_topic("out", key=str, table=True, max_message_bytes=2000)
    app, wrong = Streams(cluster, "app", dead_letters="dead"), Random(0).randbytes(size)
    app.stream(filled(cluster, bytes, [("a", b"1"), (key, wrong), ("c", b"2")])).to(output)
    app.run(stop_at_end=True)
    assert (rows(output), list(rows(cluster.topic("dead")).values())) == ({"a": b"1", "c": b"2"}, [wrong])


def test_rejected_aggregate_names_a_record_of_its_own_key(cluster):
    app, output = (
        Streams(cluster, "app", dead_letters="dead"),
        cluster.declare_topic("out", key=str, value=int),
    )
    stream = app.stream(filled(cluster, "json", [("a", 1), ("b", 0.5), ("c", 2)]))
    stream.group_by_key().aggregate("sum", streamlog.sum_(col)).to(output)
    app.run(stop_at_end=True)
    assert (rows(output), rows(cluster.topic("dead"))) == ({"a": 1, "c": 2}, {b"b": b"0.5"})


def test_copied_bytes_are_checked(cluster):
    filled(cluster, "json", [("1", {"id": 1}), ("x", {"id": 2}), ("3", {"id": None})])
    output = cluster.declare_topic("out", key=int, value=Opened)
    strict, skipping = Streams(cluster, "strict"), Streams(cluster, "skipping", on_error="skip")
    for app in strict, skipping:
        app.stream("in").to(output)
    with pytest.raises(StreamProcessingError, match="topic 'out'"):
        strict.run(stop_at_end=True)
    skipping.run(stop_at_end=True)
    assert rows(output) == {1: Opened(1)}


def test_tag_of_a_union_chooses_a_topic_of_another_format(cluster):
    app, output = Streams(cluster, "app"), cluster.declare_topic("out", key=str, value=serde.msgpack(Closed))
    events = app.stream(filled(cluster, Opened | Closed, [("a", Opened(1)), ("b", Closed(2))]))
    events.filter((col.type == "Closed") & (col.get("type") == "Closed")).to(lambda _: output)
    app.run(stop_at_end=True)
    assert rows(output) == {"b": Closed(2)}


@pytest.mark.parametrize("key", [7, UUID(int=7), Color.RED])
def test_key_with_a_type_joins_a_declared_table(cluster, key):
    app, seen = Streams(cluster, "app"), []
    table = app.table(filled(cluster, str, [(key, "row")], "table", type(key)))
    joined = (
        app.stream(filled(cluster, type(key), [("a", key)]))
        .rekey(col, type(key))
        .join(table, lambda _, row: row)
    )
    joined.peek(lambda *pair: seen.append(pair), with_key=True)
    app.run(stop_at_end=True)
    assert seen == [(key, "row")]
