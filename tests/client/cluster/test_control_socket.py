"""Tests for the control socket in a cluster's directory."""

from __future__ import annotations

import os
import socket
import stat
import subprocess
import sys
import textwrap
from pathlib import Path

import pytest

import streamlog
from streamlog.client.cluster import control_socket
from streamlog.client.cluster.control_socket import NoListenerError, answering, ask
from tests import waiting

ROOT = Path(__file__).resolve().parents[3]


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    return tmp_path / "data"


def test_request_reaches_every_registered_handler(directory) -> None:
    with streamlog.open(directory) as cluster, streamlog.open(directory) as again:
        with pytest.raises(NoListenerError):
            ask(directory, {})
        ends = [
            answering(cluster, lambda request: request["n"] + 1),
            answering(cluster, lambda request: None),
            answering(again, lambda request: [request["n"]]),
        ]
        assert ask(directory, {"n": 1}) == [2, [1]]
        assert stat.S_IMODE(os.stat(directory / "CONTROL").st_mode) == 0o600
        ends.pop(0)()
        assert ask(directory, {"n": 1}) == [[1]]
        for end in ends * 2:
            end()
        assert not (directory / "CONTROL").exists()


def test_handler_error_is_raised_in_the_client(directory) -> None:
    with streamlog.open(directory) as cluster:
        answering(cluster, lambda request: {}["gone"])
        for _ in range(2):
            with pytest.raises(RuntimeError, match="gone"):
                ask(directory, {})


def test_silent_oversized_and_malformed_requests_are_disconnected(directory, monkeypatch) -> None:
    monkeypatch.setattr(control_socket, "REQUEST_MS_MAX", 60_000)
    with streamlog.open(directory) as cluster:
        end = answering(cluster, lambda request: "here")
        for request in (b"{" * 100_000, b"no JSON\n", b"[1]\n"):
            with socket.socket(socket.AF_UNIX) as client:
                client.connect(os.path.relpath(directory / "CONTROL"))
                assert ask(directory, {}) == ["here"], "others need not wait for it"
                client.settimeout(20)
                try:
                    client.sendall(request)
                    assert client.recv(1) == b""
                except (BrokenPipeError, ConnectionResetError):
                    pass
        monkeypatch.setattr(control_socket, "REQUEST_MS_MAX", 50)  # too short for `ask` on a busy machine
        with socket.socket(socket.AF_UNIX) as silent:
            silent.connect(os.path.relpath(directory / "CONTROL"))
            silent.settimeout(20)
            assert silent.recv(1) == b""
        end()


def test_socket_recovers_after_the_client_limit_is_exceeded(directory, monkeypatch) -> None:
    monkeypatch.setattr(control_socket, "CLIENTS_MAX", 2)
    monkeypatch.setattr(control_socket, "REQUEST_MS_MAX", 1_000)
    with streamlog.open(directory) as cluster:
        answering(cluster, lambda request: "here")
        silent = [socket.socket(socket.AF_UNIX) for _ in range(4)]
        for client in silent:
            client.connect(os.path.relpath(directory / "CONTROL"))

        def is_heard() -> bool:
            try:
                return ask(directory, {}) == ["here"]
            except (OSError, RuntimeError):
                return False

        waiting.until(is_heard)
        for client in silent:
            client.close()


def test_path_longer_than_the_socket_address_limit_works(tmp_path) -> None:
    if not os.path.exists("/proc/self/fd"):
        pytest.skip("needs /proc")
    directory = tmp_path / ("d" * 200)
    with streamlog.open(directory) as cluster:
        answering(cluster, lambda request: "here")
        assert ask(directory, {}) == ["here"]


def test_failure_to_create_the_socket_is_logged(directory, caplog) -> None:
    with streamlog.open(directory) as cluster:
        (directory / "CONTROL").mkdir()
        answering(cluster, lambda request: "here")()
        assert "cannot create a control socket in" in caplog.text


def test_in_memory_and_read_only_clusters_have_no_control_socket(directory) -> None:
    with streamlog.open(":memory:") as memory:
        answering(memory, lambda request: "here")
        assert not (memory.path / "CONTROL").exists()
    with streamlog.open(directory):
        pass
    with streamlog.open(directory, mode="r") as reader:
        answering(reader, lambda request: "here")
        with pytest.raises(NoListenerError):
            ask(directory, {})


OWNER = """
    import os, signal, sys, streamlog
    from streamlog.client.cluster.control_socket import answering

    cluster = streamlog.open(sys.argv[1])
    end = answering(cluster, lambda request: os.getpid())
    if sys.argv[2] == "fork" and not os.fork():
        end()  # a child changes nothing of it
        os.write(1, b"forked\\n")
        signal.pause()
    os.write(1, b"here\\n")
    signal.pause()
"""


@pytest.mark.parametrize("how", ["alone", "fork"])
def test_stale_socket_of_a_killed_owner_is_detected_and_replaced(directory, how) -> None:
    process = subprocess.Popen(
        [sys.executable, "-c", textwrap.dedent(OWNER), str(directory), how],
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        stdout=subprocess.PIPE,
        start_new_session=True,
    )
    assert process.stdout is not None
    try:
        lines = {process.stdout.readline() for _ in range(2 if how == "fork" else 1)}
        assert b"here\n" in lines
        assert ask(directory, {}) == [process.pid]
        process.kill()
        process.wait()
        assert (directory / "CONTROL").exists()
        with pytest.raises(NoListenerError):
            ask(directory, {})
        with streamlog.open(directory) as cluster:
            answering(cluster, lambda request: "newer")
            assert ask(directory, {}) == ["newer"]
    finally:
        if how == "fork":
            os.killpg(process.pid, 9)
        process.stdout.close()
