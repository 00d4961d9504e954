"""`streamlog.storage.env`: transactions, closing, forking and LMDB pitfalls."""

import ctypes
import errno
import gc
import os
import pickle
import signal
import stat
import struct
import subprocess
import sys
import threading
from pathlib import Path

import lmdb
import pytest

from streamlog.errors import (
    ClosedError,
    ConfigError,
    CorruptStoreError,
    DiskFullError,
    IllegalStateError,
    NetworkFileSystemError,
    NotAStreamlogDirectoryError,
    ReadersFullError,
    ReadOnlyError,
    StorageError,
    StoreForkedError,
    StoreFullError,
    UnsupportedFormatError,
)
from streamlog.storage import filesystem
from streamlog.storage.env import Environment
from streamlog.storage.env_files import verify_file
from streamlog.storage.map_size import MAP_BYTES
from streamlog.storage.statistics import PIDS_MAX
from tests.broker.interrupting import count_places, interrupted_at
from tests.storage.builders import environment_in

ROOT = Path(__file__).resolve().parents[2]


def put(environment: Environment, key: bytes = b"k", value: bytes = b"v") -> int:
    transaction = environment.write()
    transaction.put(key, value)
    transaction.commit()
    return transaction.id


def get(environment: Environment, key: bytes = b"k") -> bytes | None:
    with environment.snapshot() as snapshot:
        return snapshot.get(key)


def run(code: str, *arguments: object) -> subprocess.CompletedProcess[str]:
    """Run code in a new interpreter and check that it prints OK."""
    done = subprocess.run(
        [sys.executable, "-c", code, *map(str, arguments)],
        cwd=ROOT,
        capture_output=True,
        text=True,
        timeout=60,
        check=False,
    )
    assert done.returncode == 0 and done.stdout.endswith("OK\n"), done.stdout + done.stderr
    return done


# -- Transactions --------------------------------------------------------------------------------------------


def test_committed_writes_are_visible_and_aborted_ones_are_not(environment: Environment) -> None:
    put(environment, b"a", b"1")
    transaction = environment.write()
    transaction.put(b"a", b"2")
    assert transaction.get(b"a") == b"2"
    assert transaction.get(b"b") is None
    transaction.abort()
    assert get(environment, b"a") == b"1"


def test_transaction_id_advances_only_on_commit(environment: Environment) -> None:
    before = environment.last_transaction_id()
    transaction = environment.write()
    assert transaction.id == before + 1
    transaction.put(b"k", b"v")
    assert environment.last_transaction_id() == before
    transaction.commit()
    assert environment.last_transaction_id() == transaction.id
    aborted = environment.write()
    aborted.put(b"k", b"w")
    aborted.abort()
    assert environment.last_transaction_id() == transaction.id


def test_abort_is_harmless_after_commit_and_twice(environment: Environment) -> None:
    transaction = environment.write()
    transaction.put(b"k", b"v")
    transaction.commit()
    transaction.abort()
    transaction.abort()
    assert get(environment) == b"v"


def test_finished_transaction_rejects_operations(environment: Environment) -> None:
    transaction = environment.write()
    transaction.commit()
    for use in (lambda: transaction.put(b"k", b"v"), lambda: transaction.get(b"k"), transaction.commit):
        with pytest.raises((ClosedError, IllegalStateError)):
            use()


def test_a_transaction_left_open_by_an_interrupt_does_not_block_the_next(
    environment: Environment,
) -> None:
    left_open = environment.write()
    left_open.put(b"k", b"lost")
    put(environment, b"k", b"kept")
    assert get(environment) == b"kept"


def test_transaction_left_open_by_a_dead_thread_does_not_block_the_next(environment: Environment) -> None:
    thread = threading.Thread(target=lambda: environment.write().put(b"k", b"lost"))
    thread.start()
    thread.join()
    put(environment, b"k", b"kept")
    assert get(environment) == b"kept"


def test_transaction_is_released_if_write_is_interrupted(environment: Environment) -> None:
    """If an interrupt follows LMDB's begin, the traceback keeps the frames but not the transaction."""
    begin = environment._begin_write

    def interrupted(*arguments: object) -> object:
        begin(*arguments)
        raise KeyboardInterrupt

    environment._begin_write = interrupted
    with pytest.raises(KeyboardInterrupt) as kept:
        environment.write()
    environment._begin_write = begin
    put(environment)
    assert kept.value is not None


def test_delete_returns_whether_the_key_existed(environment: Environment) -> None:
    put(environment)
    transaction = environment.write()
    assert transaction.delete(b"k")
    assert not transaction.delete(b"k")
    transaction.commit()


def test_oversized_key_raises_storage_error(environment: Environment) -> None:
    transaction = environment.write()
    with pytest.raises(StorageError):
        transaction.put(b"k" * 600, b"v")
    transaction.abort()


def test_snapshot_is_isolated_and_close_is_idempotent(environment: Environment) -> None:
    put(environment, b"k", b"1")
    snapshot = environment.snapshot()
    put(environment, b"k", b"2")
    assert snapshot.get(b"k") == b"1"
    snapshot.close()
    snapshot.close()
    assert environment.stats().snapshots == 0


def test_lmdb_errors_inside_a_snapshot_are_translated(environment: Environment) -> None:
    with pytest.raises(StorageError) as caught, environment.snapshot():
        raise lmdb.Error("mdb_something", 12345)
    assert isinstance(caught.value.__cause__, lmdb.Error)
    assert pickle.loads(pickle.dumps(caught.value)).path == str(environment.path)
    with pytest.raises(ZeroDivisionError), environment.snapshot():
        raise ZeroDivisionError


def test_get_returns_bytes_that_outlive_the_transaction(environment: Environment) -> None:
    put(environment, b"k", b"v" * 10_000)
    with environment.snapshot() as snapshot:
        value = snapshot.get(b"k")
    for number in range(20):
        put(environment, b"k", b"%d" % number * 10_000)
    assert value == b"v" * 10_000


# -- Opening -------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("sync", ["full", "normal", "off"])
def test_sync_modes_follow_sqlite_naming(tmp_path: Path, sync: str) -> None:
    environment = environment_in(tmp_path, sync=sync)
    flags = environment._engine.flags()
    assert (flags["sync"], flags["metasync"]) == (sync != "off", sync == "full")
    assert not flags["writemap"] and not flags["map_async"]
    put(environment)
    environment.sync()
    environment.close()
    with environment_in(tmp_path).snapshot() as snapshot:
        assert snapshot.get(b"k") == b"v"


def test_invalid_options_raise_config_error(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match='"full"'):
        environment_in(tmp_path, sync="fast")
    with pytest.raises(ConfigError, match="too small"):
        environment_in(tmp_path, disk_bytes_max=1000)


def test_the_map_is_a_tebibyte_and_the_file_small(environment: Environment) -> None:
    put(environment)
    stats = environment.stats()
    assert stats.map_bytes == 1 << 40
    assert stats.file_bytes < 1 << 17
    assert (environment.path / "data.mdb").stat().st_blocks * 512 < 1 << 17
    assert stats.live_bytes == 4096 and stats.entries == 1


def test_smaller_map_is_used_when_address_space_is_limited(tmp_path: Path) -> None:
    run(
        """if True:
        import resource, sys
        from pathlib import Path
        resource.setrlimit(resource.RLIMIT_AS, (64 << 30, 64 << 30))
        from streamlog.storage.env import Environment
        environment = Environment.open(Path(sys.argv[1]), sync="off")
        assert environment.stats().map_bytes == 4 << 30, environment.stats()
        environment.write().commit()
        print("OK")
        """,
        tmp_path / "env",
    )


def test_opening_a_path_twice_fails_even_through_a_symlink(environment: Environment) -> None:
    link = environment.path.with_name("link")
    link.symlink_to(environment.path)
    for path in (environment.path, link):
        with pytest.raises(IllegalStateError, match="open in this process"):
            Environment.open(path)


def test_network_file_system_is_rejected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(filesystem, "file_system_type", lambda path: "nfs4")
    with pytest.raises(NetworkFileSystemError, match="nfs4"):
        environment_in(tmp_path)
    environment_in(tmp_path, allow_network_fs=True).close()


def test_the_file_format_is_pinned(tmp_path: Path) -> None:
    run(
        """if True:
        import os, sys
        os.environ["LMDB_DEFAULT_LIB_VERSION"] = "1"
        from pathlib import Path
        from streamlog.storage.env import Environment
        environment = Environment.open(Path(sys.argv[1]), sync="off")
        assert environment._engine.lib_version()[0] == 0
        print("OK")
        """,
        tmp_path / "env",
    )
    newer = tmp_path / "newer"
    try:
        lmdb.open(str(newer), lib_version=1).close()
    except lmdb.Error as error:  # a system liblmdb provides only one version
        pytest.skip(str(error))
    with pytest.raises(UnsupportedFormatError):
        Environment.open(newer)


def test_files_are_accessible_only_to_their_owner(tmp_path: Path) -> None:
    environment = environment_in(tmp_path)
    put(environment)
    assert stat.S_IMODE(environment.path.stat().st_mode) == 0o700
    assert {stat.S_IMODE(file.stat().st_mode) for file in environment.path.iterdir()} == {0o600}
    environment.backup(tmp_path / "copy")
    assert stat.S_IMODE((tmp_path / "copy").stat().st_mode) == 0o700
    assert stat.S_IMODE((tmp_path / "copy" / "data.mdb").stat().st_mode) == 0o600
    environment.close()


def test_file_in_place_of_the_directory_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "env").write_text("")
    with pytest.raises(NotAStreamlogDirectoryError, match="is a file"):
        environment_in(tmp_path)


# -- Corruption ----------------------------------------------------------------------------------------------


def test_foreign_file_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "env").mkdir()
    (tmp_path / "env" / "data.mdb").write_bytes(b"not lmdb at all" * 1000)
    with pytest.raises((UnsupportedFormatError, CorruptStoreError)):
        environment_in(tmp_path)
    assert verify_file(tmp_path / "env")


@pytest.mark.parametrize("content", [b"", bytes(100), bytes(8192)], ids=["empty", "short", "zeros"])
@pytest.mark.parametrize("read_only", [False, True])
def test_file_without_a_header_is_corrupt_and_left_alone(
    tmp_path: Path, content: bytes, read_only: bool
) -> None:
    (tmp_path / "env").mkdir()
    (tmp_path / "env" / "data.mdb").write_bytes(content)
    with pytest.raises(CorruptStoreError):
        environment_in(tmp_path, read_only=read_only)
    assert (tmp_path / "env" / "data.mdb").read_bytes() == content


def test_interrupted_creation_leaves_no_data_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def lose_power(source: str, target: str) -> None:
        Path(source).write_bytes(bytes(8192))
        raise KeyboardInterrupt

    with monkeypatch.context() as patch, pytest.raises(KeyboardInterrupt):
        patch.setattr(os, "rename", lose_power)
        environment_in(tmp_path)
    assert not (tmp_path / "env" / "data.mdb").exists()
    environment_in(tmp_path).close()
    assert sorted(os.listdir(tmp_path / "env")) == ["data.mdb", "lock.mdb"]


def test_truncated_file_raises_instead_of_crashing(tmp_path: Path) -> None:
    environment = environment_in(tmp_path)
    for number in range(50):
        put(environment, b"k%d" % number, b"v" * 8000)
    environment.close()
    assert verify_file(environment.path) == []
    file = environment.path / "data.mdb"
    os.truncate(file, file.stat().st_size // 2 & ~4095)
    for read_only in (False, True):
        with pytest.raises(CorruptStoreError, match="is truncated"):
            environment_in(tmp_path, read_only=read_only)
    assert verify_file(environment.path)


# -- Limits --------------------------------------------------------------------------------------------------


def test_full_store_raises_and_deleting_frees_space(tmp_path: Path) -> None:
    environment = environment_in(tmp_path, disk_bytes_max=1 << 21)
    stored = 0
    with pytest.raises(StoreFullError, match="disk_bytes_max"):
        while True:
            put(environment, b"%06d" % stored, b"v" * 3000)
            stored += 1
    assert stored > 300
    assert (environment.path / "data.mdb").stat().st_size <= 1 << 21
    assert get(environment, b"%06d" % (stored - 1)) == b"v" * 3000  # earlier writes are intact
    with pytest.raises(StoreFullError):
        environment.write()
    transaction = environment.write(reclaiming=True)
    for number in range(stored // 2):
        transaction.delete(b"%06d" % number)
    transaction.commit()
    put(environment, b"more")
    environment.close()


def test_store_full_error_names_the_reader_that_pins_pages(tmp_path: Path) -> None:
    environment = environment_in(tmp_path, disk_bytes_max=1 << 21)
    with environment.snapshot():
        with pytest.raises(StoreFullError, match=f"process {os.getpid()} holds a snapshot") as caught:
            for _ in range(100):
                put(environment, b"k", b"v" * 100_000)
        assert caught.value.reader_pid == os.getpid()
    for _ in range(100):
        put(environment, b"k", b"v" * 100_000)
    with environment.snapshot(), pytest.raises(StoreFullError, match="shorten retention") as caught:
        for number in range(100):
            put(environment, b"%d" % number, b"v" * 100_000)
    assert caught.value.reader_pid is None
    environment.close()


def test_a_full_map_drops_the_whole_transaction(tmp_path: Path) -> None:
    environment = environment_in(tmp_path, map_bytes=1 << 20)
    transaction = environment.write()
    transaction.put(b"a", b"first")
    with pytest.raises(StoreFullError):
        for number in range(1000):
            transaction.put(b"%d" % number, b"v" * 8000)
    with pytest.raises((IllegalStateError, ClosedError)):
        transaction.commit()
    transaction.abort()
    assert get(environment, b"a") is None
    put(environment)
    environment.close()


DISK_FULL = """if True:
    import sys
    from pathlib import Path
    from streamlog.errors import DiskFullError
    from streamlog.storage.env import Environment
    LIMIT
    environment = Environment.open(Path(sys.argv[1]), sync=sys.argv[2])
    stored = 0
    try:
        while stored < 10_000:
            transaction = environment.write()
            transaction.put(b"%06d" % stored, b"v" * 50_000)
            transaction.commit()
            stored += 1
    except DiskFullError as error:
        assert error.errno, error
        transaction.abort()
    else:
        raise SystemExit("the disk was never full")
    assert stored > 10, stored
    with environment.snapshot() as snapshot:  # readers are not concerned
        assert snapshot.get(b"%06d" % (stored - 1)) == b"v" * 50_000
        assert snapshot.get(b"%06d" % stored) is None
    transaction = environment.write()
    for number in range(stored // 2):
        transaction.delete(b"%06d" % number)
    transaction.commit()
    for number in range(3):
        transaction = environment.write()
        transaction.put(b"small%d" % number, b"v" * 1000)
        transaction.commit()
    environment.close()
    environment = Environment.open(Path(sys.argv[1]))
    with environment.snapshot() as snapshot:
        assert snapshot.get(b"small2") == b"v" * 1000
    print("OK")
    """


@pytest.mark.parametrize("sync", ["full", "off"])
def test_file_size_limit_raises_disk_full_error(tmp_path: Path, sync: str) -> None:
    limit = "import resource, signal; signal.signal(signal.SIGXFSZ, signal.SIG_IGN); resource.setrlimit("
    limit += "resource.RLIMIT_FSIZE, (4 << 20, 4 << 20))"
    run(DISK_FULL.replace("LIMIT", limit), tmp_path / "env", sync)


@pytest.mark.parametrize("sync", ["full", "off"])
def test_full_disk_raises_and_loses_no_data(tmp_path: Path, sync: str) -> None:
    libc = ctypes.CDLL(None, use_errno=True)
    mount = tmp_path / "small"
    mount.mkdir()
    if libc.mount(b"tmpfs", str(mount).encode(), b"tmpfs", 0, b"size=4m") != 0:
        pytest.skip(f"cannot mount a small tmpfs: {os.strerror(ctypes.get_errno())}")
    try:
        run(DISK_FULL.replace("LIMIT", "pass"), mount / "env", sync)
    finally:
        libc.umount2(str(mount).encode(), 2)


def test_too_many_readers_raises_a_retriable_error(tmp_path: Path) -> None:
    environment = environment_in(tmp_path, max_readers=3)
    snapshots = [environment.snapshot() for _ in range(3)]
    with pytest.raises(ReadersFullError, match="max_readers") as caught:
        environment.snapshot()
    assert caught.value.retriable
    snapshots.pop().close()
    snapshots.append(environment.snapshot())
    for snapshot in snapshots:
        snapshot.close()
    assert environment.close()


def test_slots_of_killed_readers_are_reclaimed(tmp_path: Path) -> None:
    environment = environment_in(tmp_path, max_readers=2)
    put(environment)
    for _ in range(2):
        with subprocess.Popen(
            [
                sys.executable,
                "-c",
                """if True:
                import os, sys
                from pathlib import Path
                from streamlog.storage.env import Environment
                snapshot = Environment.open(Path(sys.argv[1]), read_only=True).snapshot()
                print("READING", flush=True)
                sys.stdin.read()
                """,
                str(environment.path),
            ],
            cwd=ROOT,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
        ) as reader:
            assert reader.stdout is not None
            assert reader.stdout.readline() == b"READING\n"
            assert environment.stats().reader_slots == 1
            put(environment)
            assert environment.stats().oldest_reader_transactions >= 1
            reader.kill()
            reader.wait()
        assert environment.stats().reader_slots == 1
        snapshots = [
            environment.snapshot(),
            environment.snapshot(),
        ]  # the second snapshot needs the dead reader's slot
        assert environment.stats().reader_slots == 2
        for snapshot in snapshots:
            snapshot.close()
    assert environment.release_stale_readers() == 0
    environment.close()


def test_reader_on_a_read_only_file_system_keeps_the_file_open(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """LMDB has no reader table there, and closing during a read would crash the process."""
    environment = environment_in(tmp_path)
    put(environment)
    environment.close()
    monkeypatch.setattr(filesystem, "can_register_reader", lambda path: False)
    environment = Environment.open(environment.location, read_only=True)
    with environment.snapshot() as snapshot:
        assert not environment.close()
        assert snapshot.cursor().first()
    assert environment.closed


READER = """if True:
    import sys
    from streamlog.storage.env import Environment
    snapshot = Environment.open(sys.argv[1], read_only=True).snapshot()
    print("READING", flush=True)
    sys.stdin.read()
    """


def test_slot_of_a_killed_process_with_the_same_pid_is_freed(tmp_path: Path) -> None:
    """In containers, every process can have PID 1. A second reader keeps LMDB from resetting its table."""
    environment = environment_in(tmp_path)
    put(environment)
    environment.close()
    command = [sys.executable, "-c", READER, environment.location]
    readers = [
        subprocess.Popen(command, cwd=ROOT, stdin=subprocess.PIPE, stdout=subprocess.PIPE) for _ in range(2)
    ]
    for reader in readers:
        assert reader.stdout is not None and reader.stdout.readline() == b"READING\n"
    readers[0].kill()
    readers[0].communicate()
    slots = Path(environment.location, "lock.mdb")
    with open(slots, "rb+") as file:
        holders = [word % PIDS_MAX for word in memoryview(file.read()).cast("I")]
        file.seek(4 * holders.index(readers[0].pid, 32))
        file.write(struct.pack("=i", os.getpid()))
    environment = Environment.open(environment.location)
    assert environment.stats().reader_slots == 1
    environment.close()
    readers[1].communicate()


def test_failed_mapping_falls_back_to_smaller_sizes_within_the_limit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The map never exceeds `disk_bytes_max`, because the map size enforces that limit."""
    asked: list[int] = []

    def refuse(path: str, map_size: int, **_: object) -> None:
        asked.append(map_size)
        raise lmdb.MemoryError("no room")

    environment_in(tmp_path).close()
    monkeypatch.setattr(lmdb, "Environment", refuse)
    for disk_bytes_max, sizes in ((8 << 30, [8 << 30, 1 << 30]), (None, list(MAP_BYTES))):
        with pytest.raises(StorageError):
            environment_in(tmp_path, disk_bytes_max=disk_bytes_max)
        assert asked == sizes
        asked.clear()


# -- Read-only access ----------------------------------------------------------------------------------------


def test_read_only_mode_rejects_writes_and_requires_a_store(tmp_path: Path) -> None:
    with pytest.raises(NotAStreamlogDirectoryError, match="no store"):
        environment_in(tmp_path, read_only=True)
    assert not (tmp_path / "env").exists()
    environment = environment_in(tmp_path)
    put(environment)
    environment.close()
    reader = environment_in(tmp_path, read_only=True)
    assert get(reader) == b"v"
    with pytest.raises(ReadOnlyError, match="is open read-only"):
        reader.write()
    assert reader.close()


WRITER = """if True:
    import sys
    from pathlib import Path
    from streamlog.storage.env import Environment
    environment = Environment.open(Path(sys.argv[1]), sync="off")
    number = 0
    while True:
        transaction = environment.write()
        transaction.put(b"a", b"%d" % number)
        transaction.put(b"b", b"%d" % number * 2000)
        transaction.commit()
        number += 1
        if number % 100 == 0:
            print(number, flush=True)
    """


def test_killed_writer_leaves_complete_commits_and_readers_continue(tmp_path: Path) -> None:
    path = tmp_path / "env"
    with subprocess.Popen(
        [sys.executable, "-c", WRITER, str(path)], cwd=ROOT, stdout=subprocess.PIPE
    ) as writer:
        assert writer.stdout is not None
        writer.stdout.readline()
        reader = Environment.open(path, read_only=True)
        seen = {get(reader, b"a")}
        while len(seen) < 4:  # read while the writer is running
            assert writer.stdout.readline()
            seen.add(get(reader, b"a"))
        acknowledged = int(writer.stdout.readline())
        held = reader.snapshot()
        writer.send_signal(signal.SIGKILL)
        writer.wait()
    for _ in range(2):
        with reader.snapshot() as snapshot:
            newest = int(snapshot.get(b"a") or b"-1")
            assert newest >= acknowledged - 1
            assert snapshot.get(b"b") == b"%d" % newest * 2000
    held.close()
    reader.close()
    environment = Environment.open(path)  # the next writer recovers immediately
    put(environment, b"a", b"next")
    assert get(environment, b"a") == b"next"
    environment.close()
    assert verify_file(path) == []


KILLED_IN_ITS_COMMIT = """if True:
    import os, signal, struct, sys
    from streamlog.storage.env import Environment
    environment = Environment.open(sys.argv[1])
    for value in (b"old", b"new"):
        transaction = environment.write()
        transaction.put(b"k", value)
        transaction.commit()
    environment.write()  # has the lock
    with open(os.path.join(sys.argv[1], "lock.mdb"), "r+b") as lock:
        # The number of the newest commit follows the readers' mutex, or the name of their semaphore.
        position = 40 if lock.read(12).endswith(b"/MDB") else 48
        lock.seek(position)
        assert struct.unpack("N", lock.read(8)) == (transaction.id,)
        lock.seek(position)
        lock.write(struct.pack("N", transaction.id - 1))  # the engine writes it last
    os.kill(os.getpid(), signal.SIGKILL)
"""


def test_writer_killed_during_commit_is_recovered_while_a_reader_is_open(tmp_path: Path) -> None:
    """The next writer must not see the previous commit while it writes on top of the newest one."""
    path = tmp_path / "env"
    Environment.open(path).close()
    reader = Environment.open(path, read_only=True)
    killed = subprocess.run([sys.executable, "-c", KILLED_IN_ITS_COMMIT, str(path)], cwd=ROOT, check=False)
    assert killed.returncode == -signal.SIGKILL
    assert get(reader) in (b"old", b"new")  # new if the reader has its own slots
    run(
        """if True:
        import sys
        from streamlog.storage.env import Environment
        with Environment.open(sys.argv[1]).snapshot() as snapshot:
            assert snapshot.get(b"k") == b"new", snapshot.get(b"k")
        print("OK")
        """,
        path,
    )
    assert get(reader) == b"new"
    reader.close()


# -- Closing -------------------------------------------------------------------------------------------------


def test_all_operations_raise_after_close(tmp_path: Path) -> None:
    environment = environment_in(tmp_path)
    assert environment.close() and environment.close()
    for use in (
        environment.write,
        environment.snapshot,
        environment.sync,
        environment.stats,
        environment.last_transaction_id,
        environment.release_stale_readers,
        lambda: environment.backup(tmp_path / "b"),
    ):
        with pytest.raises(ClosedError):
            use()
    environment_in(tmp_path).close()


@pytest.mark.parametrize(
    "method", ["release_stale_readers", "oldest_reader", "stats", "last_transaction_id", "sync"]
)
def test_call_that_is_overtaken_by_close_raises_closed_error(tmp_path, monkeypatch, method):
    environment = environment_in(tmp_path)
    environment._commit_ids = None  # as on Windows, where LMDB is asked for the latest commit
    live_engine = type(environment)._live_engine

    def close_after_the_check(self):
        monkeypatch.undo()
        engine = live_engine(self)
        assert self.close()
        return engine

    monkeypatch.setattr(type(environment), "_live_engine", close_after_the_check)
    with pytest.raises(ClosedError):
        getattr(environment, method)()


def test_close_is_deferred_until_the_last_reader_finishes(tmp_path: Path) -> None:
    environment = environment_in(tmp_path)
    put(environment, b"k", b"v" * 100_000)
    first, second = environment.snapshot(), environment.snapshot()
    cursor = first.cursor()
    assert cursor.first()
    value = cursor.value()
    assert environment.close() is False
    with pytest.raises(ClosedError):
        environment.snapshot()
    assert bytes(value) == b"v" * 100_000  # the file is still mapped
    value.release()
    second.close()
    assert not environment.closed
    first.close()
    assert environment.closed and environment.close()
    environment_in(tmp_path).close()


def test_close_finishes_after_an_interrupt_at_any_point(tmp_path: Path) -> None:
    path = tmp_path / "broker-0"  # only a cluster's stores claim their lock file
    claims = []  # kept alive, because CPython discards an exception in their finalizers

    def opened() -> Environment:
        environment = Environment.open(path)
        claims.append(environment._claim)
        return environment

    for strike_at in range(1, count_places(opened().close) + 1):
        environment = opened()
        place = interrupted_at(strike_at, environment.close)
        assert environment.close(), place


def test_interrupted_snapshot_does_not_keep_the_file_open(
    tmp_path: Path,
) -> None:
    environment = environment_in(tmp_path)
    environment._readers.append(None)  # registered, but interrupted before or after its transaction
    assert environment.close()
    environment = environment_in(tmp_path)
    with environment.snapshot():
        environment._readers.append(None)
        assert not environment.close()
    assert environment.close()


def test_next_open_closes_an_environment_left_open_by_an_interrupt(tmp_path: Path) -> None:
    environment = environment_in(tmp_path)
    lost = environment.snapshot()  # as if its `with` was interrupted and a traceback still refers to it
    assert not environment.close()
    del lost
    environment_in(tmp_path).close()
    assert environment.closed


def test_force_closes_despite_a_leaked_snapshot(tmp_path: Path) -> None:
    environment = environment_in(tmp_path)
    snapshot = environment.snapshot()
    assert environment.close(force=True)
    snapshot.close()
    environment_in(tmp_path).close()


def test_readers_in_threads_survive_a_close(tmp_path: Path) -> None:
    for _ in range(5):
        environment = environment_in(tmp_path)
        put(environment, b"k", b"v" * 50_000)
        outcomes: list[object] = []
        started = threading.Barrier(5)

        def read(
            environment: Environment = environment,
            outcomes: list[object] = outcomes,
            started: threading.Barrier = started,
        ) -> None:
            started.wait()
            try:
                while True:
                    with environment.snapshot() as snapshot:
                        cursor = snapshot.cursor()
                        cursor.first()
                        assert bytes(cursor.value()) == b"v" * 50_000
            except ClosedError:
                outcomes.append("closed")
            except BaseException as error:
                outcomes.append(error)

        threads = [threading.Thread(target=read) for _ in range(4)]
        for thread in threads:
            thread.start()
        started.wait()
        put(environment, b"other")
        environment.close()
        for thread in threads:
            thread.join()
        assert outcomes == ["closed"] * 4
        assert environment.closed


def test_an_open_write_transaction_does_not_survive_close(tmp_path: Path) -> None:
    environment = environment_in(tmp_path)
    transaction = environment.write()
    transaction.put(b"k", b"v")
    assert environment.close()
    with pytest.raises((ClosedError, IllegalStateError)):
        transaction.commit()
    environment = environment_in(tmp_path)
    assert get(environment) is None
    environment.close()


# -- Backups and disk space ----------------------------------------------------------------------------------


def test_backup_excludes_an_uncommitted_write(environment: Environment, tmp_path: Path) -> None:
    put(environment, b"k", b"v" * 100_000)
    transaction = environment.write()
    transaction.put(b"k", b"not yet")
    environment.backup(tmp_path / "copies" / "one")
    transaction.commit()
    copy = Environment.open(tmp_path / "copies" / "one")
    assert get(copy) == b"v" * 100_000
    copy.close()
    with pytest.raises(StorageError, match="not empty"):
        environment.backup(tmp_path / "copies" / "one")


def test_deleted_pages_are_reused_and_a_compact_copy_is_small(
    environment: Environment, tmp_path: Path
) -> None:
    for round_number in range(4):
        for number in range(20):
            put(environment, b"%d" % number, b"v" * 50_000)
        if round_number == 0:
            first = environment.stats().file_bytes
        transaction = environment.write()
        for number in range(20):
            transaction.delete(b"%d" % number)
        transaction.commit()
    stats = environment.stats()
    assert stats.file_bytes < 1.5 * first
    assert stats.live_bytes == 0
    environment.backup(tmp_path / "copy")
    assert (tmp_path / "copy" / "data.mdb").stat().st_size < 20_000


# -- Forking -------------------------------------------------------------------------------------------------


@pytest.mark.skipif(not hasattr(os, "fork"), reason="no fork here")
def test_forked_child_cannot_use_the_store_and_the_parent_keeps_its_readers(environment: Environment) -> None:
    put(environment)
    snapshot = environment.snapshot()
    gc.collect()  # other tests leave library objects that cannot be finalized safely in a child
    child = os.fork()
    if child == 0:
        failures = 0
        for use in (environment.write, environment.snapshot, environment.stats, environment.sync):
            try:
                use()
                failures += 1
            except StoreForkedError as error:
                failures += "fork" not in str(error)
            except BaseException:
                failures += 10
        failures += not environment.close()  # does nothing and returns True
        del environment, snapshot
        gc.collect()
        os._exit(failures)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
    assert environment.stats().reader_slots == 1
    assert snapshot.get(b"k") == b"v"
    snapshot.close()
    put(environment, b"k", b"after")
    assert get(environment) == b"after"


def test_disk_full_is_also_a_plain_oserror() -> None:
    error = DiskFullError("full", errno=errno.ENOSPC)
    assert isinstance(error, OSError) and error.errno == errno.ENOSPC


GROWING_WRITER = """if True:
    import sys
    from pathlib import Path
    from streamlog.storage.env import Environment
    environment = Environment.open(Path(sys.argv[1]), sync="off", map_bytes=1 << 26)
    transaction = environment.write()
    for number in range(4):
        transaction.put(b"%d" % number, bytes(1 << 20))
    transaction.commit()
    environment.close()
"""


def test_a_reader_adopts_the_map_that_another_process_grew(tmp_path: Path) -> None:
    environment_in(tmp_path, map_bytes=1 << 20).close()
    reader = environment_in(tmp_path, read_only=True, map_bytes=1 << 20)
    subprocess.run([sys.executable, "-c", GROWING_WRITER, str(tmp_path / "env")], check=True)
    with reader.snapshot() as snapshot:
        assert snapshot.get(b"3") == bytes(1 << 20)
    assert reader.stats().map_bytes > 4 << 20
    assert reader.close()


@pytest.mark.parametrize("sizes", [[10_000], [10], [3_000, 12_000, 16_000]])
def test_large_value_that_shrinks_within_a_transaction_is_not_corruption(tmp_path, sizes):
    environment = Environment.open(tmp_path, sync="off")
    transaction = environment.write()
    for number, size in enumerate(sizes):
        transaction.put(b"key %d" % number, bytes(16_000))
        transaction.put(b"key %d" % number, bytes(size))
    transaction.commit()
    environment.close()
    assert verify_file(tmp_path) == []


@pytest.mark.parametrize("claimed_pages", [3, 5])
def test_wrong_page_count_of_a_large_value_is_corruption(tmp_path, claimed_pages):
    environment = Environment.open(tmp_path, sync="off")
    page_bytes = environment._engine.stat()["psize"]
    transaction = environment.write()
    transaction.put(b"key", b"x" * (4 * page_bytes - 100))
    transaction.commit()
    environment.close()
    data = bytearray((tmp_path / "data.mdb").read_bytes())
    start = data.index(b"x" * 100)  # the count is the last field of the page's header
    data[start - 4 : start] = claimed_pages.to_bytes(4, sys.byteorder)
    (tmp_path / "data.mdb").write_bytes(data)
    assert any(f"mp_pages {claimed_pages}" in problem for problem in verify_file(tmp_path))


def test_is_at_follows_commits_and_ends_with_the_store(tmp_path):
    environment = Environment.open(tmp_path / "store", sync="off")
    for number in range(3):  # LMDB alternates between two meta pages
        before = environment.last_transaction_id()
        assert environment.is_at(before)
        transaction = environment.write()
        transaction.put(b"key", b"%d" % number)
        transaction.commit()
        assert not environment.is_at(before)
        assert environment.is_at(transaction.id)
    environment.close()
    assert not environment.is_at(transaction.id)
