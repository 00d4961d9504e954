"""Tests for the state of a directory after an interrupted open or close, or a power loss."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import streamlog
from streamlog.cluster.housekeeping import Housekeeping
from streamlog.cluster.readonly.reader import ClusterReader
from streamlog.cluster.readonly.stores import Stores
from tests.storage.builders import SyncedNames


def interrupted_once(monkeypatch: pytest.MonkeyPatch, kind: type, name: str, *, after: bool) -> None:
    """Raise `KeyboardInterrupt` from the next call of the method."""
    original: Callable[..., Any] = getattr(kind, name)

    def call(self: Any) -> Any:
        monkeypatch.setattr(kind, name, original)
        if after:
            original(self)
        raise KeyboardInterrupt

    monkeypatch.setattr(kind, name, call)


@pytest.mark.parametrize(
    ("mode", "kind", "name", "after"),
    [
        ("rw", Housekeeping, "start", True),
        ("rw", Housekeeping, "stop", False),
        ("r", ClusterReader, "open", True),
        ("r", Stores, "close", False),
    ],
)
def test_cluster_can_be_reopened_after_an_interrupt(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, mode: str, kind: type, name: str, after: bool
) -> None:
    streamlog.open(tmp_path).close()
    interrupted_once(monkeypatch, kind, name, after=after)
    with pytest.raises(KeyboardInterrupt), streamlog.open(tmp_path, mode=mode):
        pass
    for again in (mode, "rw", "r"):
        with streamlog.open(tmp_path, mode=again) as cluster:
            assert cluster.topics == []


@pytest.mark.parametrize("sync", ["full", "normal", "off"])
def test_directory_entries_survive_power_loss(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, sync: str
) -> None:
    """Acknowledged data survives, including in new directories, on added brokers and in backups."""
    names = SyncedNames(monkeypatch)
    with streamlog.open(tmp_path / "new" / "data", sync=sync) as cluster:
        cluster.create_topic("t")
        with cluster.producer() as producer:
            producer.send("t", b"x").result()
            assert sync == "off" or names.missing(tmp_path) == []
        cluster.add_broker()
        cluster.backup(tmp_path / "copies" / "first")
        assert sync == "off" or names.missing(tmp_path) == []
    assert names.missing(tmp_path) == []
