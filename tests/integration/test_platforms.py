"""Behavior that each operating system implements in its own way."""

import os
import socket
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

import pytest

import streamlog
from streamlog.cli.records.outputs import file_name
from streamlog.cluster.sharing import frames, sockets
from streamlog.errors import UnsupportedOperationError
from streamlog.runtime import platform
from streamlog.runtime.platform import sockets as system_sockets
from streamlog.storage.memory_directories import sweep_memory
from tests.integration.owner_process import OwnerProcess
from tests.support.sharing import guest_of

windows_only = pytest.mark.skipif(not platform.IS_WINDOWS, reason="Windows only")
TEXT_MODE_BYTES = b"\r\n\n\x1a after the end of a text file"


def values_in(path: Path) -> list[bytes]:
    with streamlog.open(path, mode="r") as cluster:
        return [record.value for record in cluster.topic("t")[0].read()]


def test_positioned_io_is_binary_and_reads_leave_the_position(tmp_path):
    with open(tmp_path / "file", "w+b", 0, opener=platform.open_descriptor) as file:
        assert platform.pwrite(file.fileno(), TEXT_MODE_BYTES, 2) == len(TEXT_MODE_BYTES)
        file.seek(1)
        assert platform.pread(file.fileno(), 100, 2) == TEXT_MODE_BYTES
        assert platform.pread(file.fileno(), 1, 100) == b""
        assert file.read() == b"\0" + TEXT_MODE_BYTES


def test_locks_convert_and_leave_the_file_readable(tmp_path):
    def is_granted(file, kind):
        try:
            platform.flock(file.fileno(), kind | platform.LOCK_NB)
        except BlockingIOError:
            return False
        return True

    path = tmp_path / "file"
    path.write_bytes(b"content")
    with open(path, "rb", opener=platform.open_descriptor) as one, open(path, "rb") as other:
        assert is_granted(one, platform.LOCK_SH) and is_granted(one, platform.LOCK_EX)
        assert not is_granted(other, platform.LOCK_SH) and other.read() == b"content"
        assert is_granted(one, platform.LOCK_SH) and is_granted(other, platform.LOCK_SH)
        platform.flock(other.fileno(), platform.LOCK_UN)
        assert not is_granted(other, platform.LOCK_EX)
        platform.flock(one.fileno(), platform.LOCK_UN)
        assert is_granted(other, platform.LOCK_EX)


def test_liveness_check_leaves_the_process_running():
    with subprocess.Popen([sys.executable, "-S", "-c", "input()"], stdin=subprocess.PIPE) as process:
        assert platform.is_alive(process.pid)
        process.communicate(b"\n")
    assert process.returncode == 0 and not platform.is_alive(process.pid)


def test_killed_directory_is_recovered_copied_and_left_small(tmp_path):
    path, copy = tmp_path / "my données 漢字", tmp_path / "a copy"
    with OwnerProcess(path) as owner:
        owner("cluster.create_topic('t')")
        owner(f"cluster.producer().send('t', {TEXT_MODE_BYTES!r}).result().offset")
        owner.kill()
    assert values_in(path) == [TEXT_MODE_BYTES]
    copy.mkdir()
    with streamlog.open(path) as cluster:
        cluster.backup(copy)
        cluster.producer().send("t", b"later").result()
    streamlog.vacuum(path)
    assert values_in(path) == [TEXT_MODE_BYTES, b"later"]
    assert max(file.stat().st_size for file in tmp_path.rglob("*")) < 1 << 20
    command = [sys.executable, "-m", "streamlog", "restore", str(copy), "--force", "--dir", str(path)]
    subprocess.run(command, check=True, cwd=Path(__file__).parents[2])
    assert values_in(path) == [TEXT_MODE_BYTES]


def test_url_of_a_directory_may_have_a_drive(tmp_path):
    streamlog.connect(f"streamlog:///{tmp_path.as_posix().lstrip('/')}").close()
    assert (tmp_path / "FORMAT").exists()


def test_reader_follows_a_file_that_grows_after_it_was_opened(tmp_path):
    with streamlog.open(tmp_path) as cluster:
        cluster.create_topic("t")
    with streamlog.open(tmp_path, mode="r") as reader, OwnerProcess(tmp_path) as owner:
        assert owner("write('t', 0, 50, size=100_000)") == 50
        with reader.consumer(stop_at_end=True, auto_offset_reset="earliest") as consumer:
            consumer.assign([("t", 0)])
            assert len(list(consumer)) == 50


def test_memory_directories_are_removed_after_a_close_and_after_a_kill():
    with OwnerProcess(":memory:") as owner, streamlog.open(":memory:") as cluster:
        locations = [cluster._backend.directory.location, owner("cluster._backend.directory.location")]
        cluster.state_store("totals")
        owner.kill()
    assert not os.path.exists(locations[0])
    sweep_memory(os.path.dirname(locations[1]))
    assert not os.path.exists(locations[1])


@windows_only
def test_owner_admits_only_peers_that_send_the_secret(tmp_path):
    with guest_of(tmp_path) as guest, ExitStack() as stack:
        with open(tmp_path / "OWNER", "rb", opener=platform.open_descriptor) as file:
            address, secret = ("127.0.0.1", int.from_bytes(file.read(2), "big")), file.read(32)
        question = bytes(frames.encode(frames.Ask(frames.PROTOCOL, streamlog.__version__, {}, None, 60_000)))
        for sent, is_admitted in ((secret, True), (bytes(len(secret)), False)):
            peer = stack.enter_context(socket.create_connection(address, 60))
            peer.sendall(sent + question)
            assert bool(peer.recv(1)) == is_admitted
        silent = [
            stack.enter_context(socket.create_connection(address, 60))
            for _ in range(sockets.STRANGERS_MAX + 1)
        ]
        assert silent[0].recv(1) == b""
        guest.create_topic("t")


@windows_only
def test_nothing_is_sent_to_the_port_of_a_killed_owner(tmp_path):
    with socket.create_server(("127.0.0.1", 0)) as other_program:
        (tmp_path / "OWNER").write_bytes(other_program.getsockname()[1].to_bytes(2, "big") + bytes(36))
        with pytest.raises(ConnectionRefusedError), socket.socket() as peer:
            system_sockets.connect(peer, str(tmp_path / "OWNER"))
        other_program.setblocking(False)
        with pytest.raises(BlockingIOError):
            other_program.accept()


@windows_only
def test_unix_group_is_rejected(tmp_path):
    with pytest.raises(UnsupportedOperationError, match="not supported on Windows"):
        streamlog.open(tmp_path, unix_group="staff")


@windows_only
def test_file_of_a_key_stays_in_the_output_directory():
    keys = [rb"..\..\x", b"C:/x", b"logs/nul.txt", b"a:b?\xff", b"... "]
    assert list(map(file_name, keys)) == [".._.._x", r"C_\x", r"logs\_nul.txt", "a_b_\ufffd", "..._"]
