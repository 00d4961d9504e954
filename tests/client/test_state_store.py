"""Tests that state stores are ordered, atomic, exclusive to one process and independent of the cluster."""

import os
import random
import subprocess
import sys
import threading
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import streamlog
from streamlog import Cluster, StateStore
from streamlog.client import state_store
from streamlog.client.state_store import file_name
from streamlog.errors import (
    ClosedError,
    ClusterLockedError,
    ConfigError,
    ReadOnlyError,
    ReentrantCallError,
    SerializationError,
)


@pytest.fixture
def store(cluster: Cluster) -> Iterator[StateStore]:
    with cluster.state_store("shop") as store:
        yield store


def test_store_behaves_like_a_sorted_dict(store: StateStore, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(state_store, "BLOCK_ENTRIES", 7)
    rng, model = random.Random(7), dict[bytes, bytes]()

    def key() -> bytes:
        return bytes(rng.choice(b"\0ab\xff") for _ in range(rng.choice([1, 2, 3, 511])))

    for _ in range(300):
        puts = [(key(), b"%d" % number) for number in range(rng.randrange(5))]
        deletes = [key() for _ in range(rng.randrange(3))]
        store.write(iter(puts), deletes)
        for one in deletes:
            model.pop(one, None)
        model.update(puts)
        start, end = rng.choice([b"", key()]), rng.choice([None, key()])
        if rng.random() < 0.05:
            store.delete_range(start, end)
            for one in [one for one in model if one >= start and (end is None or one < end)]:
                del model[one]
        between = [
            item for item in sorted(model.items()) if item[0] >= start and (end is None or item[0] < end)
        ]
        assert list(store.items(start, end)) == between
        one = key()
        assert store.get(one) == model.get(one)
    assert model
    store.clear()
    assert list(store.items()) == []


def test_a_write_that_fails_writes_nothing(store: StateStore) -> None:
    def puts() -> Iterator[tuple[bytes, bytes]]:
        yield b"a", b"2"
        raise LookupError

    store.write([(b"a", b"1")])
    with pytest.raises(LookupError):
        store.write(puts(), [b"a"])
    for wrong in ([(b"a", b"3"), ("b", b"4")], [(b"a", b"3"), (b"", b"4")], [(b"b" * 512, b"")], [(b"b", 4)]):
        with pytest.raises(SerializationError, match="1 to 511 bytes"):
            store.write(wrong)  # type: ignore[arg-type]
    with pytest.raises(SerializationError):
        store.get("a")  # type: ignore[arg-type]
    assert list(store.items()) == [(b"a", b"1")]


def test_store_can_be_written_while_iterating_and_read_while_writing(store: StateStore) -> None:
    store.write((b"%04d" % number, b"x") for number in range(3_000))
    for key, _ in store.items():
        if key.endswith(b"000"):
            store.write([], [key])
    store.write((b"copy-" + key, value) for key, value in store.items(b"2990"))
    assert [key for key, _ in store.items(b"copy-")][:1] == [b"copy-2990"] and store.get(b"2000") is None
    with pytest.raises(ReentrantCallError):
        store.write((store.write([(b"a", b"")]), b"") for _ in range(1))  # type: ignore[misc]


def test_store_can_be_shared_between_threads(store: StateStore) -> None:
    def write(name: bytes) -> None:
        for number in range(100):
            store.write([(name, b"%d" % number), (name + b"'", b"%d" % number)])

    threads = [threading.Thread(target=write, args=(b"%d" % name,)) for name in range(4)]
    for thread in threads:
        thread.start()
    while any(thread.is_alive() for thread in threads):
        seen = dict(store.items(b"0", b"1"))
        assert seen.get(b"0") == seen.get(b"0'"), "half of a write"
    for thread in threads:
        thread.join()
    assert len(list(store.items())) == 8


def test_store_persists_and_can_be_open_only_once_at_a_time(tmp_path: Path) -> None:
    with streamlog.open(tmp_path / "data") as cluster:
        store = cluster.state_store("shop")
        store.write([(b"a", b"1")])
        with pytest.raises(
            ClusterLockedError, match=f"'shop' at .* is already open in process {os.getpid()}"
        ):
            cluster.state_store("shop")
        with cluster.state_store("other") as other:
            assert list(other.items()) == []
        store.close()
        store.close()
        with pytest.raises(ClosedError):
            store.get(b"a")
        assert "closed" in repr(store)
        left_open = cluster.state_store("shop")
        assert left_open.get(b"a") == b"1"
    with pytest.raises(ClosedError):
        left_open.write([(b"a", b"2")])
    with streamlog.open(tmp_path / "data") as cluster, cluster.state_store("shop") as store:
        assert store.get(b"a") == b"1"


KILLED = """
import os, signal, sys, streamlog
store = streamlog.open(sys.argv[1]).state_store("shop")
for number in range(50):
    store.write([(b"%02d" % one, b"%d" % number) for one in range(40)])
os.kill(os.getpid(), signal.SIGKILL)
"""


def test_store_survives_a_killed_process_but_is_cleared_after_a_machine_crash(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    subprocess.run([sys.executable, "-c", KILLED, str(tmp_path / "data")], check=False, timeout=120)
    with streamlog.open(tmp_path / "data") as cluster:
        with cluster.state_store("shop") as store:
            assert dict(store.items()) == {b"%02d" % one: b"49" for one in range(40)}
        marker = tmp_path / "data/streams/shop/OPEN"
        assert not marker.exists()
        marker.write_text("another boot")
        with cluster.state_store("shop") as store:
            assert list(store.items()) == []
            store.write([(b"a", b"1")])
        monkeypatch.setattr(state_store.filesystem, "boot_id", lambda: "")
        with cluster.state_store("shop") as store:
            assert store.get(b"a") == b"1", "it was closed: whatever boot it was"
        marker.write_text("")
        with cluster.state_store("shop") as store:
            assert list(store.items()) == [], "nobody can tell"


def test_corrupt_store_is_recreated_empty(tmp_path: Path) -> None:
    with streamlog.open(tmp_path / "data") as cluster:
        with cluster.state_store("shop") as store:
            store.write((b"%d" % number, b"x" * 1_000) for number in range(100))
        file = tmp_path / "data/streams/shop/data.mdb"
        file.write_bytes(file.read_bytes()[:20_000])
        with cluster.state_store("shop") as store:
            assert list(store.items()) == []


def test_forked_child_cannot_modify_the_parents_store(cluster: Cluster, store: StateStore) -> None:
    store.write([(b"a", b"1")])
    pid = os.fork()
    if not pid:
        try:
            store.write([(b"a", b"2")])
        except streamlog.errors.StoreForkedError:
            store.close()
            os._exit(7)
        os._exit(1)
    assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 7
    assert store.get(b"a") == b"1"
    with pytest.raises(ClusterLockedError):
        cluster.state_store("shop")


def test_distinct_store_names_map_to_distinct_safe_file_names(cluster: Cluster) -> None:
    names = ["a/b", "a%2fb", "..", ".", "a b", "ä", "CON", "x" * 300, "x" * 301, "a\0", "\udcff", "a-b_c9"]
    files = [file_name(name) for name in names]
    assert len(set(files)) == len(names) and all(len(file) <= 255 and "/" not in file for file in files)
    assert file_name("a-b_c9") == "a-b_c9" and not {"..", "."} & set(files)
    stores = [cluster.state_store(name) for name in names]
    assert sorted(os.listdir(cluster.path / "streams")) == sorted(files)
    assert len(stores) == len(names)
    for wrong in ("", None, 7):
        with pytest.raises(ConfigError, match="expected a non-empty string"):
            cluster.state_store(wrong)  # type: ignore[arg-type]


def test_in_memory_store_is_deleted_with_its_cluster(tmp_path: Path) -> None:
    with streamlog.open(":memory:") as cluster:
        cluster.state_store("shop").write([(b"a", b"1")])
        location = cluster.path
        cluster.state_store("kept", directory=tmp_path).write([(b"a", b"1")])
    assert not location.exists() and (tmp_path / "kept/data.mdb").exists()


def test_store_does_not_affect_backup_readers_or_verify(tmp_path: Path) -> None:
    data, copy = tmp_path / "data", tmp_path / "copy"
    with streamlog.open(data) as cluster:
        cluster.create_topic("t")
        store = cluster.state_store("shop")
        store.write([(b"a", b"1")])
        cluster.backup(copy)
        with streamlog.open(data, mode="r") as reader:
            assert reader.topics == ["t"]
            with pytest.raises(ReadOnlyError, match="directory="):
                reader.state_store("shop")
            with reader.state_store("mine", directory=tmp_path) as mine:
                mine.write([(b"a", b"1")])
    with streamlog.open(copy) as cluster:
        assert cluster.topics == ["t"] and not (copy / "streams").exists()
    assert verified(data) and verified(copy)


def verified(path: Path) -> Any:
    process = subprocess.run(
        [sys.executable, "-m", "streamlog", "verify", "--dir", str(path)],
        capture_output=True,
        timeout=120,
        check=False,
    )
    return process.returncode == 0
