"""The logging handler."""

import json
import logging
import os
import subprocess
import sys
import threading
from pathlib import Path
from typing import Any

import pytest

import streamlog
from streamlog import connectors
from tests.connectors.conftest import ROOT, values
from tests.support import waiting


@pytest.fixture
def logger() -> Any:
    """A logger that does not propagate."""
    logger = logging.Logger("shop.cart")
    yield logger
    for handler in logger.handlers:
        handler.close()


def lines(cluster: Any) -> list[Any]:
    return [json.loads(value) for value in values(cluster, "lines")]


def test_records_are_json(cluster, logger) -> None:
    handler = connectors.LogHandler(cluster, "lines", "INFO")
    logger.addHandler(handler)
    logger.debug("too little")
    logger.warning("order %d is late", 7, extra={"order": 7, "at": Path("/x")})
    try:
        raise LookupError("no shoe")
    except LookupError:
        logger.exception("gone")
    handler.flush()
    first, second = lines(cluster)
    assert first["message"] == "order 7 is late" and first["log.level"] == "warning"
    assert (first["order"], first["at"], first["log.logger"]) == (7, "/x", "shop.cart")
    assert first["log.origin.file.name"] == "test_log_handler.py"
    assert (second["error.type"], second["error.message"]) == ("LookupError", "no shoe")
    assert second["error.stack_trace"].startswith("Traceback")
    [record, _] = cluster.topic("lines")[0].read()
    assert first["@timestamp"].endswith(f"{record.timestamp % 1000:03}Z")


def test_values_that_json_cannot_encode(cluster, logger) -> None:
    handler = connectors.LogHandler(cluster, "lines")
    logger.addHandler(handler)
    circle: list[Any] = []
    circle.append(circle)
    for extra in ({"a": circle}, {"a": {(1, 2): 3}}, {"a": "\ud800"}, {"a": float("nan")}):
        logger.info("half \ud800", extra=extra)
    handler.flush()
    assert [line["message"] for line in lines(cluster)] == ["half ?"] * 4
    assert handler.dropped == 0


def test_formatter_produces_strings(cluster, logger) -> None:
    handler = connectors.LogHandler(cluster, "lines")
    handler.setFormatter(logging.Formatter("%(levelname)s %(message)s"))
    logger.addHandler(handler)
    logger.error("h\u00e4")
    handler.flush()
    assert values(cluster, "lines") == ["ERROR h\u00e4".encode()]


def test_a_record_that_cannot_be_formatted(cluster, logger, capsys) -> None:
    handler = connectors.LogHandler(cluster, "lines")
    logger.addHandler(handler)
    logger.info("%d", "no number")
    logger.info("next")
    handler.flush()
    assert [line["message"] for line in lines(cluster)] == ["next"]
    assert "no number" in capsys.readouterr().err


def test_streamlog_log_records_are_ignored(cluster) -> None:
    """So are the log records of a sink that reads the topic, each of which would cause another."""
    handler = connectors.LogHandler(cluster, "lines")
    root = logging.getLogger()
    before = root.level
    root.addHandler(handler)
    root.setLevel(logging.DEBUG)
    try:

        def sink(records: list[Any]) -> None:
            logging.getLogger("urllib3").debug("sent %d", len(records))

        cluster.create_topic("orders")
        with cluster.producer() as producer:
            producer.send("orders", b"1")
        with connectors.Worker(cluster) as worker:
            worker.sink("orders", sink, "orders")
            worker.sink("lines", sink, "lines")
            logging.getLogger("shop").info("one")
            logging.getLogger("streamlog.connectors").warning("ours")
            waiting.until(lambda: sum(status.records for status in worker.status()) == 3)
            worker.run(stop_at_end=True)
    finally:
        root.setLevel(before)
        root.removeHandler(handler)
        handler.close()
    assert sorted(line["message"] for line in lines(cluster)) == ["one", "sent 1"]


def test_logging_does_not_block(cluster, logger, monkeypatch: pytest.MonkeyPatch) -> None:
    handler = connectors.LogHandler(cluster, "lines", buffer_memory=10_000)
    logger.addHandler(handler)
    is_free, is_sending = threading.Event(), threading.Event()
    flush = handler._producer.flush

    def stuck() -> None:
        is_sending.set()
        is_free.wait(60)
        flush()

    monkeypatch.setattr(handler._producer, "flush", stuck)
    logger.info("first")
    assert is_sending.wait(60)
    for _ in range(100):
        logger.info("x" * 1000)
    assert 90 < handler.dropped < 100
    is_free.set()
    handler.flush()
    assert sum(line.get("dropped", 1) for line in lines(cluster)) == 101


def test_queue_is_flushed_when_the_cluster_closes(tmp_path: Path, logger) -> None:
    with streamlog.open(tmp_path / "data") as cluster:
        handler = connectors.LogHandler(cluster, "lines")
        logger.addHandler(handler)
        for number in range(1000):
            logger.info("%d", number)
    logger.info("too late")
    assert handler.dropped == 1
    with streamlog.open(tmp_path / "data") as cluster:
        assert [line["message"] for line in lines(cluster)] == [str(number) for number in range(1000)]


PROGRAM = """
import logging, os, sys, threading
import streamlog
from streamlog import connectors

cluster = streamlog.open(sys.argv[1])
handler = connectors.LogHandler(cluster, "lines")
logging.getLogger().addHandler(handler)
threading.Thread(target=lambda: [logging.error("%d", number) for number in range(500)]).start()
child = os.fork()
logging.error("child" if child == 0 else "parent")
if child == 0:
    logging.getLogger().handlers[0].flush()
    os._exit(handler.dropped) if sys.argv[2] == "now" else sys.exit(handler.dropped)
print(os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]))
"""


@pytest.mark.parametrize("end", ["now", "with all hooks"])
def test_fork_and_interpreter_exit(tmp_path: Path, end: str) -> None:
    done = subprocess.run(
        [sys.executable, "-c", PROGRAM, tmp_path / "data", end],
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        timeout=120,
    )
    assert (done.returncode, done.stdout) == (0, "0\n"), done.stderr
    explanation, line = [
        line for line in done.stderr.splitlines() if "fork()" not in line and "os.fork" not in line
    ]
    assert "shared=True" in explanation and json.loads(line)["message"] == "child"
    with streamlog.open(tmp_path / "data") as cluster:
        messages = [line["message"] for line in lines(cluster)]
    assert [message for message in messages if message != "parent"] == [str(number) for number in range(500)]
    assert messages.count("parent") == 1


WORKERS = """
import logging, multiprocessing, sys, streamlog
from streamlog import connectors
with streamlog.open(sys.argv[1], shared=True) as cluster:
    logging.getLogger().addHandler(connectors.LogHandler(cluster, "lines"))
    for name in ("first", "second"):
        logging.error("starting %s", name)
        worker = multiprocessing.get_context("fork").Process(target=logging.error, args=(name,))
        worker.start()
        worker.join()
"""


def test_forked_workers_of_a_shared_cluster_log_each_record_once(tmp_path: Path) -> None:
    subprocess.run(
        [sys.executable, "-c", WORKERS, tmp_path], env={**os.environ, "PYTHONPATH": str(ROOT)}, check=True
    )
    with streamlog.open(tmp_path) as cluster:
        messages = sorted(line["message"] for line in lines(cluster))
    assert messages == ["first", "second", "starting first", "starting second"]


def test_over_kafkas_protocol(cluster, logger) -> None:
    pytest.importorskip("confluent_kafka")
    with cluster.listen() as listener, streamlog.connect(f"kafka://127.0.0.1:{listener.port}") as client:
        logger.addHandler(connectors.LogHandler(client, "lines"))
        for number in range(300):
            logger.info("%d", number)
    assert [line["message"] for line in lines(cluster)] == [str(number) for number in range(300)]


OWN_HANDLER = """
import logging, multiprocessing, sys, streamlog
from streamlog import connectors
def work():
    global own
    own = streamlog.open(sys.argv[1], shared=True)
    logging.getLogger().addHandler(connectors.LogHandler(own, "lines"))
    for number in range(50):
        logging.error("%d", number)
with streamlog.open(sys.argv[1], shared=True) as cluster:
    worker = multiprocessing.get_context("fork").Process(target=work)
    worker.start()
    worker.join()
"""


def test_handler_that_a_worker_creates_sends_its_queue_at_exit(tmp_path: Path) -> None:
    environment = {**os.environ, "PYTHONPATH": str(ROOT)}
    subprocess.run([sys.executable, "-c", OWN_HANDLER, tmp_path], env=environment, check=True)
    with streamlog.open(tmp_path) as cluster:
        assert sorted(int(line["message"]) for line in lines(cluster)) == list(range(50))


def test_handler_that_logging_has_closed_keeps_working(cluster, logger) -> None:
    logger.addHandler(handler := connectors.LogHandler(cluster, "lines"))
    for message in ("before", "after"):
        logger.error(message)
        handler.close()  # as `logging.config.dictConfig` does
    assert [line["message"] for line in lines(cluster)] == ["before", "after"]


def test_topic_may_be_a_handle(logger: logging.Logger) -> None:
    with streamlog.open(":memory:") as cluster:
        logger.addHandler(
            handler := connectors.LogHandler(cluster, cluster.declare_topic("lines", value="json"))
        )
        logger.error("late")
        handler.flush()
        assert [line["message"] for line in lines(cluster)] == ["late"]


def test_number_of_dropped_records_is_written_once_there_is_space(logger: logging.Logger) -> None:
    with streamlog.open(":memory:") as cluster:
        logger.addHandler(handler := connectors.LogHandler(cluster, "lines", buffer_memory=1_000))
        for message in ("x" * 1_000, "y" * 1_000, "short", "next"):
            logger.error(message)
            handler.flush()
        assert [line.get("dropped", line["message"]) for line in lines(cluster)] == ["short", 2, "next"]
