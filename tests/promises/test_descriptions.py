"""Stored descriptions load as their release loaded them, and unchanged declarations start."""

from pathlib import Path

import msgspec
import pytest

import streamlog
from streamlog.client.declarations.descriptions import description_of
from tests.promises.archives import archives, extract, open_after
from tests.promises.descriptions import declare_all, loaded


@pytest.fixture(params=archives("descriptions"), ids=lambda path: path.parent.name)
def expected(request, tmp_path, monkeypatch):
    extract(request.param, tmp_path)
    monkeypatch.chdir(tmp_path)
    stored = msgspec.json.decode(Path("loaded.json").read_bytes())
    for _, _, output_types, _ in stored.values():
        output_types[3:] = output_types[3:] or [False]  # `has_plain_keys` is newer
    return stored


def columns(cluster, names):
    return {name: description_of(cluster, name).columns for name in names}


def test_reader_loads_every_description(expected):
    with streamlog.open("data", mode="r") as cluster:
        assert loaded(cluster, expected) == expected
        assert [tuple(row) for row in cluster.sql("SELECT n, x, y FROM widened")] == [(1, 2, 1)]
        declare_all(cluster)


def test_unchanged_declarations_start_and_keep_the_columns(expected):
    with open_after(1, sync="off") as cluster:
        before = columns(cluster, expected)
        for _ in range(2):
            declare_all(cluster)
        after = columns(cluster, expected)
        if "generic" in after:  # a class with type arguments had no columns up to 0.5.0
            assert (before.pop("generic"), [field.name for field in after.pop("generic")]) == ((), ["lot"])
        assert after == before
        assert cluster.sql("SELECT x FROM inherited")[0].x == "south"
