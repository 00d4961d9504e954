"""HTTP sources, file sources and file sinks that one release starts and later releases resume.

Each round adds `PER_ROUND` numbers to every input. The archive has round 0.
"""

import json
import os
from collections.abc import Collection
from dataclasses import dataclass
from hashlib import blake2b
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, urlsplit
from uuid import UUID

from streamlog import Cluster, connectors
from tests.connectors.http_server import Answer, Request, serving
from tests.promises.archives import open_after
from tests.promises.connectors import line

PER_ROUND = 4
LINK = Path("containers/web.log")
TARGET = Path("pods/web/0.log")
OUTPUTS = ("out.jsonl", "out.csv", "out.tsv.gz")


@dataclass
class Device:
    n: int


def device_id(number: int) -> str:
    """Return a UUID in another spelling than the one that a declared topic writes."""
    return UUID(int=0xABC0 + number).hex.upper()


def entry(number: int) -> str:
    return f"2026-01-05 {line(number)}\n  at frame {number}"


def append(path: str | Path, text: str) -> None:
    Path(path).parent.mkdir(parents=True, exist_ok=True)
    with open(path, "a", encoding="utf-8", newline="") as file:
        file.write(text)
    os.utime(path, (os.path.getmtime(path) - 60,) * 2)  # A last record waits until its file is idle.


def add_input(round_number: int) -> None:
    if round_number == 0:
        append("rows.csv", "n,note\n")
    for number in range(round_number * PER_ROUND, (round_number + 1) * PER_ROUND):
        append("app.log", line(number) + "\n")
        append(TARGET, line(number) + "\n")
        append("traces.log", entry(number) + "\n")
        append("rows.csv", f"{number},{line(number)}\n")
        row = {"id": device_id(number % PER_ROUND), "n": number, "note": line(number)}
        append("devices.jsonl", json.dumps(row) + "\n")


def link() -> None:
    LINK.parent.mkdir(exist_ok=True)
    LINK.symlink_to(os.path.relpath(TARGET, LINK.parent))


def respond(request: Request, count: int) -> Answer:
    """List the first numbers in pages of two, after a cursor, or in one page that does not change."""
    url = urlsplit(request.target)
    start = int(dict(parse_qsl(url.query)).get("after", -1)) + 1
    end = PER_ROUND if url.path == "/single" else min(start + 2, count)
    body = json.dumps([{"n": number} for number in range(start, end)]).encode()
    headers: dict[str, Any] = {"etag": f'"{blake2b(body, digest_size=8).hexdigest()}"'}
    if url.path == "/pages" and end < count:
        headers["link"] = f'</pages?after={end - 1}>; rel="next"'
    if request.headers.get("if-none-match") == headers["etag"]:
        return 304, headers, b""
    return 200, headers, body


def run(cluster: Cluster, round_number: int, names: Collection[str]) -> None:
    """Run some of the connectors, one after another. A source has the name of its topic, and a sink that of its file."""
    with serving(lambda request: respond(request, (round_number + 1) * PER_ROUND)) as server:
        sources = {
            "ids": lambda: connectors.http(f"{server.url}/pages", id="n"),
            "pages": lambda: connectors.http(f"{server.url}/pages"),
            "single": lambda: connectors.http(f"{server.url}/single"),
            "cursor": lambda: connectors.http(f"{server.url}/cursor", cursor={"after": "-1.n"}),
            "lines": lambda: connectors.files("app.log"),
            "linked": lambda: connectors.files(LINK),
            "traces": lambda: connectors.files("traces.log", first_line=r"^\d{4}-"),
            "rows": lambda: connectors.files("rows.csv", format="csv"),
            "devices": lambda: connectors.files("devices.jsonl", format="json", key="id"),
        }
        for name in names:
            with connectors.Worker(cluster) as worker:
                if name in sources:
                    worker.source(name, sources[name](), to=name)
                else:
                    # The first releases wrote plain JSON Lines under such a name.
                    is_plain = os.path.exists(name) and Path(name).read_bytes().startswith(b"{")
                    worker.sink(name, connectors.file(name, "jsonl" if is_plain else None), "ids")
                worker.run(stop_at_end=True)


def start_positions() -> None:
    """Run round 0 of every connector that the release has."""
    add_input(0)
    link()
    names = ["ids", "pages", "single", "cursor", "lines", "linked", "traces", "rows", *OUTPUTS]
    with open_after(0, num_partitions=3) as cluster:
        if hasattr(cluster, "declare_topic"):
            cluster.declare_topic("devices", key=UUID, value=Device, table=True, partitions=2)
            names.append("devices")
        run(cluster, 0, names)
    LINK.unlink()  # A ZIP archive cannot hold it.
