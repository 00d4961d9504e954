"""`streamlog backup`."""

import os
import signal
import threading
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import streamlog
from streamlog.backends.local.reader_cluster import ReaderCluster
from streamlog.cluster.readonly import backup


def test_backup_is_a_usable_directory(cli: Any, tmp_path: Path) -> None:
    cli("produce", "logs", "--create", stdin=b"a\nb\n")
    cli("consume", "logs", "--group", "g", "--max", "1")
    copy = str(tmp_path / "copy")
    done = cli("backup", copy, "--json").json
    assert done["copy"] == copy and done["bytes"] > 0
    assert cli("consume", "logs", "--dir", copy).out == b"a\nb\n"
    assert cli("consume", "logs", "--group", "g", "--dir", copy).out == b"b\n"
    assert cli("verify", "--dir", copy).code == 0
    assert sorted(path.name for path in tmp_path.iterdir()) == ["copy", "store"]
    assert "copied" in cli("backup", str(tmp_path / "again")).text


def test_backup_works_while_another_process_owns_the_directory(
    run_process: Any, store: str, tmp_path: Path
) -> None:
    with streamlog.open(store) as cluster:
        cluster.create_topic("logs")
        with cluster.producer() as producer:
            producer.send("logs", b"x").result(10)
            assert run_process("backup", str(tmp_path / "copy")).code == 0
    with streamlog.open(tmp_path / "copy") as cluster:
        assert cluster.topic("logs")[0].read()[0].value == b"x"


def test_backup_waits_while_its_partial_copy_is_listed(
    cli: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The progress display lists the partial copy, and Windows cannot rename a directory meanwhile."""
    cli("produce", "logs", "--create", stdin=b"a\n")
    sync_directory, replace = backup.sync_directory, os.replace

    def sync_and_start_listing(path: Path) -> None:
        sync_directory(path)
        listings.enter_context(os.scandir(path))

    def replace_and_finish_listing(source: Path, target: Path) -> None:
        with listings:
            replace(source, target)

    monkeypatch.setattr(backup, "sync_directory", sync_and_start_listing)
    monkeypatch.setattr(os, "replace", replace_and_finish_listing)
    with ExitStack() as listings:
        assert cli("backup", str(tmp_path / "copy")).code == 0
    assert cli("consume", "logs", "--dir", str(tmp_path / "copy")).out == b"a\n"


def test_errors(cli: Any, store: str, tmp_path: Path) -> None:
    cli("backup", str(tmp_path / "copy")).failed(1, f"directory {store} does not exist")
    cli("topics", "create", "logs")
    (tmp_path / "full").mkdir()
    (tmp_path / "full" / "file").write_text("mine")
    cli("backup", str(tmp_path / "full")).failed(1, "not empty")
    assert (tmp_path / "full" / "file").read_text() == "mine"
    cli("backup", str(Path(store) / "inside")).failed(1, "is inside")
    cli("backup", str(tmp_path / "no" / "where")).failed(1, f"directory {tmp_path / 'no'} does not exist")
    cli("backup").failed(2, "COPY")


def test_interrupted_backup_leaves_nothing(cli: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Ctrl-C exits immediately and leaves no partial copy."""
    exited = threading.Event()

    def slow_copy(self: object, path: Path) -> None:
        partial = path.with_name(f"{path.name}.partial-{os.getpid()}")
        partial.mkdir()
        (partial / "FORMAT").write_text("half")
        signal.raise_signal(signal.SIGINT)
        exited.wait(60)

    class Left(BaseException):
        pass

    def leave(code: int) -> None:
        exited.set()
        raise Left(code)

    monkeypatch.setattr(ReaderCluster, "backup", slow_copy)
    monkeypatch.setattr(os, "_exit", leave)
    cli("topics", "create", "logs")
    with pytest.raises(Left) as left:
        cli("backup", str(tmp_path / "copy"))
    assert left.value.args == (130,)
    assert [path.name for path in tmp_path.iterdir()] == ["store"]
