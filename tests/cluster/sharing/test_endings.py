"""The end of a directory, of a program next to a command, and of a multiprocessing worker."""

from __future__ import annotations

import shutil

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
        if sys.version_info < (3, 12):  # later versions may run the worker's hooks after its threads
            threading.main_thread().join()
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
