import json
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

import streamlog
from tests.wire.wire_client import WireClient, batch, produce


@pytest.mark.parametrize(("signum", "option"), [(signal.SIGINT, ["--dir"]), (signal.SIGTERM, [])])
def test_directory_is_served_until_a_signal(
    tmp_path: Path, signum: signal.Signals, option: list[str]
) -> None:
    command = [
        sys.executable,
        "-m",
        "streamlog",
        "serve",
        *option,
        str(tmp_path / "data"),
        "--json",
        "--port",
        "0",
    ]
    with subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as server:
        assert server.stdout is not None and server.stderr is not None
        with WireClient(json.loads(server.stdout.readline())["bootstrap_servers"]) as client:
            client.call("Metadata", 12, topics=[{"name": "orders"}])
            assert produce(client, "orders", batch(b"kept"))["error_code"] == 0
        server.send_signal(signum)
        assert (server.wait(60), server.stderr.read()) == (0, "")
    with streamlog.open(tmp_path / "data") as cluster:
        assert [record.value for record in cluster.topic("orders")[0].read()] == [b"kept"]


def test_cluster_options_apply_to_clients(tmp_path: Path) -> None:
    options = ["num.partitions=4", "auto.create.topics.enable=true", "message.max.bytes=5000"]
    command = [sys.executable, "-m", "streamlog", "serve", str(tmp_path / "data"), "--json", "--port", "0"]
    with subprocess.Popen(
        [*command, *(word for option in options for word in ("--config", option))],
        stdout=subprocess.PIPE,
        text=True,
    ) as server:
        assert server.stdout is not None
        with WireClient(json.loads(server.stdout.readline())["bootstrap_servers"]) as client:
            (topic,) = client.call("Metadata", 12, topics=[{"name": "orders"}])["topics"]
            assert len(topic["partitions"]) == 4
            assert produce(client, "orders", batch(b"x" * 6_000))["error_code"] == 10
        server.terminate()


def test_option_disables_topic_auto_creation(tmp_path: Path) -> None:
    option = "auto.create.topics.enable=false"
    command = [sys.executable, "-m", "streamlog", "serve", str(tmp_path / "data"), "--json", "--port", "0"]
    with subprocess.Popen([*command, "-c", option], stdout=subprocess.PIPE, text=True) as server:
        assert server.stdout is not None
        with WireClient(json.loads(server.stdout.readline())["bootstrap_servers"]) as client:
            assert client.call("Metadata", 12, topics=[{"name": "orders"}])["topics"][0]["error_code"] == 3
        server.terminate()


def test_unknown_option_is_rejected(cli: Any, tmp_path: Path) -> None:
    cli("serve", "--config", "num.partition=4").failed(2, "did you mean 'num.partitions'?")
    cli("serve", "--config", "num.partitions").failed(2, "NAME=VALUE")
    assert not list(tmp_path.iterdir())


@pytest.mark.posix("file modes")
def test_non_loopback_host_requires_a_private_users_file(tmp_path: Path) -> None:
    users = tmp_path / "users"
    users.write_text("alice:secret")
    users.chmod(0o644)

    def served(*arguments: str) -> str:
        command = [sys.executable, "-m", "streamlog", "--dir", str(tmp_path / "data"), "serve", *arguments]
        done = subprocess.run(command, capture_output=True, text=True, timeout=30)
        assert done.returncode != 0
        return done.stderr

    assert "--insecure" in served("--host", "0.0.0.0")
    assert "chmod 600" in served("--host", "0.0.0.0", "--users", str(users))


@pytest.mark.parametrize(("flags", "expected"), [((), None), (("--allow-everyone-if-no-acl-found",), True)])
def test_flag_opens_the_resources_without_an_acl(cli, monkeypatch, flags, expected):
    given = {}
    monkeypatch.setattr("streamlog.cli.commands.serve._serve", lambda *arguments: given.update(arguments[2]))
    cli("serve", "--port", "0", "--super-user", "admin", *flags)
    assert given["allow_everyone_if_no_acl_found"] is expected


def test_two_different_directories_are_rejected(cli: Any, tmp_path: Path) -> None:
    cli("serve", str(tmp_path / "one"), "--dir", str(tmp_path / "other")).failed(
        2, "the directory was given twice"
    )
    assert not list(tmp_path.iterdir())


@pytest.mark.posix("SIGTERM")
def test_server_adopts_the_options_of_a_later_program(tmp_path: Path) -> None:
    command = [
        sys.executable,
        "-m",
        "streamlog",
        "serve",
        str(tmp_path),
        "--json",
        "--port",
        "0",
        "--sync",
        "off",
    ]
    with subprocess.Popen([*command, "--schema-registry", "0"], stdout=subprocess.PIPE, text=True) as server:
        try:
            addresses = json.loads(server.stdout.readline())
            with pytest.raises(streamlog.errors.ConfigError, match="sync"):
                streamlog.open(tmp_path, shared=True, num_partitions=4)
            with streamlog.open(tmp_path, shared=True, sync="off", num_partitions=4) as cluster:
                assert len(cluster.create_topic("payments")) == 4
                assert json.loads(server.stdout.readline()) == addresses
                with WireClient(addresses["bootstrap_servers"]) as client:
                    (topic,) = client.call("Metadata", 12, topics=[{"name": "orders"}])["topics"]
                assert len(topic["partitions"]) == 4
                other = "import sys, streamlog; streamlog.open(sys.argv[1], shared=True, sync='off')"
                done = subprocess.run([sys.executable, "-c", other, tmp_path], capture_output=True, text=True)
                assert "different value for num_partitions" in done.stderr
        finally:
            server.terminate()
        assert (server.wait(60), server.stdout.read()) == (0, "")
