"""LMDB's lock file has disk blocks before it is mapped, so a full disk is an error and not SIGBUS."""

import errno
import os
import subprocess
import sys

import pytest

import streamlog
from streamlog.errors import DiskFullError
from streamlog.runtime import platform
from streamlog.storage.env import Environment

pytestmark = pytest.mark.skipif(
    not hasattr(os, "posix_fallocate"), reason="the system cannot allocate blocks"
)


@pytest.mark.parametrize("is_left_sparse", [False, True])
def test_lock_file_is_not_sparse(tmp_path, is_left_sparse):
    Environment.open(tmp_path).close()
    file = tmp_path / "lock.mdb"
    size = file.stat().st_size
    if is_left_sparse:
        os.truncate(file, 0), os.truncate(file, size)
        Environment.open(tmp_path, read_only=True).close()
    assert file.stat().st_blocks * 512 >= size


def test_disk_without_a_block_raises(tmp_path, monkeypatch):
    def full(*_):
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, "posix_fallocate", full)
    with pytest.raises(DiskFullError, match=r"lock\.mdb"):
        Environment.open(tmp_path)


@pytest.mark.skipif(not platform.IS_LINUX, reason="the check needs Linux")
@pytest.mark.parametrize("options", ["shared=True", "mode='r'"])
def test_deleted_lock_file_keeps_new_processes_out_until_the_others_have_closed(tmp_path, options):
    def open_elsewhere():
        program = f"import sys, streamlog; streamlog.open(sys.argv[1], {options}).topic('t')[0].read()"
        return subprocess.run([sys.executable, "-c", program, tmp_path], capture_output=True, timeout=60)

    with streamlog.open(tmp_path, shared=True) as cluster:
        cluster.create_topic("t", partitions=2)
        (tmp_path / "broker-0" / "lock.mdb").unlink()
        assert b"lock.mdb was deleted or replaced" in open_elsewhere().stderr
    assert open_elsewhere().returncode == 0
