"""`streamlog.storage.directory`: the FORMAT and LOCK files, and in-memory directories."""

import errno
import os
import stat
import subprocess
import sys
from pathlib import Path

import pytest

from streamlog.errors import (
    ClusterLockedError,
    CorruptStoreError,
    DiskFullError,
    NetworkFileSystemError,
    NotAStreamlogDirectoryError,
    ReadOnlyError,
    StorageError,
    UnsupportedFormatError,
)
from streamlog.storage import directory, filesystem, memory_directories, owner_lock, ownership
from streamlog.storage.directory import ClusterDirectory
from streamlog.storage.format_file import read_format
from streamlog.storage.memory_directories import memory_directory, sweep_memory
from streamlog.storage.ownership import read_owner
from tests.broker.interrupting import interrupted_at

ROOT = Path(__file__).resolve().parents[2]

HOLDER = """if True:
    import sys
    from streamlog.storage.directory import ClusterDirectory
    from streamlog.storage.memory_directories import memory_directory
    from pathlib import Path
    if sys.argv[1] == "memory":
        held = memory_directory(shared_memory=sys.argv[2])
    else:
        held = ClusterDirectory.open(sys.argv[2])
        held.announce("127.0.0.1:9092")
    print(held.path, flush=True)
    FORK
    sys.stdin.read()
    """


class Holder:
    """Another process that owns a directory until it is killed."""

    def __init__(self, kind: str, path: Path, fork: str = "") -> None:
        self.process = subprocess.Popen(
            [sys.executable, "-c", HOLDER.replace("FORK", fork), kind, str(path)],
            cwd=ROOT,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        assert self.process.stdout is not None
        self.path = Path(self.process.stdout.readline().strip())

    def kill(self) -> None:
        self.process.kill()
        self.process.wait()
        assert self.process.stdin is not None and self.process.stdout is not None
        self.process.stdin.close()
        self.process.stdout.close()


def test_a_new_directory_gets_a_format_and_a_lock(tmp_path: Path) -> None:
    path = tmp_path / "deep" / "data"
    opened = ClusterDirectory.open(path, written_by="1.2.3")
    assert (path / "FORMAT").read_text() == "streamlog-store 6\nwritten-by 1.2.3\n"
    assert sorted(os.listdir(path)) == ["FORMAT", "LOCK"]
    assert stat.S_IMODE(path.stat().st_mode) == 0o700
    assert {stat.S_IMODE(file.stat().st_mode) for file in path.iterdir()} == {0o600}
    assert (opened.format.number, opened.format.written_by, opened.read_only) == (6, "1.2.3", False)
    opened.close()
    opened.close()
    again = ClusterDirectory.open(path, written_by="9.9.9")
    assert again.format.written_by == "1.2.3"
    again.close()


def test_metadata_and_broker_paths(tmp_path: Path) -> None:
    opened = ClusterDirectory.open(tmp_path)
    assert opened.metadata_path == str(tmp_path / "metadata")
    assert opened.broker_path(2) == str(tmp_path / "broker-2")
    for name in ("broker-10", "broker-2", "broker-x", "metadata"):
        (tmp_path / name).mkdir()
    assert opened.brokers() == [2, 10]
    opened.close()


# -- Foreign and invalid directories -------------------------------------------------------------------------


def test_foreign_directory_is_not_modified(tmp_path: Path) -> None:
    (tmp_path / "thesis.txt").write_text("important")
    with pytest.raises(NotAStreamlogDirectoryError, match=r"thesis\.txt.*nothing was modified"):
        ClusterDirectory.open(tmp_path)
    assert os.listdir(tmp_path) == ["thesis.txt"]


def test_directory_with_only_lost_and_found_counts_as_empty(tmp_path: Path) -> None:
    (tmp_path / "lost+found").mkdir()
    assert filesystem.is_new(tmp_path)
    ClusterDirectory.open(tmp_path).close()
    assert sorted(os.listdir(tmp_path)) == ["FORMAT", "LOCK", "lost+found"]


def test_concurrent_creation_raises_cluster_locked_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The other opener creates the cluster between two checks."""
    listed = os.listdir
    others: list[ClusterDirectory] = []

    def list_later(path: str) -> list[str]:
        monkeypatch.setattr(os, "listdir", listed)
        others.append(ClusterDirectory.open(tmp_path))
        (tmp_path / "metadata").mkdir()
        return listed(path)

    monkeypatch.setattr(os, "listdir", list_later)
    with pytest.raises(ClusterLockedError):
        ClusterDirectory.open(tmp_path)
    others[0].close()


def test_cluster_cannot_be_created_inside_another(tmp_path: Path) -> None:
    outer = ClusterDirectory.open(tmp_path / "outer")
    Path(outer.metadata_path).mkdir()
    with pytest.raises(NotAStreamlogDirectoryError, match="is inside the cluster directory"):
        ClusterDirectory.open(tmp_path / "outer" / "deep" / "inner")
    assert not (tmp_path / "outer" / "deep").exists()
    outer.close()


def test_file_or_missing_cluster_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "file").write_text("")
    with pytest.raises(NotAStreamlogDirectoryError, match="is a file"):
        ClusterDirectory.open(tmp_path / "file")
    for path in (tmp_path / "nothing", tmp_path):
        with pytest.raises(NotAStreamlogDirectoryError):
            ClusterDirectory.open(path, read_only=True)
    assert os.listdir(tmp_path) == ["file"]


def test_interrupted_creation_is_completed(tmp_path: Path) -> None:
    (tmp_path / "LOCK").write_text("")
    (tmp_path / "FORMAT.new").write_text("streamlo")
    ClusterDirectory.open(tmp_path).close()
    assert read_format(tmp_path) is not None


def test_newer_format_is_rejected_and_left_unchanged(tmp_path: Path) -> None:
    (tmp_path / "FORMAT").write_text("streamlog-store 7\nwritten-by 7.0\n")
    for read_only in (False, True):
        with pytest.raises(
            UnsupportedFormatError, match=r"format 7, written by streamlog 7\.0.*upgrade streamlog"
        ) as caught:
            ClusterDirectory.open(tmp_path, read_only=read_only)
        assert caught.value.format == 7
    assert os.listdir(tmp_path) == ["FORMAT"]


@pytest.mark.parametrize(
    "text", ["", "\n", "streamlog-store", "streamlog-store one\n", "PK\3\4", "streamlog-store -1"]
)
def test_invalid_format_file_raises_corrupt_store_error(tmp_path: Path, text: str) -> None:
    (tmp_path / "FORMAT").write_text(text)
    with pytest.raises(CorruptStoreError, match="FORMAT is corrupt: expected it to start with"):
        ClusterDirectory.open(tmp_path)


def test_unwritable_directory_is_rejected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "access", lambda *_: False)
    with pytest.raises(ReadOnlyError, match='mode="r"'):
        ClusterDirectory.open(tmp_path)
    with pytest.raises(StorageError, match="cannot create"):
        ClusterDirectory.open("/proc/nowhere/data")


def test_network_file_system_is_rejected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(filesystem, "file_system_type", lambda path: "nfs")
    with pytest.raises(NetworkFileSystemError):
        ClusterDirectory.open(tmp_path / "data")
    ClusterDirectory.open(tmp_path / "data", allow_network_fs=True).close()


# -- Locking -------------------------------------------------------------------------------------------------


def test_one_process_cannot_lock_a_directory_twice(tmp_path: Path) -> None:
    opened = ClusterDirectory.open(tmp_path)
    with pytest.raises(ClusterLockedError, match="this process") as caught:
        ClusterDirectory.open(tmp_path)
    assert (caught.value.pid, caught.value.path) == (os.getpid(), str(tmp_path))
    beside = ClusterDirectory.open(tmp_path, read_only=True)
    assert beside.read_only
    beside.close()
    opened.close()
    ClusterDirectory.open(tmp_path).close()


def test_same_pid_in_another_container_is_not_taken_for_this_process(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    opened = ClusterDirectory.open(tmp_path)
    monkeypatch.setattr(ownership, "PID_NAMESPACE", str(tmp_path))
    with pytest.raises(ClusterLockedError, match=rf"open in process {os.getpid()} .*stop that process"):
        ClusterDirectory.open(tmp_path)
    opened.close()


def test_lock_error_names_the_owner_and_suggests_alternatives(tmp_path: Path) -> None:
    holder = Holder("disk", tmp_path / "data")
    try:
        with pytest.raises(ClusterLockedError) as caught:
            ClusterDirectory.open(tmp_path / "data")
        assert caught.value.pid == holder.process.pid
        assert isinstance(caught.value, BlockingIOError)
        message = str(caught.value)
        assert f"process {holder.process.pid}" in message
        assert 'mode="r"' in message and 'streamlog.connect("kafka://127.0.0.1:9092")' in message
        ClusterDirectory.open(tmp_path / "data", read_only=True).close()
    finally:
        holder.kill()


def test_lock_is_released_when_its_owner_dies(tmp_path: Path) -> None:
    holder = Holder("disk", tmp_path)
    holder.kill()
    assert read_owner(tmp_path).pid == holder.process.pid  # the stale file remains but holds no lock
    opened = ClusterDirectory.open(tmp_path)
    assert opened.owner().pid == os.getpid()
    opened.close()


def test_a_forked_child_does_not_keep_a_dead_parents_lock(tmp_path: Path) -> None:
    holder = Holder("disk", tmp_path, fork="import os; os.fork() or print('CHILD', flush=True)")
    assert holder.process.stdout is not None and holder.process.stdout.readline() == "CHILD\n"
    holder.process.kill()
    holder.process.wait()
    try:
        ClusterDirectory.open(tmp_path).close()  # the child is still alive, reading the pipe
    finally:
        holder.kill()


def test_close_releases_the_lock_despite_a_duplicated_descriptor(tmp_path: Path) -> None:
    """A child that another thread starts with `subprocess` holds such a duplicate until it calls exec."""
    opened = ClusterDirectory.open(tmp_path)
    copy = os.dup(opened._descriptor)
    opened.close()
    ClusterDirectory.open(tmp_path).close()
    os.close(copy)


@pytest.mark.parametrize("is_in_memory", [False, True])
def test_retrying_an_interrupted_close_releases_the_lock(tmp_path: Path, is_in_memory: bool) -> None:
    place, where = 0, ""
    while where is not None:
        place += 1
        directory = memory_directory() if is_in_memory else ClusterDirectory.open(tmp_path / "c")
        where = interrupted_at(place, directory.close)
        directory.close()
        assert os.path.exists(directory.location) is not is_in_memory
        if not is_in_memory:
            ClusterDirectory.open(tmp_path / "c").close()
    assert place > 3


def test_close_in_a_forked_child_does_not_release_the_lock(tmp_path: Path) -> None:
    opened = ClusterDirectory.open(tmp_path)
    child = os.fork()
    if child == 0:
        opened.announce("nowhere")
        opened.close()
        os._exit(0)
    os.waitpid(child, 0)
    assert opened.owner().listener == ""
    with pytest.raises(ClusterLockedError):
        ClusterDirectory.open(tmp_path)
    opened.close()


def test_locking_retries_if_the_lock_file_was_removed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Another process may remove the file between `open` and `flock`."""
    real, calls = owner_lock._same_file, []

    def race(descriptor: int, file: str) -> bool:
        calls.append(file)
        if len(calls) == 1:
            os.unlink(file)
        return real(descriptor, file)

    monkeypatch.setattr(owner_lock, "_same_file", race)
    opened = ClusterDirectory.open(tmp_path)
    assert len(calls) == 2 and opened.owner().pid == os.getpid()
    with pytest.raises(ClusterLockedError):
        ClusterDirectory.open(tmp_path)
    opened.close()


def test_discard_removes_only_a_newly_created_unused_cluster(tmp_path: Path) -> None:
    def fill(directory: ClusterDirectory) -> None:
        for place in (directory.metadata_path, directory.broker_path(0)):
            Path(place).mkdir()
            (Path(place) / "data.mdb").touch()

    made = ClusterDirectory.open(tmp_path)
    fill(made)
    (tmp_path / "notes.txt").touch()  # not streamlog's file
    made.discard(lambda: True)
    assert (tmp_path / "FORMAT").exists()
    made.close()
    assert [path.name for path in tmp_path.iterdir()] == ["notes.txt"]
    (tmp_path / "notes.txt").unlink()

    used = ClusterDirectory.open(tmp_path)
    fill(used)
    used.discard(lambda: False)
    used.close()
    found = ClusterDirectory.open(tmp_path)
    found.discard(lambda: True)
    found.close()
    assert len(list(tmp_path.iterdir())) == 4, "in use, or there before"


def test_announce_records_the_listener_address(tmp_path: Path) -> None:
    opened = ClusterDirectory.open(tmp_path)
    opened.announce("127.0.0.1:1234")
    assert opened.owner().listener == "127.0.0.1:1234"
    opened.announce("")
    assert opened.owner().listener == ""
    assert opened.owner().host == os.uname().nodename
    opened.close()


def test_announce_leaves_no_stale_content_in_the_lock_file(tmp_path: Path) -> None:
    opened = ClusterDirectory.open(tmp_path)
    opened.announce("a-long-name.example.org:65535", incarnation="f" * 16)
    opened.announce("b:1", incarnation="")
    assert [(owner.listener, owner.incarnation) for owner in [opened.owner()]] == [("b:1", "")]
    assert "f" not in (tmp_path / "LOCK").read_text().split("listener")[1]
    opened.close()


@pytest.mark.parametrize("path", ["/a/b", "/a/b/", "/a//./b", "a/../b", "x"])
def test_a_path_is_made_absolute_as_pathlib_does(path: str) -> None:
    """Unlike `os.path.abspath`, keep `..`, because `link/..` depends on the link's target."""
    assert Path(directory.absolute(path)) == Path(path).absolute()


def test_unreadable_lock_file_has_no_owner(tmp_path: Path) -> None:
    assert read_owner(tmp_path).pid is None
    (tmp_path / "LOCK").write_bytes(b"\xff\xfe pid\n\npid x\n")
    assert read_owner(tmp_path).pid is None


# -- In-memory directories -----------------------------------------------------------------------------------


def test_memory_directory_is_private_and_removed_on_close(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(memory_directories, "MEMORY_BYTES_MIN", 1)
    first = memory_directory("or/ders", shared_memory=str(tmp_path))
    second = memory_directory(shared_memory=str(tmp_path))
    assert first.path.parent == tmp_path and first.path != second.path
    assert first.path.name.endswith("-orders") and first.in_memory
    assert stat.S_IMODE(first.path.stat().st_mode) == 0o700
    assert read_format(first.path) is not None
    os.mkdir(first.metadata_path)
    Path(first.metadata_path, "data.mdb").write_bytes(b"x")
    first.close()
    assert not first.path.exists() and second.path.exists()
    second.close()
    assert list(tmp_path.iterdir()) == []


def test_unclosed_memory_directory_is_removed_on_garbage_collection(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(memory_directories, "MEMORY_BYTES_MIN", 1)
    forgotten = memory_directory(shared_memory=str(tmp_path))
    path = forgotten.path
    del forgotten
    assert not path.exists()


def test_small_shared_memory_falls_back_to_the_temp_directory(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    import tempfile

    (tmp_path / "tmp").mkdir()
    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path / "tmp"))
    monkeypatch.setattr(memory_directories, "free_bytes", lambda path: 64 << 20)
    opened = memory_directory(shared_memory=str(tmp_path))
    assert opened.path.parent == tmp_path / "tmp"
    opened.close()
    monkeypatch.setattr(memory_directories, "free_bytes", lambda path: None)
    opened = memory_directory(shared_memory="/does/not/exist")
    assert opened.path.parent == tmp_path / "tmp"
    opened.close()


def test_sweep_removes_only_directories_of_dead_processes(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(memory_directories, "_memory_base", str)
    (tmp_path / "other").mkdir()
    holder = Holder("disk", tmp_path / f"{memory_directories.MEMORY_PREFIX}{os.getuid()}-1-aaaa")
    dead = Holder("disk", tmp_path / f"{memory_directories.MEMORY_PREFIX}{os.getuid()}-2-bbbb")
    (dead.path / "metadata").mkdir()
    unlocked = tmp_path / f"{memory_directories.MEMORY_PREFIX}{os.getuid()}-3-cccc"
    unlocked.mkdir()
    try:
        dead.kill()
        assert sweep_memory(tmp_path) == 2
        assert sorted(path.name[-4:] for path in tmp_path.iterdir()) == ["aaaa", "ther"]
    finally:
        holder.kill()
    opened = memory_directory(shared_memory=str(tmp_path))
    assert sorted(tmp_path.iterdir()) == sorted([tmp_path / "other", opened.path])
    opened.close()


def test_creation_retries_if_a_sweep_happens_before_locking(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(memory_directories, "_memory_base", lambda shared_memory: str(tmp_path))
    real, calls = memory_directories.acquire_lock, []

    def swept(path: str, create: bool = True) -> int:
        calls.append(path)
        if len(calls) == 1:
            os.rmdir(path)
        return real(path, create)

    monkeypatch.setattr(memory_directories, "acquire_lock", swept)
    opened = memory_directory()
    assert len(calls) == 2 and opened.location == calls[1]
    opened.close()


def test_full_disk_during_creation_raises_disk_full_error(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(descriptor: int) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    with monkeypatch.context() as patched:
        patched.setattr(os, "fsync", full)
        with pytest.raises(DiskFullError, match="FORMAT"):
            ClusterDirectory.open(tmp_path / "c")
    ClusterDirectory.open(tmp_path / "c").close()
