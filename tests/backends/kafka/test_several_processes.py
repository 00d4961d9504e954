"""Run "Processes on other machines" from docs/processes.md: a server, two workers and a sender."""

import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

import pytest

pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")

import streamlog
from tests.support.waiting import until

ADDRESS = "127.0.0.1:9092"
PAGE = Path(__file__).resolve().parents[3] / "docs" / "processes.md"


def blocks() -> tuple[str, str, str, str]:
    """Return the server command, its output, the worker program and the sender program."""
    chapter = PAGE.read_text().partition("\n## Processes on other machines\n")[2].partition("\n## ")[0]
    console, worker, sender = [part.partition("\n")[2] for part in chapter.split("```")[1::2]]
    command, printed, *_ = console.splitlines()  # the rest is on stderr
    return command.removeprefix("$ "), printed, worker, sender


@contextmanager
def running(program: list[str], directory: Path) -> Iterator[subprocess.Popen[str]]:
    process = subprocess.Popen(program, cwd=directory, stdout=subprocess.PIPE, text=True)
    try:
        yield process
    finally:
        process.kill()
        process.communicate()


@pytest.mark.long
def test_two_workers_share_records_sent_by_a_third_process(tmp_path: Path) -> None:
    command, printed, worker, sender = blocks()
    name, *arguments = command.split()
    serving = [sys.executable, "-m", name, *arguments, "--port", "0"]  # the documented port may be in use
    with ExitStack() as stack:
        server = stack.enter_context(running(serving, tmp_path))
        line = server.stdout.readline()
        address = line.partition(" at ")[2].partition(";")[0]
        assert line == printed.replace(ADDRESS, address) + "\n"

        program = [sys.executable, "-c", worker.replace(ADDRESS, address)]
        workers = [stack.enter_context(running(program, tmp_path)) for _ in range(2)]
        cluster = stack.enter_context(streamlog.connect(f"kafka://{address}"))
        billing = cluster.consumer_group("billing", ["orders"])
        until(lambda: sorted(len(member.assignment) for member in billing.members()) == [2, 2], seconds=60)
        subprocess.run([sys.executable, "-c", sender.replace(ADDRESS, address)], check=True, timeout=60)

        until(lambda: billing.offsets() and not sum(billing.lag().values()), seconds=60)
        billed = []
        for process in workers:
            process.send_signal(signal.SIGINT)
            lines = [line.split(" bills ") for line in process.communicate(timeout=60)[0].splitlines()]
            assert {pid for pid, _ in lines} == {str(process.pid)}, (
                "every worker must have processed some records"
            )
            billed += [order for _, order in lines]
        assert sorted(billed) == sorted(f"order {number}" for number in range(20))
        assert os.listdir(tmp_path) == ["data"]
