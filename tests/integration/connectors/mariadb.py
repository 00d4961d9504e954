"""Start a MariaDB server on a free port of 127.0.0.1."""

import os
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from tests.support import waiting

PASSWORD = "geheim"
SETUP = f"""
CREATE DATABASE shop;
CREATE USER tester@'127.0.0.1' IDENTIFIED BY '{PASSWORD}';
GRANT ALL ON *.* TO tester@'127.0.0.1';
"""


@contextmanager
def served() -> Iterator[str]:
    """Yield the URL of an empty database. The server is not strict and not in UTC, as older ones often are."""
    server = shutil.which("mariadbd", path=f"{os.environ['PATH']}:/usr/sbin")
    if server is None:
        pytest.skip("mariadb is not installed: apt-get install mariadb-server-core mariadb-client-core")
    with tempfile.TemporaryDirectory(prefix="streamlog-mariadb-") as name:
        folder = Path(name)
        (folder / "setup.sql").write_text(SETUP)
        common = [
            *("--no-defaults", f"--datadir={folder}/data", f"--tmpdir={folder}", "--skip-name-resolve"),
            *(
                "--innodb-log-file-size=16M",
                "--innodb-flush-log-at-trx-commit=0",
                "--innodb-use-native-aio=0",
            ),
            *(["--user=root"] if os.getuid() == 0 else []),
        ]
        installed = subprocess.run(
            ["mariadb-install-db", *common, "--skip-test-db"], capture_output=True, text=True
        )
        assert installed.returncode == 0, installed.stdout + installed.stderr
        with socket.create_server(("127.0.0.1", 0)) as free:
            port = free.getsockname()[1]
        options = [
            *("--bind-address=127.0.0.1", f"--port={port}", f"--socket={folder}/socket"),
            *(f"--init-file={folder}/setup.sql", "--sql-mode=", "--default-time-zone=+05:00"),
        ]
        log = folder / "log"
        with (
            log.open("wb") as output,
            subprocess.Popen([server, *common, *options], stderr=output) as process,
        ):
            try:
                waiting.until(
                    lambda: process.poll() is not None or "ready for connections" in log.read_text(),
                    seconds=120,
                )
                assert process.poll() is None, log.read_text()
                yield f"mysql://tester:{PASSWORD}@127.0.0.1:{port}/shop"
            finally:
                process.kill()
