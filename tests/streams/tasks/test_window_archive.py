"""Old windows are kept on disk, in a file that leaves nothing behind."""

import gc
import tempfile

import pytest

import streamlog
from streamlog import Streams, tumbling
from streamlog.streams.tasks import checkpoint, window_archive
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
def test_file_has_no_name_and_is_closed_with_its_last_store(tmp_path, place, monkeypatch):
    gc.collect()
    monkeypatch.setattr(window_archive, "_files", files := type(window_archive._files)())
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    options = {"state_dir": tmp_path / "state"} if place == "state_dir" else {}
    with streamlog.open(tmp_path / "data" if place == "directory" else ":memory:") as cluster:
        app = counted(cluster, [(key, day) for day in range(4) for key in KEYS], **options)
    (file,) = [file.store for file in files.values()]
    assert len(app.store("n").windows(KEYS[0])) == 4 and not list(tmp_path.rglob("streamlog-store-*"))
    del app, cluster
    gc.collect()
    assert "closed" in repr(file)
