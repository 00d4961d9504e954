"""Old windows are kept on disk, in a file that the next start continues to use."""

import gc
import shutil
import tempfile

import pytest

import streamlog
from streamlog import Streams, col, count_distinct, tumbling
from streamlog.cli import main
from streamlog.streams.tasks import archive_files, checkpoint, window_archive
from streamlog.streams.tasks.store import Store
from tests.streams.scenes import DAY, START, send

KEYS = [f"key {number}" for number in range(40)]


def counted(cluster, records, **options):
    send(cluster, "calls", [(key, 1, START + day * DAY) for key, day in records])
    app = Streams(cluster, "usage", commit_records=30, **options)
    app.stream("calls", key="str").group_by_key().window(tumbling("1d")).count("n")
    app.run(stop_at_end=True)
    return app


@pytest.mark.parametrize("least_records", [1, 10**6], ids=["checkpoint", "changelog"])
def test_old_windows_leave_memory_and_still_grow(cluster, least_records, monkeypatch):
    monkeypatch.setattr(window_archive, "BLOCK_ENTRIES", 2)
    monkeypatch.setattr(checkpoint, "LEAST_RECORDS", least_records)
    records = [(key, day) for key in KEYS for day in range(8)]
    counted(cluster, records[:200])
    app = counted(cluster, [*records[200:], (KEYS[0], 0)])
    for task in app.program.run.last_engine.readable:
        assert sorted(task.stores["n"].windows) == [START + 6 * DAY, START + 7 * DAY]
    store = app.store("n")
    assert len(store) == len(records) and sum(window.value for window in store.values()) == len(records) + 1
    assert [window.value for window in store.windows(KEYS[0], until=START + 2 * DAY)] == [2, 1]


@pytest.mark.posix("deleting open files")
@pytest.mark.exclusive("it opens clusters of its own")
@pytest.mark.parametrize("place", ["memory", "directory", "state_dir"])
def test_file_outlives_the_cluster_and_is_closed_with_its_last_store(tmp_path, place, monkeypatch):
    gc.collect()
    monkeypatch.setattr(archive_files, "_files", files := type(archive_files._files)())
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    options = {"state_dir": tmp_path / "state"} if place == "state_dir" else {}
    with streamlog.open(tmp_path / "data" if place == "directory" else ":memory:") as cluster:
        app = counted(cluster, [(key, day) for day in range(4) for key in KEYS], **options)
    (file,) = [file.store for file in files.values()]
    assert len(app.store("n").windows(KEYS[0])) == 4 and not list(tmp_path.rglob("streamlog-store-*"))
    del app, cluster
    gc.collect()
    assert "closed" in repr(file)


class Nightly:
    """Opens a directory for each run, and counts the entries that its stores restore."""

    def __init__(self, path, monkeypatch):
        self.path, self.restored = path, 0
        put_restored = Store._put_restored

        def counting(store, start_ms, keys, *others):
            self.restored += len(keys)
            put_restored(store, start_ms, keys, *others)

        monkeypatch.setattr(Store, "_put_restored", counting)
        monkeypatch.setattr(checkpoint, "LEAST_RECORDS", 10)
        monkeypatch.setattr(checkpoint, "RENEWED_MS", -DAY)

    def run(self, days, value=1):
        """Add a record for each key and day, and return the distinct counts of one key."""
        self.restored = 0
        with streamlog.open(self.path, sync="off") as cluster:
            send(cluster, "calls", [(key, value, START + day * DAY) for day in days for key in KEYS])
            app = Streams(cluster, "usage")
            calls = app.stream("calls", key="str", value="json")
            calls.group_by_key().window(tumbling("1d")).aggregate("n", count_distinct(col))
            app.run(stop_at_end=True)
            counts = [window.value for window in app.store("n").windows(KEYS[0])]
            assert len(app.store("n")) == len(counts) * len(KEYS)
            return counts


@pytest.mark.exclusive("it opens clusters of its own")
def test_start_after_a_clean_stop_reads_only_recent_windows(tmp_path, monkeypatch):
    nightly = Nightly(tmp_path, monkeypatch)
    nightly.run(range(30))
    for days, value, counts in [([0], 1, [1] * 30), ([0, 30], 2, [2] + [1] * 30), ([], 1, [2] + [1] * 30)]:
        assert nightly.run(days, value) == counts
        assert 0 < nightly.restored <= 2 * 2 * len(KEYS)  # the counts and the members of two days


@pytest.mark.exclusive("it opens clusters of its own")
@pytest.mark.parametrize("mishap", ["crash", "deleted file", "older checkpoint"])
def test_windows_that_do_not_match_their_checkpoint_are_restored(tmp_path, monkeypatch, mishap):
    nightly = Nightly(tmp_path / "data", monkeypatch)
    nightly.run(range(10))
    checkpoints, windows = sorted((tmp_path / "data" / "streams").iterdir())
    shutil.copytree(checkpoints, tmp_path / "older")
    with monkeypatch.context() as patch:
        if mishap == "crash":
            patch.setattr(checkpoint.Checkpoints, "finish", lambda *_: None)
        nightly.run([0], 2)
    shutil.rmtree(windows if mishap == "deleted file" else checkpoints)
    if mishap != "deleted file":
        shutil.copytree(tmp_path / "older", checkpoints)
    assert nightly.run([0], 3) == [3] + [1] * 9
    assert nightly.restored >= 10 * len(KEYS)


@pytest.mark.exclusive("it opens clusters of its own")
@pytest.mark.parametrize("step", ["reset", "vacuum"])
def test_file_is_deleted_by(tmp_path, monkeypatch, step):
    Nightly(tmp_path, monkeypatch).run(range(10))
    assert list(tmp_path.rglob("*windows*/data.mdb"))
    if step == "vacuum":
        assert not main(["vacuum", "--dir", str(tmp_path)])
    else:
        with streamlog.open(tmp_path) as cluster:
            Streams(cluster, "usage").reset()
    assert not list(tmp_path.rglob("*windows*/data.mdb"))
