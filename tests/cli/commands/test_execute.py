"""`streamlog exec` runs a command with a temporary cluster, as a shell would run it."""

import os
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from tests.cli.conftest import ENVIRONMENT

CONNECT = """
import os, socket, sys
def connect(name):
    for address in os.environ[name].rpartition("/")[2].split(","):
        host, port = address.split(":")
        socket.create_connection((host, int(port))).close()
"""
posix_only = pytest.mark.posix("signals")


def test_command_gets_the_addresses_and_its_own_arguments(cli: Any, tmp_path: Path) -> None:
    program = CONNECT + (
        "connect('A'); connect('URL'); connect('SCHEMA_REGISTRY_URL')\n"
        "open(sys.argv[1], 'w').write(' '.join([os.environ['A'], os.environ['URL'], *sys.argv[2:]])); sys.exit(7)"
    )
    options = ["--env", "A,SCHEMA_REGISTRY_URL", "--env", "URL=kafka://{bootstrap}", "--brokers", "2"]
    command = [sys.executable, "-c", program, str(tmp_path / "seen"), "--json", "--", "-d"]
    assert cli("exec", *options, "--", *command, bare=True).code == 7
    address, url, *arguments = (tmp_path / "seen").read_text().split()
    assert (address.count(","), url, arguments) == (1, f"kafka://{address}", ["--json", "--", "-d"])
    assert (
        cli("exec", sys.executable, "-c", CONNECT + "connect('KAFKA_BOOTSTRAP_SERVERS')", bare=True).code == 0
    )


def test_mistakes_are_explained(cli: Any, tmp_path: Path) -> None:
    cli("exec", "--", bare=True).failed(2, "a command is required")
    cli("exec", "--dir", "data", "--", sys.executable).failed(2, "streamlog serve")
    cli("exec", "--env", "=", "--", sys.executable, bare=True).failed(2, "invalid --env")
    cli("exec", "--", str(tmp_path / "missing"), bare=True).failed(127, "command not found")
    (tmp_path / "notes.exe").write_text("not a program")
    cli("exec", "--", str(tmp_path / "notes.exe"), bare=True).failed(126, "cannot run")


@posix_only
def test_death_by_a_signal_is_reported_as_in_a_shell(cli: Any) -> None:
    assert cli("exec", sys.executable, "-c", "import os; os.kill(os.getpid(), 9)", bare=True).code == 137


@posix_only
@pytest.mark.parametrize("has_terminal", [False, True])
def test_command_gets_each_signal_once_while_the_cluster_runs(has_terminal: bool) -> None:
    program = CONNECT + (
        "import signal\n"
        "wanted = {signal.SIGINT, signal.SIGTERM}; signal.pthread_sigmask(signal.SIG_BLOCK, wanted); print(flush=True)\n"
        "while signal.sigwait(wanted) == signal.SIGINT: print('interrupted', flush=True)\n"
        "connect('KAFKA_BOOTSTRAP_SERVERS'); sys.exit(5)"
    )
    descriptors = os.openpty() if has_terminal else os.pipe()[::-1]
    command = [sys.executable, "-m", "streamlog", "exec", "--", sys.executable, "-c", program]
    with subprocess.Popen(
        command,
        env=ENVIRONMENT,
        stdin=descriptors[1],
        stdout=subprocess.PIPE,
        stderr=subprocess.DEVNULL,
        start_new_session=True,
    ) as process:
        try:
            process.stdout.readline()
            (os.killpg if has_terminal else os.kill)(
                process.pid, signal.SIGINT
            )  # Ctrl-C reaches the whole group
            assert process.stdout.readline() == b"interrupted\n"
        finally:
            process.terminate()
        assert (process.stdout.read(), process.wait()) == (b"", 5)
    for descriptor in descriptors:
        os.close(descriptor)


@pytest.mark.parametrize(("flags", "replicas"), [([], 3), (["--config", "default.replication.factor=1"], 1)])
def test_three_brokers_mean_three_replicas(cli: Any, flags: list[str], replicas: int) -> None:
    pytest.importorskip("confluent_kafka")
    program = (
        "import os, streamlog\n"
        "with streamlog.connect('kafka://' + os.environ['KAFKA_BOOTSTRAP_SERVERS']) as cluster:\n"
        "    replicas = cluster.create_topic('orders').replication_factor\n"
        "raise SystemExit(replicas)"
    )
    done = cli("exec", "--brokers", "3", *flags, "--", sys.executable, "-c", program, bare=True)
    assert done.code == replicas
