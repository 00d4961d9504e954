"""The guide to server-sent events, on real servers with three workers."""

import json
import random
import re
import socket
import subprocess
import sys
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path

import pytest

import streamlog

PAGE = Path(__file__).resolve().parents[2] / "docs/how-to/serve-a-live-feed.md"
SERVERS = {
    "flask": "gunicorn --workers 3 --threads 2 --graceful-timeout 1 --bind fd://{} flask_feed:app",
    "fastapi": "uvicorn --workers 3 --timeout-graceful-shutdown 1 --fd {} fastapi_feed:app",
}

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="POSIX only")


@contextmanager
def serving(folder, command):
    for name, code in re.findall(r"```python\n# (\S+)\n(.*?)```", PAGE.read_text(), re.DOTALL):
        (folder / name).write_text(code.replace("HEARTBEAT_SECONDS = 15", "HEARTBEAT_SECONDS = 0.05"))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        arguments = [sys.executable, "-m", *command.format(listener.fileno()).split()]
        with subprocess.Popen(arguments, cwd=folder, pass_fds=[listener.fileno()]) as server:
            try:
                yield listener.getsockname()[1]
            finally:
                server.terminate()


def messages(port, cursor):
    """Yield the fields of each message, as a browser would get them."""
    with closing(HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
        connection.request("GET", "/tickets/7/comments", headers={"Last-Event-ID": cursor} if cursor else {})
        with connection.getresponse() as response:
            fields = {}
            for line in response:
                if line == b"\n":
                    yield fields
                    fields = {}
                else:
                    fields.update([line.decode().removesuffix("\n").split(": ", 1)])


@pytest.mark.parametrize("framework", SERVERS)
def test_each_event_arrives_once(framework, tmp_path):
    """Flask has six threads, so the seventh connection is served only if a closed one has freed its thread."""
    rng = random.Random(1)
    with (
        streamlog.open(tmp_path / "streamlog-data", shared=True) as cluster,
        serving(tmp_path, SERVERS[framework]) as port,
    ):
        comments = cluster.declare_topic("comments", key=str, value=str, partitions=4)
        written, received = [], []

        def write(count):
            for _ in range(count):
                written.append(f"comment\n\n{len(written)}")
                comments.write(written[-1], key="7", timestamp=1_700_000_000_000 + rng.randrange(9))
                comments.write("secret", key="8")

        for cursor in ("damaged", None):
            with closing(messages(port, cursor)) as tab:
                first = next(tab)
            assert first["event"] == "reload"
        cursor = first["id"]
        for connection in range(51):
            write(rng.randrange(4))
            with closing(messages(port, cursor)) as tab:
                for count, fields in enumerate(tab):
                    assert "event" not in fields
                    cursor = fields["id"]
                    received += json.loads(fields.get("data", "[]"))
                    if connection < 50:
                        write(rng.randrange(3))
                    if count >= rng.randrange(4) if connection < 50 else len(received) >= len(written):
                        break
        assert received == written
