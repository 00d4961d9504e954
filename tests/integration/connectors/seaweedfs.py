"""A SeaweedFS server that provides S3 for tests, on free ports of 127.0.0.1."""

import json
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path

import pytest

from tests.support import waiting

KEY, SECRET = "tester", "geheim"
PORTS = (
    *("master.port", "master.port.grpc", "volume.port", "volume.port.grpc", "filer.port", "filer.port.grpc"),
    *("s3.port", "s3.port.grpc"),
)


def served() -> Iterator[str]:
    """Start a server and yield the URL of its bucket `lake`. Skip the test if SeaweedFS is not installed."""
    program = shutil.which("weed")
    if program is None:
        pytest.skip("SeaweedFS is not installed: micromamba install -c conda-forge seaweedfs")
    from pyarrow import fs

    folder = Path(tempfile.mkdtemp(prefix="streamlog-seaweedfs-"))
    admin = {"name": KEY, "credentials": [{"accessKey": KEY, "secretKey": SECRET}], "actions": ["Admin"]}
    (folder / "s3.json").write_text(json.dumps({"identities": [admin]}))
    ports = dict(zip(PORTS, _free_ports(len(PORTS)), strict=True))
    port_flags = [f"-{name}={port}" for name, port in ports.items()]
    log = (folder / "log").open("w+b")
    server = subprocess.Popen(
        [
            *(program, "server", f"-dir={folder}", "-ip=127.0.0.1", "-ip.bind=127.0.0.1", "-filer", "-s3"),
            *(f"-s3.config={folder / 's3.json'}", "-s3.port.iceberg=0", "-volume.max=20", *port_flags),
            *(f"-filer.localSocket={folder / 'filer'}", f"-s3.localSocket={folder / 's3'}"),
        ],
        cwd=folder,
        stdout=log,
        stderr=subprocess.STDOUT,
    )
    endpoint = f"127.0.0.1:{ports['s3.port']}"
    # Only this server accepts these credentials, so a successful request confirms its identity.
    client = fs.S3FileSystem(
        access_key=KEY,
        secret_key=SECRET,
        endpoint_override=endpoint,
        scheme="http",
        allow_bucket_creation=True,
        connect_timeout=1,
        request_timeout=5,
    )

    def has_bucket() -> bool:
        with suppress(OSError):
            client.create_dir("lake")
            with client.open_output_stream("lake/started") as file:
                file.write(b"yes")
            client.delete_file("lake/started")
            return True
        return server.poll() is not None

    try:
        waiting.until(has_bucket, "SeaweedFS did not start", seconds=2)
        assert server.poll() is None, (folder / "log").read_text()
        yield f"s3://{KEY}:{SECRET}@lake?scheme=http&endpoint_override={endpoint}"
    finally:
        server.kill()  # a graceful shutdown takes half a minute
        server.wait()
        log.close()
        shutil.rmtree(folder)
        for name in ("master", "volume", "filer", "s3"):
            Path(f"/tmp/seaweedfs-{name}-grpc-{ports[f'{name}.port.grpc']}.sock").unlink(missing_ok=True)


def _free_ports(count: int) -> list[int]:
    with ExitStack() as stack:
        probes = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [probe.getsockname()[1] for probe in probes]
