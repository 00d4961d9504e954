"""Test certificates, generated once per run with the `openssl` command."""

import shutil
import subprocess
from pathlib import Path
from typing import NamedTuple

import pytest


class TlsFiles(NamedTuple):
    """The paths of the certificates and keys, in PEM format."""

    authority: Path
    certificate: Path
    key: Path
    client_certificate: Path
    client_key: Path


def make_tls_files(folder: Path) -> TlsFiles:
    """Create a certificate authority, a listener certificate for 127.0.0.1 and a client certificate."""
    if shutil.which("openssl") is None:
        pytest.skip("the openssl command, which makes the certificates, is not here")

    def run(*arguments: str) -> None:
        subprocess.run(["openssl", *arguments], cwd=folder, check=True, capture_output=True)

    def request(name: str, subject: str, *arguments: str) -> None:
        new_key = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes")
        run("req", *new_key, "-keyout", f"{name}.key", "-subj", subject, *arguments)

    request("ca", "/CN=authority", "-x509", "-days", "2", "-out", "ca.pem", "-addext", "keyUsage=keyCertSign")
    (folder / "names").write_text(
        # Python requires both.
        "subjectAltName=DNS:localhost,IP:127.0.0.1\nauthorityKeyIdentifier=keyid\n"
    )
    for name, subject in (("listener", "/CN=localhost"), ("client", "/C=DE/O=example, inc./CN=alice")):
        request(name, subject, "-out", f"{name}.csr")
        signed = ("-CA", "ca.pem", "-CAkey", "ca.key", "-CAcreateserial", "-days", "2", "-extfile", "names")
        run("x509", "-req", "-in", f"{name}.csr", "-out", f"{name}.pem", *signed)
    return TlsFiles(
        *(folder / name for name in ("ca.pem", "listener.pem", "listener.key", "client.pem", "client.key"))
    )
