"""`streamlog transactions`, and how `consume` and `dump` show transactions."""

import subprocess
import sys
import time
from contextlib import suppress
from typing import Any

import pytest

import streamlog
from streamlog.errors import ClosedError


@pytest.fixture
def written(store: str) -> Any:
    """A topic `logs` with a committed record, an aborted record and a record in an open transaction."""
    with streamlog.open(store, sync="off") as cluster:
        cluster.create_topic("logs")
        with cluster.producer(transactional_id="t-done") as producer:
            with producer.transaction():
                producer.send("logs", b"committed")
            with pytest.raises(ZeroDivisionError), producer.transaction():
                producer.send("logs", b"aborted").result(10)
                _ = 1 / 0
        with (
            cluster.producer(transactional_id="t-open") as producer,
            suppress(ClosedError),
            producer.transaction(),
        ):
            producer.send("logs", b"open").result(10)
            yield cluster


def test_list_and_describe_work_while_the_directory_is_owned(written: Any, cli: Any) -> None:
    done, opened = cli("transactions", "list", "--json").json
    assert (done["transactional_id"], done["state"], done["partitions"]) == ("t-done", "CompleteAbort", [])
    assert (opened["transactional_id"], opened["state"]) == ("t-open", "Ongoing")
    assert opened["partitions"] == [["logs", 0]] and opened["timeout_ms"] == 60_000
    assert (opened["producer_id"], opened["producer_epoch"]) != (done["producer_id"], done["producer_epoch"])
    assert 0 <= time.time() * 1000 - opened["since_ms"] < 60_000
    assert cli("transactions", "list", "--open", "--json").json == [opened]
    assert cli("transactions", "describe", "t-open", "--json").json == [opened]


def test_human_readable_output(written: Any, cli: Any) -> None:
    header, done, opened = cli("transactions", "list").text.splitlines()
    assert header.split() == ["transactional", "id", "state", "since", "producer", "epoch", "partitions"]
    assert done.split()[:2] == ["t-done", "CompleteAbort"] and opened.split()[-1] == "1"
    first, columns, partition = cli("transactions", "describe", "t-open").text.splitlines()
    assert first.startswith("t-open: Ongoing since 2") and "; producer " in first
    assert (columns.split(), partition.split()) == (["topic", "partition"], ["logs", "0"])
    cli("transactions", "describe", "t-opne").failed(1, "did you mean 't-open'?")


def test_without_transactions(cli: Any) -> None:
    cli("topics", "create", "logs")
    assert cli("transactions", "list", "--json").json == cli("transactions", "describe", "--json").json == []
    assert "no transactional IDs yet" in cli("transactions", "list").err
    cli("transactions", "describe", "t").failed(1, "no transactional ID 't'", "has no transactional IDs yet")


def test_transaction_left_open_by_a_killed_process_is_reported(cli: Any, store: str) -> None:
    cli("topics", "create", "logs")
    program = """if True:
        import os, sys, streamlog
        with streamlog.open(sys.argv[1]).producer(transactional_id="t") as producer, producer.transaction():
            producer.send("logs", b"open").result(10)
            os._exit(0)
    """
    subprocess.run([sys.executable, "-c", program, store], check=True)
    found = cli("transactions", "list", "--open")
    assert "Ongoing" in found.text and "1 transaction left open by a process that has exited" in found.err


def test_consume_by_isolation_level(written: Any, cli: Any) -> None:
    assert (
        cli("consume", "logs", "--isolation-level", "read_uncommitted").out == b"committed\naborted\nopen\n"
    )
    committed = cli("consume", "logs")
    assert committed.out == b"committed\n"
    assert "logs-0 is readable only up to offset 4 because a transaction is open" in committed.err
    cli("consume", "logs", "--isolation-level", "committed").failed(2, "read_committed")


def test_a_group_by_isolation_level(written: Any, cli: Any, store: str) -> None:
    written.close()  # closing aborts the open transaction
    options = ("--group", "g", "--isolation-level", "read_committed")
    assert cli("consume", "logs", *options).out == b"committed\n"
    assert cli("consume", "logs", *options).out == b""


def test_dump_shows_markers(written: Any, cli: Any) -> None:
    batches = cli("dump", "logs", "--json", "--show", "records").json_lines
    assert [batch.get("marker") for batch in batches] == [None, "COMMIT", None, "ABORT", None]
    commit = batches[1]
    assert commit["coordinator_epoch"] == 0 and commit["records"] == [] and commit["sound"]
    assert (commit["producer_id"], commit["producer_epoch"]) == (
        batches[0]["producer_id"],
        batches[0]["producer_epoch"] + 1,
    )
    assert cli("dump", "logs", "--json", "--show", "headers").json_lines[3]["marker"] == "ABORT"
    line = cli("dump", "logs").text.splitlines()[1]
    assert (
        f"COMMIT of producer {commit['producer_id']}/{commit['producer_epoch']} coordinator epoch 0" in line
    )
