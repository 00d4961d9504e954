"""`streamlog brokers` injects faults into the cluster of `streamlog exec` or `streamlog serve`."""

import json
import os
import signal
import stat
import sys
from pathlib import Path

import pytest

import streamlog
from streamlog.cli.commands.brokers import DIRECTORY_VARIABLE
from tests.support.waiting import until
from tests.wire.wire_client import WireClient

CLUSTER = ["--brokers", "3", "-c", "default.replication.factor=3", "-c", "num.partitions=2"]
CLUSTER += ["-c", "broker.session.timeout.ms=3000"]
WAITING = f"""
import json, os, sys
print(json.dumps([os.environ["KAFKA_BOOTSTRAP_SERVERS"], os.environ["{DIRECTORY_VARIABLE}"]]), flush=True)
sys.stdin.read()
"""


@pytest.fixture(params=["exec", "serve"])
def served(request, process, cli, store, monkeypatch):
    """Yield a function that runs `streamlog brokers` on a server with the topic "orders", and its directory."""
    if request.param == "exec":
        server = process("exec", "--dir", "./streamlog-data", *CLUSTER, "--", sys.executable, "-c", WAITING)
        address, directory = json.loads(server.stdout.readline())
        monkeypatch.setenv(DIRECTORY_VARIABLE, directory)
    else:
        server = process("serve", *CLUSTER, "--port", "0", "--json")
        address, directory = json.loads(server.stdout.readline())["bootstrap_servers"], store
        monkeypatch.setenv(DIRECTORY_VARIABLE, store + "-of-exec")  # --dir takes precedence
    with WireClient(address.split(",")[0]) as client:
        client.call("Metadata", 12, topics=[{"name": "orders"}])
    yield lambda *words: cli("brokers", *words, bare=request.param == "exec"), directory
    if request.param == "serve":
        server.send_signal(signal.SIGTERM)
    server.communicate(timeout=60)
    assert server.returncode == 0


def leader_in(directory):
    with streamlog.open(directory, mode="r") as reader:
        return reader.topic("orders")[0].leader


@pytest.mark.posix("signals")
def test_each_fault_and_its_end(served):
    brokers, directory = served

    def states():
        return [broker["state"] for broker in brokers("list", "--json").json]

    assert brokers("list").text.split()[:5] == ["id", "state", "controller", "0", "running"]
    leader = leader_in(directory)
    assert brokers("crash", "--leader-of", "orders").text == f"{leader}\n"
    assert states() == ["down" if number == leader else "running" for number in range(3)]
    until(lambda: leader_in(directory) not in (leader, None))
    for action, state in ("start", "running"), ("pause", "paused"), ("resume", "running"), ("stop", "down"):
        assert brokers(action, str(leader), "--json").json["state"] == state == states()[leader]
    assert brokers("pause", "--leader-of", "orders").code == 0  # the server still ends cleanly
    assert stat.S_IMODE(os.stat(Path(directory, "OWNER")).st_mode) == 0o600


@pytest.mark.posix("signals")
def test_mistakes_are_explained(served):
    brokers, _ = served
    brokers("crash").failed(2, "ID", "--leader-of")
    brokers("crash", "0", "--leader-of", "orders").failed(2, "not allowed")
    brokers("crash", "orders").failed(2, "expected a number")
    brokers("crash", "3").failed(1, "valid ids are 0 to 2")
    brokers("crash", "--leader-of", "order").failed(1, "'order'")
    brokers("start", "0").failed(1, "already running")
    brokers("resume", "0").failed(1, "not paused")
    assert [brokers("stop", number).code for number in "012"] == [0] * 3
    brokers("crash", "--leader-of", "orders").failed(1, "orders-0 has no leader")
    brokers("pause", "2").failed(1, "`streamlog brokers start 2`")
    assert brokers("start", "2").code == brokers("pause", "2").code == 0


def test_only_a_server_accepts_faults(cli, store):
    cli("brokers", "list").failed(1, "no server is running")
    assert not os.path.exists(store)
    for shared in False, True:
        with streamlog.open(store, shared=shared) as cluster:
            cli("brokers", "crash", "0").failed(1, "no server is running")
            assert cluster.brokers[0].state == "running"
    cli("brokers", "list", "--dir", "kafka://unused.invalid:1").failed(2, "must be a directory")
