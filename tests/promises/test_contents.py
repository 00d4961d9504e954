"""Every stored directory opens with all its records and committed offsets, before and after its upgrade."""

import json

import pytest

import streamlog
from streamlog.testing import MovingClock
from tests.promises.archives import START_MS, extract
from tests.promises.contents import FOLDER, all_archives, contents, data_directories, recording_of


def stored_files(directory):
    """Return the content of each file, except LMDB's table of readers, which a reader must write."""
    files = [path for path in directory.rglob("*") if path.is_file() and "lock" not in path.name.lower()]
    return {path: path.read_bytes() for path in files}


@pytest.mark.parametrize("archive", all_archives(), ids=lambda path: path.relative_to(FOLDER).as_posix())
def test_archive_has_all_its_records_and_offsets(archive, tmp_path):
    path, name = recording_of(archive)
    recorded = json.loads(path.read_text(encoding="utf-8"))[name]
    extract(archive, tmp_path)
    directories = data_directories(tmp_path)
    assert directories and directories.keys() == recorded.keys()
    for label, directory in directories.items():
        before = stored_files(directory)
        with streamlog.open(directory, mode="r") as cluster:
            assert contents(cluster) == recorded[label]
        assert stored_files(directory) == before

        clock = MovingClock()
        clock.set_wall_ms(START_MS)  # No archive is older, so retention deletes nothing.
        with streamlog.open(directory, sync="off", runtime=clock.runtime()) as cluster:
            assert contents(cluster) == recorded[label]
