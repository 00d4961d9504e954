"""Start, call and stop the processes of the service."""

import os
import shutil
import signal
import subprocess
import sys
import time
from multiprocessing import Pipe

from tests.acceptance.crashing_processes import ROOT
from tests.acceptance.month.usage import WITHOUT_THREAD_CACHES

ROLES = ("web", "billing", "mailer", "totals", "picking", "report")
NAMES = [f"{role}-{number}" for number in (0, 1) for role in ROLES]
SECONDS_MAX = 120
LAST_ORDER_FIELD = "    card: str = Field(max_length=100)\n"


def role_of(name):
    return name.partition("-")[0]


def write_releases(folder):
    """Copy the example as release 1, and as release 2, in which `Order` has gained a field."""
    for release in (1, 2):
        shutil.copytree(
            ROOT / "examples" / "order_service",
            folder / f"release-{release}",
            ignore=shutil.ignore_patterns("shop-data", "__*"),
        )
    shop = folder / "release-2" / "shop.py"
    source = shop.read_text()
    assert LAST_ORDER_FIELD in source
    shop.write_text(source.replace(LAST_ORDER_FIELD, LAST_ORDER_FIELD + "    gift: bool = False\n"))


class Child:
    def __init__(self, folder, name, release):
        self.name = name
        self.release = release
        self.usage = []
        """The daily measurements of this process."""
        self._log = folder / f"{name}.log"
        self._connection, remote = Pipe()
        arguments = [folder, str(release), role_of(name), str(remote.fileno())]
        with remote, open(folder / "mails", "a") as mails, open(self._log, "a") as log:
            self.process = subprocess.Popen(
                [sys.executable, "-m", "tests.acceptance.month.child", *arguments],
                cwd=ROOT,
                env=os.environ | WITHOUT_THREAD_CACHES,
                stdout=mails,
                stderr=log,
                pass_fds=[remote.fileno()],
            )

    def submit(self, function, calls):
        """Start calling a function of `service` with each tuple of arguments. Each call has a `result`."""
        try:
            self._connection.send((function, calls))
        except ConnectionError:
            raise AssertionError(self.describe("has exited")) from None

    def result(self):
        assert self._connection.poll(SECONDS_MAX), self.describe("does not respond")
        try:
            return self._connection.recv()
        except EOFError, ConnectionError:
            raise AssertionError(self.describe("has exited")) from None

    def call(self, function, *arguments):
        self.submit(function, [arguments])
        return self.result()

    def end(self, signal_number):
        self.process.send_signal(signal_number)
        status = self.process.wait(SECONDS_MAX)
        self._connection.close()
        return status

    def describe(self, problem):
        return f"{self.name} {problem}. Its log ends with:\n{self._log.read_text()[-3_000:]}"


class Fleet:
    def __init__(self, folder):
        self.folder = folder
        self.running = {}
        self.releases = dict.fromkeys(NAMES, 1)
        write_releases(folder)

    def start(self, *names):
        for name in names:
            self.running[name] = Child(self.folder, name, self.releases[name])
        for name in names:
            self.running[name].call("is_owner")  # A child responds once its role is running.

    def stop(self, *names):
        for name in names:
            self.check_alive()
            child = self.running[name]
            status = child.end(signal.SIGTERM)
            del self.running[name]
            assert status in (0, 143), child.describe(f"ended with status {status} after SIGTERM")

    def kill(self, name):
        self.check_alive()
        self.running.pop(name).end(signal.SIGKILL)

    def close(self):
        for child in self.running.values():
            child.end(signal.SIGKILL)

    def with_role(self, role):
        return [child for name, child in sorted(self.running.items()) if role_of(name) == role]

    def check_alive(self):
        for child in self.running.values():
            assert child.process.poll() is None, child.describe("has exited")

    def wait(self, find_problems):
        """Poll until a function returns no problems. Unlike `until`, this leaves the CPUs to the children."""
        deadline = time.monotonic() + SECONDS_MAX
        while problems := find_problems():
            self.check_alive()
            assert time.monotonic() < deadline, problems
            time.sleep(0.05)

    def owner(self):
        def owners():
            return [name for name, child in self.running.items() if child.call("is_owner")]

        self.wait(lambda: [] if owners() else ["no process has taken over"])
        (name,) = owners()
        return name
