"""An OpenSearch server on a free port of 127.0.0.1, shared by all processes of a test run.

    first process:    lock USERS shared --> start `python opensearch.py FOLDER` --> java
    later processes:  lock USERS shared --> read ADDRESS
    no users left:    the supervisor locks USERS exclusively and kills the server

The server is shared because it takes half a minute to start on a busy machine. A lock is released when its
process exits, so the server stops even if the tests are killed.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import tempfile
import threading
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

from streamlog.runtime import platform

urllib3 = pytest.importorskip("urllib3")

NAME = "streamlog-tests"
STARTED = re.compile(r"publish_address \{127\.0\.0\.1:(\d+)\}")
SETTINGS = f"""\
cluster.name: {NAME}
node.name: {{node}}
network.host: 127.0.0.1
http.port: 0
transport.port: 0
discovery.type: single-node
path.data: data
path.logs: logs
node.store.allow_mmap: false
cluster.routing.allocation.disk.threshold_enabled: false
"""
LOGGING = """\
appender.console.type = Console
appender.console.name = console
appender.console.layout.type = PatternLayout
appender.console.layout.pattern = [%p][%c{1.}] %m%n
rootLogger.level = info
rootLogger.appenderRef.console.ref = console
"""
OPTIONS = ("-Xms512m", "-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Xshare:auto")
"""JVM options for a short-lived server. They use little memory and halve the startup time."""


def home() -> Path | None:
    """Return the installation directory, or `None` if OpenSearch is not installed."""
    found = shutil.which("opensearch")
    return None if found is None else Path(found).resolve().parents[1]


@contextmanager
def served() -> Iterator[str]:
    """Yield the server's URL, starting it if necessary. Skip the test if OpenSearch is not installed."""
    if home() is None:
        pytest.skip("opensearch is not installed: run `.ci/systems DIR` and add DIR/bin to PATH")
    # The server may run as another user, who cannot access pytest's temporary directories.
    run = os.environ.get("PYTEST_XDIST_TESTRUNUID", str(os.getpid()))
    folder = Path(tempfile.gettempdir(), f"streamlog-opensearch-{run}")
    with registered_as_user(folder), (folder / "START").open("a") as start:
        platform.flock(start.fileno(), platform.LOCK_EX)
        address = folder / "ADDRESS"
        if not address.exists():
            with (folder / "LOG").open("wb") as log:
                supervisor = subprocess.Popen(
                    [sys.executable, __file__, folder],
                    stdout=subprocess.PIPE,
                    stderr=log,
                    start_new_session=True,
                )
            assert supervisor.stdout is not None
            url = supervisor.stdout.readline().decode().strip()
            assert url, (folder / "LOG").read_text()
            address.write_text(url)
        platform.flock(start.fileno(), platform.LOCK_UN)
        yield address.read_text()


@contextmanager
def registered_as_user(folder: Path) -> Iterator[None]:
    """Hold a shared lock on USERS. If an unused server is being removed, wait for that to finish first."""
    while True:
        folder.mkdir(exist_ok=True)
        with (folder / "USERS").open("a") as users:
            platform.flock(users.fileno(), platform.LOCK_SH)
            if (folder / "USERS").exists():
                yield
                return


def ask(method: str, url: str, body: Any = None) -> Any:
    """Send a request and return the decoded JSON response."""
    headers = {"content-type": "application/json"}
    response = urllib3.request(
        method, url, body=body and json.dumps(body), headers=headers, retries=False, timeout=60
    )
    assert response.status < 300, response.data
    return response.json()


def found(url: str, query: str = "*") -> list[dict[str, Any]]:
    """Return the documents of an index that match `query`, sorted by their `_id`, which is included."""
    ask("POST", f"{url}/_refresh")
    hits = ask("GET", f"{url}/_search?size=1000&q={query}")["hits"]["hits"]
    return [hit["_source"] | {"_id": hit["_id"]} for hit in sorted(hits, key=lambda hit: hit["_id"])]


def count(url: str) -> int:
    """Return the number of documents in an index."""
    ask("POST", f"{url}/_refresh")
    return int(ask("GET", f"{url}/_count")["count"])


def supervise(folder: Path) -> None:
    """Start a server, print its URL, and kill it once no process holds a lock on USERS."""
    installed = home()
    assert installed is not None
    server_home = Path(os.path.realpath(folder)) / "home"
    server_home.mkdir()
    for name in ("lib", "modules", "agent"):
        (server_home / name).symlink_to(installed / name)
    for name in ("plugins", "extensions", "config", "data", "logs", "tmp"):
        (server_home / name).mkdir()
    node = f"node-{os.getpid()}"
    (server_home / "config" / "opensearch.yml").write_text(SETTINGS.format(node=node))
    (server_home / "config" / "log4j2.properties").write_text(LOGGING)
    java = shutil.which("java", path=str(installed.parents[1] / "bin")) or shutil.which("java")
    command = [
        *(java, *OPTIONS, f"-javaagent:{server_home}/agent/opensearch-agent.jar"),
        *(f"-Djava.io.tmpdir={server_home / 'tmp'}", f"-Dopensearch.path.home={server_home}"),
        *(f"-Dopensearch.path.conf={server_home / 'config'}", "-Dopensearch.distribution.type=tar"),
        *("-cp", f"{server_home}/lib/*", "org.opensearch.bootstrap.OpenSearch"),
    ]
    user: dict[str, Any] = {}
    if os.getuid() == 0:  # OpenSearch does not run as root
        import pwd

        nobody = pwd.getpwnam("nobody")
        user = {"user": nobody.pw_uid, "group": nobody.pw_gid, "extra_groups": []}
        for path in (server_home, *server_home.iterdir(), *(server_home / "config").iterdir()):
            if not path.is_symlink():
                os.chown(path, nobody.pw_uid, nobody.pw_gid)
    server = subprocess.Popen(
        command,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        stdin=subprocess.DEVNULL,
        cwd=server_home,
        **user,
    )
    users = os.open(folder / "USERS", os.O_RDONLY)
    threading.Thread(target=kill_when_unused, args=(users, server), daemon=True).start()
    assert server.stdout is not None
    port = None
    for line in server.stdout:  # drain the pipe until the server exits, or it would block
        text = line.decode(errors="replace")
        sys.stderr.write(text)
        sys.stderr.flush()
        if "HttpServerTransport" in text and (found := STARTED.search(text)):
            port = found[1]
        if port is not None and text.rstrip().endswith("started"):
            announce(f"http://127.0.0.1:{port}", node)
            port = None
    server.wait()
    shutil.rmtree(folder, ignore_errors=True)


def kill_when_unused(users: int, server: subprocess.Popen[bytes]) -> None:
    """Kill the server once USERS can be locked exclusively. The lock is held until this process exits."""
    platform.flock(users, platform.LOCK_EX)
    server.kill()


def announce(url: str, node: str) -> None:
    """Print the URL after checking that it belongs to the node that was just started."""
    name = ask("GET", url)["name"]
    assert name == node, f"expected node {node} at {url}, found {name}"
    print(url, flush=True)


if __name__ == "__main__":
    supervise(Path(sys.argv[1]))
