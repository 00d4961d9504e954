"""LMDB's lock file has disk blocks before it is mapped, so a full disk is an error and not SIGBUS."""

import errno
import os

import pytest

from streamlog.errors import DiskFullError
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
