"""The index that an earlier release built finds the same rows, and is extended by new writes."""

import pytest

import streamlog
from tests.promises.archives import archives, extract, open_after
from tests.promises.indexed_topics import KEYS, declare


@pytest.mark.parametrize("archive", archives("indexed-topics"), ids=lambda path: path.parent.name)
def test_rows_and_histories_are_found(archive, tmp_path, monkeypatch):
    extract(archive, tmp_path)
    monkeypatch.chdir(tmp_path)
    with open_after(1, sync="off") as cluster:
        for key_type, (deleted, *keys) in KEYS.items():
            table = declare(cluster, key_type)
            assert deleted not in table
            for key in keys:
                assert table.update(key, lambda value: value + 1) == 3
                assert [record.value for record in table.read(key=key)][-2:] == [2, 3]
    with streamlog.open("data", mode="r") as reader:
        assert not reader.verify().problems
