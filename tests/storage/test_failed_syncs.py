"""A disk that reports errors never costs an acknowledged record silently."""

import errno
import os
import shutil
import subprocess
import sys
from pathlib import Path

import lmdb
import pytest

import streamlog
from streamlog.errors import CorruptStoreError, StorageError
from streamlog.storage import failed_syncs, filesystem
from streamlog.storage.env import Environment

ROOT = Path(__file__).resolve().parents[2]
needs_library = pytest.mark.skipif(
    sys.platform != "linux" or shutil.which("cc") is None, reason="needs LD_PRELOAD and a C compiler"
)


def fail_every_call(folder, *arguments):
    source = Path(__file__).with_name("failing_disk.c")
    subprocess.run(
        ["cc", "-U_FORTIFY_SOURCE", "-shared", "-fPIC", "-o", folder / "disk.so", source], check=True
    )
    variables = {"LD_PRELOAD": str(folder / "disk.so"), "PYTHONPATH": str(ROOT)}
    command = [sys.executable, "-m", "tests.storage.failing_disk", *arguments]
    return subprocess.run(command, cwd=folder, env=os.environ | variables, capture_output=True, text=True)


@needs_library
@pytest.mark.storm
@pytest.mark.parametrize("ending", ["restart", "takeover"])
@pytest.mark.parametrize("failure", ["once EIO", "permanently EIO", "permanently ENOSPC"])
@pytest.mark.parametrize("sync", ["full", "normal", "off"])
def test_failure_of_every_call(tmp_path, sync, failure, ending):
    done = fail_every_call(tmp_path, sync, *failure.split(), ending, "1")
    assert done.returncode == 0 and int(done.stdout) > 40, done.stderr


@needs_library
def test_failure_of_some_calls(tmp_path):
    done = fail_every_call(tmp_path, "full", "once", "EIO", "takeover", "7")
    assert done.returncode == 0 and int(done.stdout) > 40, done.stderr


@needs_library
@pytest.mark.storm
@pytest.mark.parametrize("sync", ["full", "off"])
def test_forgotten_sync_is_detected(tmp_path, sync):
    done = fail_every_call(tmp_path, sync, "once", "EIO", "takeover", "1", "forgetful")
    assert done.returncode == 1 and (
        "after the failure of call" in done.stderr or "read crashed" in done.stderr
    )


def test_no_owner_continues_from_the_cache_until_the_directory_is_recovered(tmp_path, monkeypatch):
    def fail(descriptor):
        raise OSError(errno.EIO, "Input/output error")

    cluster = streamlog.open(tmp_path)
    cluster.create_topic("t")
    cluster.producer().send("t", b"kept").result()
    reader = streamlog.open(tmp_path, mode="r")
    with monkeypatch.context() as patch, pytest.raises(StorageError, match="cannot be synced"):
        patch.setattr(filesystem, "sync_data", fail)
        cluster.close()
    with pytest.raises(StorageError, match="close it in every process"):
        streamlog.open(tmp_path)
    reader.close()
    with streamlog.open(tmp_path) as cluster:
        assert [record.value for record in cluster.topic("t")[0].read()] == [b"kept"]
    assert not list(tmp_path.rglob(failed_syncs.SYNC_FAILED))


class FailingEngine:
    def sync(self, force):
        error = lmdb.Error("mdb_env_sync: Input/output error")
        error.code = errno.EIO
        raise error


def test_store_without_a_journal_refuses_writes_and_is_written_again(tmp_path, caplog):
    store = Environment.open(tmp_path, sync="off")
    for call in (lambda: store._sync(FailingEngine()), store.write, store.sync, store.close):
        with pytest.raises(StorageError, match="cannot be synced"):
            call()
    Environment.open(tmp_path, read_only=True).close()
    assert failed_syncs.is_recorded(tmp_path)
    Environment.open(tmp_path).close()
    assert not failed_syncs.is_recorded(tmp_path) and "the disk failed a sync" in caplog.text


def test_pages_that_were_lost_after_a_failed_sync_are_reported(tmp_path):
    store = Environment.open(tmp_path, sync="off")
    transaction = store.write()
    transaction.put(b"key", b"value")
    transaction.commit()
    store.close()
    failed_syncs.record(tmp_path)
    with open(tmp_path / "data.mdb", "r+b") as file:
        os.pwrite(file.fileno(), bytes(4096), 2 * 4096)
    with pytest.raises(CorruptStoreError, match="pages were lost"):
        Environment.open(tmp_path)
