"""Readers that keep their own slots in LMDB's table."""

import os
import signal
import subprocess
import sys
import threading
from types import SimpleNamespace

import pytest

from streamlog.errors import ClosedError, ReadersFullError, StorageError, StreamlogTimeoutError
from streamlog.storage import reader_table, stopped_processes
from streamlog.storage.env import Environment
from streamlog.storage.statistics import is_being_read

pytestmark = pytest.mark.skipif(not reader_table.is_supported(), reason="readers use LMDB's locking here")

INTERPRETER = """
import ctypes, os, sys
from streamlog.storage.env import Environment
environment = Environment.open(sys.argv[1], read_only=sys.argv[2] == "r", sync="off", max_readers=4)

def write(value):
    transaction = environment.write()
    for number in range(200):
        transaction.put(b"%d" % number, value * 100)
    transaction.commit()

for line in sys.stdin:
    print(eval(line), flush=True)
"""
IN_CONTAINER = ["unshare", "--user", "--map-current-user", "--pid", "--fork", "--kill-child"]


@pytest.fixture
def start(tmp_path):
    """Return a function that starts a process on the store, and returns a function that evaluates code in it."""
    Environment.open(tmp_path, max_readers=4).close()
    processes = []

    def start(mode, prefix=()):
        command = [*prefix, sys.executable, "-c", INTERPRETER, tmp_path, mode]
        process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        processes.append(process)

        def evaluate(code):
            print(code, file=process.stdin, flush=True)
            return process.stdout.readline().strip()

        evaluate.process = process
        assert evaluate("1") == "1"
        return evaluate

    yield start
    for process in processes:
        process.kill()
        process.communicate()


@pytest.mark.parametrize("prefix", [(), IN_CONTAINER], ids=["one namespace", "equal pids"])
def test_snapshot_keeps_its_pages_while_others_come_and_go(start, prefix):
    if prefix and subprocess.run([*prefix, "true"], capture_output=True).returncode:
        pytest.skip("this user cannot create a pid namespace")
    reader, writer = start("r", prefix), start("w", prefix)
    assert not prefix or reader("os.getpid()") == writer("os.getpid()") == "1"
    writer("write(b'a')")
    reader("(snapshot := environment.snapshot())")
    assert start("r", prefix)("environment.snapshot().close(), environment.close()") == "(None, True)"
    writer("[write(b'b') for _ in range(20)], environment.close()")
    successor = start("w", prefix)
    assert successor("[write(b'c') for _ in range(20)] and environment.oldest_reader().pid") == reader(
        "os.getpid()"
    )
    assert reader("{snapshot.get(b'%d' % number) for number in range(200)} == {b'a' * 100}") == "True"
    reader("snapshot.close()")
    assert successor("environment.oldest_reader()") == "None"


def test_process_that_holds_the_mutex_blocks_no_slot_and_is_named(start, tmp_path, monkeypatch):
    monkeypatch.setattr(stopped_processes, "WAIT_MS_MAX", 20)
    environment = Environment.open(tmp_path, read_only=True, max_readers=4)
    environment.snapshot().close()
    stopped = start("r")
    mutex = "ctypes.byref(ctypes.c_char.from_buffer(environment._engine._table._map, 8))"
    assert stopped(f"ctypes.CDLL(None).pthread_mutex_lock({mutex})") == "0"
    with (
        environment.snapshot(),
        pytest.raises(StreamlogTimeoutError, match=f"process {stopped.process.pid} "),
    ):
        environment.snapshot()
    stopped.process.send_signal(signal.SIGKILL)
    stopped.process.wait()
    with environment.snapshot(), environment.snapshot():
        assert environment.stats().reader_slots == 2
    environment.close()


def test_full_table_reuses_the_slots_of_dead_readers_only(start, tmp_path):
    environment = Environment.open(tmp_path, read_only=True, max_readers=4)
    other = start("r")
    slots = os.path.getsize(tmp_path / "lock.mdb") // 64 - environment._engine._table._first
    other(f"len(snapshots := [environment.snapshot() for _ in range({slots})])")
    with pytest.raises(ReadersFullError):
        environment.snapshot()
    other.process.kill()
    other.process.wait()
    environment.snapshot().close()
    environment.close()


@pytest.mark.parametrize(("position", "content"), [(4, b"\2"), (8, b"/MDBr")], ids=["format", "semaphores"])
def test_lock_file_of_another_lmdb_is_not_written(start, tmp_path, position, content):
    other, file = start("w"), tmp_path / "lock.mdb"
    with file.open("r+b") as opened:
        os.pwrite(opened.fileno(), content, position)
    before = file.read_bytes()
    with pytest.raises(StorageError, match=r"lock\.mdb has an unknown layout.*close other programs"):
        Environment.open(tmp_path, read_only=True, max_readers=4)
    assert file.read_bytes() == before
    other.process.kill()
    other.process.wait()
    Environment.open(tmp_path, max_readers=4).close()
    assert start("r")("environment.snapshot().get(b'missing')") == "None"


def test_slot_of_a_dropped_snapshot_is_used_again(tmp_path):
    Environment.open(tmp_path).close()
    environment = Environment.open(tmp_path, read_only=True)
    for _ in range(2_000):
        environment.snapshot()
    assert environment.stats().reader_slots == 0
    assert environment.close()


def test_closing_at_any_line_of_a_snapshot_gives_closed_error(tmp_path):
    """Another thread closes a guest's stores when the ownership changes."""
    Environment.open(tmp_path).close()

    def read_with_close_at(line):
        environment, lines = Environment.open(tmp_path, read_only=True), iter(range(10_000))

        def trace(frame, event, _):
            if event == "line" and next(lines) == line:
                environment.close()
            return trace if frame.f_globals["__name__"].startswith("streamlog.storage") else None

        previous = sys.gettrace()
        sys.settrace(trace)
        try:
            with environment.snapshot() as snapshot:
                assert snapshot.get(b"missing") is None
        except ClosedError:
            return "closed"
        finally:
            sys.settrace(previous)
            assert environment.close()
        return "read" if next(lines) > line else "not interrupted"

    assert {read_with_close_at(line) for line in range(250)} == {"closed", "read", "not interrupted"}


def test_table_stays_open_while_another_thread_holds_its_mutex(tmp_path, monkeypatch):
    """A new owner would initialize the held mutex, and this thread would crash in its next snapshot."""
    Environment.open(tmp_path).close()
    environment = Environment.open(tmp_path, read_only=True)
    table, libc, was_closed = environment._engine._table, reader_table._libc(), []
    closer = threading.Thread(target=environment.close)

    def unlock(mutex):
        closer.start()
        closer.join(0.2)  # enough to close the table if nothing prevents that
        was_closed.append(table._file.closed)
        return libc.pthread_mutex_unlock(mutex)

    calls = SimpleNamespace(pthread_mutex_trylock=libc.pthread_mutex_trylock, pthread_mutex_unlock=unlock)
    monkeypatch.setattr(reader_table, "_libc", lambda: calls)
    table.take_slot()
    closer.join()
    assert was_closed == [False] and environment.closed


@pytest.mark.parametrize("read_only", [True, False])
def test_last_snapshot_may_end_while_close_looks_for_snapshots(tmp_path, monkeypatch, read_only):
    Environment.open(tmp_path).close()
    environment = Environment.open(tmp_path, read_only=read_only)
    snapshot = environment.snapshot()

    def after_the_snapshot(engine):
        snapshot.close()
        return is_being_read(engine)

    monkeypatch.setattr("streamlog.storage.env.is_being_read", after_the_snapshot)
    assert environment.close()
