"""Appends to several keys, and appends that are too large."""

import itertools
from contextvars import Context

import pytest

from streamlog import Record
from streamlog.client.producing.committer import Committer
from streamlog.errors import (
    ConfigError,
    RecordTooLargeError,
    SerializationError,
    StreamlogTimeoutError,
    UnsupportedOperationError,
    VersionConflictError,
)
from tests.support.backend_kinds import cluster_of_kind


@pytest.fixture(params=["owner", "guest"])
def cluster(request, tmp_path):
    with cluster_of_kind(request.param, tmp_path) as opened:
        yield opened


def ledger(cluster, **options):
    return cluster.event_store("ledger", **{"key": "str", "value": "json", "partitions": 1, **options})


@pytest.mark.parametrize(
    "options", [{}, {"compression_type": "gzip", "message_timestamp_type": "LogAppendTime"}]
)
def test_events_are_stored_in_order_with_only_their_own_headers(cluster, options):
    store, headers = ledger(cluster, **options), (("by", b"ann"),)
    versions = store.append_many({"b": [1, 2], "a": iter([3])}, expected={"a": 0, "b": 0})
    assert versions == {"b": 2, "a": 3}
    events = {"a": [Record(value=4, headers=headers)], "b": [], "c": [5]}
    assert store.append_many(events, expected=versions) == {"a": 4, "b": 2, "c": 5}
    stored = [(event.offset, event.value, event.headers) for key in "bac" for event in store.read(key)]
    assert stored == [(0, 1, ()), (1, 2, ()), (2, 3, ()), (3, 4, headers), (4, 5, ())]
    assert store.append_many({}) == {}


@pytest.mark.parametrize("changed", ["a", "b", "only checked"])
def test_leader_rejects_all_if_any_key_has_changed(cluster, monkeypatch, changed):
    store = ledger(cluster)

    def append_after_another_writer(*arguments):
        monkeypatch.undo()
        store.append(changed, ["other"])
        return Committer.commit(*arguments)

    monkeypatch.setattr(Committer, "commit", append_after_another_writer)
    with pytest.raises(VersionConflictError) as raised:
        store.append_many({"a": [1], "b": [2]}, expected={"a": 0, "b": 0, "only checked": 0})
    assert (raised.value.key, raised.value.expected, raised.value.actual) == (changed, 0, 1)
    assert cluster.topic("ledger")[0].high_watermark == 1


def test_open_transaction_on_any_key_delays_the_append(cluster):
    store = ledger(cluster)
    with cluster.producer(transactional_id="t") as producer, producer.transaction():
        producer.send("ledger", b"0", key=b"b").result()
        with pytest.raises(StreamlogTimeoutError):
            Context().run(store.append_many, {"a": [1], "b": [2]}, timeout=0.05)
        assert store.read("a") == []


def test_invalid_calls_store_nothing(cluster):
    store = ledger(cluster)
    for events, expected in [([("a", [1])], None), ({"a": [1]}, 0), ({"a": [1]}, {"a": None})]:
        with pytest.raises(ConfigError):
            store.append_many(events, expected=expected)
    for second in ({"b": {"cents": 1}}, {"b": [object()]}, {None: [1]}):
        with pytest.raises(SerializationError):
            store.append_many({"a": [1], **second})
    assert store.read("a") == []
    with pytest.raises(UnsupportedOperationError, match="partitions=1"):
        cluster.event_store("wide", partitions=2).append_many({b"a": [b"1"]})


@pytest.mark.parametrize(
    "event",
    [
        lambda n: f"{n:10000}",
        lambda n: f"{n // 200:10000}",
        lambda n: Record(value=1, headers={"h": b"%10000d" % n}),
    ],
)
def test_oversized_append_is_rejected_before_it_is_all_read(cluster, event):
    store, numbers = ledger(cluster), itertools.count()
    with pytest.raises(RecordTooLargeError, match="raise that option"):
        store.append("a", map(event, itertools.islice(numbers, 1000)))
    assert next(numbers) < 250
    cluster.topic("ledger").alter_config(max_message_bytes=3_000_000)
    assert store.append("a", map(event, range(250))) == 250


def test_equal_events_count_once_toward_the_size_limit(cluster):
    assert ledger(cluster).append("a", ["x" * 10_000] * 250) == 250


def test_keys_count_towards_the_size_before_all_events_are_encoded(cluster):
    events, long_key = iter(range(1_000)), "k" * 100_000
    with pytest.raises(RecordTooLargeError):
        ledger(cluster).append_many({"a": [0], long_key: events})
    assert len(list(events)) > 900
    assert ledger(cluster).append_many({long_key: range(1_000)}) == {
        long_key: 1_000
    }  # one key is stored once
