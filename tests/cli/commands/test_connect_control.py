"""`streamlog connect status`, `pause` and related commands, which control another process's connectors."""

import os
from pathlib import Path
from typing import Any

import pytest

import streamlog
from streamlog import Record, connectors
from tests.support import waiting


def ticks(position):
    if position is None:
        yield [Record(value=b"%d" % number) for number in range(3)], {"number": 3}
    while True:
        yield [], {"number": 3}


class Log:
    """A sink that reports status details."""

    def __init__(self) -> None:
        self.got: list[bytes | None] = []

    def __call__(self, records) -> None:
        self.got += [record.value for record in records]

    def details(self) -> dict[str, int]:
        return {"bytes_free": 4711}


@pytest.fixture
def worker(store: str):
    """A worker in this process. Commands reach it through its socket, as from any other process."""
    with streamlog.open(store) as cluster, connectors.Worker(cluster) as worker:
        worker.source("ticks", ticks, to="numbers")
        worker.sink("log", Log(), "numbers")
        waiting.until(lambda: [one.records for one in worker.status()] == [3, 3])
        yield worker


def test_status_and_offsets_of_running_connectors(cli: Any, worker) -> None:
    ticks, log = cli("connect", "status", "--json").json
    assert (ticks["kind"], ticks["state"], ticks["topics"], ticks["records"]) == (
        "source",
        "RUNNING",
        ["numbers"],
        3,
    )
    assert (log["kind"], log["lag"], log["details"]) == ("sink", 0, {"bytes_free": 4711})
    table = cli("connect", "status").text
    assert "ticks  source  numbers  RUNNING        3" in table and "log: bytes_free 4711" in table
    assert cli("connect", "--quiet", "offsets", "tick").text == "number  3\n"
    assert cli("connect", "offsets", "log", "--json").json == {
        "numbers-0": 4
    }  # the transaction marker also has an offset


def test_pause_resume_stop_and_restart(cli: Any, worker) -> None:
    for verb, state in (
        ("pause", "PAUSED"),
        ("resume", "RUNNING"),
        ("stop", "STOPPED"),
        ("restart", "RUNNING"),
    ):
        assert cli("connect", verb, "ticks").text == f"ticks: {state}\n"
        assert [one.state for one in worker.status()] == [state, "RUNNING"]
    assert cli("connect", "pause", "lo", "--json").json[0]["state"] == "PAUSED"
    cli("connect", "pause", "tocks").failed(1, "no connector 'tocks'", "did you mean 'ticks'?")
    cli("connect", "pause", "x").failed(1, "available connectors: ticks, log")


def test_commands_reach_two_workers_in_one_process(cli: Any, worker) -> None:
    with connectors.Worker(worker._cluster) as other:
        other.sink("log", Log(), "numbers")
        other.sink("own", Log(), "numbers")
        assert [one["name"] for one in cli("connect", "status", "--json").json] == [
            "ticks",
            "log",
            "log",
            "own",
        ]
        assert cli("connect", "pause", "log").text == "log: PAUSED\n" * 2
        assert cli("connect", "pause", "own").text == "own: PAUSED\n"
    assert len(cli("connect", "status", "--json").json) == 3


def test_a_source_with_several_partitions(cli: Any, store: str) -> None:
    class Tables:
        def partitions(self):
            return {"a": ticks, "b": ticks}

    with streamlog.open(store) as cluster, connectors.Worker(cluster) as worker:
        worker.source("shop", Tables(), to="rows")
        waiting.until(lambda: worker.status()[0].records == 6)
        [shop] = cli("connect", "status", "--json").json
        assert (shop["kind"], shop["records"], shop["lag"]) == ("source", 6, None)
    [shop] = cli("connect", "status", "--json").json
    assert (shop["name"], shop["offsets"]) == ("shop", {"a": {"number": 3}, "b": {"number": 3}})


def test_a_stopped_connector_waits_to_be_restarted(cli: Any, worker) -> None:
    """The program keeps running even if it has no other connector."""
    cli("connect", "stop", "ticks")
    cli("connect", "stop", "log")
    assert not worker.wait(0.2)
    cli("connect", "restart", "log")
    worker.stop("log")  # stopped by the program itself
    assert not worker.wait(0.2)
    cli("connect", "restart", "ticks")
    worker.stop("ticks")
    assert worker.wait(20)


def test_commands_without_a_running_worker(cli: Any, run_process: Any, store: str) -> None:
    cli("connect", "status").failed(1, "does not exist; create it with")
    cli("connect", "pause", "x").failed(1, "does not exist; create it with")
    with streamlog.open(store) as cluster, connectors.Worker(cluster) as worker:
        worker.source("ticks", ticks, to="numbers")
        worker.sink("log", Log(), "numbers")
        worker.run(stop_at_end=True)
        with cluster.producer() as producer:
            producer.send("numbers", b"4")
    found = cli("connect", "status")
    assert "no process is running connectors on" in found.err
    ticks_, log = cli("connect", "status", "--json").json
    assert (ticks_["state"], ticks_["offsets"]) == (None, {"number": 3})
    assert (log["state"], log["lag"]) == (None, 1)
    cli("connect", "stop", "log").failed(1, "no process is running connectors on", "nothing to stop")
    assert cli("connect", "pause", "log").text == "log: PAUSED\n"
    assert [one["state"] for one in cli("connect", "status", "--json").json] == [None, "PAUSED"]
    assert cli("connect", "resume", "log").text == "log: will resume on its next run\n"
    assert [one["state"] for one in cli("connect", "status", "--json").json] == [None, None]
    with streamlog.open(store):
        run_process("connect", "pause", "log").failed(
            1, f"process {os.getpid()} owns", "but is not running connectors or cannot be reached"
        )


def test_topics_can_be_named_like_subcommands(
    cli: Any, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.chdir(tmp_path)
    Path("a.log").write_text("1\n")
    assert cli("connect", "./a.log", "status", "topic:stop").code == 2  # both are topics
    assert cli("connect", "./a.log", "status").text == "copied 1 record from ./a.log to status\n"
    assert cli("connect", "topic:status", "./b").text == "copied 1 record from topic:status to ./b\n"


def test_dead_letters_are_resent(cli: Any, run_process: Any, store: str) -> None:
    """They are resent by the command itself, or by a worker of an exclusive owner."""
    with streamlog.open(store) as cluster:
        cluster.create_topic("t")
        cluster.create_topic("letters")
        with cluster.producer() as producer:
            producer.send("letters", b"1", headers=[("__connect.errors.topic", b"t")])
    assert cli("connect", "resend", "letters").text == "sent 1 record to t\n"
    assert cli("connect", "resend", "letters").text == "sent nothing: no records left to resend\n"
    cli("connect", "resend", "letter").failed(1, "did you mean 'letters'?")
    with streamlog.open(store) as cluster, cluster.producer() as producer:
        producer.send("letters", b"2")
    with streamlog.open(store) as cluster, connectors.Worker(cluster) as worker:
        run_process("connect", "resend", "letters").failed(3, "does not share it")
        worker.source("ticks", ticks, to="numbers")
        run_process("connect", "resend", "letters").failed(1, "letters-0@1 has no original topic")
        assert run_process("connect", "resend", "letters", "--to", "t").text == "sent 1 record to t\n"
