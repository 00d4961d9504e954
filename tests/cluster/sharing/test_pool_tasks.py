"""The tasks of `with multiprocessing.Pool()`, whose workers are killed when the block ends."""

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

import streamlog
from tests.support.backend_kinds import committed

PROGRAM = """
import multiprocessing, sys, threading
import streamlog

def connect():
    global cluster, producer
    is_kafka = sys.argv[1].startswith("kafka://")
    cluster = streamlog.connect(sys.argv[1]) if is_kafka else streamlog.open(sys.argv[1], shared=True, sync="off")
    producer = cluster.producer(linger_ms=100_000)

def send(number):
    producer.send("t", b"%d" % number, key=b"%d" % number)

def send_and_fail(number):
    send(number)
    raise LookupError

def send_with_own_producer(number):
    cluster.producer(linger_ms=100_000).send("t", b"%d" % number)

def send_without_key():
    producer.send("latest", b"rejected")

def stall():
    send(0)
    type(producer._backend).flush = lambda *_: (is_flushing.set(), threading.Event().wait())

{on_import}
if __name__ == "__main__":
    context = multiprocessing.get_context({method!r})
    is_flushing = context.Event()
    with context.Pool(2, {initializer}) as pool:
        {body}
"""
TASKS = """pool.map(send, range(10))
        pool.apply(send_with_own_producer, [10])
        pool.apply_async(send_and_fail, [11]).wait()"""


def run(tmp_path: Path, location: Any, body: str, method: str = "fork", *, on_import: bool = True) -> str:
    """Run a program that connects when it is imported, or else in the pool's initializer. Return its stderr."""
    program = tmp_path / "program.py"
    connecting = {"on_import": "connect()" * on_import, "initializer": None if on_import else "connect"}
    program.write_text(PROGRAM.format(method=method, body=body, **connecting))
    command = [sys.executable, "-W", "ignore", program, location]
    return subprocess.run(command, capture_output=True, text=True, timeout=90, check=True).stderr


@pytest.fixture
def cluster(tmp_path: Path) -> Any:
    with streamlog.open(tmp_path / "c", shared=True, sync="off") as opened:
        opened.create_topic("t", partitions=2)
        yield opened


def numbers(cluster: Any) -> list[int]:
    return sorted(int(record.value) for record in committed(cluster, "t"))


@pytest.mark.parametrize(
    ("method", "on_import"),
    [
        ("fork", True),
        ("fork", False),
        ("spawn", True),
        pytest.param("spawn", False, marks=pytest.mark.long),
        pytest.param("forkserver", True, marks=pytest.mark.long),
    ],
)
def test_records_of_finished_tasks_are_stored(
    cluster: Any, tmp_path: Path, method: str, on_import: bool
) -> None:
    assert run(tmp_path, cluster.path, TASKS, method, on_import=on_import) == ""
    assert numbers(cluster) == list(range(12))


def test_records_of_finished_tasks_reach_kafka(cluster: Any, tmp_path: Path) -> None:
    pytest.importorskip("confluent_kafka", reason="needs the extra `kafka`")
    run(tmp_path, f"kafka://{cluster.listen().bootstrap_servers}", TASKS, on_import=False)
    assert numbers(cluster) == list(range(12))


def test_failed_record_is_logged_before_the_worker_is_killed(cluster: Any, tmp_path: Path) -> None:
    cluster.create_topic("latest", cleanup_policy="compact")
    assert "could not deliver its records" in run(tmp_path, cluster.path, "pool.apply(send_without_key)")


def test_terminate_does_not_wait_for_a_flush(cluster: Any, tmp_path: Path) -> None:
    """The flush never ends, so the program ends only if the worker is killed in the middle of it."""
    assert run(tmp_path, cluster.path, "pool.apply_async(stall), is_flushing.wait()") == ""
