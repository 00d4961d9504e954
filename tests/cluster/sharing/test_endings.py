"""The end of a directory, of a program next to a command, and of a worker process."""

import shutil
import subprocess
import sys

import pytest

import streamlog
from streamlog.backends.local.admin import brokers_of
from streamlog.backends.local.opening import open_for_command
from streamlog.errors import NotAStreamlogDirectoryError

WORKERS = """
import multiprocessing, threading, warnings
warnings.simplefilter("ignore", DeprecationWarning)
inherited = cluster.producer(linger_ms=600_000)

def with_inherited_producer():
    inherited.send("t", b"inherited")

def with_own_opening():
    global producer
    producer = streamlog.open(sys.argv[1], shared=True, sync="off").producer(linger_ms=600_000)
    producer.send("t", b"own")

def in_thread_that_outlives_the_target():
    def send():
        inherited.send("t", b"thread")
    threading.Thread(target=send).start()

def with_exclusive_cluster():
    global producer
    own = streamlog.open(sys.argv[1] + "/../exclusive", sync="off")
    own.create_topic("t")
    producer = own.producer(linger_ms=600_000)
    producer.send("t", b"exclusive")

result = []
for target in (with_inherited_producer, with_own_opening, in_thread_that_outlives_the_target, with_exclusive_cluster):
    worker = multiprocessing.get_context("fork").Process(target=target)
    worker.start()
    worker.join()
    result.append(worker.exitcode)
"""


@pytest.mark.parametrize("is_recreated", [False, True])
def test_guest_of_a_deleted_directory_never_writes_to_a_new_one(directory, is_recreated):
    owner, guest = directory.remote(), directory.guest()
    guest.create_topic("t")
    producer = guest.producer()
    producer.send("t", b"old").result()
    shutil.rmtree(directory.path)
    if is_recreated:
        directory.remote().run("cluster.create_topic('t')")
    owner.kill()
    with pytest.raises(NotAStreamlogDirectoryError, match="was deleted"):
        producer.send("t", b"new").result()
    assert directory.path.exists() == is_recreated


@pytest.mark.parametrize("sync", [None, "normal"])
def test_command_regains_its_durability_but_keeps_the_options_of_a_program(directory, sync):
    with open_for_command(directory.path, sync=sync) as command:
        with directory.owner(sync="off", num_partitions=2):
            command.create_topic("first")
        assert len(command.create_topic("second")) == 2
        assert brokers_of(command).sync == (sync or "full")


def test_multiprocessing_worker_sends_its_batched_records_when_it_ends(directory):
    parent, guest = directory.remote(), directory.guest()
    guest.create_topic("t")
    assert parent.run(WORKERS) == [0, 0, 0, 0]
    assert directory.values(guest) == [b"inherited", b"own", b"thread"]
    with streamlog.open(f"{directory.path}/../exclusive") as exclusive:
        assert directory.values(exclusive) == [b"exclusive"]


COLLECTED = """
import multiprocessing, threading
from streamlog.backends.local.accumulator import RecordAccumulator

def work():
    is_closing, is_exiting, flush, exit = threading.Event(), threading.Event(), RecordAccumulator.flush, os._exit
    RecordAccumulator.flush = lambda *arguments: (is_closing.set(), is_exiting.wait(), flush(*arguments))
    os._exit = lambda status: (is_exiting.set(), exit(status))
    cluster.producer(linger_ms=600_000).send("t", b"x")
    is_closing.wait()

cluster = open_cluster()
worker = multiprocessing.get_context("fork").Process(target=work)
worker.start()
worker.join()
sys.exit(worker.exitcode)
"""
PRELUDE = """
import os, sys

def open_cluster():
    import streamlog
    return streamlog.open(sys.argv[1], shared=True, sync="off")

def continue_in_child():
    if pid := os.fork():
        sys.exit(os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]))
"""
CREATE = "cluster = open_cluster(); producer = cluster.producer(linger_ms=600_000)\n"
FORK, SEND, EXIT = "continue_in_child()\n", "producer.send('t', b'x')\n", "os._exit(0)\n"
EXIT_IN_CALLBACK = """
import threading
cluster.create_topic("other")
reporting = cluster.producer(linger_ms=600_000)
reporting.send("other", b"first").add_done_callback(lambda _: (reporting.send("other", b"last"), os._exit(0)))
from streamlog.client.cluster import worker_exit
worker_exit.EXIT_MS_MAX = 600_000
reporting.flush()
threading.Event().wait()
"""
ENDINGS = {
    "child": [CREATE, FORK, SEND, EXIT],
    "child that imports streamlog": [FORK, CREATE, SEND, EXIT],
    "delivery callback": [CREATE, FORK, SEND, EXIT_IN_CALLBACK],
    "parent of a daemon": [CREATE, SEND, "os.fork()\n", EXIT],
    "worker whose collected producer is closing": ["import streamlog\n", COLLECTED],
}


def run(directory, *parts):
    command = [sys.executable, "-W", "ignore", "-c", "".join([PRELUDE, *parts]), directory.path]
    return subprocess.run(command, capture_output=True, text=True, timeout=120)


@pytest.mark.parametrize(
    "ending", [name if name == "child" else pytest.param(name, marks=pytest.mark.long) for name in ENDINGS]
)
def test_os_exit_after_a_fork_sends_batched_records(directory, ending):
    if "imports" in ending and sys.platform != "linux":
        pytest.skip("only Linux marks a forked process")
    guest = directory.guest(sync="off")
    guest.create_topic("t")
    done = run(directory, *ENDINGS[ending])
    assert (done.returncode, done.stderr, directory.values(guest)) == (0, "", [b"x"])


@pytest.mark.long
def test_os_exit_is_unchanged_without_a_fork(directory):
    assert run(directory, "original = os._exit\n", CREATE, "assert os._exit is original").returncode == 0


@pytest.mark.long
def test_os_exit_reports_records_that_it_cannot_deliver_in_time(directory):
    stall = """
from streamlog.client.cluster import worker_exit
from streamlog.backends.local.accumulator import RecordAccumulator
import threading
cluster.create_topic('t')
worker_exit.EXIT_MS_MAX = 50
RecordAccumulator.flush = lambda *_: threading.Event().wait()
"""
    done = run(directory, CREATE, FORK, stall, SEND, "os._exit(7)")
    assert done.returncode == 7 and "exits with 1 record unconfirmed" in done.stderr
