"""A ":memory:" cluster syncs nothing, even if its directory is on a real disk."""

import lmdb
import pytest

import streamlog
from streamlog.runtime import platform
from streamlog.storage import filesystem, memory_directories


class RecordingEngine:
    """An LMDB environment that reports its syncs."""

    def __init__(self, engine, syncs):
        self._engine, self._syncs = engine, syncs

    def __getattr__(self, name):
        if name == "sync":
            self._syncs.append("store")
        return getattr(self._engine, name)

    def __enter__(self):
        return self

    def __exit__(self, *_):
        self._engine.close()


@pytest.fixture
def syncs(tmp_path, monkeypatch):
    calls, open_engine = [], lmdb.Environment

    def recording(path, **options):
        if options.get("sync"):
            calls.append("commits")
        return RecordingEngine(open_engine(path, **options), calls)

    monkeypatch.setattr(memory_directories, "_memory_base", lambda _: str(tmp_path))
    monkeypatch.setattr(lmdb, "Environment", recording)
    monkeypatch.setattr(filesystem, "sync_file", lambda _: calls.append("file"))
    monkeypatch.setattr(filesystem, "sync_data", lambda _: calls.append("file"))
    monkeypatch.setattr(platform, "sync_directory", lambda _: calls.append("directory"))
    return calls


def test_only_the_backup_is_synced(syncs, tmp_path):
    with streamlog.open(":memory:", brokers=2) as cluster:
        cluster.create_topic("orders", 2, 2, config={"flush.messages": 1})
        cluster.producer().send("orders", b"1").result()
        with cluster.state_store("totals") as store:
            store.write([(b"key", b"value")])
    assert syncs == []
    with streamlog.open(":memory:") as cluster:
        cluster.backup(tmp_path / "copy")
    assert {"store", "file", "directory"} <= set(syncs)
