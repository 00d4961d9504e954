"""Recovery tells a torn tail from damage, and changes nothing if acknowledged records may be lost."""

import os
import shutil

import pytest

import streamlog
from streamlog.cluster.readonly.verification import verify_directory
from streamlog.errors import CorruptStoreError
from streamlog.maintenance.repair import repair
from streamlog.storage import journal_format as layout
from tests.storage.crashed import VALUES, contents, crashed, overwrite, values_in


def position_of(path, number):
    return (path / "JOURNAL").read_bytes().index(VALUES[number])


def zero_an_entry(path):
    overwrite(path / "JOURNAL", position_of(path, 30), bytes(20))


def zero_the_latest_checkpoint(path):
    with open(path / "JOURNAL", "rb") as file:
        overwrite(path / "JOURNAL", layout.slot_of(layout.read_steady_state(file.fileno()).number), bytes(40))


def use_another_journal(path):
    (path.parent / "other").mkdir()
    shutil.copy(crashed(path.parent / "other") / "JOURNAL", path)


DAMAGE = {
    "is missing": lambda path: (path / "JOURNAL").unlink(),
    "is truncated, overwritten": lambda path: os.truncate(path / "JOURNAL", 0),
    "is truncated from": lambda path: os.truncate(path / "JOURNAL", position_of(path, 30)),
    "belongs to another directory": use_another_journal,
    "is unreadable at byte .*, so the last 30 commits may be lost": zero_an_entry,
    "is truncated, overwritten|latest checkpoint": zero_the_latest_checkpoint,
}


@pytest.mark.parametrize("sync", ["full", "normal"])
@pytest.mark.parametrize("message", DAMAGE)
def test_damage_is_reported_and_repair_keeps_intact_stores(tmp_path, sync, message):
    path = crashed(tmp_path, sync=sync)
    DAMAGE[message](path)
    before = contents(path)
    with pytest.raises(CorruptStoreError, match=f"({message}).*streamlog repair --dir {path}"):
        streamlog.open(path, mode="r")
    assert "streamlog repair" in str(verify_directory(path).problems[0])
    assert contents(path) == before
    with pytest.raises(CorruptStoreError, match=message):
        streamlog.open(path)
    assert {name.name for name, data in contents(path).items() if data != before[name]} <= {"LOCK"}
    assert repair(str(path)).kept == ["broker-0"]
    assert values_in(path) == VALUES and verify_directory(path).is_sound


@pytest.mark.parametrize("brokers", [1, 3])
def test_damage_is_noticed_when_the_stores_have_lost_the_later_commits(tmp_path, brokers):
    path = crashed(tmp_path, brokers=brokers, has_lost_cache=True)
    zero_an_entry(path)
    with pytest.raises(CorruptStoreError, match=r"the last \d+ commits may be lost"):
        streamlog.open(path)


def test_destroyed_last_entry_is_damage_if_the_store_has_its_commit(tmp_path):
    path = crashed(tmp_path)
    overwrite(path / "JOURNAL", position_of(path, 59), bytes(20))
    with pytest.raises(CorruptStoreError, match="the last 1 commit may be lost"):
        streamlog.open(path)


@pytest.mark.parametrize(("sync", "torn"), [("full", 59), ("normal", 59), ("normal", 45)])
def test_entries_that_were_never_synced_may_be_torn(tmp_path, sync, torn):
    path = crashed(tmp_path, sync=sync, has_lost_cache=True)
    overwrite(path / "JOURNAL", position_of(path, torn), bytes(20))
    assert values_in(path, mode="r") == values_in(path) == VALUES[:torn]


def test_journal_is_not_applied_to_a_backup_that_was_copied_over_the_stores(tmp_path):
    with streamlog.open(tmp_path / "first") as cluster:
        cluster.create_topic("t", partitions=2)
        cluster.backup(tmp_path / "backup")
    shutil.copytree(tmp_path / "backup", tmp_path / "live")
    path = crashed(tmp_path)
    shutil.copytree(tmp_path / "backup", path, dirs_exist_ok=True)
    with pytest.raises(CorruptStoreError, match="copying a backup over the directory"):
        streamlog.open(path)
    repair(str(path))
    assert values_in(path) == []


def test_closed_directory_does_not_need_its_journal(tmp_path):
    crashed(tmp_path)
    (tmp_path / "live" / "JOURNAL").unlink()
    assert values_in(tmp_path / "live") == VALUES
