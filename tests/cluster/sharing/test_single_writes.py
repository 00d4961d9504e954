"""A guest's `Topic.write` and `EventStore.append`, which send one batch and wait for it."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from streamlog import errors
from streamlog.broker.requests.api import Produce
from streamlog.client.producing.tombstones import TombstoneCheck
from streamlog.client.services.internals import backend_of


@pytest.fixture
def owner(directory):
    return directory.owner()


@pytest.fixture
def guest(directory, owner):
    owner.create_topic("t", partitions=3)
    return directory.guest()


def test_threads_write_and_append_concurrently(guest):
    topic, store = guest.topic("t"), guest.event_store("events")

    def write(number):
        key = b"%d" % number
        store.append(key, [b"created"], expected=0)
        with pytest.raises(errors.VersionConflictError):
            store.append(key, [b"again"], expected=0)
        written = topic.write(b"x", key=key)
        return key, written.partition, written.offset, written.timestamp

    with ThreadPoolExecutor(4) as pool:
        written = sorted(pool.map(write, range(60)))
    assert written == sorted((one.key, one.partition, one.offset, one.timestamp) for one in topic.read())


def test_write_places_records_like_a_producer(guest, monkeypatch):
    topic, noted = guest.topic("t"), []
    monkeypatch.setattr(TombstoneCheck, "check", lambda _, buffer, *record: noted.append(buffer.image.name))
    assert topic.write(b"x").partition != topic.write(b"x").partition
    backend_of(guest).create_partitions("t", 7)
    with guest.producer() as producer:
        for key in (b"", b"a", b"b", b"c"):
            assert topic.write(b"x", key).partition == producer.send("t", b"x", key).result().partition
    assert topic.write(b"x", b"a", {"h": "v"}, 6).partition == 6
    assert [record.headers for record in topic.read() if record.headers] == [(("h", b"v"),)]
    topic.write(None, b"a")
    assert noted == ["t"]
    with pytest.raises(errors.UnknownTopicOrPartitionError):
        topic.write(b"x", partition=7)
    with pytest.raises(errors.InvalidTimestampError):
        topic.write(b"x", timestamp=-5)


def test_write_follows_changes_of_the_topic(guest, directory):
    topic = guest.create_topic("small", max_message_bytes=1000, retention_ms=-1)
    assert topic.write(b"x", timestamp=5).timestamp == 5
    with pytest.raises(errors.RecordTooLargeError, match="alter_config"):
        topic.write(bytes(2000))
    topic.alter_config(compression_type="gzip", message_timestamp_type="LogAppendTime")
    assert topic.write(bytes(2000), timestamp=5).timestamp == list(topic.read())[1].timestamp > 5
    guest.delete_topic("small")
    with pytest.raises(errors.UnknownTopicOrPartitionError):
        topic.write(b"x")
    guest.create_topic("small").write(b"new")
    assert directory.values(guest, "small") == [b"new"]


def fail_next_attempt(guest, owner, monkeypatch, is_written, meanwhile=lambda: None):
    """Answer the guest's next Produce with a network error, before or after the owner has written it."""
    link = backend_of(guest).connect().link
    brokers = backend_of(owner).local

    def put(pending):
        monkeypatch.undo()
        if is_written:
            [produced] = brokers.broker.call(Produce(pending.request.entries))
            assert produced.error is None
        meanwhile()
        raise errors.NetworkError("the broker went down")

    monkeypatch.setattr(link, "put", put)


@pytest.mark.parametrize("is_written", [False, True])
def test_dispatcher_repeats_a_failed_attempt_without_a_duplicate(
    guest, owner, directory, monkeypatch, is_written
):
    topic = guest.topic("t")
    topic.write(b"a", partition=0)
    fail_next_attempt(guest, owner, monkeypatch, is_written)
    assert [topic.write(value, partition=0).offset for value in (b"b", b"c")] == [1, 2]
    assert directory.values(guest) == [b"a", b"b", b"c"]


def test_rejected_retry_of_a_written_batch_is_indefinite(guest, owner, directory, monkeypatch):
    topic = guest.topic("t")
    fail_next_attempt(guest, owner, monkeypatch, True, lambda: topic.alter_config(max_message_bytes=1_000))
    with pytest.raises(errors.RecordTooLargeError) as caught:
        topic.write(b"x" * 2_000, partition=0)
    assert caught.value.indefinite and len(directory.values(guest)) == 1


def test_append_without_a_timeout_allows_time_for_the_reply(guest, monkeypatch):
    store, backend = guest.event_store("events", partitions=2), backend_of(guest).connect()
    store.append(b"k", [b"a"])
    timeouts_ms = []
    monkeypatch.setattr(backend.lanes, "exchange", lambda request, timeout_ms: timeouts_ms.append(timeout_ms))
    with suppress(errors.StreamlogTimeoutError):  # the machine may be busy
        store.append(b"k", [b"b"], timeout=0)
    assert timeouts_ms == [50]


@pytest.mark.posix("SIGSTOP")
def test_append_after_a_timeout_is_not_mistaken_for_a_duplicate(directory):
    owner = directory.remote()
    store = directory.guest().event_store("events", partitions=1)
    store.append(b"k", [b"a"])
    owner.stop()
    with pytest.raises(errors.StreamlogTimeoutError, match=f"process {owner.pid}") as caught:
        store.append(b"k", [b"b"], timeout=0.01)
    assert caught.value.indefinite and caught.value.pid == owner.pid
    owner.resume()
    store.append(b"k", [b"c"])
    assert [event.value for event in store.read(b"k")] in ([b"a", b"b", b"c"], [b"a", b"c"])
