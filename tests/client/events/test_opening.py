"""Turning topics into event stores, the changes that are then rejected, and their maintenance."""

import pytest
from google_crc32c import value as crc32c

import streamlog
from streamlog import Cancellation
from streamlog.backends.local.admin import brokers_of
from streamlog.broker.partitions.key_indexes import KeyIndexes
from streamlog.broker.requests.api import TruncateTail
from streamlog.broker.requests.event_keys import partition_of
from streamlog.client.declarations.indexing import index_progress
from streamlog.client.services.cluster_clients import admin_of
from streamlog.client.services.internals import backend_of
from streamlog.errors import (
    ConfigError,
    CorruptRecordError,
    DeliveryError,
    InvalidRecordError,
    PolicyViolationError,
    TopicAlreadyExistsError,
    VersionConflictError,
)
from streamlog.maintenance.restore import restore
from streamlog.storage import key_index, key_reading
from streamlog.storage.key_entries import EVENT_INDEX
from streamlog.storage.keys import INDEX_BASE, INDEX_KEY
from streamlog.ui.browsing.scanning import Filter, Scanner
from tests.client.corruption import flip
from tests.support.backend_kinds import cluster_of_kind
from tests.support.named_warnings import warnings_as_errors
from tests.wire import admin_requests
from tests.wire.wire_client import WireClient, batch, produce

KEYS = [b"k%d" % number for number in range(10)]


def fill(cluster, rounds=20):
    with cluster.producer() as producer:
        for number in range(rounds):
            producer.send_many("t", [(key, b"%d" % number) for key in KEYS]).result()


def history(store, key):
    return [int(record.value) for record in store.read(key)]


def problems(path):
    with streamlog.open(path, mode="r") as reader:
        return [problem.what for problem in reader.verify().problems]


@pytest.fixture
def small_slices(monkeypatch):
    monkeypatch.setattr(key_index, "SLICE_OFFSETS", 16)


@pytest.mark.parametrize("kind", ["owner", "guest"])
def test_existing_topic_is_indexed(kind, tmp_path, monkeypatch, small_slices):
    with cluster_of_kind(kind, tmp_path) as cluster, warnings_as_errors():
        cluster.create_topic("t", 2)
        fill(cluster)
        with pytest.raises(TopicAlreadyExistsError, match="partitions=2"):
            cluster.event_store("t", partitions=1)
        store = cluster.event_store("t")
        monkeypatch.setattr(key_reading, "iterate_values", None)  # so that nothing can be scanned
        assert [history(store, key) for key in KEYS] == [list(range(20))] * len(KEYS)
        store.append(KEYS[0], [b"20"], expected=store.read(KEYS[0]).version)
    assert problems(tmp_path) == []


def test_unfinished_index_gives_the_same_results_and_is_finished_later(tmp_path, monkeypatch, small_slices):
    with monkeypatch.context() as patch, streamlog.open(tmp_path, sync="off") as cluster:
        patch.setattr(KeyIndexes, "_schedule", lambda *_: None)
        topic = cluster.create_topic("t", 2)
        fill(cluster)
        topic.alter_config(event_store=True)
        fill(cluster, 1)
        indexed, end_offset = index_progress(backend_of(cluster), EVENT_INDEX, "t", 0)
        assert 0 < indexed < end_offset
    with streamlog.open(tmp_path, mode="r") as reader:
        store = reader.event_store("t")
        assert [history(store, key) for key in KEYS] == [[*range(20), 0]] * len(KEYS)
        assert [store.last(key) for key in KEYS] == [store.read(key)[-1] for key in KEYS]
    with streamlog.open(tmp_path, sync="off") as cluster:
        cluster.event_store("t")
        assert index_progress(backend_of(cluster), EVENT_INDEX, "t", 0) == (end_offset, end_offset)


def test_topic_that_was_compacted_is_not_converted():
    with streamlog.open(":memory:") as cluster:
        topic = cluster.create_topic("t", 2, cleanup_policy="compact")
        for key in b"first", b"a", b"a":
            topic.write(b"1", key)
        admin_of(cluster).compact("t")
        topic.alter_config(cleanup_policy="delete")
        with pytest.raises(PolicyViolationError, match="has removed some of its records"):
            cluster.event_store("t")


def test_incomplete_histories_are_reported():
    with streamlog.open(":memory:") as cluster:
        topic = cluster.create_topic("t", 2)
        fill(cluster, 2)
        topic[0].delete_records(1)
        with pytest.raises(PolicyViolationError, match=r"alter_config\(event_store=True\)"):
            cluster.event_store("t")
        assert "event.store" not in topic.config_overrides
        topic.alter_config(event_store=True)
        store = cluster.event_store("t")
        assert sum(len(store.read(key)) for key in KEYS) == 19


@pytest.mark.parametrize("kind", ["owner", "guest"])
def test_store_rejects_an_event_outside_its_partition(kind, tmp_path):
    with cluster_of_kind(kind, tmp_path) as cluster:
        store, number = cluster.event_store("t", partitions=2), partition_of(b"a", 2)
        with pytest.raises(InvalidRecordError, match="omit partition="):
            cluster.topic("t").write(b"1", b"a", partition=1 - number)
        with pytest.raises(DeliveryError), cluster.producer(compression_type="gzip") as producer:
            producer.send_columns("t", [b"2"] * 3, [None, b"a", None], partition=1 - number)
        cluster.topic("t").write(b"3", b"a")
        cluster.topic("t").write(b"4", partition=1 - number)
        assert [event.value for event in store.read(b"a")] == [b"3"]
        assert b"2" not in [record.value for record in cluster.topic("t").read(key=b"a")]


def test_misplaced_events_prevent_a_conversion_but_are_found_in_a_store(tmp_path):
    def history(cluster):
        store = cluster.event_store("t")
        events = store.read(b"a")
        assert store.last(b"a") == events[-1]
        return [event.value for event in events], events.version

    with streamlog.open(tmp_path) as cluster:
        topic, number = cluster.create_topic("t", 3), partition_of(b"a", 3)
        other = (number + 1) % 3
        for time, partition in (1, number), (2, other), (3, number), (4, other):
            topic.write(b"", partition=partition)  # so that the event is in the middle of its log
            topic.write(b"%d" % time, b"a", partition=partition, timestamp=time)
        topic.write(b"", partition=other)
        with pytest.raises(PolicyViolationError, match=f"b'a' is in partition {other}"):
            cluster.event_store("t")
        assert "event.store" not in topic.config_overrides
        topic.alter_config(event_store=True)
    for mode in "r", "rw", "r":
        with streamlog.open(tmp_path, mode=mode) as cluster:
            assert history(cluster) == ([b"1", b"2", b"3", b"4"], 4)
    with streamlog.open(tmp_path) as cluster:
        store = cluster.event_store("t")
        assert store.append(b"a", [b"5"], expected=4) == 5
        assert [event.value for event in store.read(b"a", after=4)] == [b"5"]
        assert history(cluster) == ([b"1", b"2", b"3", b"4", b"5"], 5)


@pytest.mark.parametrize("kind", ["owner", "guest"])
def test_changes_that_would_lose_events_are_rejected(kind, tmp_path):
    with cluster_of_kind(kind, tmp_path) as cluster:
        cluster.event_store("t", partitions=2).append(b"a", [b"1"])
        topic = cluster.topic("t")
        for number, options in enumerate(
            [{"retention_ms": 5}, {"retention_bytes": 5}, {"cleanup_policy": "compact"}]
        ):
            with pytest.raises(ConfigError, match="event store keeps every record"):
                topic.alter_config(**options)
            with pytest.raises(ConfigError, match="event store keeps every record"):
                cluster.event_store("t", **options)
            with pytest.raises(ConfigError, match="event store keeps every record"):
                cluster.create_topic("new", event_store=True, **options)
            with pytest.raises(TopicAlreadyExistsError):
                cluster.create_topic("t", exist_ok=True, **options)
            cluster.create_topic(f"old-{number}", **options)
            with pytest.raises(ConfigError, match="event store keeps every record"):
                cluster.event_store(f"old-{number}")
        for change in (
            lambda: topic.add_partitions(3),
            lambda: topic[partition_of(b"a", 2)].delete_records(1),
            lambda: topic.alter_config(event_store=None),
            lambda: topic.alter_config(event_store=False),
        ):
            with pytest.raises(PolicyViolationError, match=r"event.store"):
                change()
        topic.alter_config(retention_ms=-1, max_message_bytes=5000)


def test_listener_reports_the_reasons_and_its_records_are_events():
    with streamlog.open(":memory:") as cluster, cluster.listen() as listener:
        store = cluster.event_store("t", partitions=2)
        deletion = [{"name": "t", "partitions": [{"partition_index": 0, "offset": 0}]}]
        with WireClient(listener.bootstrap_servers) as client:
            for name, version, fields in (
                admin_requests.alter("retention.ms", name="t"),
                admin_requests.alter("cleanup.policy", "compact", name="t"),
                admin_requests.replace("max.message.bytes", name="t"),
                admin_requests.grow("t"),
            ):
                for validate_only in (True, False):
                    response = client.call(name, version, **{**fields, "validate_only": validate_only})
                    [(code, message)] = admin_requests.messages_in(response)
                    assert code and "event store" in message.replace(".", " "), message
            response = client.call("DeleteRecords", 1, topics=deletion, timeout_ms=1000)
            assert response["topics"][0]["partitions"][0]["error_code"] == PolicyViolationError.code
            produce(client, "t", batch(b"1", b"2", keys=[b"a", b"a"]), partition_of(b"a", 2))
        assert history(store, b"a") == [1, 2]


def test_defaults_of_the_directory_remove_nothing(tmp_path):
    defaults = {"log_retention_ms": 0, "log_retention_bytes": 1, "log_cleanup_policy": "compact,delete"}
    with streamlog.open(tmp_path, sync="off", **defaults) as cluster:
        cluster.event_store("t", partitions=2)
        fill(cluster, 5)
        cluster.alter_config({"log.retention.ms": 1})
        cluster.clean()
        assert cluster.topic("t").config["retention.ms"] == "-1"
    assert streamlog.vacuum(tmp_path).expired == {}
    with streamlog.open(tmp_path, mode="r") as reader:
        assert history(reader.event_store("t"), KEYS[0]) == list(range(5))


def test_truncated_events_do_not_return(tmp_path):
    with streamlog.open(tmp_path, sync="off") as cluster, cluster.producer() as producer:
        store = cluster.event_store("t", partitions=1)
        version = store.append(b"a", [b"1"])
        others = [(b"%d" % number, b"x%d" % number) for number in range(500)]
        producer.send_many("t", [(b"a", b"2"), *others]).result()
        brokers_of(cluster).broker.call(TruncateTail("t", 0, version))
        assert (history(store, b"a"), store.last(b"a").offset) == ([1], 0)
        producer.send_many("t", [(b"b", b"2"), *others]).result()  # the same offsets and positions
        assert (history(store, b"a"), history(store, b"b")) == ([1], [2])
        store.append(b"a", [b"3"], expected=version)
    assert problems(tmp_path) == []


def test_backup_and_restore_keep_the_index(tmp_path):
    with streamlog.open(tmp_path / "data", sync="off") as cluster:
        store = cluster.event_store("t", partitions=2)
        version = store.append(b"a", [b"1"])
        cluster.backup(tmp_path / "copy")
        later = store.append(b"a", [b"2"])
    restore(str(tmp_path / "copy"), str(tmp_path / "data"), force=True)
    with streamlog.open(tmp_path / "data", sync="off") as cluster:
        assert index_progress(backend_of(cluster), EVENT_INDEX, "t", partition_of(b"a", 2)) == (
            version,
            version,
        )
        with pytest.raises(VersionConflictError):
            cluster.event_store("t").append(b"a", [b"3"], expected=later)


def test_verify_finds_a_lost_entry_and_vacuum_restores_it(tmp_path, small_slices):
    with streamlog.open(tmp_path, sync="off") as cluster:
        store = cluster.event_store("t", partitions=2)
        fill(cluster)
        version, brokers = store.append(b"a", [b"1"]), brokers_of(cluster)
        log_id = brokers.partition("t", partition_of(b"a", 2)).log_id
        transaction = brokers.broker.environment.write()
        assert transaction.delete(INDEX_KEY.pack(log_id, INDEX_BASE + crc32c(b"a"), version - 1))
        transaction.commit()
    assert problems(tmp_path) == ["the key index lacks the batch; `streamlog vacuum` rebuilds it"]
    streamlog.vacuum(tmp_path)
    assert problems(tmp_path) == []
    with streamlog.open(tmp_path, mode="r") as reader:
        assert history(reader.event_store("t"), b"a") == [1]


def test_corrupt_event_is_an_error_of_its_key():
    with streamlog.open(":memory:") as cluster:
        store = cluster.event_store("t", partitions=1)
        version = store.append(b"a", [b"12345"])
        flip(cluster, 0, -4)
        for call in (store.read, store.last, lambda key: store.append(key, [b"2"], expected=version)):
            with pytest.raises(CorruptRecordError, match="t-0 is corrupt"):
                call(b"a")
        store.append(b"b", [b"1"], expected=0)
        assert history(store, b"b") == [1]


def test_console_searches_for_a_key_in_the_index(monkeypatch):
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("t", 2)
        fill(cluster)

        def search():
            with Scanner(cluster, "t", Filter(key=KEYS[3]), Cancellation()) as scanner:
                return scanner.scan({0: (7, 43), 1: (7, 43)})

        scanned = search()
        cluster.event_store("t")
        monkeypatch.setattr(Scanner, "_parts", None)
        assert search() == scanned != {0: [], 1: []}


def test_mirror_keeps_an_event_store():
    with streamlog.open(":memory:") as source, streamlog.open(":memory:") as target:
        source.event_store("t", partitions=2).append(b"a", [b"1"])
        streamlog.mirror(source, target)
        config = target.topic("t").config
        assert (config["retention.ms"], config.get("event.store")) == ("-1", "true")
        assert history(target.event_store("t"), b"a") == [1]
        with pytest.raises(TopicAlreadyExistsError, match="an event store cannot change its partitions"):
            target.event_store("t", partitions=8)
