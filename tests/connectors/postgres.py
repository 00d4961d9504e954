"""A PostgreSQL server for tests, on a free port of 127.0.0.1."""

import os
import shutil
import signal
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.support import waiting

PASSWORD = "geheim"


def programs() -> Path | None:
    """Return the directory of the server's programs: those on the PATH, or else Debian's newest."""
    found = shutil.which("postgres")
    places = sorted(Path("/usr/lib/postgresql").glob("*/bin/postgres"), reverse=True)
    return next((Path(place).resolve().parent for place in (found, *places) if place), None)


def served(**settings: object) -> Iterator[str]:
    """Start a server and yield the URL of its database. Skip the test if PostgreSQL is not installed."""
    for server in servers(**settings):
        yield server.url


def servers(**settings: object) -> Iterator[Server]:
    """Start and yield a server with these postgresql.conf settings."""
    place = programs()
    if place is None:
        pytest.skip("there is no PostgreSQL server: apt-get install postgresql")
    folder = Path(tempfile.mkdtemp(prefix="streamlog-postgres-"))  # other users cannot enter tmp_path
    server = Server(place, folder, settings)
    try:
        server.start()
        yield server
    finally:
        server.stop()
        shutil.rmtree(folder)


class Server:
    """A server that can be stopped and started again."""

    def __init__(self, place: Path, folder: Path, settings: dict[str, object]) -> None:
        self._place, self._folder = place, folder
        self._process: subprocess.Popen[bytes] | None = None
        self._as_user: dict[str, Any] = {"cwd": folder}
        (folder / "password").write_text(PASSWORD)
        if os.getuid() == 0:  # PostgreSQL does not run as root
            self._as_user["user"] = _other_user()
            shutil.chown(folder, self._as_user["user"])
        with socket.create_server(("127.0.0.1", 0)) as free:
            port = free.getsockname()[1]
        self.url = f"postgresql://tester:{PASSWORD}@127.0.0.1:{port}/postgres"
        made = subprocess.run(
            [
                *(place / "initdb", "-D", folder / "data", "-U", "tester", "-E", "UTF8", "--no-sync"),
                *("-A", "scram-sha-256", "--pwfile", folder / "password"),
            ],
            capture_output=True,
            **self._as_user,
        )
        assert made.returncode == 0, made.stderr.decode()
        given = {
            "listen_addresses": "127.0.0.1",
            "port": port,
            "unix_socket_directories": "",
            "fsync": "off",
            **settings,
        }
        self._settings = [word for name, value in given.items() for word in ("-c", f"{name}={value}")]

    def start(self) -> None:
        log, data = self._folder / "log", self._folder / "data"
        with log.open("ab") as errors:
            self._process = subprocess.Popen(
                [self._place / "postgres", "-D", data, *self._settings], stderr=errors, **self._as_user
            )
        # Check the PID file rather than the port, which another program may have taken.
        state = data / "postmaster.pid"
        waiting.until(
            lambda: self._process.poll() is not None or (state.exists() and "ready" in state.read_text()),
            seconds=60,
        )
        assert self._process.poll() is None, log.read_text()

    def shut_down(self) -> None:
        """Shut down in fast mode, which waits for replication clients, as `pg_ctl stop` does."""
        self._process.send_signal(signal.SIGINT)
        waiting.until(lambda: self._process.poll() is not None, "the server is still running", seconds=60)
        self._process = None

    def back_up(self) -> None:
        """Copy the files of the stopped server, as a snapshot of its volume does."""
        subprocess.run(["cp", "-a", "data", "backup"], check=True, **self._as_user)

    def restore(self) -> None:
        """Replace the files of the stopped server with those of `back_up`."""
        shutil.rmtree(self._folder / "data")
        (self._folder / "backup").rename(self._folder / "data")

    def stop(self) -> None:
        """Shut down in immediate mode, as in a crash."""
        if self._process is not None:
            self._process.send_signal(signal.SIGQUIT)
            self._process.wait()
            self._process = None


def _other_user() -> str:
    """Return the user to run as. Debian's package creates `postgres`; conda-forge's creates no user."""
    import pwd

    try:
        return pwd.getpwnam("postgres").pw_name
    except KeyError:
        return "nobody"
