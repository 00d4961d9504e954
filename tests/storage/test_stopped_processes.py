"""A process that is stopped while it opens a directory is named after a limited wait."""

import subprocess
import sys

import pytest

import streamlog
from streamlog.errors import StreamlogTimeoutError
from streamlog.storage import stopped_processes

LOCKS = {
    "gate": "fcntl.flock(os.open('metadata', os.O_RDONLY), fcntl.LOCK_EX)",
    "reader table": "fcntl.lockf(os.open('broker-0/lock.mdb', os.O_RDWR), fcntl.LOCK_EX, 1)",
}


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux shows who holds a lock")
@pytest.mark.parametrize("options", [{"mode": "r"}, {"shared": True}], ids=["reader", "owner"])
@pytest.mark.parametrize("lock", LOCKS)
def test_stopped_opener_is_named(tmp_path, monkeypatch, lock, options):
    monkeypatch.setattr(stopped_processes, "WAIT_MS_MAX", 20)
    streamlog.open(tmp_path).close()
    command = [sys.executable, "-c", f"import fcntl, os; {LOCKS[lock]}; input('.')"]
    with subprocess.Popen(command, cwd=tmp_path, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as opener:
        assert opener.stdout.read(1)
        with pytest.raises(StreamlogTimeoutError, match=f"process {opener.pid} has held a lock"):
            streamlog.open(tmp_path, **options)
        opener.communicate(b"\n")
    streamlog.open(tmp_path, **options).close()
