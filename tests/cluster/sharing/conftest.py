"""Openings of one shared directory, in this process and in others."""

import os
import signal
import subprocess
import sys
from contextlib import ExitStack

import pytest

import streamlog
from tests.support.sharing import open_guest

INTERPRETER = """
import sys, streamlog
cluster = streamlog.open(sys.argv[1], shared=True, sync="off")
print(flush=True)
for line in sys.stdin:
    result = None
    exec(eval(line))
    print(repr(result), flush=True)
"""


class Remote:
    """A process that has the directory open as `cluster`, and executes what the test sends it."""

    def __init__(self, path):
        command = [sys.executable, "-c", INTERPRETER, str(path)]
        self.process = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.pid = self.process.pid
        assert self.process.stdout.readline()

    def start(self, code):
        print(repr(code), file=self.process.stdin, flush=True)

    def run(self, code):
        """Execute code, and return the value that it assigns to `result`."""
        self.start(code)
        return eval(self.process.stdout.readline())

    def stop(self):
        self.process.send_signal(signal.SIGSTOP)
        os.waitpid(self.pid, os.WUNTRACED)

    def resume(self):
        self.process.send_signal(signal.SIGCONT)

    def kill(self):
        self.process.kill()
        self.process.wait()
        self.process.stdin.close()
        self.process.stdout.close()


class Directory:
    """A directory whose openings are closed at the end of the test."""

    def __init__(self, path, stack):
        self.path, self._stack, self.remotes = path, stack, []

    def owner(self, **options):
        return self._stack.enter_context(streamlog.open(self.path, shared=True, **{"sync": "off", **options}))

    def guest(self, **options):
        return self._stack.enter_context(open_guest(self.path, **options))

    def close(self):
        self._stack.close()

    def remote(self):
        self.remotes.append(Remote(self.path))
        return self.remotes[-1]

    @staticmethod
    def values(cluster, topic="t", partition=0):
        """Return the committed values of a partition."""
        with cluster.consumer(isolation_level="read_committed", stop_at_end=True) as consumer:
            consumer.assign([(topic, partition)])
            consumer.seek_to_beginning()
            return [record.value for record in consumer]


@pytest.fixture
def directory(tmp_path):
    with ExitStack() as stack:
        opened = Directory(tmp_path / "data", stack)
        yield opened
        for remote in opened.remotes:
            remote.kill()
