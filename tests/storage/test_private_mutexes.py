"""On macOS, no process waits for a lock of LMDB that another one holds. Elsewhere the processes imitate macOS."""

import subprocess
import sys
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from pathlib import Path

import pytest

pytestmark = pytest.mark.posix("LMDB's semaphores")

PROGRAM = """
import sys, tests.support.macos
import lmdb, streamlog
from streamlog.storage import private_mutexes, stopped_processes
from streamlog.storage.env import Environment

path = sys.argv[1]
stopped_processes.WAIT_MS_MAX = 1_000

def overwrite(store, values):
    for value in values:
        transaction = store.write()
        transaction.put(b"key", bytes([value]) * 10_000)
        transaction.commit()

for line in sys.stdin:
    result = None
    try:
        exec(line)
    except Exception as error:
        result = type(error).__name__
    print(result, flush=True)
"""


class Process:
    """A process that executes statements, and responds with the variable `result` or the name of an error."""

    def __init__(self, popen: subprocess.Popen[str]) -> None:
        self._popen = popen

    def __call__(self, statements: str) -> str:
        print(statements, file=self._popen.stdin, flush=True)
        return self._popen.stdout.readline().strip()

    def kill(self) -> None:
        self._popen.kill()
        self._popen.wait()


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Callable[[str], Process]]:
    def started(statements: str) -> Process:
        command, pipe = [sys.executable, "-c", PROGRAM, str(tmp_path)], subprocess.PIPE
        popen = subprocess.Popen(command, stdin=pipe, stdout=pipe, text=True, cwd=Path(__file__).parents[2])
        process = Process(stack.enter_context(popen))
        stack.callback(process.kill)
        assert process(statements) == "None"
        return process

    with ExitStack() as stack:
        yield started


WRITER = "store = Environment.open(path, sync='off', max_readers=6)"
READER = "store = Environment.open(path, read_only=True)"


@pytest.mark.parametrize("has_lock_file", [True, False])
def test_writer_replaces_a_killed_one_and_keeps_the_snapshots_of_readers(start, tmp_path, has_lock_file):
    first = start(f"{WRITER}; overwrite(store, [1]); store.close()")
    if not has_lock_file:
        (tmp_path / "lock.mdb").unlink()
    reader = start(f"{READER}; old = store.snapshot()")
    assert (
        first(f"{WRITER}; overwrite(store, range(2, 20)); held = store.snapshot(); store.write()") == "None"
    )
    first.kill()
    second = start(f"{WRITER}; overwrite(store, range(20, 60))")
    assert reader("result = set(old.get(b'key')), set(store.snapshot().get(b'key'))") == "({1}, {59})"
    reader.kill()
    assert second("result = store.release_stale_readers() > 0, store.oldest_reader()") == "(True, None)"


def test_readers_share_no_slot_and_leave_one_to_the_writer(start):
    writer = start(f"{WRITER}; overwrite(store, [1])")
    one, other = start(f"{READER}; kept = []"), start(f"{READER}; kept = []")
    results = [reader("kept.append(store.snapshot())") for reader in (one, other) * 3]
    assert results == ["None"] * 5 + ["ReadersFullError"]
    assert writer("kept = store.snapshot(); result = store.stats().reader_slots") == "6"
    writer.kill()
    one.kill()
    assert other("kept += store.snapshot(), store.snapshot()") == "None"


def test_wait_for_another_user_of_the_mutexes_is_bounded(start):
    writer = start(f"{WRITER}; store.close()")
    foreign = start("engine = lmdb.open(path); transaction = engine.begin(write=True)")
    assert writer(WRITER) == "StreamlogTimeoutError"
    foreign.kill()
    assert writer(f"{WRITER}; overwrite(store, [1])") == "None"


def test_reader_does_not_write_a_lock_file_of_another_format(start, tmp_path):
    process, file = start(f"{WRITER}; overwrite(store, [1]); store.close()"), tmp_path / "lock.mdb"
    content = bytearray(file.read_bytes())
    content[4] += 1
    file.write_bytes(content)
    assert process(f"{READER}; store.snapshot()") == "StorageError"
    assert file.read_bytes() == content
    assert process(f"{WRITER}; store.close(); {READER}; result = store.snapshot().get(b'key')[0]") == "1"


@pytest.mark.parametrize(
    "change",
    [
        lambda table: table[:4] + b"\2" + table[5:],
        lambda table: table[:16] + bytes(8) + table[16:-8],
        lambda table: table + table[128:],
    ],
    ids=["format", "larger mutex", "larger slots"],
)
def test_writer_does_not_write_a_lock_file_of_another_layout(start, tmp_path, change):
    process, file = start(f"{WRITER}; overwrite(store, [1]); store.close()"), tmp_path / "lock.mdb"
    claim = "private_mutexes.WriterClaim(path, newest_commit=1, slot_count=6).release()"
    assert process(claim) == "None"
    table = change(file.read_bytes())
    file.write_bytes(table)
    assert process(claim) == "StorageError"
    assert file.read_bytes() == table
