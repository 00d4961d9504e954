"""A process of 0.3.0 that shares a directory in which a topic gets `index=True`. Git provides its code."""

import io
import os
import subprocess
import sys
import tarfile
from contextlib import contextmanager
from pathlib import Path

import pytest

import streamlog
from streamlog.errors import StreamlogError
from streamlog.storage.format_file import read_format

RELEASE = "9121895d"
PROGRAM = """
import sys, streamlog

cluster = streamlog.open(sys.argv[1], shared=True, sync="off")
tables = {name: cluster.declare_topic(name, key=str, value=int, table=True, partitions=2) for name in "tp"}
for line in sys.stdin:
    try:
        print(repr(eval(line)), flush=True)
    except streamlog.errors.StreamlogError as error:
        print(type(error).__name__, error, flush=True)
"""
pytestmark = pytest.mark.posix("shared directories")


@pytest.fixture(scope="module")
def release(tmp_path_factory):
    try:
        command = ["git", "archive", RELEASE, "streamlog"]
        archive = subprocess.run(
            command, cwd=Path(__file__).parents[2], capture_output=True, check=True
        ).stdout
    except (OSError, subprocess.CalledProcessError):
        pytest.skip(f"needs Git, and the commit {RELEASE}")
    folder = tmp_path_factory.mktemp("release")
    with tarfile.open(fileobj=io.BytesIO(archive)) as files:
        files.extraction_filter = lambda member, _: member
        files.extractall(folder)
    return folder


@contextmanager
def earlier_process(release, path):
    """Yield a function that evaluates an expression in a process of the release."""
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    environment = {**os.environ, "STREAMLOG_PURE_PYTHON": "1"}
    with subprocess.Popen(
        [sys.executable, "-c", PROGRAM, path], cwd=release, env=environment, **pipes
    ) as process:

        def evaluate(expression):
            print(expression, file=process.stdin, flush=True)
            return process.stdout.readline().strip()

        try:
            assert evaluate("streamlog.__version__") == "'0.3.0'"
            yield evaluate
        finally:
            process.kill()


def declare(cluster, **options):
    return cluster.declare_topic("t", key=str, value=int, table=True, partitions=2, **options)


def test_earlier_guest_cannot_leave_the_index_wrong(release, tmp_path):
    with (
        streamlog.open(tmp_path, shared=True, sync="off") as cluster,
        earlier_process(release, tmp_path) as guest,
    ):
        assert guest("tables['t'].write(1, key='a').offset") == "0"
        table = declare(cluster, index=True)
        table.write(2, key="a")
        for call in "get('a')", "write(3, key='a')":
            assert "unknown topic option 'index'" in guest(f"tables['t'].{call}")
        assert table.get("a") == 2
        assert guest("tables['p'].write(1, key='a').offset") == "0"
        cluster.close()
        assert "upgrade streamlog" in guest("tables['p'].write(2, key='a')")
        with streamlog.open(tmp_path, shared=True, sync="off") as cluster:
            assert declare(cluster).get("a") == 2
    with streamlog.open(tmp_path, mode="r") as reader:
        assert not reader.verify().problems


def test_earlier_owner_rejects_the_index(release, tmp_path):
    with (
        earlier_process(release, tmp_path) as owner,
        streamlog.open(tmp_path, shared=True, sync="off") as cluster,
    ):
        with pytest.raises(StreamlogError, match=r"runs streamlog 0\.3\.0 or earlier"):
            declare(cluster, index=True)
        with pytest.raises(StreamlogError, match=r"runs streamlog 0\.3\.0 or earlier"):
            cluster.create_topic("new", index=True)
        cluster.create_topic("new", index=False).alter_config(index=False)
        declare(cluster, index=False).write(1, key="a")
        assert (owner("tables['t'].get('a')"), read_format(tmp_path).number) == ("1", 2)
