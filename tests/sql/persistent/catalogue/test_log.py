"""Conditional writes to the catalogue topic, and reading it after compaction."""

from concurrent.futures import ThreadPoolExecutor

import pytest

import streamlog
from streamlog.sql.persistent.catalogue.log import TOPIC, CatalogueLog


@pytest.fixture
def cluster():
    with streamlog.open(":memory:") as cluster:
        yield cluster


@pytest.mark.parametrize("first", [b"first", None])
def test_only_the_first_of_two_concurrent_writes_applies(cluster, first):
    one, other = CatalogueLog(cluster), CatalogueLog(cluster)
    one.update("key", lambda value: b"old")
    base = one.read()
    assert one.write("key", first, base)
    assert not other.write("key", b"second", base)
    assert other.write("other key", b"value", base)
    for log in (one, other, CatalogueLog(cluster)):
        assert log.read().values.get("key") == first
    assert {record.key: record.value for record in cluster.topic(TOPIC)[0].read()}[b"key"] == first


def test_concurrent_updates_are_not_lost(cluster):
    def increment(_):
        CatalogueLog(cluster).update("count", lambda value: b"%d" % (int(value or 0) + 1))

    with ThreadPoolExecutor(3) as pool:
        list(pool.map(increment, range(15)))
    assert CatalogueLog(cluster).read().values == {"count": b"15"}


def test_deletion_is_noticed_even_if_its_tombstone_was_removed(cluster):
    reader, writer = CatalogueLog(cluster), CatalogueLog(cluster)
    writer.update("dropped", lambda value: b"1")
    assert reader.read().values == {"dropped": b"1"}
    writer.update("dropped", lambda value: None)
    writer.update("kept", lambda value: b"2")
    cluster.topic(TOPIC).alter_config({"cleanup.policy": "compact,delete"})
    cluster.topic(TOPIC)[0].delete_records(2)
    assert reader.read().values == {"kept": b"2"}


def test_slow_read_does_not_replace_a_newer_snapshot(cluster, monkeypatch):
    log = CatalogueLog(cluster)
    CatalogueLog(cluster).update("key", lambda value: b"old")
    refreshed = log._refreshed

    def overtaken(known):
        monkeypatch.undo()
        found = refreshed(known)
        log.update("key", lambda value: b"new")
        return found

    monkeypatch.setattr(log, "_refreshed", overtaken)
    log.read()
    assert log.latest.values == {"key": b"new"}


def test_deleted_topic_is_empty(cluster):
    log = CatalogueLog(cluster)
    log.update("key", lambda value: b"1")
    cluster.delete_topic(TOPIC)
    assert log.read().values == {}
