"""Missing, stale, foreign and corrupt stores are restored from good replicas or reported, never trusted."""

import os
import shutil
from contextlib import suppress

import pytest

import streamlog
from streamlog.backends.local.admin import brokers_of
from streamlog.cluster import store_recovery
from streamlog.cluster.readonly.verification import verify_directory
from streamlog.cluster.replica_logs import checksums
from streamlog.errors import ClosedError, CorruptStoreError
from streamlog.storage.env import Environment
from streamlog.testing import Simulation

RECORDS = [b"old", b"new 1", b"new 2"]


class Directory:
    """A closed cluster directory whose topic "t" holds RECORDS and is led by broker 0.

    `old` is a copy from before the new records were written.
    """

    def __init__(self, root, brokers=3, replicas=3, seed=0):
        self.root, self.path, self.old, self.seed = root, root / "data", root / "old", seed
        with self.open(brokers=brokers) as cluster:
            assert cluster.create_topic("t", replication_factor=replicas)[0].leader == 0
            send(cluster, RECORDS[:1])
        shutil.copytree(self.path, self.old)
        with self.open() as cluster:
            send(cluster, RECORDS[1:])

    def open(self, path=None, sync="off", **options):
        self.seed += 1
        self.simulation = Simulation(self.seed)
        return streamlog.open(path or self.path, sync=sync, runtime=self.simulation, **options)

    def replace(self, name, source):
        shutil.rmtree(self.path / name)
        shutil.copytree(source, self.path / name)

    def files(self):
        return {file: file.read_bytes() for file in self.path.glob("*/data.mdb")}

    def assert_rejected(self, match=None):
        before = self.files()
        with pytest.raises(CorruptStoreError, match=match):
            self.open()
        assert self.files() == before

    def assert_replicas_converge(self, cluster, expected=RECORDS):
        assert values(cluster) == expected
        self.simulation.sleep(5)
        assert values(cluster) == expected
        assert sorted(cluster.topic("t")[0].isr) == [0, 1, 2]
        assert len(set(checksums(brokers_of(cluster), "t", 0).values())) == 1

    def assert_restored(self, expected=RECORDS):
        with self.open() as cluster:
            self.assert_replicas_converge(cluster, expected)
        assert verify_directory(self.path).problems == []

    def assert_reported(self, name):
        assert any(name in str(problem) for problem in verify_directory(self.path).problems)
        with pytest.raises(CorruptStoreError), streamlog.open(self.path, mode="r") as reader:
            reader.backup(self.root / "backup")
        assert not list(self.root.glob("backup*"))

    def read_only(self):
        with streamlog.open(self.path, mode="r") as reader:
            return values(reader)


def send(cluster, records, topic="t"):
    with cluster.producer() as producer:
        for value in records:
            producer.send(topic, value).result(30)


def values(cluster):
    return [record.value for record in cluster.topic("t")[0].read()]


def emptied(directory, name):
    os.truncate(directory.path / name / "data.mdb", 0)


def file_deleted(directory, name):
    os.unlink(directory.path / name / "data.mdb")


def folder_deleted(directory, name):
    shutil.rmtree(directory.path / name)


def reinitialized(directory, name):
    folder_deleted(directory, name)
    Environment.open(directory.path / name).close()


def stale(directory, name):
    directory.replace(name, directory.old / name)


def zero_filled(directory, name):
    file = directory.path / name / "data.mdb"
    file.write_bytes(bytes(file.stat().st_size))


def truncated(directory, name):
    os.truncate(directory.path / name / "data.mdb", 8192)


def of_another_directory(directory, name):
    directory.replace(name, Directory(directory.root / "other", seed=100).path / name)


def of_another_broker(directory, name):
    directory.replace(name, directory.path / "broker-2")


RESTORABLE = [emptied, file_deleted, folder_deleted, reinitialized, stale]
UNUSABLE = [zero_filled, truncated, of_another_directory]
leader_or_follower = pytest.mark.parametrize("name", ["broker-0", "broker-1"])


@leader_or_follower
@pytest.mark.parametrize("damage", RESTORABLE)
def test_lost_store_is_reported_and_restored(tmp_path, caplog, damage, name):
    directory = Directory(tmp_path)
    damage(directory, name)
    directory.assert_reported(name)
    assert directory.read_only() == RECORDS
    directory.assert_restored()
    assert name in caplog.text and "restoring the records" in caplog.text


@leader_or_follower
@pytest.mark.parametrize("damage", [*UNUSABLE, of_another_broker])
def test_unusable_store_is_rejected_until_it_is_moved_away(tmp_path, damage, name):
    directory = Directory(tmp_path)
    damage(directory, name)
    directory.assert_reported(name)
    assert directory.read_only() == RECORDS
    directory.assert_rejected(f"move .*{name} away")
    folder_deleted(directory, name)
    directory.assert_restored()


def test_two_lost_stores_are_restored_from_the_third(tmp_path):
    directory = Directory(tmp_path)
    emptied(directory, "broker-0")
    stale(directory, "broker-1")
    directory.assert_restored()


@pytest.mark.parametrize("brokers", [1, 3])
@pytest.mark.parametrize("damage", RESTORABLE + UNUSABLE)
def test_loss_of_the_only_replica_is_an_error(tmp_path, damage, brokers):
    directory = Directory(tmp_path, brokers, replicas=1)
    damage(directory, "broker-0")
    directory.assert_reported("broker-0")
    directory.assert_rejected("restore a backup")
    with pytest.raises(CorruptStoreError):
        directory.read_only()


@pytest.mark.parametrize(("damage", "left"), [(stale, RECORDS[:1]), (emptied, [])])
def test_loss_of_the_only_replica_can_be_accepted(tmp_path, caplog, damage, left):
    directory = Directory(tmp_path, replicas=1)
    damage(directory, "broker-0")
    directory.open(unclean_leader_election_enable=True).close()
    assert "records of t-0 may be lost" in caplog.text
    with directory.open() as cluster:
        assert values(cluster) == left


@pytest.mark.parametrize("brokers", [1, 3])
@pytest.mark.parametrize("damage", RESTORABLE + UNUSABLE)
def test_loss_of_the_metadata_store_is_an_error(tmp_path, damage, brokers):
    directory = Directory(tmp_path, brokers, replicas=brokers)
    damage(directory, "metadata")
    directory.assert_reported("metadata")
    directory.assert_rejected("metadata")
    with pytest.raises(CorruptStoreError):
        directory.read_only()


@pytest.mark.parametrize("damage", RESTORABLE + UNUSABLE)
def test_store_lost_while_its_broker_is_down_is_restored_at_restart(tmp_path, damage):
    directory = Directory(tmp_path)
    with directory.open() as cluster:
        cluster.brokers[0].stop()
        cluster.backup(tmp_path / "before")
        damage(directory, "broker-0")
        with pytest.raises(CorruptStoreError, match="broker-0"):
            cluster.backup(tmp_path / "after")
        with streamlog.open(directory.path, mode="r") as reader:
            assert [problem.environment for problem in reader.verify().problems] == ["broker-0"]
        if damage in UNUSABLE:
            with pytest.raises(CorruptStoreError, match="broker-0"):
                cluster.brokers[0].start()
            folder_deleted(directory, "broker-0")
        cluster.brokers[0].start()
        directory.assert_replicas_converge(cluster)


@pytest.mark.parametrize("damage", [emptied, folder_deleted, stale])
def test_last_in_sync_replica_does_not_restart_without_its_records(tmp_path, damage):
    directory = Directory(tmp_path)
    with directory.open() as cluster:
        for broker_id in (2, 1, 0):
            cluster.brokers[broker_id].stop()
        shutil.copytree(directory.path / "broker-0", tmp_path / "good")
        damage(directory, "broker-0")
        with pytest.raises(CorruptStoreError, match="no other in-sync replica of t-0"):
            cluster.brokers[0].start()
        shutil.copytree(tmp_path / "good", directory.path / "broker-0", dirs_exist_ok=True)
        for broker in cluster.brokers:
            broker.start()
        directory.assert_replicas_converge(cluster)


def test_unclean_election_does_not_prefer_a_lost_store_to_a_stopped_in_sync_replica(tmp_path):
    directory = Directory(tmp_path)
    with directory.open() as cluster:
        for broker in cluster.brokers:
            broker.stop()
    emptied(directory, "broker-0")
    with directory.open(unclean_leader_election_enable=True) as cluster:
        directory.assert_replicas_converge(cluster)


@pytest.mark.parametrize("ending", ["close", "stop", "crash"])
def test_copy_taken_while_the_broker_ran_is_stale(tmp_path, ending):
    directory = Directory(tmp_path, brokers=1, replicas=1)
    with directory.open() as cluster:
        cluster.backup(tmp_path / "copy")
        send(cluster, [b"later"])
        if ending != "close":
            getattr(cluster.brokers[0], ending)()
    directory.replace("broker-0", tmp_path / "copy" / "broker-0")
    directory.assert_rejected("older copy")


def killed_after(directory, action, **options):
    """Leave the directory as a kill after `action` would.

    Return a copy from the same run, taken before `action`.
    """
    with directory.open(**options) as cluster:
        cluster.backup(directory.root / "earlier")
        action(cluster)
        cluster.backup(directory.root / "killed")
    directory.path = directory.root / "killed"
    return directory.root / "earlier"


@pytest.mark.parametrize("sync", ["off", "full"])
@pytest.mark.parametrize("names", [["broker-0"], ["broker-0", "broker-1"], ["broker-0", "broker-2"]])
def test_replicas_reveal_a_copy_from_the_run_that_was_killed(tmp_path, sync, names):
    directory = Directory(tmp_path)
    earlier = killed_after(directory, lambda cluster: send(cluster, [b"last"]), sync=sync)
    for name in names:
        directory.replace(name, earlier / name)
    assert verify_directory(directory.path).problems
    directory.assert_restored([*RECORDS, b"last"])


def test_store_revealed_as_stale_is_not_trusted_for_its_unreplicated_partitions(tmp_path):
    directory = Directory(tmp_path)
    with directory.open() as cluster:
        cluster.create_topic("solo", partitions=3, replication_factor=1)
    earlier = killed_after(directory, lambda cluster: send(cluster, [b"last"]), sync="full")
    directory.replace("broker-0", earlier / "broker-0")
    directory.assert_rejected("no other in-sync replica of solo-")


def test_unknown_logs_reveal_metadata_from_the_run_that_was_killed(tmp_path):
    def add_topic(cluster):
        cluster.create_topic("later")
        send(cluster, [b"x"], "later")

    directory = Directory(tmp_path, brokers=1, replicas=1)
    directory.replace("metadata", killed_after(directory, add_topic) / "metadata")
    directory.assert_rejected("older copy")


def test_metadata_from_before_the_run_that_was_killed_is_stale(tmp_path):
    directory = Directory(tmp_path, brokers=1, replicas=1)
    shutil.copytree(directory.path / "metadata", tmp_path / "closed")
    killed_after(directory, lambda cluster: None)
    directory.replace("metadata", tmp_path / "closed")
    directory.assert_rejected("older copy")


def test_older_store_of_a_diverged_copy_is_not_merged(tmp_path):
    directory = Directory(tmp_path)
    with directory.open(directory.old) as cluster:  # the same offsets and leader epoch as the new records
        send(cluster, [b"other 1", b"other 2"])
    directory.open().close()
    stale(directory, "broker-1")
    directory.assert_restored()


def test_directory_without_stamps_is_protected_by_its_replicas(tmp_path, monkeypatch):
    with monkeypatch.context() as patch:
        patch.setattr(store_recovery, "_stamp", lambda *_, **__: None)
        directory = Directory(tmp_path)
    assert verify_directory(directory.path).problems == []
    stale(directory, "broker-0")
    emptied(directory, "broker-1")
    directory.assert_restored()


def test_open_reader_follows_a_store_that_is_restored(tmp_path):
    directory = Directory(tmp_path)
    emptied(directory, "broker-0")
    with streamlog.open(directory.path, mode="r") as reader:
        assert values(reader) == RECORDS
        directory.assert_restored()
        assert values(reader) == RECORDS
        assert reader.verify().problems == []


@pytest.mark.parametrize("damage", [emptied, zero_filled, truncated])
def test_corrupt_state_store_starts_empty(tmp_path, damage):
    directory = Directory(tmp_path, brokers=1, replicas=1)
    with directory.open() as cluster:
        with cluster.state_store("s") as store:
            store.write([(b"key", b"value")])
        damage(directory, "streams/s")
        with cluster.state_store("s") as store:
            assert list(store.items()) == []


def test_close_waits_for_the_stamp_of_a_broker_that_another_thread_is_stopping(tmp_path, monkeypatch):
    directory = Directory(tmp_path)
    cluster = directory.open()
    simulation, write_stamp, was_open = directory.simulation, store_recovery.write_stamp, []

    def write_slowly(store, stamp):
        if stamp.broker_id == 1:
            simulation.sleep(5)
            was_open.append(not store.closing)
        write_stamp(store, stamp)

    def stop():
        with suppress(ClosedError):
            cluster.brokers[1].stop()

    monkeypatch.setattr(store_recovery, "write_stamp", write_slowly)
    task = simulation.spawn("stop", stop)
    simulation.sleep(1)
    cluster.close()
    task.join()
    assert was_open == [True]
