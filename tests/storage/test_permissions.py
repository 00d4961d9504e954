"""Who may use the files of a cluster directory."""

import os
import stat
import subprocess
import sys
import tempfile
from pathlib import Path

import pytest

import streamlog
from streamlog.errors import ConfigError

GROUP = 4711
PROGRAM = """
import os, sys, streamlog

def use(path):
    cluster = streamlog.open(path, shared=True, unix_group=str(os.getgroups()[0]))
    cluster.create_topic("t", partitions=2, exist_ok=True)
    cluster.producer().send("t", b"x", partition=0).result()
    with cluster.consumer_group("g", ["t"]).consumer(stop_at_end=True) as consumer:
        list(consumer)
    cluster.state_store("s").close()
    return cluster

os.setgroups([int(sys.argv[3])])
# Another user may not be able to import the modules. A group that resumes needs more of them than a new one.
for _ in range(2):
    use(sys.argv[1] + f"-{os.getpid()}").close()
os.setgid(int(sys.argv[2]))
os.setuid(int(sys.argv[2]))
try:
    cluster = use(sys.argv[1])
except streamlog.StreamlogError as error:
    sys.exit(print(type(error).__name__))
print(cluster.is_owner, flush=True)
for _ in sys.stdin:
    print(cluster.producer().send("t", b"x", partition=0).result().offset, flush=True)
"""


def modes(path):
    return {stat.S_IMODE(entry.lstat().st_mode) & 0o077 for entry in [path, *path.rglob("*")]}


def test_directory_is_private_by_default(tmp_path):
    with streamlog.open(tmp_path / "data", shared=True) as cluster:
        cluster.state_store("s")
        assert modes(tmp_path / "data") == {0}


def test_group_gets_existing_and_later_files(tmp_path):
    path = tmp_path / "data"
    streamlog.open(path).close()
    streamlog.open(path, unix_group=str(os.getgid())).close()
    with streamlog.open(path, shared=True) as cluster:
        cluster.add_broker()
        cluster.state_store("s")
        assert modes(path) == {0o060, 0o070}


@pytest.mark.parametrize(("before", "after"), [(0o1770, 0o2770), (0o1777, 0o3777)])
def test_group_directory_loses_the_sticky_bit_unless_everyone_can_write(tmp_path, before, after):
    tmp_path.chmod(before)
    streamlog.open(tmp_path, unix_group=str(os.getgid())).close()
    assert stat.S_IMODE(tmp_path.stat().st_mode) == after


def test_unknown_group_is_rejected_before_anything_is_created(tmp_path):
    with pytest.raises(ConfigError, match="no such group"):
        streamlog.open(tmp_path / "data", unix_group="no-such-group")
    assert not list(tmp_path.iterdir())


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can be two users")
def test_members_of_a_group_share_a_directory_and_take_it_over():
    def start(user, group):
        command = [sys.executable, "-c", PROGRAM, Path(folder, "data"), str(user), str(group)]
        return subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)

    with tempfile.TemporaryDirectory() as folder:
        os.chmod(folder, 0o777)
        with start(1001, GROUP) as first:
            assert first.stdout.readline() == "True\n"
            with start(1002, GROUP) as second, start(1003, GROUP + 1) as outsider:
                assert second.stdout.readline() == "False\n"
                assert outsider.stdout.readline() == "ReadOnlyError\n"
                first.kill()
                assert second.communicate("\n")[0] == "2\n"


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can change another user's files")
def test_root_gives_a_group_the_files_of_the_owner(tmp_path):
    path = tmp_path / "data"
    streamlog.open(path).close()
    for entry in [path, *path.rglob("*")]:
        os.chown(entry, 1001, 1001)
    streamlog.open(path, unix_group=str(GROUP)).close()
    assert modes(path) == {0o060, 0o070}
    assert {(entry.stat().st_uid, entry.stat().st_gid) for entry in path.rglob("*")} == {(1001, GROUP)}


def test_process_without_the_option_can_own_the_directory_of_a_group(tmp_path):
    group = str(os.getgid())
    streamlog.open(tmp_path, unix_group=group).close()
    with streamlog.open(tmp_path, shared=True):
        streamlog.open(tmp_path, shared=True, unix_group=group).close()
        with pytest.raises(ConfigError, match="unix_group"):
            streamlog.open(tmp_path, shared=True, unix_group=str(os.getgid() + 1))


@pytest.mark.skipif(os.geteuid() != 0, reason="only root can change another user's files")
def test_root_gives_its_files_on_a_volume_to_the_creator_of_the_cluster(tmp_path):
    streamlog.open(tmp_path).close()
    for entry in tmp_path.rglob("*"):
        os.chown(entry, 1001, GROUP)
    os.chown(tmp_path, 0, GROUP)
    os.chmod(tmp_path, 0o2775)
    with streamlog.open(tmp_path, shared=True) as cluster:
        cluster.state_store("s")
        assert {entry.stat().st_uid for entry in tmp_path.rglob("*")} == {1001}
