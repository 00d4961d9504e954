"""`streamlog restore`."""

import pytest

import streamlog
from streamlog.cli import main
from streamlog.errors import ClusterLockedError, CorruptStoreError, NotAStreamlogDirectoryError, StorageError
from streamlog.maintenance.restore import restore
from tests.maintenance.interrupting import interrupted_copies
from tests.storage.crashed import VALUES, contents, crashed, flip, values_in

SAVED = [b"saved 0", b"saved 1"]


@pytest.fixture
def backup(tmp_path):
    with streamlog.open(tmp_path / "source") as cluster, cluster.producer() as producer:
        cluster.create_topic("t", partitions=2)
        for number, value in enumerate(SAVED):
            producer.send("t", value, partition=number).result()
        cluster.backup(tmp_path / "backup")
    return str(tmp_path / "backup")


@pytest.mark.parametrize("exists", [False, True])
def test_restore_into_a_new_or_empty_directory(tmp_path, backup, exists, capsys):
    if exists:
        (tmp_path / "new").mkdir()
    assert main(["restore", backup, "--dir", str(tmp_path / "new")]) == 0
    assert "restored 1 topic" in capsys.readouterr().out
    assert values_in(tmp_path / "new") == values_in(backup, mode="r") == SAVED


@pytest.mark.parametrize("damage", [None, "JOURNAL", "FORMAT"])
def test_directory_with_data_needs_force(tmp_path, backup, damage):
    path = crashed(tmp_path, brokers=3)
    (path / "streams" / "shop").mkdir(parents=True)
    if damage:
        (path / damage).write_bytes(b"garbage")
    before = contents(path)
    with pytest.raises(StorageError, match="--force"):
        restore(backup, str(path))
    assert contents(path) == before
    restore(backup, str(path), force=True)
    assert sorted(file.name for file in path.iterdir()) == ["FORMAT", "LOCK", "broker-0", "metadata"]
    assert values_in(path) == SAVED


@pytest.mark.parametrize("options", [{}, {"mode": "r"}, {"shared": True}])
def test_directory_in_use_is_refused(tmp_path, backup, options):
    with (
        streamlog.open(tmp_path / "source", **options),
        pytest.raises(ClusterLockedError, match="every process"),
    ):
        restore(backup, str(tmp_path / "source"), force=True)


def test_damaged_backup_is_refused(tmp_path, backup):
    path, file = crashed(tmp_path), tmp_path / "backup/broker-0/data.mdb"
    flip(file, file.read_bytes().index(SAVED[1]))
    with pytest.raises(CorruptStoreError, match="was not modified"):
        restore(backup, str(path), force=True)
    assert values_in(path) == VALUES


def test_other_directories_are_refused_even_with_force(tmp_path, backup):
    (tmp_path / "photos").mkdir()
    (tmp_path / "photos/cat.jpg").touch()
    with pytest.raises(NotAStreamlogDirectoryError):
        restore(backup, str(tmp_path / "photos"), force=True)
    with pytest.raises(StorageError, match="contains the other"):
        restore(backup, backup, force=True)


def test_interrupted_restore_leaves_the_old_or_the_new_data(tmp_path, backup):
    copies = interrupted_copies(
        crashed(tmp_path, brokers=2), lambda path: restore(backup, str(path), force=True)
    )
    results = [values_in(path) for path in copies]
    assert results == [VALUES] * results.count(VALUES) + [SAVED] * results.count(SAVED)
    assert VALUES in results and SAVED in results


@pytest.mark.parametrize("lost", [("metadata", "broker-0"), ("metadata", "FORMAT")])
def test_directory_that_has_lost_most_files_is_not_taken_for_a_new_one(tmp_path, backup, lost):
    path = crashed(tmp_path)
    for name in lost:
        (path / name).rename(tmp_path / f"lost-{name}")
    with pytest.raises((CorruptStoreError, NotAStreamlogDirectoryError)):
        streamlog.open(path)
    restore(backup, str(path), force=True)
    assert values_in(path) == SAVED
