"""`streamlog.vacuum`: afterwards no file holds a deleted value."""

import errno
import json

import pytest

import streamlog
from streamlog import Streams, count
from streamlog.cli import main
from streamlog.cluster.readonly.verification import verify_directory
from streamlog.errors import ClusterLockedError, StorageError
from streamlog.storage import filesystem
from tests.maintenance.interrupting import interrupted_copies
from tests.storage.crashed import VALUES, contents, crashed, values_in

SECRET = b"secret-address"


def files_with_secret(path):
    return sorted(str(name) for name, data in contents(path).items() if SECRET in data)


def records(cluster, topic):
    return [(record.key, record.value) for partition in cluster.topic(topic) for record in partition.read()]


def send(cluster, topic, *items, **options):
    with cluster.producer(linger_ms=10_000) as producer:
        for key, value in items:
            producer.send(topic, value, key=key, partition=1, **options)


@pytest.mark.parametrize("brokers", [1, 3])
def test_deleted_values_are_in_no_file(tmp_path, brokers):
    compact = {"cleanup.policy": "compact", "min.compaction.lag.ms": "86400000"}
    with streamlog.open(tmp_path, brokers=brokers) as cluster:
        for name, config in {
            "users": compact,
            "one-batch": compact,
            "trimmed": {},
            "expired": {"retention.ms": "7d"},
            "gone": {},
        }.items():
            cluster.create_topic(name, 2, brokers, config)
        send(cluster, "users", (b"ann", SECRET), (b"bob", b"kept"), (b"cy", SECRET * 1_000))
        if brokers > 1:
            cluster.brokers[2].stop()
        send(cluster, "users", (b"ann", None), (b"cy", b"changed"))
        send(cluster, "one-batch", (b"ann", SECRET), (b"ann", None))
        send(cluster, "trimmed", (b"a", SECRET), (b"b", b"kept"))
        cluster.topic("trimmed")[1].delete_records(1)
        send(cluster, "expired", (b"a", SECRET), timestamp=1)
        send(cluster, "gone", (b"a", SECRET * 100_00))
        cluster.topic("gone").delete()
        with cluster.state_store("own") as store:
            store.write([(b"ann", SECRET), (b"bob", b"kept")])
            store.write([], [b"ann"])
    assert len(files_with_secret(tmp_path)) >= brokers + 2
    report = streamlog.vacuum(tmp_path)
    assert files_with_secret(tmp_path) == []
    assert report.expired == {"expired": 1} and report.bytes_after < report.bytes_before
    assert verify_directory(tmp_path).problems == []
    with streamlog.open(tmp_path) as cluster:
        assert records(cluster, "users") == [(b"bob", b"kept"), (b"ann", None), (b"cy", b"changed")]
        assert records(cluster, "one-batch") == [(b"ann", None)]
        send(cluster, "trimmed", (b"c", b"later"))
        assert [(record.offset, record.key) for record in cluster.topic("trimmed")[1].read()] == [
            (1, b"b"),
            (2, b"c"),
        ]
        with cluster.state_store("own") as store:
            assert list(store.items()) == [(b"bob", b"kept")]


def test_open_transaction_of_a_killed_producer_does_not_keep_values(tmp_path):
    with streamlog.open(tmp_path / "live") as cluster:
        cluster.create_topic("users", 2, config={"cleanup.policy": "compact"})
        producer = cluster.producer(transactional_id="killed")
        with producer.transaction():
            producer.send("users", b"other", key=b"bob", partition=1).result()
            send(cluster, "users", (b"ann", SECRET), (b"ann", None))
            cluster.backup(tmp_path / "data")
    streamlog.vacuum(tmp_path / "data")
    assert files_with_secret(tmp_path / "data") == []


@pytest.mark.parametrize("storage", ["memory", "disk"])
def test_state_of_a_streams_application_is_erased_and_rebuilt(tmp_path, storage):
    def cities(cluster):
        app = Streams(cluster, "app", store=storage)
        app.table("users", key="str", value="str").group_by(lambda city: city[:4]).aggregate(
            "cities", count()
        )
        app.run(stop_at_end=True)
        return {city: total for city, total in app.store("cities").items() if total}

    with streamlog.open(tmp_path) as cluster:
        cluster.create_topic("users", 2, config={"cleanup.policy": "compact"})
        send(cluster, "users", (b"ann", SECRET), *[(b"%d" % number, b"Oslo") for number in range(3_000)])
        assert cities(cluster) == {"Oslo": 3_000, "secr": 1}
        send(cluster, "users", (b"ann", None))
        assert cities(cluster) == {"Oslo": 3_000}
    assert any(name.startswith("streams/") for name in files_with_secret(tmp_path))
    streamlog.vacuum(tmp_path)
    assert files_with_secret(tmp_path) == []
    with streamlog.open(tmp_path) as cluster:
        send(cluster, "users", (b"0", None))
        assert cities(cluster) == {"Oslo": 2_999}


def test_cluster_options_decide_the_default_retention(tmp_path, capsys):
    with streamlog.open(tmp_path, log_retention_ms=-1) as cluster:
        cluster.create_topic("t", 2)
        send(cluster, "t", (b"a", b"old"), timestamp=1)
    assert main(["vacuum", "--dir", str(tmp_path), "--config", "log.retention.ms=-1", "--json"]) == 0
    assert json.loads(capsys.readouterr().out)["expired"] == {} and values_in(tmp_path) == [b"old"]


@pytest.mark.parametrize("options", [{}, {"mode": "r"}, {"shared": True}])
def test_directory_in_use_is_refused(tmp_path, options):
    streamlog.open(tmp_path).close()
    with streamlog.open(tmp_path, **options), pytest.raises(ClusterLockedError, match="cannot vacuum"):
        streamlog.vacuum(tmp_path)


def test_copies_from_a_repair_are_refused(tmp_path):
    streamlog.open(tmp_path).close()
    (tmp_path / "discarded-1").mkdir()
    with pytest.raises(StorageError, match="discarded-1 has copies"):
        streamlog.vacuum(tmp_path)


def test_interrupted_vacuum_loses_nothing(tmp_path):
    original = crashed(tmp_path, has_lost_cache=True)
    with streamlog.open(original) as cluster, cluster.state_store("own") as store:
        store.write([(b"key", b"value")])
    for path in interrupted_copies(original, streamlog.vacuum):
        assert values_in(path) == VALUES and not list(path.glob("REPLACEMENT*"))
        with streamlog.open(path) as cluster, cluster.state_store("own") as store:
            assert store.get(b"key") == b"value"


def test_own_state_store_may_be_named_like_a_disk_store(tmp_path):
    with streamlog.open(tmp_path) as cluster, cluster.state_store("totals~2024") as store:
        store.write([(b"key", b"value")])
    streamlog.vacuum(tmp_path)
    with streamlog.open(tmp_path) as cluster, cluster.state_store("totals~2024") as store:
        assert store.get(b"key") == b"value"


@pytest.mark.parametrize("name", ["streams", "broker-0"])
def test_linked_folder_is_refused_before_anything_is_replaced(tmp_path, name):
    path = crashed(tmp_path)
    (path / "streams").mkdir()
    (path / name).rename(tmp_path / "elsewhere")
    (path / name).symlink_to(tmp_path / "elsewhere")
    with pytest.raises(StorageError, match="symbolic link"):
        streamlog.vacuum(path)
    assert values_in(path) == VALUES


def test_commands_wait_for_the_high_watermark_after_a_kill(tmp_path):
    path = crashed(tmp_path, brokers=3)
    assert main(["topics", "delete-records", "t", "--before", "latest", "--dir", str(path)]) == 0
    assert values_in(path) == []


def test_disk_store_of_a_deleted_application_is_erased(tmp_path):
    with streamlog.open(tmp_path) as cluster:
        cluster.create_topic("users", 2, config={"cleanup.policy": "compact"})
        send(cluster, "users", (b"ann", SECRET))
        app = Streams(cluster, "app", store="disk")
        app.table("users", key="str", value="str").group_by(len).aggregate("lengths", count())
        app.run(stop_at_end=True)
        for topic in set(cluster.topics) - {"users"}:
            cluster.delete_topic(topic)
        send(cluster, "users", (b"ann", None))
    streamlog.vacuum(tmp_path)
    assert files_with_secret(tmp_path) == []


def test_state_store_survives_a_failure_to_open_it(tmp_path, monkeypatch):
    def full(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    with streamlog.open(tmp_path) as cluster:
        with cluster.state_store("own") as store:
            store.write([(b"key", b"value")])
        with monkeypatch.context() as patch, pytest.raises(StorageError):
            patch.setattr(filesystem, "boot_id", lambda: "")  # nothing reaches the marker
            patch.setattr("streamlog.client.state_store.write_atomically", full)
            cluster.state_store("own")
        with cluster.state_store("own") as store:
            assert store.get(b"key") == b"value"


def test_options_of_a_shared_and_full_cluster_are_accepted(tmp_path):
    options = {"shared": True, "disk_bytes_max": 2**21}
    with streamlog.open(tmp_path, **options) as cluster, cluster.producer() as producer:
        cluster.create_topic("t", 2, config={"cleanup.policy": "compact"})
        with pytest.raises(StorageError, match="is full"):
            for number in range(10_000):
                producer.send("t", bytes(20_000), key=b"%d" % (number % 10)).result()
    assert streamlog.vacuum(tmp_path, **options).bytes_after < 2**20
