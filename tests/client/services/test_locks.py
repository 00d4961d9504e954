"""Named locks in a cluster's directory."""

import os
import subprocess
import sys

import pytest

import streamlog
from streamlog.client.services.locks import lock_holder, named_lock
from streamlog.errors import ReadOnlyError

HOLDER = """
import sys, streamlog
from streamlog.client.services.locks import named_lock
with streamlog.open(sys.argv[1]) as cluster:
    lock = named_lock(cluster, "job")
    lock.acquire()
print(flush=True)
sys.stdin.read()
"""


@pytest.mark.parametrize("name", ["job", "", "../a/b", "Ü" * 300])
def test_lock_has_one_holder(tmp_path, name):
    with streamlog.open(tmp_path, sync="off") as cluster:
        first, second = named_lock(cluster, name), named_lock(cluster, name)
        assert first.holder() is None
        with first:
            assert not second.acquire(timeout_ms=2)
            assert (first.is_held, second.is_held) == (True, False)
            assert second.holder().pid == os.getpid()
            assert named_lock(cluster, name + "x").acquire()
        assert second.acquire()
        second.release()


def test_lock_is_released_when_its_holder_is_killed(tmp_path):
    command = [sys.executable, "-c", HOLDER, str(tmp_path)]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder:
        holder.stdout.readline()
        assert lock_holder(tmp_path, "job").pid == holder.pid
        holder.kill()
    assert lock_holder(tmp_path, "job") is None


def test_read_only_cluster_cannot_take_a_lock(tmp_path):
    streamlog.open(tmp_path, sync="off").close()
    with streamlog.open(tmp_path, mode="r") as cluster, pytest.raises(ReadOnlyError):
        named_lock(cluster, "job").acquire()


def test_long_names_get_short_distinct_files(tmp_path):
    with streamlog.open(tmp_path, sync="off") as cluster:
        name = "A" * 500
        with named_lock(cluster, name + "b"), named_lock(cluster, name + "B"):
            assert [len(path.name) for path in (tmp_path / "locks").glob("%41*")] == [53, 53]
