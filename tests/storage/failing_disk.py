"""Fail the nth write, sync or allocation of a workload for every n, as SQLite's I/O error tests do.

    python -m tests.storage.failing_disk SYNC once|permanently EIO|ENOSPC restart|takeover STEP [forgetful]

It needs failing_disk.c in LD_PRELOAD, and works in the current directory. Each process of a run is a forked child.
It prints the number of calls, or exits with the first problem.
"""

import ctypes
import errno
import fcntl
import logging
import os
import pickle
import shutil
import sys
import traceback
from contextlib import ExitStack
from itertools import count
from pathlib import Path

import streamlog
import streamlog.cluster.readonly.verification
from streamlog.errors import StreamlogError
from streamlog.storage import failed_syncs, journal, partial_sync

LIBRARY = ctypes.CDLL(None)
NEVER = 2**30


def in_child(function, *arguments):
    """Return the result of a call in a process that then exits without closing anything."""
    read_end, write_end = os.pipe()
    if (pid := os.fork()) == 0:
        try:
            os.write(write_end, pickle.dumps(function(*arguments)))
        except BaseException:
            traceback.print_exc()
        finally:
            os._exit(0)
    os.close(write_end)
    with open(read_end, "rb") as pipe:
        result = pipe.read()
    assert os.waitpid(pid, 0)[1] == 0 and result, f"{function.__name__} crashed"
    return pickle.loads(result)


def write(sync, names, *failure):
    """Return the acknowledged keys, whether an error was reported, and the number of calls to the disk."""
    LIBRARY.fail_call(*failure)
    acknowledged, has_failed = [], False
    try:
        with streamlog.open(os.path.abspath("data"), sync=sync, flush_ms=10**8) as cluster:
            cluster.create_topic("t", partitions=2, exist_ok=True)
            producer = cluster.producer(retries=0, enable_idempotence=False)
            for number, name in enumerate(names):
                try:
                    value = bytes(300_000 if name.endswith(b"large") else 100)
                    producer.send("t", value, key=name, partition=number % 2).result()
                    acknowledged.append(name)
                except StreamlogError:
                    has_failed = True
    except StreamlogError:
        has_failed = True
    return acknowledged, has_failed, LIBRARY.count_calls()


def read():
    try:
        with streamlog.open(os.path.abspath("data")) as cluster:
            topic = cluster.create_topic("t", partitions=2, exist_ok=True)
            keys = [record.key for partition in topic for record in partition.read()]
        with streamlog.open(os.path.abspath("data"), mode="r") as reader:
            return keys, "".join(map(str, reader.verify().problems))
    except StreamlogError as error:
        return [], repr(error)


def restart_machine():
    """Return the pages that a failed sync has dropped to what the disk has."""
    for file in Path("data").rglob("*"):
        states = Path("pages", str(file.stat().st_ino))
        if file.is_file() and states.exists() and b"l" in states.read_bytes():
            data, disk = bytearray(file.read_bytes()), Path("disk", states.name).read_bytes()
            for page, state in enumerate(states.read_bytes()):
                part = slice(page * 4096, min((page + 1) * 4096, len(data)))
                if state == ord("l"):
                    data[part] = disk[part].ljust(len(data[part]), b"\0")
            file.write_bytes(data)


def run(sync, failure, takes_over):
    """Return a description of what went wrong, and the number of calls to the disk."""
    for folder in ("data", "pages", "disk"):
        shutil.rmtree(folder, ignore_errors=True)
    os.mkdir("pages"), os.mkdir("disk")
    with ExitStack() as stack:
        if takes_over:  # another process keeps the directory open, so the next owner does not recover it
            in_child(write, sync, [], NEVER, False, 0)
            fcntl.flock(stack.enter_context(open("data/FORMAT")), fcntl.LOCK_SH)
        names = [b"%d" % number for number in range(10)] + [b"large", b"next", b"last"]
        acknowledged, has_failed, calls = in_child(write, sync, names, *failure)
        successors = in_child(write, sync, [b"new", b"new large"], NEVER, False, 0)[0] if takes_over else []
    restart_machine()
    keys, problem = in_child(read)
    if sync == "off" and has_failed and not successors:
        return "", calls  # after an error, only writing the file again makes it whole
    if sync == "normal" and has_failed and not successors:
        acknowledged = []  # the error has said that the commits since the last sync may be lost
    missing = [key for key in acknowledged + successors if key not in keys]
    repeated = len(keys) - len(set(keys))
    return problem or (f"missing {missing}, {repeated} repeated" if missing or repeated else ""), calls


def main(sync, duration, error, ending, step, sabotage=""):
    if sabotage:
        failed_syncs.record = len
    # Without background syncs, every run makes the same calls in the same order.
    journal.Journal._wake_service = journal.Journal._await_checkpoint
    journal.CHECKPOINT_COMMITS = 4
    partial_sync.EXTENTS_PER_COMMIT_MAX = partial_sync.SAVED_US_PER_COMMIT = 10**6
    logging.disable()
    with streamlog.open(":memory:") as cluster:  # import once for all children
        cluster.create_topic("t")
        cluster.producer().send("t", b"").result()
    for number in count(1, int(step)):
        failure = number, duration == "permanently", getattr(errno, error)
        problem, calls = run(sync, failure, ending == "takeover")
        if problem:
            sys.exit(f"after the failure of call {number}: {problem}")
        if calls < number:
            return print(calls)


if __name__ == "__main__":
    main(*sys.argv[1:])
