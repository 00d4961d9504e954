"""Checkpoints shorten a restart, apply only to their own log, and are optional."""

import msgspec
import pytest

import streamlog
from streamlog.errors import DiskFullError
from streamlog.streams import Streams, tumbling
from streamlog.streams.rows.records import ChangelogRecords
from streamlog.streams.tasks import checkpoint
from streamlog.streams.tasks.store import Store
from streamlog.testing import Simulation


@pytest.fixture(autouse=True)
def often(monkeypatch):
    monkeypatch.setattr(checkpoint, "LEAST_RECORDS", 10)
    monkeypatch.setattr(checkpoint, "BLOCK_RECORDS", 7)


@pytest.fixture
def restored(monkeypatch):
    """The number of records in each call of `Store.restore`."""
    counts = []
    restore = Store.restore

    def counting(store, keys, values, timestamps):
        counts.append(len(keys))
        restore(store, keys, values, timestamps)

    monkeypatch.setattr(Store, "restore", counting)
    return counts


def send(cluster, numbers):
    with cluster.producer() as producer:
        producer.send_many("in", [(b"%d" % (number % 30), b"x") for number in numbers])


def counted(cluster, **options):
    """Run a counting application to the end, and return its counts."""
    app = Streams(cluster, "app", **options)
    app.stream("in", key="str").group_by_key().count("n")
    app.run(stop_at_end=True)
    return dict(app.store("n").items())


def each(count):
    return {str(key): count for key in range(30)}


def test_restart_reads_only_the_records_after_the_checkpoint(tmp_path, restored):
    with streamlog.open(tmp_path) as cluster:
        cluster.create_topic("in")
        for rounds in range(1, 6):
            send(cluster, range(30))
            assert counted(cluster) == each(rounds)
        restored.clear()
        assert counted(cluster) == each(5)
        assert restored == [7, 7, 7, 7, 2]  # the blocks of the checkpoint, and none of the 150 changes


@pytest.mark.parametrize("loss", ["clear", "corrupt", "locked", "other log"])
def test_application_resumes_without_its_checkpoint(tmp_path, loss):
    with streamlog.open(tmp_path) as cluster:
        cluster.create_topic("in")
        send(cluster, range(300))
        assert counted(cluster) == each(10)
        held = cluster.state_store("app")
        if loss == "clear":
            held.clear()
        if loss != "locked":
            held.close()
        if loss == "corrupt":
            (tmp_path / "streams" / "app" / "data.mdb").write_bytes(b"\xff" * 8192)
        if loss == "other log":  # the checkpoint does not apply to a recreated changelog
            cluster.delete_topic("app-n-changelog")
            cluster.consumer_group("app").reset_offsets("earliest", topics=["in"])
        send(cluster, range(30))
        assert counted(cluster) == each(11)


def test_full_disk_disables_checkpoints_without_stopping_the_application(tmp_path, monkeypatch, caplog):
    def full(*_):
        raise DiskFullError("no space left on device")

    with streamlog.open(tmp_path) as cluster:
        cluster.create_topic("in")
        send(cluster, range(300))
        monkeypatch.setattr(streamlog.client.state_store.StateStore, "write", full)
        assert counted(cluster) == each(10)
        assert "continues without checkpoints" in caplog.text
        assert counted(cluster) == each(10)


def test_checkpoints_are_written_to_state_dir(tmp_path):
    with streamlog.open(":memory:") as cluster:
        cluster.create_topic("in")
        send(cluster, range(300))
        assert counted(cluster, state_dir=tmp_path) == each(10)
    assert (tmp_path / "app" / "data.mdb").exists()


def test_checkpoint_restores_windows_and_stream_time(tmp_path, restored):
    with streamlog.open(tmp_path) as cluster:
        cluster.create_topic("in", retention_ms=-1)

        def run(at_ms):
            with cluster.producer() as producer:
                for key in range(20):
                    producer.send("in", b"x", key=b"%d" % key, timestamp=at_ms)
            app = Streams(cluster, "app")
            app.stream("in", key="str").group_by_key().window(tumbling("10s", "0s")).count("n").to("out")
            app.run(stop_at_end=True)
            return [window.value for window in app.store("n").windows("1")]

        assert run(1_000) == [1]
        assert run(2_000) == [2]
        assert run(15_000) == [2, 1]
        assert run(3_000) == [2, 1]  # late, although an earlier run advanced the stream time
    assert restored == []  # everything came from checkpoints


def test_blocks_without_a_window_field_are_still_read():
    """In this older layout, each key has a window suffix."""
    written = msgspec.msgpack.encode([[b"cart@0", b"cart@10000"], [b"2", b"1"], 12_000])
    assert checkpoint._block(written) == ChangelogRecords(
        [b"cart@0", b"cart@10000"], [b"2", b"1"], 12_000, None
    )


def test_old_checkpoint_does_not_resurrect_a_deleted_key():
    simulation = Simulation(1)
    with streamlog.open(":memory:", runtime=simulation) as cluster:
        cluster.create_topic("in")

        def rows(*records):
            with cluster.producer() as producer:
                producer.send_many("in", records)
            app = Streams(cluster, "app")
            app.stream("in", key="str", value="str").to_table(store="latest")
            app.run(stop_at_end=True)
            return dict(app.store("latest").items())

        assert len(rows(*[(b"%d" % number, b"x") for number in range(12)])) == 12  # writes a checkpoint
        assert len(rows((b"3", None))) == 11  # too few records for another one
        cluster.topic("app-latest-changelog").alter_config(min_cleanable_dirty_ratio=0)
        for _ in range(2):  # another process continues, and compaction removes the tombstone
            with cluster.producer() as producer:
                producer.send("app-latest-changelog", b"y", key=b"4")
            cluster.clean()
            simulation.jump_wall_clock(2 * 86_400_000)
        assert None not in [record.value for record in cluster.topic("app-latest-changelog")[0].read()]
        assert "3" not in rows()


@pytest.mark.parametrize("store", ["memory", "disk"])
def test_restored_backup_never_catches_up_with_a_later_checkpoint(tmp_path, store):
    with streamlog.open(tmp_path / "data", sync="off") as cluster:
        cluster.create_topic("in", 2)
        send(cluster, range(30))
        counted(cluster, state_dir=tmp_path / "state", store=store)
        cluster.backup(tmp_path / "backup")
        send(cluster, range(300))
        assert counted(cluster, state_dir=tmp_path / "state", store=store) == each(11)
    with streamlog.open(tmp_path / "backup", sync="off") as cluster:
        for first in range(0, 30, 6):
            send(cluster, range(first, first + 6))
            counted(cluster, state_dir=tmp_path / "state", store=store)
        assert counted(cluster, state_dir=tmp_path / "state") == each(2)
