"""Commands next to each other, and next to shared and exclusive programs."""

import json
import signal
from pathlib import Path

import pytest

import streamlog
from streamlog.backends.local.opening import open_for_command
from tests.support.waiting import until


def stored(store: str, topic: str) -> list[bytes]:
    with streamlog.open(store, mode="r") as reader:
        if topic not in reader.topics:
            return []
        with reader.consumer(stop_at_end=True, isolation_level="read_committed") as consumer:
            consumer.assign([partition.topic_partition for partition in reader.topic(topic)])
            return [record.value for record in consumer]


def feed(producing, store: str, line: bytes) -> None:
    producing.stdin.write(line + b"\n")
    producing.stdin.flush()
    until(lambda: line in stored(store, "logs"), seconds=30)


def test_commands_and_a_program_join_a_running_command(cli, process, store) -> None:
    cli("topics", "create", "logs")
    producing = process("produce", "logs")
    feed(producing, store, b"1")
    assert cli("topics", "create", "other").code == 0
    assert cli("consume", "logs", "--group", "g").out == b"1\n"
    cli("topics", "create", "third", "--sync", "off").failed(2, "sync")
    with streamlog.open(store, shared=True, sync="off", num_partitions=3) as program:
        assert program.is_owner
        feed(producing, store, b"2")
        assert cli("topics", "create", "third", "--json").json[0]["partitions"] == 3
    feed(producing, store, b"3")
    assert producing.communicate(timeout=60)[1] == b"" and producing.returncode == 0
    assert stored(store, "logs") == [b"1", b"2", b"3"]


@pytest.mark.parametrize("other", ["program", "command"])
def test_failed_command_keeps_a_new_topic_that_another_process_uses(process, store, other) -> None:
    failing = process("produce", "logs", "--create", "--format", "json")
    until(lambda: Path(store, "FORMAT").exists(), seconds=60)
    opened = streamlog.open(store, shared=True) if other == "program" else open_for_command(store)
    with opened as cluster, cluster.producer(linger_ms=600_000) as producer:
        until(lambda: "logs" in cluster.topics, seconds=60)
        batched = producer.send("logs", b"1")
        assert b"invalid JSON" in failing.communicate(b"{]\n", timeout=60)[1]
        batched.result()
    assert stored(store, "logs") == [b"1"]


def test_server_admits_commands_and_programs(cli, process, store) -> None:
    server = process("serve", "--port", "0", "--json")
    assert json.loads(server.stdout.readline())["bootstrap_servers"]
    assert cli("produce", "logs", "--create", stdin=b"1\n").code == 0
    with streamlog.open(store, shared=True) as program, program.producer() as producer:
        assert not program.is_owner
        server.send_signal(signal.SIGINT)
        assert server.wait(60) == 0
        producer.send("logs", b"2").result()
        assert program.is_owner
        restarted = process("serve", "--port", "0", "--json")
        assert json.loads(restarted.stdout.readline())["bootstrap_servers"]
        producer.send("logs", b"3").result()
        assert not program.is_owner
        assert b"must be its owner" in process("serve", "--port", "0").communicate(timeout=60)[1]
    assert stored(store, "logs") == [b"1", b"2", b"3"]


def test_select_updates_a_table_that_no_process_runs(cli, run_process, store) -> None:
    cli("sql", "CREATE STREAM s (k STRING); CREATE TABLE t AS SELECT k, COUNT(*) AS n FROM s GROUP BY k")
    with streamlog.open(store, shared=True) as program:
        program.sql("INSERT INTO s VALUES ('a'), ('a')")
        result = run_process("sql", "SELECT n FROM t", "--json")
        assert (result.json, result.err) == ([{"n": 2}], "")


def test_running_connector_rejects_a_one_shot_command(cli, process, store, tmp_path: Path) -> None:
    log = tmp_path / "a.log"
    log.write_text("1\n")
    following = process("connect", str(log), "lines", "--follow")
    assert b"waiting for new data" in following.stderr.readline()
    cli("connect", str(log), "lines").failed(3, f"already running in process {following.pid}")
    assert cli("connect", str(log), "others").code == 0


@pytest.mark.storm
def test_standby_commands_take_over_after_kills(cli, process, store, tmp_path: Path) -> None:
    log, output = tmp_path / "a.log", tmp_path / "out.txt"
    log.touch()
    commands = {}
    for _ in range(3):
        started = process("connect", str(log), "lines", str(output), "--follow")
        assert any(b"waiting for new data" in line for line in started.stderr)
        commands[started.pid] = started
    expected = ""
    while commands:
        lines = "".join(f"{len(commands)}-{number}\n" for number in range(3000))
        with log.open("a") as file:
            file.write(lines)
        expected += lines
        until(lambda: output.exists() and output.stat().st_size > len(expected) - len(lines), seconds=60)  # noqa: B023
        running = [one for one in cli("connect", "status", "--json").json if one["state"] != "STANDBY"]
        assert [one["kind"] for one in running] == ["source", "sink"]
        killed = commands.pop(running[0]["pid"])
        killed.kill()
        killed.wait()
    assert cli("connect", str(log), "lines", str(output)).code == 0
    assert output.read_text() == expected
