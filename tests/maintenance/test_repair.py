"""`streamlog repair`. tests/storage/test_journal_inspection.py repairs each kind of damage."""

import pytest

from streamlog.cli import main
from streamlog.errors import CorruptStoreError
from streamlog.maintenance.repair import repair
from tests.storage.crashed import VALUES, contents, crashed, overwrite, values_in


def test_readable_commits_are_replayed_and_the_old_files_are_kept(tmp_path, capsys):
    path = crashed(tmp_path, has_lost_cache=True)
    overwrite(path / "JOURNAL", (path / "JOURNAL").read_bytes().index(VALUES[30]), bytes(20))
    journal, store = (path / "JOURNAL").read_bytes(), (path / "broker-0/data.mdb").read_bytes()
    assert main(["repair", "--dir", str(path)]) == 0
    output = capsys.readouterr().out
    assert "the last 30 commits may be lost" in output and "broker-0 was rebuilt" in output
    assert sorted(contents(path / "discarded-1").values()) == sorted([journal, store])
    assert values_in(path) == VALUES[:30]


def test_directory_that_needs_no_repair_is_left_alone(tmp_path):
    path = crashed(tmp_path, has_lost_cache=True)
    assert repair(str(path)).damage == "" and not list(path.glob("discarded-*"))
    assert values_in(path) == VALUES


def test_torn_store_without_a_journal_cannot_be_repaired(tmp_path):
    path = crashed(tmp_path)
    (path / "JOURNAL").unlink()
    file = path / "broker-0/data.mdb"
    overwrite(file, 8192, bytes(file.stat().st_size - 8192))
    with pytest.raises(CorruptStoreError, match="streamlog restore"):
        repair(str(path))
    assert not list(path.glob("discarded-*"))
