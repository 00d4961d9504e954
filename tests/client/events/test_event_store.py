"""Reading and appending, in an owner and in a guest."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextvars import Context
from dataclasses import dataclass

import pytest
from google_crc32c import value as crc32c

import streamlog
from streamlog import Record, connectors, serde
from streamlog.broker.requests.event_keys import partition_of
from streamlog.client.producing import committer
from streamlog.client.services.internals import backend_of
from streamlog.cluster import lifecycle
from streamlog.errors import (
    ClosedError,
    ConcurrentTransactionsError,
    ConfigError,
    DeserializationError,
    IllegalStateError,
    ReadOnlyError,
    RecordTooLargeError,
    SerializationError,
    StreamlogTimeoutError,
    UnknownTopicOrPartitionError,
    UnsupportedOperationError,
    VersionConflictError,
)
from streamlog.storage import key_reading
from tests.support.backend_kinds import cluster_of_kind, committed

SERDES = {"key_serializer": "str", "value_serializer": "json"}
NEIGHBOR = next(key for key in "bcdefgh" if partition_of(key.encode(), 2) == partition_of(b"a", 2))
"""Another key in the partition of "a"."""


@pytest.fixture(params=["owner", "guest"])
def cluster(request, tmp_path):
    with cluster_of_kind(request.param, tmp_path) as opened:
        yield opened


def accounts(cluster, **options):
    return cluster.event_store("accounts", **{"key": "str", "value": "json", "partitions": 2, **options})


def values(records):
    return [record.value for record in records]


def test_versions_reads_and_conflicts(cluster):
    store = accounts(cluster)
    assert (store.read("a"), store.read("a").version, store.last("a")) == ([], 0, None)
    first = store.append("a", [1, 2], expected=0)
    store.append(NEIGHBOR, [10], expected=0)
    second = store.append("a", iter([3]), expected=first)
    assert 0 < first < second
    for stale in (0, first, second + 1):
        with pytest.raises(VersionConflictError, match=f"'a' of 'accounts' has version {second}") as caught:
            store.append("a", [4, 5], expected=stale)
        assert (caught.value.actual, caught.value.expected, caught.value.indefinite) == (second, stale, False)
    third = store.append("a", [4])
    history = store.read("a")
    assert (values(history), history.version) == ([1, 2, 3, 4], third)
    assert {record.key for record in history} == {"a"}
    assert store.last("a") == history[-1]
    assert values(store.read("a", after=first)) == [3, 4]
    assert values(store.read("a", after=history[0].offset + 1)) == [2, 3, 4]
    assert (store.read("a", after=third), store.read("a", after=third).version) == ([], third)
    for foreign in (store.read(NEIGHBOR).version, third + 1):
        with pytest.raises(ConfigError, match=r"never had that version.*discard the snapshot"):
            store.read("a", after=foreign)
    with pytest.raises(VersionConflictError, match="discard the snapshot"):
        store.append("a", [5], expected=third + 1)
    assert values(committed(cluster, "accounts")) == [b"1", b"2", b"10", b"3", b"4"]


def test_resent_dead_letter_is_not_another_event(cluster, caplog):
    store = accounts(cluster)
    version = store.append("a", [100, -30])
    group = cluster.consumer_group("projection", ["accounts"], value_deserializer="json")
    group.run(lambda record: 1 / (record.value - 100), dead_letters="letters", stop_at_end=True)
    assert connectors.resend(cluster, "letters").topics == {"accounts": 1}
    with cluster.consumer_group("audit", ["accounts"]).consumer(stop_at_end=True) as consumer:
        assert len(list(consumer)) == 2
    history = store.read("a")
    assert (values(history), history.version, store.last("a").value) == ([100, -30], version, -30)
    store.append("a", [5], expected=version)
    assert values(store.read("a", after=version)) == [5]


def test_append_without_events_only_checks_the_version(cluster):
    store = accounts(cluster)
    version = store.append("a", [1])
    assert store.append("a", [], expected=version) == store.append("a", []) == version
    with pytest.raises(VersionConflictError):
        store.append("a", [], expected=0)


def test_threads_never_lose_an_increment(cluster):
    store = accounts(cluster)

    def increment(key):
        while True:
            history = store.read(key)
            try:
                return store.append(key, [len(history) + 1], expected=history.version)
            except VersionConflictError:
                continue

    with ThreadPoolExecutor(6) as pool:
        list(pool.map(increment, ["a", NEIGHBOR, "z"] * 40))
    assert [values(store.read(key)) for key in ("a", NEIGHBOR, "z")] == [list(range(1, 41))] * 3


def test_records_of_plain_producers_are_events(cluster):
    store = accounts(cluster)
    with cluster.producer(**SERDES) as producer:
        for number in range(3):  # alone, so that the C extension could commit them
            producer.send("accounts", number, key="a").result()
        producer.send("accounts", "no key").result()
        with pytest.raises(VersionConflictError) as caught:
            store.append("a", [3], expected=0)
        store.append("a", [3], expected=caught.value.actual)
        producer.send("accounts", None, key="a").result()
    assert values(store.read("a")) == [0, 1, 2, 3, None]


def test_read_decodes_only_its_events_of_large_batches(cluster, monkeypatch):
    store = accounts(cluster)
    records = [(f"k{number % 500}", {"n": number // 3}) for number in range(3000)]
    with cluster.producer(**SERDES) as producer:
        producer.send_many("accounts", records).result()
    expected = [record for record in committed(cluster, "accounts") if record.key == b"k7"]
    monkeypatch.setattr(key_reading, "records_of", None)
    assert cluster.event_store("accounts").read(b"k7") == expected
    assert values(store.read("k7")) == [value for key, value in records if key == "k7"]
    assert store.last("k7").offset == expected[-1].offset


@pytest.mark.parametrize("options", [{"compression": "gzip"}, {}])
def test_compressed_batches_and_headers(cluster, options):
    store = accounts(cluster)
    with cluster.producer(**SERDES, **options) as producer:
        for number in range(600):
            producer.send("accounts", number, key=f"k{number % 200}", headers=[("n", b"%d" % number)])
    assert [(event.value, event.headers) for event in store.read("k7")] == [
        (number, (("n", b"%d" % number),)) for number in (7, 207, 407)
    ]


def test_keys_with_the_same_hash_stay_apart(cluster):
    first, second = b"key-\0\0\0\0\0", b"key-\xf1\x76\xec\x05\x01"  # they differ by the CRC's polynomial
    assert crc32c(first) == crc32c(second)
    store = cluster.event_store("raw", partitions=1)
    version = store.append(first, [b"1"], expected=0)
    store.append(second, [b"2"], expected=0)
    store.append(first, [b"3"], expected=version)
    with cluster.producer() as producer:
        others = [(b"%d" % number, b"x%d" % number) for number in range(500)]
        producer.send_many("raw", [(second, b"4"), *others, (first, b"5")]).result()
    assert values(store.read(first)) == [b"1", b"3", b"5"]
    assert values(store.read(second)) == [b"2", b"4"]


def test_transactions_count_once_they_commit(cluster):
    store = accounts(cluster)
    version = store.append("a", [1])
    with cluster.producer(transactional_id="t", **SERDES) as producer:
        with producer.transaction() as transaction:
            producer.send("accounts", "aborted", key="a").result()
            transaction.abort()
        assert store.read("a").version == store.last("a").offset + 1 == version
        version = store.append("a", [2], expected=version)
        with producer.transaction(), cluster.producer(**SERDES) as plain:
            producer.send("accounts", 3, key="a").result()
            plain.send("accounts", 4, key="a").result()
            assert (values(store.read("a")), store.last("a").value) == ([1, 2], 2)
            other = Context().run(store.append, NEIGHBOR, [1], expected=0)
            assert store.read(NEIGHBOR).version == store.last(NEIGHBOR).offset + 1 == other
            for expected in (version, None):
                with pytest.raises(StreamlogTimeoutError, match="transaction that is still open"):
                    Context().run(store.append, "a", ["too early"], expected=expected, timeout=0.5)
    assert (values(store.read("a")), store.last("a").value) == ([1, 2, 3, 4], 4)


@pytest.mark.parametrize("commits", [True, False])
def test_append_waits_for_an_open_transaction_on_its_key(cluster, monkeypatch, commits):
    store, rejected = accounts(cluster), threading.Event()

    def rejection(*arguments, **facts):
        rejected.set()
        return ConcurrentTransactionsError(*arguments, **facts)

    monkeypatch.setattr("streamlog.broker.partitions.event_stores.ConcurrentTransactionsError", rejection)
    monkeypatch.setattr(committer, "BACKOFF_MS", 50)
    with cluster.producer(transactional_id="t", **SERDES) as producer, ThreadPoolExecutor(1) as pool:
        with producer.transaction() as transaction:
            producer.send("accounts", 1, key="a").result()
            waiting = pool.submit(store.append, "a", ["appended"], expected=0)
            assert rejected.wait(30)
            producer.send("accounts", 2, key="a").result()  # it must be able to overtake the append
            Context().run(store.append, NEIGHBOR, [1], expected=0)
            if not commits:
                transaction.abort()
        assert isinstance(waiting.exception(), VersionConflictError) == commits
    assert values(store.read("a")) == ([1, 2] if commits else ["appended"])


def test_guest_reads_its_append_although_the_owner_is_slow_to_confirm_it(tmp_path, monkeypatch):
    with cluster_of_kind("guest", tmp_path, brokers=3) as guest:
        store = accounts(guest, replication_factor=3)
        store.append("a", [1])
        reader = backend_of(guest).guest
        partition = guest.topic("accounts")[partition_of(b"a", 2)]
        lifecycle.crash(
            reader.owner_here(), next(one for one in partition.replicas if one != partition.leader)
        )
        store.append("a", [2])
        assert values(store.read("a")) == [1, 2]
        store.append("a", [3])
        ask, unanswered = reader._ask_watermarks, [[], []]
        monkeypatch.setattr(
            reader, "_ask_watermarks", lambda keys: unanswered.pop() if unanswered else ask(keys)
        )
        assert values(store.read("a")) == [1, 2, 3]


@dataclass
class Deposit:
    cents: int


def test_serdes_headers_and_timestamps(cluster):
    store = accounts(cluster, value=serde.json(Deposit))
    store.append("a", [Deposit(1), Record(value=Deposit(2), timestamp=5, headers=[("type", b"deposit")])])
    first, second = store.read("a")
    assert (first.value, first.headers) == (Deposit(1), ())
    assert (second.value, second.timestamp, second.headers) == (Deposit(2), 5, (("type", b"deposit"),))
    version = accounts(cluster).append("a", ["text"])
    with pytest.raises(DeserializationError, match=rf"accounts-\d@{version - 1}") as caught:
        store.read("a")
    assert caught.value.record.value == b'"text"'


def test_registered_schemas(cluster):
    schema = {"type": "record", "name": "Deposit", "fields": [{"name": "cents", "type": "long"}]}
    accounts(cluster, value=serde.avro(schema)).append("a", [{"cents": 1}])
    assert values(accounts(cluster, value="schema").read("a")) == [{"cents": 1}]


def test_single_pydantic_event_is_not_stored_as_its_fields(cluster):
    paid = pytest.importorskip("pydantic").create_model("Paid", cents=(int, ...))(cents=5)
    store = accounts(cluster)
    with pytest.raises(SerializationError, match="put it in a list"):
        store.append("a", paid)
    assert store.last("a") is None


def test_invalid_arguments_store_nothing(cluster):
    with pytest.raises(ConfigError, match="expected a type, a format name"):
        accounts(cluster, value=str.encode)
    assert cluster.topics == []
    store = accounts(cluster, max_message_bytes=1000)
    for events in ({"cents": 1}, "text", 5, Record(value=1)):
        with pytest.raises(SerializationError, match="put it in a list"):
            store.append("a", events)
    with pytest.raises(SerializationError):
        store.append("a", [1, object()])
    with pytest.raises(SerializationError, match="cannot be None"):
        store.read(None)
    with pytest.raises(RecordTooLargeError, match="append fewer"):
        store.append("a", ["x" * 600, "y" * 600])
    for version in (-1, True, "1", store.read("a")):
        with pytest.raises(ConfigError, match=r"history\.version"):
            store.append("a", [1], expected=version)
    assert store.append("a", [1], expected=0) == 1


def test_deleted_topic_and_closed_cluster(cluster):
    store = accounts(cluster)
    store.append("a", [1])
    cluster.delete_topic("accounts")
    with pytest.raises(UnknownTopicOrPartitionError):
        store.read("a")
    cluster.create_topic("accounts", 2)
    with pytest.raises(IllegalStateError, match="plain topic"):
        store.append("a", [1])
    assert accounts(cluster).read("a") == []
    cluster.close()
    with pytest.raises(ClosedError):
        store.read("a")


@pytest.mark.parametrize("brokers", [1, 3])
def test_read_only_cluster_sees_every_append_that_has_returned(tmp_path, brokers):
    with streamlog.open(tmp_path, brokers=brokers, sync="off") as owner:
        writing = accounts(owner, replication_factor=brokers)
        owner.create_topic("plain")
        with streamlog.open(tmp_path, mode="r") as reader:
            store = accounts(reader)
            for number in range(3):
                assert writing.append("a", [number]) == store.read("a").version
            with pytest.raises(ReadOnlyError):
                store.append("a", [3])
            with pytest.raises(ReadOnlyError, match="into an event store"):
                reader.event_store("plain")
            with pytest.raises(UnknownTopicOrPartitionError):
                reader.event_store("missing")
    with streamlog.open(tmp_path, mode="r") as reader:
        assert values(accounts(reader).read("a")) == [0, 1, 2]


def test_kafka_explains_why_it_has_no_event_stores(tmp_path):
    with cluster_of_kind("kafka", tmp_path) as remote:
        with pytest.raises(UnsupportedOperationError, match="KAFKA-2260"):
            accounts(remote)
        assert remote.topics == []
