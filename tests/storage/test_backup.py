"""`streamlog.storage.backup`: a backup is either complete or absent. test_env.py also tests its contents."""

import threading
from pathlib import Path

import lmdb
import pytest

from streamlog.errors import (
    ClosedError,
    CorruptStoreError,
    DiskFullError,
    StorageError,
    StoreFullError,
    StreamlogTimeoutError,
)
from streamlog.storage import backup, map_size
from streamlog.storage.backup import consistent_snapshots
from streamlog.storage.env import Environment
from streamlog.storage.env_transactions import Snapshot


def test_backup_to_a_full_disk_raises_disk_full_error_and_leaves_nothing(
    environment: Environment, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fill_disk(*_: object) -> None:
        error = lmdb.Error("mdb_put")
        error.code = 28  # type: ignore[misc]
        raise error

    monkeypatch.setattr(backup, "_put_all", fill_disk)
    (tmp_path / "empty").mkdir()
    for name in ("new", "empty"):
        with pytest.raises(DiskFullError):
            environment.backup(tmp_path / name)
    assert not (tmp_path / "new").exists() and list((tmp_path / "empty").iterdir()) == []


def test_nothing_is_overwritten(environment: Environment, tmp_path: Path) -> None:
    (tmp_path / "data.mdb").write_bytes(b"precious")
    with pytest.raises(StorageError, match="not empty"):
        environment.backup(tmp_path)
    assert (tmp_path / "data.mdb").read_bytes() == b"precious"


def test_snapshot_is_copied_in_several_transactions(
    environment: Environment, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(backup, "COMMIT_EVERY_BYTES", 50_000)
    stored = {b"%03d" % number: b"v" * number * 20 for number in range(300)}
    for round_number in range(2):  # overwriting leaves free pages
        transaction = environment.write()
        for key, value in stored.items():
            transaction.put(key, value if round_number else value * 3)
        transaction.commit()
    with environment.snapshot() as snapshot:
        transaction = environment.write()
        transaction.put(b"later", b"")
        transaction.commit()
        environment.backup(tmp_path / "copy", snapshot)
    assert [file.name for file in (tmp_path / "copy").iterdir()] == ["data.mdb"]
    copy = Environment.open(tmp_path / "copy")
    with copy.snapshot() as snapshot:
        assert {bytes(key): bytes(value) for key, value in snapshot.cursor()} == stored
    assert copy.stats().file_bytes < 0.6 * environment.stats().file_bytes
    copy.close()


def test_failed_snapshot_rewrite_leaves_nothing(
    environment: Environment, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    transaction = environment.write()
    transaction.put(b"k", b"v" * (1 << 20))
    transaction.commit()
    monkeypatch.setattr(map_size, "MAP_BYTES", (1 << 16,))
    with environment.snapshot() as snapshot, pytest.raises(StoreFullError, match="copy"):
        environment.backup(tmp_path / "copy", snapshot)
    assert not (tmp_path / "copy").exists()


def test_snapshots_of_several_environments_are_consistent(tmp_path: Path) -> None:
    """A writer increments each environment in order, so the first is never ahead by more than one."""
    environments = [Environment.open(tmp_path / str(number), sync="off") for number in range(3)]
    done = threading.Event()

    def count() -> None:
        number = 0
        while not done.is_set():
            number += 1
            for environment in environments:
                transaction = environment.write()
                transaction.put(b"k", b"%d" % number)
                transaction.commit()

    writer = threading.Thread(target=count)
    writer.start()
    seen = set()
    try:
        while len(seen) < 50:
            snapshots = consistent_snapshots(environments)
            numbers = [int(snapshot.get(b"k") or 0) for snapshot in snapshots]
            for snapshot in snapshots:
                snapshot.close()
            assert numbers == sorted(numbers, reverse=True) and numbers[0] - numbers[-1] <= 1
            seen.add(numbers[0])
    finally:
        done.set()
        writer.join()
    assert [environment.close() for environment in environments] == [True] * 3


def test_no_snapshot_leaks_if_an_environment_is_closed(tmp_path: Path) -> None:
    environments = [Environment.open(tmp_path / str(number), sync="off") for number in range(2)]
    environments[1].close()
    with pytest.raises(ClosedError):
        consistent_snapshots(environments)
    assert environments[0].close(), "a snapshot would have kept it open"


def test_consistent_snapshot_times_out_under_continuous_writes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    environments = [Environment.open(tmp_path / str(number), sync="off") for number in range(2)]
    look = Environment.snapshot

    def look_and_write(environment: Environment) -> Snapshot:
        snapshot = look(environment)
        transaction = environment.write()
        transaction.put(b"k", b"%d" % snapshot.transaction.id())
        transaction.commit()
        return snapshot

    monkeypatch.setattr(Environment, "snapshot", look_and_write)
    monkeypatch.setattr(backup, "SNAPSHOT_ATTEMPTS_MAX", 100)
    with pytest.raises(StreamlogTimeoutError, match="being written to continuously"):
        consistent_snapshots(environments)
    assert [environment.close() for environment in environments] == [True] * 2


def test_keys_out_of_order_are_not_dropped_silently(tmp_path: Path) -> None:
    store = Environment.open(tmp_path / "store")
    transaction = store.write()
    for key in (b"key-1", b"key-2", b"key-3"):
        transaction.put(key, b"value")
    transaction.commit()
    store.close()
    file = tmp_path / "store" / "data.mdb"
    file.write_bytes(file.read_bytes().replace(b"key-1", b"key-9"))
    store = Environment.open(tmp_path / "store", read_only=True)
    with pytest.raises(CorruptStoreError, match="out of order"):
        store.backup(tmp_path / "copy")
    store.close()
    assert not (tmp_path / "copy").exists()
